package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// ErrRefused means that the machine of a unit cannot load or start it. [Wait] tells why.
// A retry is safe.
var ErrRefused = errors.New("the machine cannot load or start the unit")

// WaitForState waits until the actual state of a unit is one of the given states, and returns the unit.
// It does not wait for a global unit. A wait for Launched can fail with [ErrRefused]. A launched unit
// may not work yet, see [Wait].
//
// It retries a server that does not answer until ctx ends, and then returns an error that matches the cause of ctx.
func WaitForState(ctx context.Context, c *api.Client, name string, states ...record.State) (u api.Unit, err error) {
	var readErr error
	hasArrived := func() bool { // the status has no files and no templates
		reading, cancel := context.WithTimeout(ctx, maxOutage)
		defer cancel()
		u, readErr = c.Unit(reading, name)
		return errors.Is(readErr, recordstore.ErrUnitNotFound) || readErr == nil && (u.IsGlobal() || slices.Contains(states, u.ActualState))
	}
	if hasArrived() && u.ActualState != record.Launched { // only the status tells whether "launched" still holds
		return u, readErr
	}
	refused := false
	var obstacle string
	err = c.WaitForStatus(ctx, anyOutage, func(s api.Status) bool {
		now, isListed := s.Units[name]
		obstacle = describeUnit(s, name)
		if now.ActualState == record.Launched && isOutdated(now) {
			return false
		}
		if !isListed || now.Global || slices.Contains(states, now.ActualState) {
			refused = false
			return hasArrived()
		}
		u.DesiredState, u.ActualState, u.MachineID = now.DesiredState, now.ActualState, now.Verdict.Machine
		refused = slices.Contains(states, record.Launched) && now.ActualState == record.Loaded &&
			(now.Verdict.Cause == record.CauseLoad || now.Verdict.Cause == record.CauseRefused)
		return refused
	})
	if err == nil && refused {
		return u, ErrRefused
	}
	return u, cmp.Or(errkind.WithLastCause(ctx, err, obstacle), readErr)
}

// describeUnit returns the verdict of a unit, as the last cause of a wait.
func describeUnit(s api.Status, name string) string {
	u, isListed := s.Units[name]
	if !isListed {
		return "unit " + name + " is not in the status"
	}
	return (&UnitError{Unit: name, Verdict: u.Verdict}).Error()
}

// isOutdated reports whether a machine of the unit has not confirmed its state.
func isOutdated(u api.UnitStatus) bool {
	return slices.ContainsFunc(u.Verdicts, isOutdatedVerdict)
}

func isOutdatedVerdict(v record.Verdict) bool { return v.Cause == record.CauseOutdated }

// WaitForRemoval waits until no machine reports a state of a unit. It retries like [WaitForState].
func WaitForRemoval(ctx context.Context, c *api.Client, name string) error {
	var obstacle string
	err := c.WaitForStatus(ctx, anyOutage, func(s api.Status) bool {
		for _, state := range s.States[name] {
			obstacle = fmt.Sprintf("unit %s is %s on %s", name, state.SystemdActiveState, state.MachineID)
		}
		return s.States[name] == nil
	})
	return errkind.WithLastCause(ctx, err, obstacle)
}

// WaitForRebalance waits until the engine has carried out [api.Client.Rebalance]. It retries like
// [WaitForState].
func WaitForRebalance(ctx context.Context, c *api.Client) error {
	if err := c.WaitForStatus(ctx, anyOutage, func(s api.Status) bool { return !s.Rebalancing }); err != nil {
		return errkind.WithLastCause(ctx, err, "the engine has not taken the request")
	}
	all, err := c.Moves(ctx)
	if err != nil {
		return err
	}
	return c.WaitForMoves(ctx, func(m record.Move) bool {
		return m.Cause == record.MoveRebalance && slices.ContainsFunc(all, func(o record.Move) bool { return o.Batch == m.Batch && !o.Finished() })
	}, nil)
}
