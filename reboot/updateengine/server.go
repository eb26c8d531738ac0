package updateengine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/godbus/dbus/v5"

	"github.com/strakeproject/strake/reboot/rollout"
)

const idle = "UPDATE_STATUS_IDLE"

// Serve runs an agent as the update_engine of the system bus, until ctx ends or the bus disconnects. The policy
// of the bus decides which users may call its methods. It adds the method GetObstacle,
// which returns rollout.Status.Obstacle.
func Serve(ctx context.Context, agent *rollout.Agent) error {
	bus, err := connect(ctx)
	if err != nil {
		return err
	}
	defer bus.Close()
	err = bus.ExportMethodTable(map[string]any{
		"GetStatus": func() (int64, float64, string, string, int64, *dbus.Error) {
			now, _ := agent.Status()
			s := translate(now)
			return s.LastCheckedTime, s.Progress, s.CurrentOperation, s.NewVersion, s.NewSize, nil
		},
		"GetObstacle": func() (string, *dbus.Error) {
			now, _ := agent.Status()
			return now.Obstacle, nil
		},
		"AttemptUpdate": func() *dbus.Error { return busError(agent.Check()) },
		"ResetStatus": func() *dbus.Error {
			ctx, cancel := context.WithTimeout(ctx, resetTimeout)
			defer cancel()
			return busError(agent.Reset(ctx))
		},
	}, objectPath, manager)
	if err != nil {
		return err
	}
	var reply uint32
	err = call(ctx, bus.BusObject(), "org.freedesktop.DBus.RequestName", busName, uint32(dbus.NameFlagDoNotQueue)).Store(&reply)
	if err != nil || dbus.RequestNameReply(reply) != dbus.RequestNameReplyPrimaryOwner {
		return fmt.Errorf("own the name %s: %w", busName, cmp.Or(err, errors.New("another update service runs")))
	}
	var running sync.WaitGroup
	defer running.Wait()
	working, stop := context.WithCancel(ctx)
	defer stop()
	running.Go(func() { agent.Run(working) })
	for {
		now, changed := agent.Status()
		s := translate(now)
		if err := bus.Emit(objectPath, manager+".StatusUpdate", s.LastCheckedTime, s.Progress, s.CurrentOperation, s.NewVersion, s.NewSize); err != nil {
			return cmp.Or(ctx.Err(), err)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-bus.Context().Done():
			return cmp.Or(ctx.Err(), errors.New("the system bus has disconnected"))
		case <-changed:
		}
	}
}

const resetTimeout = 50 * time.Second // less than the limit of a connection

func translate(s rollout.Status) Status {
	operation := map[rollout.State]string{
		rollout.StateChecking: "UPDATE_STATUS_CHECKING_FOR_UPDATE", rollout.StateWaiting: "UPDATE_STATUS_UPDATE_AVAILABLE",
		rollout.StateStaging: "UPDATE_STATUS_DOWNLOADING", rollout.StateArmed: needReboot, rollout.StateFailed: "UPDATE_STATUS_REPORTING_ERROR_EVENT",
	}[s.State]
	return Status{max(0, s.Checked.Unix()), s.Progress, cmp.Or(operation, idle), cmp.Or(s.Version, "0.0.0"), s.Size}
}

func busError(err error) *dbus.Error {
	if err == nil {
		return nil
	}
	return dbus.MakeFailedError(err)
}
