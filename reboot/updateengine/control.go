package updateengine

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/godbus/dbus/v5"

	"github.com/strakeproject/strake/internal/wait"
)

// Conn controls the service of [Serve], as update_engine_client does. It is safe for concurrent use.
type Conn struct{ bus *dbus.Conn }

// Dial connects to the system bus.
func Dial(ctx context.Context) (*Conn, error) {
	bus, err := connect(ctx)
	if err != nil {
		return nil, err
	}
	return &Conn{bus}, nil
}

// Close ends the connection.
func (c *Conn) Close() error { return c.bus.Close() }

func (c *Conn) call(ctx context.Context, method string) *dbus.Call {
	ctx, cancel := context.WithTimeout(ctx, resetTimeout)
	defer cancel()
	result := c.bus.Object(busName, objectPath).CallWithContext(ctx, manager+"."+method, 0)
	if e, ok := errors.AsType[dbus.Error](result.Err); ok {
		switch e.Name {
		case "org.freedesktop.DBus.Error.ServiceUnknown":
			result.Err = errors.New("update-engine.service does not run")
		case "org.freedesktop.DBus.Error.AccessDenied":
			result.Err = fmt.Errorf("%s needs root", method)
		}
	}
	return result
}

// Status returns the current status.
func (c *Conn) Status(ctx context.Context) (Status, error) {
	result := c.call(ctx, "GetStatus")
	if result.Err != nil {
		return Status{}, result.Err
	}
	return decode(result.Body)
}

// Obstacle returns the reason why the machine cannot update now, or "".
func (c *Conn) Obstacle(ctx context.Context) (reason string, err error) {
	err = c.call(ctx, "GetObstacle").Store(&reason)
	return reason, err
}

// Check starts a check for an update, and returns.
func (c *Conn) Check(ctx context.Context) error { return c.call(ctx, "AttemptUpdate").Err }

// Reset calls [rollout.Agent.Reset].
func (c *Conn) Reset(ctx context.Context) error { return c.call(ctx, "ResetStatus").Err }

// Update checks for an update, and calls notify with each new status. It returns true when the machine needs
// a reboot, and false if there is no new version. In a cluster it waits for the turn of this machine.
func (c *Conn) Update(ctx context.Context, notify func(Status)) (updated bool, err error) {
	if err := c.Check(ctx); err != nil {
		return false, err
	}
	for last := (Status{}); ; {
		s, err := c.Status(ctx)
		if err != nil {
			return false, err
		}
		if s != last {
			notify(s)
		}
		last = s
		switch reason, err := c.Obstacle(ctx); {
		case err != nil:
			return false, err
		case reason != "":
			return false, errors.New(reason)
		case s.CurrentOperation == idle && s.LastCheckedTime == 0:
			return false, errors.New("the update service has restarted")
		case s.CurrentOperation == idle || s.CurrentOperation == needReboot:
			return s.CurrentOperation == needReboot, nil
		}
		if wait.Sleep(ctx, time.Second/2) != nil {
			return false, ctx.Err()
		}
	}
}
