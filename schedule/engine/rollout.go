package engine

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/releases/planned"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/unitfile"
	"github.com/strakeproject/strake/unit"
)

const (
	// The time between a change and the next iteration of rollouts is rolloutDelay for each 100 units, up to
	// maxRolloutDelay. It limits their CPU time in a large cluster, where unit states change all the time.
	rolloutDelay    = 10 * time.Millisecond
	maxRolloutDelay = 100 * time.Millisecond
)

// rollouts replaces the files of launched units while its engine leads. See record.Rollout.
// Its goroutine sleeps until the leader finds a unit that is rolling out. Then it follows the
// unit states, and does these steps after each change until all rollouts have ended:
//
//	          enough units of the             works for
//	          group are available             HealthGrace
//	pending ──────────────────────▶ updating ─────────────▶ complete
//	   │                               │
//	   │ another unit                  │ failed, restarted, or does not
//	   │ has failed                    │ work within HealthTimeout
//	   └──────────▶ failed ◀───────────┘
//
// One iteration writes the new state of the rollout, and the next one swaps the unit's file.
// The leader and the agents react as they do to any change of a unit file.
//
// A rollout is complete only when the units that are tied to the unit work again. A file that would
// part a unit from its data or its group fails before anything stops.
//
// The first instance of a group gets its whole trial alone. The trials of later ones overlap: each counts as available
// as soon as it works. A crash of an instance that has passed fails those that are still on trial.
//
// A rollout stays pending while it would cut a running job short.
//
// The last instance of a served unit stays pending while a move starts its new file first, see chooseOrder.
//
// A global unit has one rollout for all its machines. They get the new file one after the
// other. If one of them fails, they get the old file back in the same way.
//
// All decisions are in the registry, so a new leader can continue a rollout. Only the timers
// for HealthGrace and HealthTimeout start again.
type rollouts struct {
	*observer
	mover    *mover
	journals journals
	wake     chan struct{} // capacity 1; has an element if a unit may be rolling out, or a move has changed

	// These fields are owned by the goroutine of follow.
	updates map[unitOnMachine]*update
	jobs    []runningJob // of this iteration
}

type unitOnMachine struct{ unit, machine string }

func newRollouts(e *Engine, h *history) *rollouts {
	r := &rollouts{observer: newObserver(e, h), journals: journals{e.cfg.Journal, e.log}, wake: make(chan struct{}, 1)}
	r.mover = &mover{observer: r.observer, strategy: e.cfg.Schedule.Strategy, counters: &e.counters, failRollout: r.failRollout}
	return r
}

// follow makes rollouts until all have ended, or until ctx ends.
func (r *rollouts) follow(ctx context.Context) error {
	cache, err := r.reg.Follow(ctx, recordstore.Scope{States: true})
	if err != nil {
		return err
	}
	defer cache.Close()
	defer r.sites.start(ctx)()
	r.cache, r.files, r.updates = cache, map[fileOfUnit]record.Unit{}, map[unitOnMachine]*update{}
	r.mover.watches = map[string]*phaseWatch{}
	r.lulls = map[string]*lull{}
	r.passed = map[unitOnMachine]time.Time{}
	for {
		_ = wait.Sleep(ctx, min(time.Duration(1+len(r.units)/100)*rolloutDelay, maxRolloutDelay))
		cache.TakeChanges()
		r.now, r.next = time.Now(), time.Time{}
		r.survey()
		r.forgetSites()
		r.forgetLulls()
		moving := r.mover.advance(ctx)
		groups := r.groups()
		if len(groups) == 0 && !moving {
			return nil
		}
		for _, name := range slices.Sorted(maps.Keys(groups)) {
			var err error
			if units := groups[name]; units[0].Global() {
				err = r.rollOutGlobal(ctx, units[0])
			} else {
				err = r.rollOutGroup(ctx, units)
			}
			if err != nil && !errors.Is(err, recordstore.ErrRolloutChanged) && ctx.Err() == nil {
				r.log.Warn("rollout cannot continue, retrying", "err", err)
				r.continueAt(time.Now().Add(r.interval))
			}
		}
		var timer <-chan time.Time
		if !r.next.IsZero() {
			timer = time.After(time.Until(r.next))
		}
		select {
		case <-ctx.Done():
			return nil
		case <-cache.Changed():
		case <-timer:
		}
	}
}

// survey reads the cache for an iteration.
func (r *rollouts) survey() {
	r.units, r.busy = r.cache.Units(), map[string]int{}
	r.layout = r.cache.LayoutOf(r.units)
	r.jobs = r.findRunningJobs()
	for _, u := range r.units {
		if planned.Any(u, planned.Work.Occupies) {
			r.busy[groupOf(u)]++
		}
	}
}

func groupOf(u record.Unit) string {
	if u.Global() {
		return "global " + u.Name
	}
	return schedule.GroupOf(u.Name, u.Options.SpreadGroup)
}

// groups returns the units of all groups in which a unit is rolling out, by group.
func (r *rollouts) groups() map[string][]record.Unit {
	groups := map[string][]record.Unit{}
	units := r.units
	for _, u := range units {
		if u.RollingOut() {
			groups[groupOf(u)] = nil
		}
	}
	for _, u := range units {
		if _, ok := groups[groupOf(u)]; ok {
			groups[groupOf(u)] = append(groups[groupOf(u)], u)
		}
	}
	return groups
}

// rollOutGroup advances the rollouts of a group by one step. Its writes to the registry trigger
// the iteration that takes the next step.
func (r *rollouts) rollOutGroup(ctx context.Context, units []record.Unit) error {
	unavailable := shortfall{}
	updating := false
	var pending []record.Unit
	for _, u := range units {
		if u.RollingOut() {
			switch {
			case u.Rollout.State == record.RolloutFailed:
				unavailable[u.Name] = down
				if awaitsSecrets(r.cache, u) {
					continue
				}
				if err := r.reg.SwapFile(ctx, u.Name, u.Hash, u.Rollout.Old); err != nil {
					return err
				}
				continue
			case u.DesiredState != record.Launched, r.needsNoTrial(u):
				if err := r.complete(ctx, u); err != nil {
					return err
				}
				continue
			case u.Rollout.State == record.RolloutUpdating:
				if !r.isBack(u) {
					unavailable[u.Name] = down
				}
				updating = true
				if ended, err := r.update(ctx, u, units); ended || err != nil {
					return err
				}
				continue
			}
			pending = append(pending, u)
		}
		now, _ := r.cache.Unit(u.Name)
		if planned.OfMove(now.Move).Occupies() {
			unavailable[u.Name] = down
			continue
		}
		if u.DesiredState != record.Launched {
			continue
		}
		if v := r.verdict(u.Name); !trial.Works(v) && !r.isHomeless(u) {
			unavailable[u.Name] = availabilityOf(v, r.states(u)[u.Machine])
		}
	}
	// No trial is possible without a machine. Such units get the file when it has worked for the others.
	if !updating && len(pending) > 0 && !slices.ContainsFunc(pending, func(u record.Unit) bool { return !r.isHomeless(u) || u.Stored.InBatch }) {
		return r.completeHomeless(ctx, pending[0])
	}
	return r.begin(ctx, slices.DeleteFunc(pending, r.isHomeless), units, unavailable, updating)
}

// completeHomeless refuses a file that would keep the unit from its data. It also refuses the release of a unit that only
// waits for the machine of its data: that machine may be back in a moment, and would run a file that has had no trial.
func (r *rollouts) completeHomeless(ctx context.Context, u record.Unit) error {
	next, err := r.file(ctx, u.Name, u.Rollout.New)
	if err != nil {
		return err
	}
	if home := r.cache.LayoutOf([]record.Unit{next}).Home(u.Name); home.Reason != "" && home.Machine == "" {
		return r.fail(ctx, u, "", r.noMachine(home.Reason, next, home))
	}
	units := slices.Clone(r.units)
	units[slices.IndexFunc(units, func(o record.Unit) bool { return o.Name == u.Name })], _ = u.WithFile(next.File) // r.file has checked it
	if u.Application != "" && r.cache.LayoutOf(units).IsHomeDown(u.Name) {
		return r.fail(ctx, u, "", r.noMachine(r.whyUnplaced(u.Name), next, r.layout.Home(u.Name)))
	}
	return r.complete(ctx, u)
}

// begin starts as many pending rollouts of a group as MaxUnavailable allows.
func (r *rollouts) begin(ctx context.Context, pending, group []record.Unit, unavailable shortfall, updating bool) error {
	for _, u := range pending {
		f, err := r.file(ctx, u.Name, u.Rollout.New)
		if err != nil {
			return err
		}
		next := *u.Rollout
		isFetched, missing := r.fetched(u, u.Machine)
		awaited := r.awaited(f)
		forJob := r.jobInTheWay(u, u.Machine)
		switch next.Message = ""; {
		case !r.isGathered(u):
			continue
		case missing != "":
			return r.failGroup(ctx, u, group, u.Machine, missing)
		case u.Machine != "" && r.isMissing(u.Machine): // its states say nothing about the units that it awaits
			next.Message = "waits for " + silentMachine
		case !isFetched:
			return nil // the units keep their order
		case awaited.IsFault():
			return r.failGroup(ctx, u, group, "", "not replaced, because "+r.describeFault(awaited))
		case forJob != "":
			next.Message = forJob
		case awaited.IsSet() && !r.mayFollowNow(u, f):
			next.Message = awaited.String()
		case unavailable.mayReplace(u.Name, f.Options.MaxUnavailable):
			if next.Message, err = r.obstacle(ctx, u); err != nil {
				return err
			}
			if next.Message != "" {
				return r.fail(ctx, u, "", next.Message)
			}
			r.noteSites(u)
			if r.isLastInstance(u, group, unavailable) {
				way, err := r.chooseOrder(ctx, u, f, awaited)
				if err != nil {
					return err
				}
				next.Message = way.message
				if way.move != nil {
					return r.startFirst(ctx, next, *way.move)
				}
				if way.waits {
					break
				}
			}
			r.forget(u.Name)
			next.State, next.Stored.Keeps = record.RolloutUpdating, r.keeps(u)
			next.Stored.IsProven = r.isProven(u, group)
			unavailable[u.Name] = down
			updating = true
		case !updating:
			next.Message = "waits for " + strings.Join(slices.Sorted(maps.Keys(unavailable)), ", ")
		}
		if next.State == u.Rollout.State && next.Message == u.Rollout.Message {
			continue
		}
		if err := r.reg.SetRollout(ctx, next); err != nil {
			return err
		}
	}
	return nil
}

// update gives a unit its new file, and then checks whether the unit works. It reports whether the
// rollout has ended.
func (r *rollouts) update(ctx context.Context, u record.Unit, group []record.Unit) (ended bool, err error) {
	if u.Hash != u.Rollout.New {
		r.log.Info("unit gets its new file", "unit", u.Name, "hash", u.Rollout.New.Short())
		return false, r.reg.SwapFile(ctx, u.Name, u.Hash, u.Rollout.New)
	}
	if problem := r.findRelapse(u, group); problem != "" {
		return true, r.failGroup(ctx, u, group, u.Machine, problem)
	}
	done, problem := r.observe(u, u, r.verdict(u.Name))
	if done {
		return true, r.complete(ctx, u)
	}
	if problem == "" {
		return false, r.nameSlowStop(ctx, u)
	}
	return true, r.failGroup(ctx, u, group, u.Machine, problem)
}

// nameSlowStop replaces the message of a rollout whose unit works, and whose trial waits for the stop of a tied unit.
func (r *rollouts) nameSlowStop(ctx context.Context, u record.Unit) error {
	if !trial.Works(r.verdict(u.Name)) {
		return nil
	}
	for _, name := range u.Rollout.Stored.Keeps {
		other, _ := r.cache.Unit(name)
		if r.states(other)[other.Machine].State.Active != "deactivating" {
			continue
		}
		next := *u.Rollout
		if next.Message = "works, and waits for the stop of " + name; next.Message == u.Rollout.Message {
			return nil
		}
		return r.reg.SetRollout(ctx, next)
	}
	return nil
}

// failGroup fails the rollout of a unit, and the pending ones of its group.
func (r *rollouts) failGroup(ctx context.Context, u record.Unit, group []record.Unit, machine, problem string) error {
	for _, other := range group {
		if other.Name == u.Name || !other.RollingOut() || other.Rollout.State != record.RolloutPending {
			continue
		}
		next := *other.Rollout
		next.State, next.Message = record.RolloutFailed, "not replaced, because "+u.Name+" has failed"
		if err := r.reg.SetRollout(ctx, next); err != nil {
			return err
		}
	}
	return r.fail(ctx, u, machine, problem)
}

// complete switches the unit to its new file and marks the rollout as complete.
func (r *rollouts) complete(ctx context.Context, u record.Unit) error {
	if u.Hash != u.Rollout.New {
		if err := r.reg.SwapFile(ctx, u.Name, u.Hash, u.Rollout.New); err != nil {
			return err
		}
	}
	next := *u.Rollout
	next.State, next.Message, next.Machines = record.RolloutComplete, "", nil
	r.log.Info("rollout is complete", "unit", u.Name, "hash", next.New.Short())
	return r.endRollout(ctx, next)
}

// fail writes that a unit has failed on a machine.
func (r *rollouts) fail(ctx context.Context, u record.Unit, machine, problem string) error {
	r.log.Warn("rollout has failed, the old file returns", "unit", u.Name, "machine", r.cache.MachineName(machine), "reason", problem)
	next := *u.Rollout
	next.State, next.Message, next.Machine = record.RolloutFailed, problem, machine
	if next.Failed = r.now.UTC(); u.Rollout.State != record.RolloutPending || u.Stored.SecondRun != nil {
		next.Journal = r.journals.lastLines(ctx, r.cache, machine, failedRun(u))
	}
	if err := r.failSuspects(ctx, u); err != nil {
		return err
	}
	if err := r.failDependents(ctx, u, map[string]bool{}); err != nil {
		return err
	}
	return r.endRollout(ctx, next)
}

// rollOutGlobal does the next steps for a global unit.
func (r *rollouts) rollOutGlobal(ctx context.Context, u record.Unit) error {
	f, err := r.file(ctx, u.Name, u.Rollout.New)
	if err != nil {
		return err
	}
	next := *u.Rollout
	next.Machines = maps.Clone(next.Machines)
	target := next.New
	switch {
	case next.State == record.RolloutFailed && awaitsSecrets(r.cache, u):
		return nil
	case next.State == record.RolloutFailed:
		target = u.Hash
	case u.DesiredState != record.Launched:
		return r.complete(ctx, u)
	case next.State == record.RolloutPending:
		for _, id := range slices.Sorted(maps.Keys(r.states(u))) {
			if m, _ := r.cache.Machine(id); !r.admits(m, u, f) {
				continue
			}
			if isFetched, missing := r.fetched(u, id); missing != "" {
				return r.fail(ctx, u, id, missing)
			} else if !isFetched || r.isGroupMoving(u) {
				return nil
			}
		}
		r.noteSites(u)
		r.forget(u.Name)
		next.State = record.RolloutUpdating
	}
	unavailable := shortfall{}
	var remaining []string
	states := r.states(u)
	machines := r.machinesOf(u, f, states)
	for _, id := range machines {
		hash := cmp.Or(next.Machines[id], u.Hash)
		current, err := r.file(ctx, u.Name, hash)
		if err != nil {
			return err
		}
		v := record.Judge(current, cmp.Or(states[id], record.UnitState{Machine: id}), "")
		if !trial.Works(v) {
			unavailable[id] = availabilityOf(v, states[id])
		}
		if hash != target {
			remaining = append(remaining, id)
			continue
		}
		if next.State != record.RolloutUpdating {
			continue
		}
		done, problem := r.observe(u, f, v)
		if problem != "" {
			return r.fail(ctx, u, id, problem)
		}
		if !done {
			unavailable[id] = down
		}
	}
	if next.State == record.RolloutUpdating && len(remaining)+len(unavailable) == 0 {
		return r.complete(ctx, u)
	}
	if next.State == record.RolloutUpdating {
		next.Message = ""
	}
	for _, id := range remaining {
		if forJob := r.jobInTheWay(u, id); forJob != "" && next.State == record.RolloutUpdating {
			next.Message = forJob
			continue
		}
		if !unavailable.mayReplace(id, f.Options.MaxUnavailable) {
			continue
		}
		unavailable[id] = down
		next.Machines[id] = target
		r.log.Info("global unit gets another file", "unit", u.Name, "machine", r.cache.MachineName(id), "hash", target.Short())
	}
	maps.DeleteFunc(next.Machines, func(id string, h unit.Hash) bool {
		return h == u.Hash || next.State == record.RolloutFailed && !slices.Contains(machines, id)
	})
	if maps.Equal(next.Machines, u.Rollout.Machines) && next.State == u.Rollout.State && next.Message == u.Rollout.Message {
		return nil
	}
	return r.reg.SetRollout(ctx, next)
}

// machinesOf returns the IDs of the machines that run a global unit, or should run it with a new
// file.
func (r *rollouts) machinesOf(u record.Unit, f record.Unit, states map[string]record.UnitState) []string {
	var ids []string
	for _, m := range r.cache.Machines() {
		if _, runs := states[m.ID]; runs || r.admits(m, u, f) {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

func (r *rollouts) admits(m record.Machine, u record.Unit, f record.Unit) bool {
	var there []schedule.Unit
	for _, other := range r.cache.Units() {
		if other.Machine == m.ID {
			there = append(there, other.Schedulable())
		}
	}
	s, _, err := unitfile.Read(u.Name, f.File, unitfile.Off)
	ok, _ := schedule.AdmitsGlobal(m.Schedulable(), there, s)
	return err == nil && ok
}
