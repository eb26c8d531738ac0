package fleetctl

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/strakeproject/strake/schedule/api"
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
				return false, w.loadError(ctx, u)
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

// loadError returns an error if the machine of a unit cannot load its current file.
func (w *waiter) loadError(ctx context.Context, u api.Unit) error {
	f, err := u.File()
	if err != nil {
		return err
	}
	states, err := w.api.States(ctx, u.Name)
	if err != nil {
		return ignoreTemporary(err)
	}
	for _, s := range states {
		if s.MachineID == u.MachineID && s.Hash == f.Hash().String() && s.SystemdLoadState == "error" {
			w.output.Lock()
			defer w.output.Unlock()
			return fmt.Errorf("unit %s cannot be loaded on %s: %s", u.Name, w.machineName(ctx, s.MachineID, false), w.addLine(u.Name, s.Error))
		}
	}
	return nil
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
	fmt.Fprint(w.err, e)
}

// running waits until a unit is active in systemd, or has finished successfully. It returns an
// error as soon as systemd reports the unit as failed.
func (w *waiter) running(ctx context.Context, name string) error { return w.runningFile(ctx, name, "") }

// runningFile is like waiter.running, but waits for one version of the unit file: it ignores
// machines that report a different hash. An empty hash matches any version.
func (w *waiter) runningFile(ctx context.Context, name, hash string) error {
	wasInactive := time.Time{} // since when; zero if the unit was not inactive
	err := w.poll(ctx, func() (bool, error) {
		states, err := w.api.States(ctx, name)
		if err != nil {
			w.debugf("state of unit %s: %v", name, err)
			return false, ignoreTemporary(err)
		}
		for _, s := range states {
			if hash != "" && s.Hash != hash {
				continue
			}
			switch s.SystemdActiveState {
			case "active", "reloading":
				return true, nil
			case "failed":
				return false, w.failedError(ctx, s)
			case "inactive":
				// The unit has not started yet, or it has already finished. If it is still
				// inactive after attemptTime, assume that it has finished.
				if wasInactive.IsZero() {
					wasInactive = time.Now()
				}
				return time.Since(wasInactive) >= attemptTime, nil
			}
			wasInactive = time.Time{}
		}
		return false, nil
	}, nil)
	if errors.Is(err, errTimeout) {
		return fmt.Errorf("timed out waiting for unit %s to be active", name)
	}
	return err
}

func (w *waiter) failedError(ctx context.Context, s api.UnitState) error {
	w.output.Lock()
	defer w.output.Unlock()
	result := ""
	if s.Result != "" && s.Result != "success" {
		result = " (" + s.Result + ")"
	}
	return fmt.Errorf("unit %s is failed%s on %s", s.Name, result, w.machineName(ctx, s.MachineID, false))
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
