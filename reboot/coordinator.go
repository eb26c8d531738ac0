package reboot

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/wait"
)

// Rebooter reboots this machine.
type Rebooter interface {
	// Reboot starts a reboot and returns. An error means that the machine does not reboot.
	Reboot(ctx context.Context) error
}

// RebooterFunc is a function that serves as a [Rebooter].
type RebooterFunc func(ctx context.Context) error

// Reboot calls the function.
func (f RebooterFunc) Reboot(ctx context.Context) error { return f(ctx) }

// UpdateSource reports when this machine needs a reboot, for example after an update.
type UpdateSource interface {
	// WaitNeedReboot returns nil as soon as the machine needs a reboot.
	WaitNeedReboot(ctx context.Context) error
}

// Strategy says whether a machine needs a slot for a reboot. The values are those of REBOOT_STRATEGY.
type Strategy string

// The strategies of locksmith.
const (
	StrategyLock       Strategy = "etcd-lock"   // reboot with a slot
	StrategyReboot     Strategy = "reboot"      // reboot without a slot
	StrategyBestEffort Strategy = "best-effort" // with a slot if CoordinatorConfig.Clustered returns true
	StrategyOff        Strategy = "off"         // never reboot
)

// CoordinatorConfig configures a Coordinator. Source, Rebooter and Holder are required, and Semaphore
// unless the strategy is StrategyReboot.
type CoordinatorConfig struct {
	Semaphore *Semaphore
	Source    UpdateSource
	Rebooter  Rebooter
	// Holder is the name of this machine in the semaphore, usually the machine id. Each machine needs its own.
	Holder string
	// Strategy is StrategyLock by default.
	Strategy Strategy
	// Clustered reports whether the machine has a store. Only StrategyBestEffort needs it.
	Clustered func(context.Context) bool
	// Windows are the times for reboots. Default: any time.
	Windows Windows
	// Withdrawn reports whether the machine no longer needs the reboot that Source has asked for. The reboot
	// is then cancelled. Default: never.
	Withdrawn func(context.Context) bool

	// Admit returns nil if the machine may go down now, for example because its peers answer. Run repeats it until it
	// succeeds, and calls it once more when it has its slot, before the drain. Default: the machine may always go down.
	Admit func(context.Context) error
	// Announce tells the users of the machine about the reboot, and waits until they are ready. The
	// machine has no slot yet, so other machines need not wait. Default: no announcement.
	Announce func(context.Context) error
	// Drain moves work to other machines before the reboot. Default: no drain.
	Drain func(context.Context) error
	// Undrain lets the machine take work again. Run calls it at each start, and if the reboot is
	// cancelled. So it must also succeed if the machine is not drained.
	Undrain func(context.Context) error
	// DrainTimeout limits Drain. Default: 10 minutes.
	DrainTimeout time.Duration
	// RebootUndrained reboots even if Drain fails. Default: the reboot is cancelled.
	RebootUndrained bool

	// Ready returns nil if the machine works after a reboot that had a slot. It may wait, and Run retries it after an
	// error. Until then the machine keeps its slot. Default: the machine is always ready.
	Ready func(context.Context) error
	// ReadyTimeout is the time for Undrain, Ready and Workload.Verify after which the machine is
	// unhealthy. Default: 10 minutes.
	ReadyTimeout time.Duration
	// ReleaseUnhealthy releases the slot of an unhealthy machine, and must not be set with SemaphoreConfig.HaltOnFailure.
	// Default: the machine renews its slot until it is ready, so that a bad update stops at the first machine.
	ReleaseUnhealthy bool

	// Notify is called with each new Phase, on the goroutine of Run. Default: no calls.
	Notify func(Phase)
	// Logger receives events and errors. Default: no logging.
	Logger *slog.Logger
}

// Phase is the state of a Coordinator.
type Phase string

// The phases in order.
const (
	PhaseStarting  Phase = "starting"  // undrains, waits until the machine is ready, releases the slot
	PhaseUnhealthy Phase = "unhealthy" // the same, after ReadyTimeout
	PhaseRunning   Phase = "running"   // waits for the UpdateSource
	PhaseWindow    Phase = "waiting for the window"
	PhaseSlot      Phase = "waiting for a slot"
	PhaseDraining  Phase = "draining"
	PhaseRebooting Phase = "rebooting"
)

const (
	// retryInterval is the time between attempts of Undrain, Ready and requests to the store.
	retryInterval = time.Second
	// minWindow is the time for slot and drain in a window that is shorter.
	minWindow = time.Minute
	// shutdownTimeout is the time after which a machine that still runs has failed to reboot.
	shutdownTimeout = 30 * time.Minute
)

// Coordinator takes one machine through a reboot. In the phases with a star it has a slot:
//
//	starting* ──▶ running ──▶ window ──▶ slot ──▶ draining* ──▶ rebooting*
//	   │             ▲          ▲         │          │
//	   ▼             │          └─────────┴──────────┘
//	unhealthy* ──────┘       window closed, slot lost, or no longer admitted
//
// It keeps no state on the machine: if the semaphore lists the machine at the start, the machine has
// rebooted. It releases this slot even if the machine needs another reboot immediately. Otherwise one
// machine could keep the slot for ever.
type Coordinator struct {
	cfg CoordinatorConfig
	log *slog.Logger

	// Owned by the goroutine of Run.
	locking bool      // this reboot needs a slot
	closes  time.Time // end of the current window
	reason  error     // why the current phase has not ended; may be nil
}

// NewCoordinator returns a Coordinator. It does nothing until Run is called.
func NewCoordinator(cfg CoordinatorConfig) (*Coordinator, error) {
	cfg.Strategy = cmp.Or(cfg.Strategy, StrategyLock)
	switch {
	case !slices.Contains([]Strategy{StrategyLock, StrategyReboot, StrategyBestEffort, StrategyOff}, cfg.Strategy):
		return nil, fmt.Errorf("unknown strategy: %s", cfg.Strategy)
	case cfg.Semaphore == nil && cfg.Strategy != StrategyReboot:
		return nil, errors.New("reboot coordinator: Semaphore is missing")
	case cfg.Clustered == nil && cfg.Strategy == StrategyBestEffort:
		return nil, errors.New("reboot coordinator: Clustered is missing")
	case cfg.ReleaseUnhealthy && cfg.Semaphore != nil && cfg.Semaphore.haltOnFailure:
		return nil, errors.New("reboot coordinator: ReleaseUnhealthy contradicts HaltOnFailure of the semaphore")
	case cfg.Source == nil:
		return nil, errors.New("reboot coordinator: Source is missing")
	case cfg.Rebooter == nil:
		return nil, errors.New("reboot coordinator: Rebooter is missing")
	}
	if err := checkHolder(cfg.Holder); err != nil {
		return nil, fmt.Errorf("reboot coordinator: Holder: %w", err)
	}
	for _, hook := range []*func(context.Context) error{&cfg.Admit, &cfg.Announce, &cfg.Drain, &cfg.Undrain, &cfg.Ready} {
		if *hook == nil {
			*hook = func(context.Context) error { return nil }
		}
	}
	cfg.DrainTimeout, cfg.ReadyTimeout = cmp.Or(cfg.DrainTimeout, 10*time.Minute), cmp.Or(cfg.ReadyTimeout, 10*time.Minute)
	return &Coordinator{cfg: cfg, log: cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))}, nil
}

// Run takes the machine through its next reboot. Call it at each boot, and again after an error. It
// fails if ctx ends, or if the Source, Announce, Drain or the Rebooter fails. If the machine does not
// reboot, Run undrains it and releases the slot before it returns.
//
// Once the reboot has started, Run blocks until ctx ends. With StrategyOff, Run tries once to release
// a slot of this machine, and returns nil.
func (c *Coordinator) Run(ctx context.Context) (err error) {
	if c.cfg.Strategy == StrategyOff {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		_ = c.release(ctx) // such a machine often has no store
		return nil
	}
	steps := map[Phase]func(context.Context) (Phase, error){
		PhaseStarting: c.recover, PhaseUnhealthy: c.recover, PhaseRunning: c.awaitUpdate,
		PhaseWindow: c.awaitWindow, PhaseSlot: c.takeSlot, PhaseDraining: c.drain, PhaseRebooting: c.reboot,
	}
	for phase, last := PhaseStarting, Phase(""); err == nil; phase, err = steps[phase](ctx) {
		if phase != last && c.cfg.Notify != nil {
			c.cfg.Notify(phase)
		}
		last = phase
		c.reason = nil
	}
	if errors.Is(err, ctx.Err()) && c.reason != nil {
		return wait.GiveUp(ctx, c.reason)
	}
	return err
}

func (c *Coordinator) needsSlot(ctx context.Context) bool {
	return c.cfg.Strategy == StrategyLock || c.cfg.Strategy == StrategyBestEffort && c.cfg.Clustered(ctx)
}

// recover completes the last reboot.
func (c *Coordinator) recover(ctx context.Context) (Phase, error) {
	held := false
	if c.locking = c.needsSlot(ctx); c.locking {
		err := c.retry(ctx, "failed to read the reboot semaphore", func(ctx context.Context) (err error) {
			held, err = c.cfg.Semaphore.holds(ctx, c.cfg.Holder)
			return err
		})
		if err != nil {
			return "", err
		}
	}
	next := PhaseUnhealthy // until Undrain succeeds
	err := c.renewing(ctx, c.cfg.ReadyTimeout, func(ctx context.Context) error {
		if held {
			var stop func()
			ctx, stop = c.whileHeld(ctx)
			defer stop()
		}
		if err := c.retry(ctx, "undrain failed", c.cfg.Undrain); err != nil {
			return err
		}
		if next = PhaseRunning; !held {
			return nil
		}
		if err := c.retry(ctx, "machine is not ready", c.cfg.Ready); err != nil {
			return err
		}
		return c.retry(ctx, "cluster does not work as before", func(ctx context.Context) error {
			return friend.Of(c.cfg.Semaphore).Verify(ctx, c.cfg.Holder)
		})
	})
	switch {
	case ctx.Err() != nil:
		return "", ctx.Err()
	case errors.Is(err, context.Canceled): // an operator has released the slot
		return PhaseStarting, wait.Sleep(ctx, retryInterval)
	case err != nil && held && !c.cfg.ReleaseUnhealthy:
		c.log.Error("machine is unhealthy after its reboot, and keeps its slot", "err", err)
		return PhaseUnhealthy, c.fail(ctx, "unhealthy after its reboot", err)
	case err != nil:
		c.log.Error("machine is unhealthy, other machines may reboot", "err", err)
		if c.isHarm(err) {
			_ = wait.Sleep(ctx, retryInterval) // the next phase notices the end of ctx
		}
	}
	if !held {
		return next, nil
	}
	return next, c.retry(ctx, "failed to release the reboot slot", c.release)
}

// whileHeld returns a context that ends when the semaphore no longer lists this machine.
func (c *Coordinator) whileHeld(ctx context.Context) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var polling sync.WaitGroup
	polling.Go(func() {
		for wait.Sleep(ctx, retryInterval) == nil {
			if held, err := c.cfg.Semaphore.holds(ctx, c.cfg.Holder); err == nil && !held {
				cancel()
			}
		}
	})
	return ctx, func() { cancel(); polling.Wait() }
}

// fail reports a failed reboot to the semaphore. It then pauses, because the failed step may run again.
func (c *Coordinator) fail(ctx context.Context, what string, cause error) error {
	reason := what + ": " + strings.TrimSuffix(cause.Error(), ": "+context.DeadlineExceeded.Error())
	err := c.retry(ctx, "failed to halt the reboots", func(ctx context.Context) error {
		return friend.Of(c.cfg.Semaphore).Fail(ctx, c.cfg.Holder, reason)
	})
	return cmp.Or(err, wait.Sleep(ctx, retryInterval))
}

func (c *Coordinator) isHarm(err error) bool {
	return err != nil && c.locking && c.cfg.Semaphore.workload != nil && c.cfg.Semaphore.workload.IsHarm(err)
}

func (c *Coordinator) awaitUpdate(ctx context.Context) (Phase, error) {
	if err := c.cfg.Source.WaitNeedReboot(ctx); err != nil {
		return "", fmt.Errorf("wait for the need of a reboot: %w", err)
	}
	c.log.Info("machine needs a reboot")
	return PhaseWindow, nil
}

func (c *Coordinator) awaitWindow(ctx context.Context) (Phase, error) {
	if c.checkNeed(ctx) != nil {
		c.log.Info("reboot cancelled", "err", errWithdrawn)
		return PhaseRunning, wait.Sleep(ctx, retryInterval)
	}
	start, end := c.cfg.Windows.Next(time.Now().Add(time.Nanosecond)) // not a window that has just closed
	if wait := time.Until(start); wait > time.Second {
		c.log.Info(fmt.Sprintf("Waiting for %v to reboot.", wait.Round(time.Second)))
	}
	// Short steps notice if the clock is set or the machine was suspended.
	for len(c.cfg.Windows) > 0 && time.Until(start) > 0 {
		if err := wait.Sleep(ctx, min(time.Until(start), time.Minute)); err != nil {
			return "", err
		}
	}
	c.closes = start.Add(max(end.Sub(start), minWindow)).Round(0)
	return PhaseSlot, ctx.Err()
}

func (c *Coordinator) windowClosed() bool { return !time.Now().Before(c.closes) }

func (c *Coordinator) takeSlot(ctx context.Context) (Phase, error) {
	window, cancel := context.WithDeadline(ctx, c.closes)
	defer cancel()
	// The users get no warning of a reboot that cannot begin.
	if c.checkNeed(ctx) != nil || c.needsSlot(ctx) && c.retry(window, "reboot is not admitted", c.admit) != nil {
		return PhaseWindow, ctx.Err()
	}
	if c.retry(window, "reboot is not admitted", c.askOwner) != nil {
		return PhaseWindow, ctx.Err()
	}
	if err := c.cfg.Announce(window); err != nil && window.Err() == nil {
		return "", fmt.Errorf("announce the reboot: %w", err)
	}
	if window.Err() != nil {
		return PhaseWindow, ctx.Err()
	}
	if c.locking = c.needsSlot(ctx); !c.locking {
		if err := c.askOwner(window); err != nil {
			c.log.Warn("reboot postponed", "err", err)
			return PhaseWindow, wait.Sleep(ctx, retryInterval)
		}
		return PhaseDraining, ctx.Err()
	}
	if err := c.cfg.Semaphore.lockWait(window, c.cfg.Holder, friend.Of(c.cfg.Semaphore).Take); err != nil || c.windowClosed() {
		c.reason = err
		return c.undo(ctx, c.release), ctx.Err() // also after an error: the last write may have succeeded
	}
	err := c.admit(window)
	if err == nil {
		err = c.askOwner(window)
	}
	if err != nil {
		c.log.Warn("reboot postponed", "err", err)
		// Two machines may have refused each other. The random pause lets one of them go first.
		return c.undo(ctx, c.release), wait.Sleep(ctx, retryInterval+rand.N(3*retryInterval))
	}
	c.log.Info("reboot slot taken", "holder", c.cfg.Holder)
	return PhaseDraining, nil
}

func (c *Coordinator) drain(ctx context.Context) (Phase, error) {
	window, cancel := context.WithDeadline(ctx, c.closes)
	defer cancel()
	err := c.renewing(window, c.cfg.DrainTimeout, c.cfg.Drain)
	if err != nil && c.cfg.RebootUndrained && window.Err() == nil {
		c.log.Warn("drain failed, rebooting anyway", "err", err)
		err = nil
	}
	if err == nil && c.locking { // the slot may have expired during an outage of the store
		err = c.retry(window, "failed to confirm the reboot slot", c.renew)
	}
	var refusal error
	if c.isHarm(err) { // each retry would interrupt the same work again
		err = errors.Join(err, c.fail(ctx, "drain failed", err))
	} else if err == nil && c.locking {
		refusal = c.admit(window)
	} else if err == nil {
		refusal = c.checkNeed(window)
	}
	switch err = cmp.Or(ctx.Err(), err); {
	case c.windowClosed():
		c.log.Warn("reboot cancelled: the window has closed")
		err = ctx.Err()
	case errors.Is(err, ErrHolderMissing):
		c.log.Warn("reboot cancelled: the slot has expired or was released")
		err = nil
	case err != nil:
		err = fmt.Errorf("drain: %w", err)
	case refusal != nil:
		c.log.Warn("reboot cancelled", "err", refusal)
	default:
		return PhaseRebooting, nil
	}
	return c.cancelReboot(ctx), err
}

func (c *Coordinator) reboot(ctx context.Context) (Phase, error) {
	// If ctx ends during the call, the shutdown has probably begun. The slot must stay then.
	if err := c.cfg.Rebooter.Reboot(ctx); err != nil && ctx.Err() == nil {
		return c.cancelReboot(ctx), fmt.Errorf("reboot: %w", err)
	}
	c.log.Info("Reboot sent. Going to sleep.")
	return "", cmp.Or(wait.Sleep(ctx, shutdownTimeout), fmt.Errorf("machine still runs %v after the reboot request", shutdownTimeout))
}

func (c *Coordinator) cancelReboot(ctx context.Context) Phase {
	if c.locking {
		return c.undo(ctx, c.cfg.Undrain, c.release)
	}
	return c.undo(ctx, c.cfg.Undrain)
}

// undo runs the steps that cancel a reboot, and returns the next phase. It retries each step for up to
// ReadyTimeout, or for five seconds after ctx has ended. If a step still fails, PhaseStarting repeats it.
func (c *Coordinator) undo(ctx context.Context, steps ...func(context.Context) error) Phase {
	next := PhaseWindow
	for _, step := range steps {
		limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.cfg.ReadyTimeout)
		stop := context.AfterFunc(ctx, func() { _ = wait.Sleep(limited, 5*time.Second); cancel() })
		if c.retry(limited, "failed to cancel the reboot", step) != nil {
			next = PhaseStarting
		}
		stop()
		cancel()
	}
	return next
}

var errWithdrawn = errors.New("the machine no longer needs a reboot")

func (c *Coordinator) checkNeed(ctx context.Context) error {
	if c.cfg.Withdrawn != nil && c.cfg.Withdrawn(ctx) {
		return errWithdrawn
	}
	return nil
}

func (c *Coordinator) admit(ctx context.Context) error {
	if err := c.checkNeed(ctx); err != nil {
		return err
	}
	return friend.Of(c.cfg.Semaphore).Admit(ctx, c.cfg.Holder)
}

// askOwner calls CoordinatorConfig.Admit. After a refusal it checks whether the machine still needs its reboot.
func (c *Coordinator) askOwner(ctx context.Context) error {
	if err := c.cfg.Admit(ctx); err != nil {
		return cmp.Or(c.checkNeed(ctx), err)
	}
	return nil
}

func (c *Coordinator) renew(ctx context.Context) error {
	return c.cfg.Semaphore.Renew(ctx, c.cfg.Holder)
}

func (c *Coordinator) release(ctx context.Context) error {
	err := c.cfg.Semaphore.Unlock(ctx, c.cfg.Holder)
	if err == nil {
		c.log.Info("Unlocked existing lock for this machine", "holder", c.cfg.Holder)
	}
	if errors.Is(err, ErrHolderMissing) {
		return nil
	}
	return err
}

// renewing runs a step with a timeout, and renews the slot meanwhile.
func (c *Coordinator) renewing(ctx context.Context, timeout time.Duration, step func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	var renewal sync.WaitGroup
	defer renewal.Wait()
	defer cancel()
	if c.locking && c.cfg.Semaphore.ttl > 0 {
		renewal.Go(func() {
			for ctx.Err() == nil {
				_ = c.renew(ctx) // a lost slot is noticed before the reboot
				_ = wait.Sleep(ctx, c.cfg.Semaphore.ttl/10)
			}
		})
	}
	return step(ctx)
}

// retry repeats a step until it succeeds or proves harm, the slot or the need is gone, or ctx ends.
// It logs each new error once.
func (c *Coordinator) retry(ctx context.Context, failure string, step func(context.Context) error) error {
	for logged := ""; ; {
		err := step(ctx)
		if err == nil || errors.Is(err, ErrHolderMissing) || errors.Is(err, errWithdrawn) || c.isHarm(err) {
			return err
		}
		if err.Error() != logged && ctx.Err() == nil {
			logged = err.Error()
			c.log.Warn(failure+", retrying", "err", err)
		}
		if wait.Sleep(ctx, retryInterval) != nil {
			if !errors.Is(err, ctx.Err()) { // a step that waits gives its reason at the end
				logged = err.Error()
			}
			c.reason = fmt.Errorf("%s: %s", failure, cmp.Or(logged, err.Error()))
			return fmt.Errorf("%s: %w", cmp.Or(logged, failure), ctx.Err())
		}
	}
}
