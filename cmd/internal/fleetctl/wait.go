package fleetctl

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
)

// The flag --block-attempts limits the waiting time, in units of attemptTime.
const attemptTime = 2 * time.Second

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

// limit returns a context that ends with the given cause when the attempts are used up.
func (w *waiter) limit(ctx context.Context, cause error) (context.Context, context.CancelFunc) {
	if w.attempts <= 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeoutCause(ctx, w.timeout(), cause)
}

// state returns a function that waits until a unit is in one of the given states, and then
// prints the state.
func (w *waiter) state(states ...record.State) func(context.Context, string) error {
	return func(ctx context.Context, name string) error {
		limited, cancel := w.limit(ctx, fmt.Errorf("timed out waiting for unit %s to report state %s", name, states[0]))
		defer cancel()
		firstAttempt, cancelFirst := context.WithTimeoutCause(ctx, attemptTime, errTimeout)
		defer cancelFirst()
		u, err := deploy.WaitForState(firstAttempt, w.api, name, states...)
		if errors.Is(err, errTimeout) {
			if states[0] != record.Inactive && u.MachineID == "" {
				w.explainUnplaced(ctx, name)
			}
			u, err = deploy.WaitForState(limited, w.api, name, states...)
		}
		if errors.Is(err, deploy.ErrRefused) {
			return nil // waiter.working reports it
		}
		if err == nil {
			w.printState(ctx, u)
		}
		return err
	}
}

func (w *waiter) printState(ctx context.Context, u api.Unit) {
	w.output.Lock()
	defer w.output.Unlock()
	where := ""
	if u.MachineID != "" && u.ActualState != record.Inactive {
		where = " on " + w.machineColumn(ctx, u.MachineID, false)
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

// startGrace is the time for which a unit must work before start and restart succeed.
const startGrace = time.Second

func (w *waiter) timeout() time.Duration { return time.Duration(w.attempts) * attemptTime }

// working waits until units work. If it fails, it also prints the errors.
func (w *waiter) working(ctx context.Context, names []string) error {
	err := deploy.Wait(ctx, w.api, names, deploy.WaitOptions{Timeout: w.timeout(), Grace: startGrace, Report: w.reporter(ctx)})
	if failed := w.failEach(ctx, "Error waiting for units", err); failed == nil || ctx.Err() != nil {
		return failed
	}
	return w.fail("%s: %s", runningFailed, w.describe(ctx, withoutDetail(flatten(err)[0])))
}

// withoutDetail shortens the error of a unit for the last line, because an earlier line has the whole error.
func withoutDetail(err error) error {
	e, ok := errors.AsType[*deploy.UnitError](err)
	if !ok {
		return err
	}
	short := *e
	short.Verdict.Detail = ""
	return &short
}

// stopped returns a function that waits for the end of a stop.
func (w *waiter) stopped(s *deploy.Stopping) func(context.Context, string) error {
	return func(ctx context.Context, name string) error {
		ctx, cancel := w.limit(ctx, fmt.Errorf("timed out waiting for unit %s to stop", name))
		defer cancel()
		return s.Wait(ctx, w.api, name)
	}
}

// inTurn returns a wait that consists of two.
func inTurn(first, second func(context.Context, string) error) func(context.Context, string) error {
	return func(ctx context.Context, name string) error {
		if err := first(ctx, name); err != nil {
			return err
		}
		return second(ctx, name)
	}
}

// removed waits until no machine reports a state of a unit.
func (w *waiter) removed(ctx context.Context, name string) error {
	ctx, cancel := w.limit(ctx, fmt.Errorf("timed out waiting for unit %s to be gone", name))
	defer cancel()
	return deploy.WaitForRemoval(ctx, w.api, name)
}
