package deploy

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/registry"
)

var (
	// ErrRefused means that the machine of a unit cannot load or start it. [Wait] tells why.
	// A retry is safe.
	ErrRefused = errors.New("the machine cannot load or start the unit")
	// ErrBlocked means that none of the remaining units can leave a machine. A retry is safe.
	ErrBlocked = errors.New("the machine cannot be drained")
)

// WaitForState waits until the actual state of a unit is one of the given states, and returns the unit.
// It does not wait for a global unit. A wait for Launched can fail with [ErrRefused]. A launched unit
// may not work yet, see [Wait].
//
// It retries a server that does not answer until ctx ends, and then returns the cause of ctx.
func WaitForState(ctx context.Context, c *api.Client, name string, states ...registry.State) (u api.Unit, err error) {
	refused := false
	err = poll(ctx, anyOutage, func(ctx context.Context) (_ bool, err error) {
		if u, err = c.Unit(ctx, name); err != nil {
			return false, err
		}
		if slices.Contains(states, u.ActualState) || u.IsGlobal() {
			return true, nil
		}
		if slices.Contains(states, registry.Launched) && u.ActualState == registry.Loaded {
			refused, err = hasError(ctx, c, u)
		}
		return refused, err
	})
	if err == nil && refused {
		return u, ErrRefused
	}
	return u, err
}

// hasError reports whether the machine of a unit cannot load or start it, so that it is never launched.
func hasError(ctx context.Context, c *api.Client, u api.Unit) (bool, error) {
	states, err := c.States(ctx, u.Name)
	return slices.ContainsFunc(states, func(s api.UnitState) bool {
		return s.MachineID == u.MachineID && (s.SystemdLoadState == "error" || s.Result == string(registry.CauseRefused))
	}), err
}

// WaitForStop waits until a unit runs on no machine. It retries like [WaitForState].
func WaitForStop(ctx context.Context, c *api.Client, name string) error {
	return poll(ctx, anyOutage, func(ctx context.Context) (bool, error) {
		states, err := c.States(ctx, name)
		return !slices.ContainsFunc(states, func(s api.UnitState) bool {
			return s.SystemdActiveState != "inactive" && s.SystemdActiveState != "failed"
		}), err
	})
}

// WaitForRemoval waits until no machine reports a state of a unit. It retries like [WaitForState].
func WaitForRemoval(ctx context.Context, c *api.Client, name string) error {
	return poll(ctx, anyOutage, func(ctx context.Context) (bool, error) {
		states, err := c.States(ctx, name)
		return len(states) == 0, err
	})
}

// WaitForDrain waits until a draining machine has no units except global units, or fails with
// [ErrBlocked] or [api.ErrMoveFailed]. It also fails if the machine is down. It returns the last status
// even with an error. It retries like [WaitForState].
func WaitForDrain(ctx context.Context, c *api.Client, id string) (last api.MachineStatus, err error) {
	movable := time.Now() // when a unit could last move
	err = poll(ctx, anyOutage, func(ctx context.Context) (bool, error) {
		s, err := c.MachineStatus(ctx, id)
		if err != nil {
			return false, err
		}
		// Fail only if all units stay blocked for a while: room may just have become free on
		// another machine.
		if last = s; len(s.Blocked) < len(s.Units) {
			movable = time.Now()
		}
		return len(s.Units) == 0 || time.Since(movable) > time.Second, nil
	})
	if e, ok := errors.AsType[*api.Error](err); ok && e.Code == http.StatusNotFound && e.Message != "" {
		return last, fmt.Errorf("machine %s is down; when it is back, it takes no units until you run: fleetctl uncordon %[1]s", c.MachineName(ctx, id))
	}
	if err == nil {
		err = c.WaitForMoves(ctx, func(m registry.Move) bool { return m.Maintains(id) }, nil)
	}
	if err == nil && len(last.Units) > 0 {
		return last, ErrBlocked
	}
	return last, err
}

// WaitForRebalance waits until the engine has carried out [api.Client.Rebalance]. It retries like
// [WaitForState].
func WaitForRebalance(ctx context.Context, c *api.Client) error {
	err := poll(ctx, anyOutage, func(ctx context.Context) (bool, error) {
		pending, err := c.RebalancePending(ctx)
		return !pending, err
	})
	if err != nil {
		return err
	}
	all, err := c.Moves(ctx)
	if err != nil {
		return err
	}
	return c.WaitForMoves(ctx, func(m registry.Move) bool {
		return m.Cause == registry.MoveRebalance && slices.ContainsFunc(all, func(o registry.Move) bool { return o.Batch == m.Batch && !o.Finished() })
	}, nil)
}
