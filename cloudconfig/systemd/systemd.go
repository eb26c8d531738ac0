// Package systemd connects to the systemd of the running machine over D-Bus, so that
// [cloudconfig.Apply] can start and enable units.
//
//	manager, err := systemd.Open(ctx, systemd.Config{})
//	defer manager.Close()
//	err = cloudconfig.Apply(ctx, plan, cloudconfig.Machine{Root: "/", Units: manager})
//
// The caller needs permission to manage units, usually as root.
package systemd

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"
	godbus "github.com/godbus/dbus/v5"

	"github.com/strakeproject/strake/internal/host/dbusconn"
)

// Manager is a connection to systemd. It implements [cloudconfig.Units]. Methods are safe
// for concurrent use.
type Manager struct {
	conn *dbus.Conn
	wait time.Duration
}

// Config configures a Manager.
type Config struct {
	// Wait limits how long Command waits for its job. After that, Command returns "waiting" and
	// the job continues. Set it if a unit may be ordered after the caller's own unit: systemd
	// starts such a unit only after the caller has exited. Default: no limit.
	Wait time.Duration
}

// Open connects to systemd through the system bus, or through systemd's own socket early
// in the boot. The connection closes when ctx ends, or if a request has no answer after 2 minutes.
func Open(ctx context.Context, cfg Config) (*Manager, error) {
	conn, err := dbus.NewConnection(func() (*godbus.Conn, error) {
		conn, err := dbusconn.Open(ctx, 2*time.Minute, godbus.ConnectSystemBus)
		if err != nil && os.Geteuid() == 0 {
			return dbusconn.Open(ctx, 2*time.Minute, dbusconn.ConnectSystemd)
		}
		return conn, err
	})
	if err != nil {
		return nil, fmt.Errorf("connect to systemd: %w", err)
	}
	return &Manager{conn: conn, wait: cfg.Wait}, nil
}

// Close closes the connection.
func (m *Manager) Close() { m.conn.Close() }

// Reload makes systemd read all unit files again.
func (m *Manager) Reload(ctx context.Context) error { return m.conn.ReloadContext(ctx) }

// Active reports whether a unit is active or starting.
func (m *Manager) Active(ctx context.Context, unit string) (bool, error) {
	p, err := m.conn.GetUnitPropertyContext(ctx, unit, "ActiveState")
	if err != nil {
		return false, err
	}
	switch p.Value.Value() {
	case "active", "reloading", "activating":
		return true, nil
	}
	return false, nil
}

// Command runs a command such as "start" or "try-restart" on a unit and waits for the
// job. It returns the result that systemd reports, such as "done" or "failed", or
// "waiting" after Config.Wait. It returns an error if systemd does not accept the job or
// if ctx ends first.
func (m *Manager) Command(ctx context.Context, command, unit string) (string, error) {
	var do func(context.Context, string, string, chan<- string) (int, error)
	switch command {
	case "start":
		do = m.conn.StartUnitContext
	case "stop":
		do = m.conn.StopUnitContext
	case "restart":
		do = m.conn.RestartUnitContext
	case "reload":
		do = m.conn.ReloadUnitContext
	case "try-restart":
		do = m.conn.TryRestartUnitContext
	case "reload-or-restart":
		do = m.conn.ReloadOrRestartUnitContext
	case "reload-or-try-restart":
		do = m.conn.ReloadOrTryRestartUnitContext
	default:
		return "", fmt.Errorf("unsupported systemd command %q", command)
	}
	done := make(chan string, 1) // buffered: the result may come after Command has returned
	if _, err := do(ctx, unit, "replace", done); err != nil {
		return "", err
	}
	var timeout <-chan time.Time
	if m.wait > 0 {
		timeout = time.After(m.wait)
	}
	select {
	case result := <-done:
		return result, nil
	case <-timeout:
		return "waiting", nil
	case <-ctx.Done():
		return "", fmt.Errorf("wait for the job: %w", ctx.Err())
	}
}

// Enable creates the links from the [Install] section of a unit, in /run if runtime is true and
// otherwise in /etc.
func (m *Manager) Enable(ctx context.Context, unit string, runtime bool) error {
	_, _, err := m.conn.EnableUnitFilesContext(ctx, []string{unit}, runtime, true)
	return err
}

// Disable removes the links that Enable creates.
func (m *Manager) Disable(ctx context.Context, unit string, runtime bool) error {
	_, err := m.conn.DisableUnitFilesContext(ctx, []string{unit}, runtime)
	return err
}

// Run starts a program as a transient service. systemd removes the service when the
// program has ended, even if it failed.
func (m *Manager) Run(ctx context.Context, unit, description string, argv []string) error {
	collect := dbus.PropDescription("inactive-or-failed") // returns a string property; the next line renames it
	collect.Name = "CollectMode"
	_, err := m.conn.StartTransientUnitContext(ctx, unit, "replace", []dbus.Property{
		dbus.PropDescription(description), dbus.PropExecStart(argv, false), collect,
	}, nil)
	return err
}
