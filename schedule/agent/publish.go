package agent

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// parallelWrites is the number of units that are written to the registry in
// parallel. At a round trip of 300 ms, that is 25 units a second.
const parallelWrites = 32

// maxErrors is the number of failed units after which the registry counts as unreachable.
const maxErrors = 10

// lateWrites is the time for which a write with an unknown outcome may still arrive, and undo later writes.
// The members of the store close a silent connection well before.
const lateWrites = 30 * time.Second

// publisher writes the states of the machine's units to the registry. It writes changes
// immediately, and keeps the entries alive, see [recordstore.Registration.Lease]. It retries failed writes.
type publisher struct {
	reg     *recordstore.Registry
	machine string
	ttl     *machineTTL
	log     *slog.Logger
	changed chan struct{} // capacity 1; has an element if records may have changed

	registration *recordstore.Registration // set by run

	mu      sync.Mutex
	units   map[string]*publication // guarded by mu
	earlier []string                // see inherit; guarded by mu
	isSet   bool                    // set has been called; guarded by mu
	// caughtUp is the end of the first complete publication after the start or after a failed write. It is
	// zero until then. Guarded by mu.
	caughtUp time.Time
}

// LastOutdated returns the last time at which the registry may have had outdated states of this machine, apart
// from the usual delay of a write. It is the current time until the agent has published all states after
// its start, or after a failed write.
func (a plumbing) LastOutdated() time.Time {
	p := a.publisher
	p.mu.Lock()
	defer p.mu.Unlock()
	return cmp.Or(p.caughtUp, time.Now())
}

func (p *publisher) isCaughtUp() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.caughtUp.IsZero()
}

// unitReport is what the agent publishes about one unit. The zero value means that the unit is not
// loaded and has no entries in the registry.
type unitReport struct {
	state     unit.State
	health    string // see record.UnitState.Health
	run       stored.Run
	launched  bool
	leaving   bool // it is launched, but no longer desired here
	isSlow    bool // see checkResult
	isUntried bool // likewise
}

// publication contains the current record of a unit, and the record that the
// publisher wrote last.
type publication struct {
	current   unitReport
	published unitReport
	lease     kv.Lease // of the machine, before the last write or refresh
	// unknown is true if the registry may not hold the last published record, for example after
	// a failed write.
	unknown bool
	// doubted is the time until which the record is written again and again, see lateWrites. It is zero afterwards.
	doubted time.Time
}

func (p *publication) upToDate() bool { return !p.unknown && p.published == p.current }

func newPublisher(reg *recordstore.Registry, machine string, ttl *machineTTL, log *slog.Logger) *publisher {
	return &publisher{reg: reg, machine: machine, ttl: ttl, log: log, changed: make(chan struct{}, 1), units: map[string]*publication{}}
}

// inherit names the units whose states an earlier agent of this machine has left in the registry. The next call of
// set replaces these states, or removes them: after a boot, they are about processes that no longer exist.
func (p *publisher) inherit(names []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.earlier = names
}

// set replaces the current records of all units.
func (p *publisher) set(current map[string]unitReport) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for name, rec := range current {
		if p.units[name] == nil {
			p.units[name] = &publication{}
		}
		p.units[name].current = rec
	}
	for _, name := range p.earlier {
		if p.units[name] == nil {
			p.units[name] = &publication{unknown: true}
		}
	}
	p.earlier = nil
	upToDate := p.isSet
	p.isSet = true
	for name, pub := range p.units {
		if _, loaded := current[name]; !loaded && pub.current != (unitReport{}) {
			// Set pub.unknown to force the removal: an earlier agent of this machine may have
			// left entries in the registry.
			pub.current, pub.unknown = unitReport{}, true
		}
		upToDate = upToDate && pub.upToDate()
	}
	if !upToDate {
		wait.Notify(p.changed)
	}
}

// run writes to the registry until ctx ends.
func (p *publisher) run(ctx context.Context, reg *recordstore.Registration) {
	p.registration = reg
	period := p.ttl.refreshPeriod()
	refresh := time.NewTicker(period)
	defer refresh.Stop()
	var retry <-chan time.Time
	for all := false; ; {
		select {
		case <-ctx.Done():
			return
		case <-p.changed:
		case <-retry:
			retry = nil
			p.repeatDoubted()
		case <-refresh.C:
			all = all || reg.Lease().ID == 0
		}
		if next := p.ttl.refreshPeriod(); next != period {
			period = next
			refresh.Reset(period)
			all = all || reg.Lease().ID == 0
		}
		errs := p.publish(ctx, all)
		if len(errs) == 0 {
			if all = false; retry == nil && p.hasDoubts() {
				retry = time.After(p.ttl.retryDelay())
			}
			continue
		}
		if ctx.Err() == nil {
			p.log.Warn("publishing unit states failed, retrying", "units", len(errs), "err", errs[0])
		}
		retry = time.After(p.ttl.retryDelay())
	}
}

func (p *publisher) hasDoubts() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(slices.Collect(maps.Values(p.units)), func(pub *publication) bool { return !pub.doubted.IsZero() })
}

// repeatDoubted makes publish write the records that a late write may have replaced.
func (p *publisher) repeatDoubted() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, pub := range p.units {
		pub.unknown = pub.unknown || !pub.doubted.IsZero()
		if time.Now().After(pub.doubted) {
			pub.doubted = time.Time{}
		}
	}
}

// publish writes the records that have changed. If all is set, it also renews
// the TTL of the unchanged records.
func (p *publisher) publish(ctx context.Context, all bool) []error {
	lease := p.registration.Lease()
	p.mu.Lock()
	var names []string
	for name, pub := range p.units {
		if all || !pub.upToDate() || pub.lease != lease {
			names = append(names, name)
		}
	}
	isComplete := p.isSet
	p.mu.Unlock()
	slices.Sort(names)
	errs := forEach(names, func(name string) error { return p.publishUnit(ctx, name, lease) })
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(errs) > 0 {
		p.caughtUp = time.Time{}
	} else if isComplete && p.caughtUp.IsZero() {
		p.caughtUp = time.Now()
	}
	return errs
}

// forEach calls the function f for all names, with at most parallelWrites calls
// in parallel, and returns the errors. It stops after many errors, because then
// the registry is probably unreachable.
func forEach(names []string, f func(name string) error) []error {
	var (
		goroutines sync.WaitGroup
		limit      = make(chan struct{}, parallelWrites)
		mu         sync.Mutex
		errs       []error // guarded by mu
	)
	tooMany := func() bool {
		mu.Lock()
		defer mu.Unlock()
		return len(errs) >= maxErrors
	}
	for _, name := range names {
		limit <- struct{}{}
		if tooMany() {
			break
		}
		goroutines.Go(func() {
			defer func() { <-limit }()
			if err := f(name); err != nil {
				mu.Lock()
				defer mu.Unlock()
				errs = append(errs, err)
			}
		})
	}
	goroutines.Wait()
	return errs
}

// publishUnit writes the current record of a unit, or refreshes it.
func (p *publisher) publishUnit(ctx context.Context, name string, lease kv.Lease) error {
	p.mu.Lock()
	pub := p.units[name]
	before := *pub
	p.mu.Unlock()

	var err error
	before.unknown = before.unknown || before.lease.ID != lease.ID
	isChanged := !before.upToDate()
	if isChanged {
		err = p.write(ctx, name, before)
	}
	if err == nil && !before.unknown && before.current != (unitReport{}) && (!isChanged || before.lease != lease) {
		err = p.refresh(ctx, name, before.current)
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if pub.unknown = err != nil; err == nil {
		pub.published, pub.lease = before.current, lease
	}
	if errors.Is(err, kv.ErrOutcomeUnknown) {
		pub.doubted = time.Now().Add(lateWrites)
	}
	if pub.upToDate() && pub.current == (unitReport{}) && pub.doubted.IsZero() {
		delete(p.units, name)
	}
	return err
}

func (p *publisher) write(ctx context.Context, name string, pub publication) error {
	if pub.current == (unitReport{}) {
		return p.remove(ctx, name)
	}
	if pub.unknown || p.unitState(name, pub.published) != p.unitState(name, pub.current) {
		if err := p.registration.PublishState(ctx, p.unitState(name, pub.current)); err != nil {
			return err
		}
	}
	if pub.current.leaving {
		return p.registration.SetLeaving(ctx, name)
	}
	if !pub.unknown && pub.published.launched == pub.current.launched && !pub.published.leaving {
		return nil
	}
	if pub.current.launched {
		return p.registration.SetLaunched(ctx, name)
	}
	return p.reg.ClearLaunched(ctx, name, p.machine)
}

func (p *publisher) refresh(ctx context.Context, name string, rec unitReport) error {
	if err := p.registration.Refresh(ctx, p.unitState(name, rec), rec.launched && !rec.leaving); err != nil || !rec.leaving {
		return err
	}
	return p.registration.SetLeaving(ctx, name)
}

func (p *publisher) unitState(name string, rec unitReport) record.UnitState {
	return record.UnitState{Unit: name, Machine: p.machine, State: rec.state, Health: rec.health, Run: rec.run}
}

func (p *publisher) remove(ctx context.Context, name string) error {
	if err := p.reg.ClearLaunched(ctx, name, p.machine); err != nil {
		return err
	}
	return p.reg.RemoveState(ctx, name, p.machine)
}

// removeAll removes the registry entries of the given units and of all units
// that this agent has published. The caller must wait until run has returned.
func (p *publisher) removeAll(ctx context.Context, names []string) error {
	p.mu.Lock()
	names = slices.AppendSeq(names, maps.Keys(p.units))
	p.mu.Unlock()
	slices.Sort(names)
	errs := forEach(slices.Compact(names), func(name string) error { return p.remove(ctx, name) })
	return errors.Join(errs...)
}
