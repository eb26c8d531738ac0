package fleetctl

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/registry"
)

// fleetctl polls the state of units. The flag --block-attempts limits the waiting time, in units of
// attemptTime.
const (
	attemptTime     = 2 * time.Second
	minPollInterval = 10 * time.Millisecond
	maxPollInterval = 250 * time.Millisecond
)

// waitFlags are the flags of commands that wait for units.
type waitFlags struct {
	NoBlock       bool `help:"Do not wait until the command has taken effect."`
	BlockAttempts int  `help:"Timeout in units of two seconds. 0 means no timeout." placeholder:"N"`
}

// waiter waits until units, or machines, are in the state that a command has requested.
type waiter struct {
	*app
	attempts int // maximum; 0 means no limit

	output sync.Mutex // held while printing
}

// After a failed wait, the last line of output begins with one of these texts, as in fleet
// 1.0.
const (
	statesFailed  = "Error waiting for unit states, exit status"
	runningFailed = "Error waiting for systemd unit states, err"
)

// each runs the given wait function concurrently, once per name, and prints all errors. After
// an error it ends with the line "SUMMARY: FIRST ERROR", unless the summary is empty.
func (w *waiter) each(ctx context.Context, names []string, summary string, wait func(context.Context, string) error) error {
	var running sync.WaitGroup
	var first error
	for _, name := range names {
		running.Go(func() {
			if err := wait(ctx, name); err != nil && ctx.Err() == nil {
				w.output.Lock()
				defer w.output.Unlock()
				if first == nil {
					first = err
				}
				w.note("Error waiting for units: %v", err)
			}
		})
	}
	running.Wait()
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case first == nil:
		return nil
	case summary != "":
		w.note("%s: %v", summary, first)
	}
	return exitCode(1)
}

var errTimeout = errors.New("timed out")

// poll calls done() at growing intervals until it returns true or an error.
//
// The timeout is counted in attempts, as in --block-attempts: one attempt lasts attemptTime,
// regardless of the number of calls. After each attempt, poll calls afterAttempt, if set. It
// returns errTimeout when w.attempts is positive and used up.
func (w *waiter) poll(ctx context.Context, done func() (bool, error), afterAttempt func(attempt int)) error {
	start, attempt := time.Now(), 0
	for delay := minPollInterval; ; delay = min(delay*5/4, maxPollInterval) {
		if ok, err := done(); ok || err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(delay):
		}
		if time.Since(start) < time.Duration(attempt+1)*attemptTime {
			continue
		}
		attempt++
		if afterAttempt != nil {
			afterAttempt(attempt)
		}
		if w.attempts > 0 && attempt >= w.attempts {
			return errTimeout
		}
	}
}

// state returns a function that waits until a unit is in one of the given states, and then
// prints the state.
func (w *waiter) state(states ...registry.State) func(context.Context, string) error {
	return func(ctx context.Context, name string) error {
		err := w.poll(ctx, func() (bool, error) {
			u, err := w.api.Unit(ctx, name)
			if err != nil {
				w.debugf("unit %s: %v", name, err)
				return false, ignoreTemporary(err)
			}
			for _, s := range states {
				if u.ActualState == s || isGlobal(u) {
					w.printState(ctx, u)
					return true, nil
				}
			}
			if states[0] == registry.Launched && u.ActualState == registry.Loaded {
				return w.hasError(ctx, u) // waiter.working reports it
			}
			return false, nil
		}, func(attempt int) {
			if attempt == 1 && states[0] != registry.Inactive {
				w.explainUnplaced(ctx, name)
			}
		})
		if errors.Is(err, errTimeout) {
			return fmt.Errorf("timed out waiting for unit %s to report state %s", name, states[0])
		}
		return err
	}
}

// ignoreTemporary returns nil for network errors and for errors with status 5xx. The waiter
// retries after them.
func ignoreTemporary(err error) error {
	if e, ok := errors.AsType[*api.Error](err); ok && e.Code < 500 {
		return err
	}
	return nil
}

func (w *waiter) printState(ctx context.Context, u api.Unit) {
	w.output.Lock()
	defer w.output.Unlock()
	where := ""
	if u.MachineID != "" && u.ActualState != registry.Inactive {
		where = " on " + w.machineName(ctx, u.MachineID, false)
	}
	w.say("Unit %s %s%s", u.Name, u.ActualState, where)
}

// explainUnplaced prints why no machine can run a unit. It prints nothing if a machine can.
func (w *waiter) explainUnplaced(ctx context.Context, name string) {
	e, err := w.api.Explain(ctx, name)
	if err != nil || e.Placed != "" || e.Admitting > 0 || e.Never != nil {
		return
	}
	w.output.Lock()
	defer w.output.Unlock()
	fmt.Fprint(w.err, terminal.Text(e.String()))
}

// startGrace is the time for which a unit must work before start, restart and drain succeed.
const startGrace = time.Second

func (w *waiter) timeout() time.Duration { return time.Duration(w.attempts) * attemptTime }

// working waits until units work. If it fails, it also prints the errors.
func (w *waiter) working(ctx context.Context, names []string) error {
	err := deploy.Wait(ctx, w.api, names, deploy.WaitOptions{Timeout: w.timeout(), Grace: startGrace, Report: w.reporter(ctx)})
	if failed := w.failEach(ctx, "Error waiting for units", err); failed == nil || ctx.Err() != nil {
		return failed
	}
	return w.fail("%s: %s", runningFailed, w.describe(ctx, flatten(err)[0]))
}

// hasError reports whether the machine of a unit cannot load or start it, so that it is never launched.
func (w *waiter) hasError(ctx context.Context, u api.Unit) (bool, error) {
	states, err := w.api.States(ctx, u.Name)
	return slices.ContainsFunc(states, func(s api.UnitState) bool {
		return s.MachineID == u.MachineID && (s.SystemdLoadState == "error" || s.Result == string(registry.CauseRefused))
	}), ignoreTemporary(err)
}

// stopped waits until a unit runs on no machine.
func (w *waiter) stopped(ctx context.Context, name string) error {
	return w.pollStates(ctx, name, "to stop", func(states []api.UnitState) bool {
		for _, s := range states {
			if s.SystemdActiveState != "inactive" && s.SystemdActiveState != "failed" {
				return false
			}
		}
		return true
	})
}

// removed waits until no machine reports a state of a unit.
func (w *waiter) removed(ctx context.Context, name string) error {
	return w.pollStates(ctx, name, "to be gone", func(states []api.UnitState) bool { return len(states) == 0 })
}

// pollStates polls the states of a unit until done() accepts them. The parameter expected
// completes the timeout message, for example "to stop".
func (w *waiter) pollStates(ctx context.Context, name, expected string, done func([]api.UnitState) bool) error {
	err := w.poll(ctx, func() (bool, error) {
		states, err := w.api.States(ctx, name)
		if err != nil {
			return false, ignoreTemporary(err)
		}
		return done(states), nil
	}, nil)
	if errors.Is(err, errTimeout) {
		return fmt.Errorf("timed out waiting for unit %s %s", name, expected)
	}
	return err
}
