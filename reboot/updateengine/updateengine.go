// Package updateengine asks the update_engine of CoreOS and Flatcar whether the machine needs a reboot:
//
//	engine := updateengine.New(updateengine.Config{})
//	go engine.Run(ctx)
//	cfg.Source = probe.Poll{Checks: []probe.Func{engine.NeedsReboot}, Wake: engine.Changed()}
//
// It also works without update_engine: [SendNeedReboot] sends the same signal. On Strake's own image,
// [Serve] takes the place of update_engine, and a [Conn] controls it.
package updateengine

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"github.com/godbus/dbus/v5"

	"github.com/strakeproject/strake/internal/host/dbusconn"
	"github.com/strakeproject/strake/internal/wait"
)

const (
	busName    = "com.coreos.update1"
	objectPath = "/com/coreos/update1"
	manager    = busName + ".Manager"
	needReboot = "UPDATE_STATUS_UPDATED_NEED_REBOOT"
)

// Status is the state of update_engine.
type Status struct {
	LastCheckedTime  int64   // Unix time; 0 means never
	Progress         float64 // from 0 to 1
	CurrentOperation string  // for example "UPDATE_STATUS_IDLE"
	NewVersion       string
	NewSize          int64 // bytes
}

// String returns the line that locksmithd prints.
func (s Status) String() string {
	return fmt.Sprintf("LastCheckedTime=%d Progress=%v CurrentOperation=%q NewVersion=%s NewSize=%d",
		s.LastCheckedTime, s.Progress, s.CurrentOperation, s.NewVersion, s.NewSize)
}

func decode(body []any) (s Status, err error) {
	err = dbus.Store(body, &s.LastCheckedTime, &s.Progress, &s.CurrentOperation, &s.NewVersion, &s.NewSize)
	return s, err
}

// Config configures a Client.
type Config struct {
	// Notify is called with each status that arrives as a signal. Default: no calls.
	Notify func(Status)
}

// Client follows the status of update_engine on the system bus. It is safe for concurrent use.
type Client struct {
	cfg    Config
	needed atomic.Bool
	// armed is true if the last status had an update that needs a reboot. Owned by the goroutine of Run.
	armed     bool
	withdrawn atomic.Bool
	changed   chan struct{} // capacity 1
}

// New returns a Client. It does nothing until Run is called.
func New(cfg Config) *Client { return &Client{cfg: cfg, changed: make(chan struct{}, 1)} }

// NeedsReboot returns nil if the machine needs a reboot.
func (c *Client) NeedsReboot(context.Context) error {
	if !c.needed.Load() {
		return errors.New("update_engine has installed no update")
	}
	return nil
}

// Withdrawn reports whether update_engine has taken back the update for which it last asked for a reboot.
func (c *Client) Withdrawn() bool { return c.withdrawn.Load() }

// Changed returns a channel that receives a value after a new status.
func (c *Client) Changed() <-chan struct{} { return c.changed }

// Run follows the status until ctx ends or the bus disconnects. In case a signal is lost, it also asks
// for the status once a minute. It ignores the signals of other users than root, because every user can
// send signals.
func (c *Client) Run(ctx context.Context) error {
	bus, err := connect(ctx)
	if err != nil {
		return err
	}
	defer bus.Close()
	signals := make(chan *dbus.Signal, 64)
	bus.Signal(signals)
	if err := bus.AddMatchSignalContext(ctx, dbus.WithMatchInterface(manager), dbus.WithMatchMember("StatusUpdate")); err != nil {
		return fmt.Errorf("subscribe to update_engine: %w", err)
	}
	for poll := time.After(0); ; {
		select {
		case <-poll:
			// The call fails on a machine without update_engine.
			if s, _ := decode(call(ctx, bus.Object(busName, objectPath), manager+".GetStatus").Body); s.CurrentOperation == needReboot {
				c.set(s)
			}
			poll = time.After(time.Minute)
		case signal := <-signals:
			if signal == nil {
				return errors.Join(errors.New("the system bus has disconnected"), ctx.Err())
			}
			if s, err := decode(signal.Body); err == nil && signal.Name == manager+".StatusUpdate" && isTrusted(ctx, bus, signal.Sender) {
				if c.cfg.Notify != nil {
					c.cfg.Notify(s)
				}
				c.set(s)
			}
		}
	}
}

func (c *Client) set(s Status) {
	needed := s.CurrentOperation == needReboot
	if needed || c.armed {
		c.withdrawn.Store(!needed)
	}
	c.armed = needed && s.NewVersion != "" // SendNeedReboot has no version, and is never taken back
	c.needed.Store(needed)
	wait.Notify(c.changed)
}

// isTrusted reports whether a sender runs as root or as the user of this process.
func isTrusted(ctx context.Context, bus *dbus.Conn, sender string) bool {
	var uid uint32
	err := call(ctx, bus.BusObject(), "org.freedesktop.DBus.GetConnectionUnixUser", sender).Store(&uid)
	return err == nil && (uid == 0 || int(uid) == os.Getuid())
}

// SendNeedReboot tells all Clients of this machine that it needs a reboot. It stays connected for a
// second, so that they can check the sender.
func SendNeedReboot(ctx context.Context) error {
	bus, err := connect(ctx)
	if err != nil {
		return err
	}
	defer bus.Close()
	if err := bus.Emit(objectPath, manager+".StatusUpdate", int64(0), 0.0, needReboot, "", int64(0)); err != nil {
		return fmt.Errorf("error emitting signal: %w", err)
	}
	return wait.Sleep(ctx, time.Second)
}

func connect(ctx context.Context) (*dbus.Conn, error) {
	bus, err := dbusconn.Open(ctx, time.Minute, dbus.ConnectSystemBus)
	if err != nil {
		return nil, fmt.Errorf("error connecting to system dbus: %w", err)
	}
	return bus, nil
}

func call(ctx context.Context, object dbus.BusObject, method string, args ...any) *dbus.Call {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	return object.CallWithContext(ctx, method, 0, args...)
}
