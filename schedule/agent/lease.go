package agent

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const (
	renewInterval = time.Second
	// claimInterval is the time between two requests for a lease that the machine lacks.
	claimInterval = 250 * time.Millisecond
	// leaseMargin is the time between the deadline of a unit and the end of its lease. It leaves two
	// seconds for delays, and for clocks that run at different rates.
	leaseMargin = unit.FenceTime + 2*time.Second
)

// leases keeps the leases of the units with AtMostOnce=. Two copies of such a unit never overlap:
//
//  1. The reconciler loads and starts the unit only with its lease, and binds it to a guard.
//  2. A renewal that is sent at the time s and succeeds keeps the lease until s+TTL. It moves the deadline
//     of the guard to s+TTL-leaseMargin. A late answer adds nothing.
//  3. Without renewals the guard ends the unit, even if this program is dead.
//  4. The lease is released only when the Runner no longer has the unit.
//
// The renewals have a goroutine of their own, so a busy reconciler stops no unit.
type leases struct {
	registry *recordstore.Registry
	fencer   unit.Fencer // may be nil
	machine  record.Machine
	log      *slog.Logger
	wake     chan struct{} // capacity 1; has an element if a wish has changed
	changed  chan struct{} // capacity 1; has an element if a lease was won or lost

	mu     sync.Mutex
	byUnit map[string]*lease // guarded by mu, as are the fields of a lease
}

type lease struct {
	*recordstore.UnitLease
	since    time.Time     // when it was first wanted; constant
	ttl      time.Duration // 0 if the lease must be released
	deadline time.Time     // of the unit; zero without the lease
	err      error         // of the last request
}

// want replaces the TTLs of the leases that the machine needs.
func (ls *leases) want(ttls map[string]time.Duration) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for name := range ttls {
		if ls.byUnit[name] == nil {
			ls.byUnit[name] = &lease{UnitLease: ls.registry.UnitLease(name, ls.machine), since: time.Now()}
		}
	}
	for name, l := range ls.byUnit {
		if l.ttl != ttls[name] {
			l.ttl, l.deadline = ttls[name], time.Time{}
			wait.Notify(ls.wake)
		}
	}
}

// ttl returns the TTL of a wanted lease, or 0.
func (ls *leases) ttl(name string) time.Duration {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if l := ls.byUnit[name]; l != nil {
		return l.ttl
	}
	return 0
}

var (
	errNoFencer = errors.New("this machine does not support AtMostOnce=, which needs systemd")
	errNoQuorum = errors.New("the store has not confirmed it")
)

// check returns why a unit must not start now.
func (ls *leases) check(name string) error {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	switch l := ls.byUnit[name]; {
	case ls.fencer == nil:
		return errNoFencer
	case l != nil && time.Until(l.deadline) > 2*renewInterval: // the guard needs a second
		return nil
	case l != nil && l.err != nil:
		return l.err
	}
	return errNoQuorum
}

// run renews and releases leases until ctx ends.
func (ls *leases) run(ctx context.Context) {
	for ls.fencer != nil {
		var next <-chan time.Time
		if delay := ls.keepAll(ctx); delay > 0 {
			next = time.After(delay)
		}
		select {
		case <-ctx.Done():
			return
		case <-ls.wake:
		case <-next:
		}
	}
}

// keepAll sends one request for each lease. It returns the time until the next round, or 0 if none is due.
func (ls *leases) keepAll(ctx context.Context) (delay time.Duration) {
	var requests sync.WaitGroup
	ls.mu.Lock()
	for name, l := range ls.byUnit {
		if ttl := l.ttl; ttl > 0 {
			requests.Go(func() { ls.keep(ctx, name, l, ttl) })
		} else {
			delete(ls.byUnit, name)
			requests.Go(func() { ls.release(ctx, name, l) })
		}
	}
	ls.mu.Unlock()
	requests.Wait()
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for _, l := range ls.byUnit {
		if delay = renewInterval; l.err != nil {
			return claimInterval
		}
	}
	return delay
}

func (ls *leases) keep(ctx context.Context, name string, l *lease, ttl time.Duration) {
	before, sent := ls.check(name), time.Now()
	limit := ttl / 8 // leaves time for several tries
	if before != nil {
		limit = ttl / 4 // a claim takes three requests
	}
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	err := ls.fencer.Permit(limited, name, ttl-leaseMargin, func(ctx context.Context) error {
		err := l.Keep(ctx, ttl)
		// A store gets leases a moment after its cluster has reached their level.
		hasNoLeases := errors.Is(err, errors.ErrUnsupported) && time.Since(l.since) > unit.MinLease
		if _, isHeld := errors.AsType[*recordstore.LeaseHeldError](err); err != nil && !isHeld && !hasNoLeases {
			ls.log.Debug("failed to renew a lease", "unit", name, "err", err)
			return errNoQuorum // the text of a failure would change the published state each time
		}
		return err
	})
	if ctx.Err() != nil {
		return
	}
	_, isHeld := errors.AsType[*recordstore.LeaseHeldError](err)
	if isHeld {
		ls.forbid(name)
	}
	ls.mu.Lock()
	if l.err = err; isHeld || l.ttl != ttl {
		l.deadline = time.Time{}
	} else if err == nil {
		l.deadline = sent.Add(ttl - leaseMargin)
	}
	ls.mu.Unlock()
	if now := ls.check(name); errorText(now) != errorText(before) {
		ls.log.Info("lease has changed", "unit", name, "held", now == nil, "err", now)
		wait.Notify(ls.changed)
	}
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

func (ls *leases) forbid(name string) bool {
	err := ls.fencer.Forbid(name)
	if err != nil {
		ls.log.Warn("failed to end the deadline of a unit", "unit", name, "err", err)
	}
	return err == nil
}

func (ls *leases) release(ctx context.Context, name string, l *lease) {
	ctx, cancel := context.WithTimeout(ctx, unit.MinLease/8)
	defer cancel()
	if !ls.forbid(name) {
		return
	}
	if err := l.Release(ctx); err != nil {
		ls.log.Warn("failed to release a lease, it will expire", "unit", name, "err", err)
	}
}

// releaseAll releases all leases. All units must have stopped, and run must have returned.
func (ls *leases) releaseAll(ctx context.Context) {
	if ls.want(nil); ls.fencer != nil {
		ls.keepAll(ctx)
	}
}

// resumeLeases asks for the leases of the saved units that still run. Their guards have counted down since
// the last agent ended, so they cannot wait for the registration and the reconciler.
func (a *Agent) resumeLeases(ctx context.Context) {
	saved := a.saved.units()
	maps.DeleteFunc(saved, func(_ string, e recordstore.AssignedUnit) bool { return e.Unit.Options.AtMostOnce == 0 })
	if len(saved) == 0 {
		return
	}
	states, err := a.cfg.Runner.States(ctx)
	if err != nil {
		a.cfg.Logger.Warn("failed to read the unit states, the leases are renewed later", "err", err)
		return
	}
	ttls := map[string]time.Duration{}
	for _, s := range states {
		if e, ok := saved[s.Name]; ok && !s.IsDown() {
			ttls[s.Name] = e.Unit.Options.AtMostOnce
		}
	}
	a.leases.want(ttls)
}

// addGuards binds the desired units to their guards.
func (r *reconciler) addGuards() {
	for name, u := range r.desired {
		if u.Options.AtMostOnce > 0 && r.leases.fencer != nil {
			guard := []string{r.leases.fencer.Guard(name)}
			u.Unit = withOption(withOption(u.Unit, "Unit", "BindsTo", guard), "Unit", "After", guard)
			r.desired[name] = u
		}
	}
}

// wantLeases asks for the leases of the desired units, and keeps those of the copies that are on their way out.
func (r *reconciler) wantLeases(actual map[string]unit.State) {
	ttls := map[string]time.Duration{}
	for name, s := range actual {
		if ttl := r.leases.ttl(name); ttl > 0 && (s.Hash != r.desired[name].Hash || r.desired[name].paused) {
			ttls[name] = ttl
		}
	}
	for name, u := range r.desired {
		if u.Options.AtMostOnce > 0 && !u.paused {
			ttls[name] = u.Options.AtMostOnce
		}
	}
	r.leases.want(ttls)
}

// missingLease returns why the machine lacks a lease that a desired unit needs.
func (r *reconciler) missingLease(u desiredUnit) error {
	if u.Options.AtMostOnce == 0 || u.paused {
		return nil
	}
	return r.leases.check(u.Name)
}

// wasFenced reports whether a unit is down because it had lost its lease.
func (r *reconciler) wasFenced(u desiredUnit, s unit.State) bool {
	return u.Options.AtMostOnce > 0 && r.leases.fencer != nil && s.IsDown() && r.leases.fencer.WasFenced(u.Name)
}

// checkLease lets a unit with AtMostOnce= load and start only with its lease.
func checkLease(c *candidate) decision {
	switch err := c.noLease; {
	case err == nil, c.op == prepare:
		return decision{}
	case c.state.IsActive(): // the lease returns, or the guard ends the unit
		return waitQuietly(err.Error())
	case errors.Is(err, errNoFencer), errors.Is(err, errors.ErrUnsupported):
		return refuse(code.UnitNoLease, err.Error())
	default:
		return waitFor(code.UnitNoLease, err.Error())
	}
}
