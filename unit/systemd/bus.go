//go:build linux

package systemd

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"
	godbus "github.com/godbus/dbus/v5"
	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/host/dbusconn"
	"github.com/strakeproject/strake/unit"
)

// bus is a connection to systemd that reports changes of units.
type bus struct {
	*dbus.Conn
	lost     <-chan struct{} // closed when the connection is lost or closed
	updates  chan *dbus.PropertiesUpdate
	overflow chan error // signals that a change was dropped because bus.updates was full
}

const (
	// callTimeout limits each request to systemd. After a timeout the connection counts as lost.
	callTimeout = 30 * time.Second
	// pingInterval is the time between two requests that only test the connection.
	pingInterval = 10 * time.Second
)

// connect connects to systemd and subscribes to changes. The context limits only the call.
func connect(ctx context.Context, user bool) (*bus, error) {
	if user {
		return connectWith(ctx, godbus.ConnectSessionBus)
	}
	if os.Geteuid() == 0 && IsHostStopping(ctx) { // the socket of the bus outlives its daemon
		return connectWith(ctx, dbusconn.ConnectSystemd)
	}
	b, err := connectWith(ctx, godbus.ConnectSystemBus)
	if err == nil || os.Geteuid() != 0 || ctx.Err() != nil {
		return b, err
	}
	return connectWith(ctx, dbusconn.ConnectSystemd)
}

func connectWith(ctx context.Context, dial func(...godbus.ConnOption) (*godbus.Conn, error)) (*bus, error) {
	open, lose := context.WithCancel(context.WithoutCancel(ctx))
	defer context.AfterFunc(ctx, lose)()
	var signals *godbus.Conn // the last of the connections
	conn, err := dbus.NewConnection(func() (*godbus.Conn, error) {
		conn, err := dbusconn.Open(open, callTimeout, dial)
		if err == nil {
			signals = conn
			context.AfterFunc(conn.Context(), lose)
		}
		return conn, err
	})
	if err != nil {
		return nil, fmt.Errorf("connect to systemd: %w", err)
	}
	b := &bus{Conn: conn, lost: open.Done(), updates: make(chan *dbus.PropertiesUpdate, 4096), overflow: make(chan error, 1)}
	conn.SetPropertiesSubscriber(b.updates, b.overflow)
	if err := conn.Subscribe(); err != nil {
		conn.Close()
		return nil, fmt.Errorf("subscribe to systemd: %w", err)
	}
	// Subscribe asks for the changes of all interfaces, but reports only those of Unit. Decoding the others
	// costs as much as the start of a service. Without a bus daemon, these calls fail and change nothing.
	const changes = "type='signal',interface='org.freedesktop.DBus.Properties',member='PropertiesChanged'"
	if signals.BusObject().Call("org.freedesktop.DBus.AddMatch", 0, changes+",arg0='org.freedesktop.systemd1.Unit'").Err == nil {
		signals.BusObject().Call("org.freedesktop.DBus.RemoveMatch", 0, changes)
	}
	return b, nil
}

// readProperties reads the D-Bus properties that stateOf needs. From systemd's Unit interface it
// requests single properties, because requesting all of them takes 5 ms.
func (b *bus) readProperties(ctx context.Context, name string, status dbus.UnitStatus) (map[string]any, error) {
	properties, err := b.readTypeProperties(ctx, name, status)
	if err != nil {
		return nil, err
	}
	var wanted []string
	if timestamp, ok := timestamps[status.ActiveState]; ok { // "maintenance" has none
		wanted = append(wanted, timestamp)
	}
	if status.LoadState != "loaded" {
		wanted = append(wanted, "LoadError")
	}
	for _, property := range wanted {
		p, err := b.GetUnitPropertyContext(ctx, name, property)
		if err != nil {
			return nil, err
		}
		properties[property] = p.Value.Value()
	}
	return properties, nil
}

// readTypeProperties reads the interface of the unit's type. A running service has no result yet, so
// two of its 400 properties are enough.
func (b *bus) readTypeProperties(ctx context.Context, name string, status dbus.UnitStatus) (map[string]any, error) {
	kind := path.Ext(name)[1:]
	if kind != "service" || status.SubState != "running" {
		return b.GetUnitTypePropertiesContext(ctx, name, strings.ToUpper(kind[:1])+kind[1:])
	}
	properties := map[string]any{}
	for _, property := range []string{"MainPID", "NRestarts"} {
		p, err := b.GetServicePropertyContext(ctx, name, property)
		if err != nil {
			return nil, err
		}
		properties[property] = p.Value.Value()
	}
	return properties, nil
}

// timestamps maps each ActiveState to the D-Bus property that tells when a unit entered it.
var timestamps = map[string]string{
	"active": "ActiveEnterTimestamp", "reloading": "ActiveEnterTimestamp", "activating": "InactiveExitTimestamp",
	"deactivating": "ActiveExitTimestamp", "inactive": "InactiveEnterTimestamp", "failed": "InactiveEnterTimestamp",
}

// stateOf builds a unit.State from systemd's status and D-Bus properties of a unit. The previous
// state is needed for State.Since if systemd has no timestamp.
func stateOf(status dbus.UnitStatus, properties map[string]any, last unit.State) unit.State {
	state := unit.State{Load: status.LoadState, Active: status.ActiveState, Sub: status.SubState, Result: "success"}
	if state.Load != "loaded" && state.Load != "not-found" {
		state.Load = "error" // for example bad-setting or masked
		state.Error = "systemd rejects the unit file"
		if reason, ok := properties["LoadError"].([]any); ok && len(reason) == 2 && reason[1] != "" {
			state.Error += fmt.Sprintf(": %v", reason[1])
		}
	}
	if result, ok := properties["Result"].(string); ok { // targets and slices have no result
		state.Result = result
	}
	state.Pending = status.JobType == "start" || status.JobType == "restart"
	if n, ok := properties["NRestarts"].(uint32); ok {
		state.Restarts = int(n)
	}
	if pid, ok := properties["MainPID"].(uint32); ok {
		state.MainPID = int(pid)
	}
	if microseconds, _ := properties["ExecMainStartTimestamp"].(uint64); microseconds != 0 && properties["Type"] == "oneshot" {
		state.LastRun = time.UnixMicro(int64(microseconds))
	}
	if status.SubState == "waiting" {
		state.NextRun = nextElapse(properties, last.NextRun)
	}
	code, _ := properties["ExecMainCode"].(int32)
	exit, _ := properties["ExecMainStatus"].(int32)
	switch code {
	case 1: // CLD_EXITED
		state.ExitCode = int(exit)
	case 2, 3: // CLD_KILLED, CLD_DUMPED
		state.ExitCode = 128 + int(exit)
	}
	if microseconds, _ := properties[timestamps[state.Active]].(uint64); microseconds != 0 {
		state.Since = time.UnixMicro(int64(microseconds))
	} else if state.Since = last.Since; state.Active != last.Active {
		state.Since = time.Now()
	}
	return state
}

// nextElapse returns the earlier of the two times of a timer, or the zero time. A time since the boot gives a slightly
// different result with each call, so nextElapse keeps the last one if that is close.
func nextElapse(properties map[string]any, last time.Time) (next time.Time) {
	microseconds := func(name string) (_ int64, isSet bool) {
		n, _ := properties[name].(uint64)
		return int64(n), n != 0 && n < math.MaxInt64/1000
	}
	if n, isSet := microseconds("NextElapseUSecRealtime"); isSet {
		next = time.UnixMicro(n)
	}
	var now unix.Timespec
	if n, isSet := microseconds("NextElapseUSecMonotonic"); isSet && unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) == nil {
		if t := time.UnixMicro(time.Now().UnixMicro() + n - now.Nano()/1000); next.IsZero() || t.Before(next) {
			next = t
		}
	}
	if next.Sub(last).Abs() < time.Second {
		return last
	}
	return next
}

// isNoSuchUnit reports whether systemd has returned an error because it does not know a unit.
func isNoSuchUnit(err error) bool {
	var failure godbus.Error
	return errors.As(err, &failure) && failure.Name == "org.freedesktop.systemd1.NoSuchUnit"
}
