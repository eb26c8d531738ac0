package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/schedule/unitfile"
	"github.com/strakeproject/strake/unit"
)

// JournalSource reads the journals of all machines of the cluster.
type JournalSource interface {
	// Journal returns the log lines of a unit on a machine, oldest first.
	Journal(ctx context.Context, machineID, unit string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error]
}

const (
	// defaultHealthTimeout and defaultHealthGrace are the defaults of the options HealthTimeout
	// and HealthGrace.
	defaultHealthTimeout = 2 * time.Minute
	defaultHealthGrace   = 5 * time.Second
	// rolloutDelay is the time between a change and the next iteration of rollouts. It limits their
	// CPU time in a large cluster, where unit states change all the time.
	rolloutDelay = 100 * time.Millisecond
	// journalTimeout limits reading the journal of a failed unit, because the read delays the
	// rollback.
	journalTimeout = 5 * time.Second
)

// rollouts replaces the files of launched units while its engine leads. See registry.Rollout.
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
// A global unit has one rollout for all its machines. They get the new file one after the
// other. If one of them fails, they get the old file back in the same way.
//
// All decisions are in the registry, so a new leader can continue a rollout. Only the timers
// for HealthGrace and HealthTimeout start again.
type rollouts struct {
	reg      *registry.Registry
	journal  JournalSource // may be nil
	interval time.Duration // before a failed request is retried
	log      *slog.Logger
	wake     chan struct{} // capacity 1; has an element if a unit may be rolling out

	// These fields are owned by the goroutine of run.
	cache   *registry.Cache
	files   map[fileOfUnit]newFile
	updates map[unitOnMachine]*update
	next    time.Time // of the next iteration if nothing changes; zero if there is none
}

type fileOfUnit struct {
	unit string
	hash unit.Hash
}

// newFile is what rollouts need to know of a unit file.
type newFile struct {
	unit.Options
	file    *unit.File
	hash    unit.Hash
	oneshot bool
}

type unitOnMachine struct{ unit, machine string }

// update tracks the health of a unit with a new file on one machine. It is kept only in the
// leader's memory.
type update struct {
	hash   unit.Hash
	begin  time.Time
	active time.Time // when the unit became active for the first time, by the machine's clock
	good   time.Time // since when the unit works without interruption; zero if it does not
	done   bool      // the unit has worked for HealthGrace
}

func newRollouts(e *Engine) *rollouts {
	return &rollouts{reg: e.cfg.Registry, journal: e.cfg.Journal, interval: e.cfg.Interval, log: e.log, wake: make(chan struct{}, 1)}
}

// notify tells run that a unit is rolling out.
func (r *rollouts) notify() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// run waits for rollouts and makes them until ctx ends.
func (r *rollouts) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.wake:
		}
		for ctx.Err() == nil {
			err := r.follow(ctx)
			if err == nil {
				break
			}
			if ctx.Err() == nil {
				r.log.Warn("rollouts cannot read the registry, retrying", "err", err)
			}
			sleep(ctx, r.interval)
		}
	}
}

// follow makes rollouts until all have ended, or until ctx ends.
func (r *rollouts) follow(ctx context.Context) error {
	cache, err := r.reg.Follow(ctx, registry.Scope{States: true})
	if err != nil {
		return err
	}
	defer cache.Close()
	r.cache, r.files, r.updates = cache, map[fileOfUnit]newFile{}, map[unitOnMachine]*update{}
	for {
		sleep(ctx, rolloutDelay)
		cache.TakeChanges()
		r.next = time.Time{}
		groups := r.groups()
		if len(groups) == 0 {
			return nil
		}
		for _, name := range slices.Sorted(maps.Keys(groups)) {
			var err error
			if units := groups[name]; units[0].Global() {
				err = r.rollOutGlobal(ctx, units[0])
			} else {
				err = r.rollOutGroup(ctx, units)
			}
			if err != nil && !errors.Is(err, registry.ErrRolloutChanged) && ctx.Err() == nil {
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

// continueAt requests an iteration at time t, even if nothing changes.
func (r *rollouts) continueAt(t time.Time) {
	if r.next.IsZero() || t.Before(r.next) {
		r.next = t
	}
}

// groups returns the units of all groups in which a unit is rolling out, by group.
func (r *rollouts) groups() map[string][]registry.Unit {
	groupOf := func(u registry.Unit) string {
		if u.Global() {
			return "global " + u.Name
		}
		return schedule.GroupOf(u.Name, u.Options.SpreadGroup)
	}
	groups := map[string][]registry.Unit{}
	units := r.cache.Units()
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
func (r *rollouts) rollOutGroup(ctx context.Context, units []registry.Unit) error {
	unavailable, updating := map[string]bool{}, false
	var pending []registry.Unit
	for _, u := range units {
		if u.RollingOut() {
			switch {
			case u.Rollout.State == registry.RolloutFailed:
				unavailable[u.Name] = true
				if err := r.reg.SwapFile(ctx, u.Name, u.Hash, u.Rollout.Old); err != nil {
					return err
				}
				continue
			case u.DesiredState != registry.Launched:
				if err := r.complete(ctx, u); err != nil {
					return err
				}
				continue
			case u.Rollout.State == registry.RolloutUpdating:
				unavailable[u.Name], updating = true, true
				if ended, err := r.update(ctx, u, units); ended || err != nil {
					return err
				}
				continue
			}
			pending = append(pending, u)
		}
		f, err := r.file(ctx, u.Name, u.Hash)
		if err != nil {
			return err
		}
		if u.DesiredState == registry.Launched && !works(f, r.states(u)[u.Machine]) {
			unavailable[u.Name] = true
		}
	}
	for _, u := range pending {
		f, err := r.file(ctx, u.Name, u.Rollout.New)
		if err != nil {
			return err
		}
		next := *u.Rollout
		switch next.Message = ""; {
		case unavailable[u.Name] || len(unavailable) < max(f.MaxUnavailable, 1):
			next.State = registry.RolloutUpdating
			unavailable[u.Name], updating = true, true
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
func (r *rollouts) update(ctx context.Context, u registry.Unit, group []registry.Unit) (ended bool, err error) {
	if u.Hash != u.Rollout.New {
		r.log.Info("unit gets its new file", "unit", u.Name, "hash", u.Rollout.New.Short())
		return false, r.reg.SwapFile(ctx, u.Name, u.Hash, u.Rollout.New)
	}
	f, err := r.file(ctx, u.Name, u.Rollout.New)
	if err != nil {
		return false, err
	}
	done, problem := r.observe(u, u.Machine, f, r.states(u)[u.Machine])
	if done {
		return true, r.complete(ctx, u)
	}
	if problem == "" {
		return false, nil
	}
	for _, other := range group {
		if !other.RollingOut() || other.Rollout.State != registry.RolloutPending {
			continue
		}
		next := *other.Rollout
		next.State, next.Message = registry.RolloutFailed, "not replaced, because "+u.Name+" has failed"
		if err := r.reg.SetRollout(ctx, next); err != nil {
			return false, err
		}
	}
	return true, r.fail(ctx, u, u.Machine, problem)
}

// complete switches the unit to its new file and marks the rollout as complete.
func (r *rollouts) complete(ctx context.Context, u registry.Unit) error {
	if u.Hash != u.Rollout.New {
		if err := r.reg.SwapFile(ctx, u.Name, u.Hash, u.Rollout.New); err != nil {
			return err
		}
	}
	next := *u.Rollout
	next.State, next.Message, next.Machines = registry.RolloutComplete, "", nil
	r.log.Info("rollout is complete", "unit", u.Name, "hash", next.New.Short())
	return r.reg.SetRollout(ctx, next)
}

// fail writes that a unit has failed on a machine.
func (r *rollouts) fail(ctx context.Context, u registry.Unit, machine, problem string) error {
	r.log.Warn("rollout has failed, the old file returns", "unit", u.Name, "machine", machine, "reason", problem)
	next := *u.Rollout
	next.State, next.Message, next.Machine = registry.RolloutFailed, problem, machine
	next.Journal = r.lastLines(ctx, machine, u.Name)
	return r.reg.SetRollout(ctx, next)
}

// lastLines returns the last log lines of a unit.
func (r *rollouts) lastLines(ctx context.Context, machine, name string) []string {
	if r.journal == nil || machine == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, journalTimeout)
	defer cancel()
	var lines []string
	for e, err := range r.journal.Journal(ctx, machine, name, unit.JournalOptions{}) {
		if err != nil {
			r.log.Warn("journal of a failed unit cannot be read", "unit", name, "machine", machine, "err", err)
			break
		}
		lines = append(lines, e.Message)
	}
	return lines
}

// rollOutGlobal does the next steps for a global unit.
func (r *rollouts) rollOutGlobal(ctx context.Context, u registry.Unit) error {
	f, err := r.file(ctx, u.Name, u.Rollout.New)
	if err != nil {
		return err
	}
	next := *u.Rollout
	next.Machines = maps.Clone(next.Machines)
	target := next.New
	switch {
	case next.State == registry.RolloutFailed:
		target = u.Hash
	case u.DesiredState != registry.Launched:
		return r.complete(ctx, u)
	default:
		next.State = registry.RolloutUpdating
	}
	unavailable, remaining := map[string]bool{}, []string{}
	states := r.states(u)
	machines := r.machinesOf(u, f, states)
	for _, id := range machines {
		hash := cmp.Or(next.Machines[id], u.Hash)
		current, err := r.file(ctx, u.Name, hash)
		if err != nil {
			return err
		}
		if !works(current, states[id]) {
			unavailable[id] = true
		}
		if hash != target {
			remaining = append(remaining, id)
			continue
		}
		if next.State != registry.RolloutUpdating {
			continue
		}
		done, problem := r.observe(u, id, f, states[id])
		if problem != "" {
			return r.fail(ctx, u, id, problem)
		}
		if !done {
			unavailable[id] = true
		}
	}
	if next.State == registry.RolloutUpdating && len(remaining)+len(unavailable) == 0 {
		return r.complete(ctx, u)
	}
	for _, id := range remaining {
		if !unavailable[id] && len(unavailable) >= max(f.MaxUnavailable, 1) {
			continue
		}
		unavailable[id] = true
		next.Machines[id] = target
		r.log.Info("global unit gets another file", "unit", u.Name, "machine", id, "hash", target.Short())
	}
	maps.DeleteFunc(next.Machines, func(id string, h unit.Hash) bool {
		return h == u.Hash || next.State == registry.RolloutFailed && !slices.Contains(machines, id)
	})
	if maps.Equal(next.Machines, u.Rollout.Machines) && next.State == u.Rollout.State {
		return nil
	}
	return r.reg.SetRollout(ctx, next)
}

// machinesOf returns the IDs of the machines that run a global unit, or should run it with a new
// file.
func (r *rollouts) machinesOf(u registry.Unit, f newFile, states map[string]registry.UnitState) []string {
	var ids []string
	for _, m := range r.cache.Machines() {
		if _, runs := states[m.ID]; runs || r.admits(m, u, f) {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

func (r *rollouts) admits(m registry.Machine, u registry.Unit, f newFile) bool {
	var there []schedule.Unit
	for _, other := range r.cache.Units() {
		if other.Machine == m.ID {
			there = append(there, other.Schedulable())
		}
	}
	s, _, err := unitfile.Read(u.Name, f.file, unitfile.Off)
	ok, _ := schedule.AdmitsGlobal(m.Schedulable(), there, s)
	return err == nil && ok
}

// states returns the states of a unit by machine.
func (r *rollouts) states(u registry.Unit) map[string]registry.UnitState {
	states := map[string]registry.UnitState{}
	for _, s := range r.cache.States(u.Name) {
		states[s.Machine] = s
	}
	return states
}

// file returns a unit file from the registry.
func (r *rollouts) file(ctx context.Context, name string, h unit.Hash) (newFile, error) {
	key := fileOfUnit{name, h}
	if f, ok := r.files[key]; ok {
		return f, nil
	}
	f, err := r.reg.File(ctx, h)
	if err != nil {
		return newFile{}, fmt.Errorf("unit %s: %w", name, err)
	}
	options, _, err := unit.ParseOptions(name, f)
	if err != nil {
		return newFile{}, fmt.Errorf("unit %s: %w", name, err)
	}
	r.files[key] = newFile{options, f, h, f.Value("Service", "Type") == "oneshot"}
	return r.files[key], nil
}

// works reports whether a unit is active with this file, and healthy if it has a health check. A
// oneshot service also works after it has finished successfully.
func works(f newFile, s registry.UnitState) bool {
	switch {
	case s.State.Hash != f.hash:
		return false
	case s.State.Active == "active" || s.State.Active == "reloading":
		return f.HealthCheck == "" || s.Health == registry.Healthy
	}
	return f.oneshot && s.State.Load == "loaded" && s.State.Active == "inactive" && s.State.Result == "success"
}

// observe reports whether a unit has worked with its new file for HealthGrace, or why it has failed.
func (r *rollouts) observe(u registry.Unit, machine string, f newFile, s registry.UnitState) (done bool, problem string) {
	now, key := time.Now(), unitOnMachine{u.Name, machine}
	up := r.updates[key]
	if up == nil || up.hash != f.hash {
		up = &update{hash: f.hash, begin: now}
		r.updates[key] = up
	}
	if up.done {
		return true, ""
	}
	timeout, grace := cmp.Or(f.HealthTimeout, defaultHealthTimeout), cmp.Or(f.HealthGrace, defaultHealthGrace)
	if s.State.Hash == f.hash {
		if problem := up.problem(s.State, f); problem != "" {
			return false, problem
		}
	}
	if works(f, s) {
		if up.good.IsZero() {
			up.good = now
		}
		if up.done = now.Sub(up.good) >= grace; !up.done {
			r.continueAt(up.good.Add(grace))
		}
		return up.done, ""
	}
	up.good = time.Time{}
	deadline := up.begin.Add(timeout)
	if machine == "" {
		deadline = up.begin.Add(grace)
	}
	r.continueAt(deadline)
	switch {
	case now.Before(deadline):
		return false, ""
	case machine == "":
		return false, "no machine can run the unit: " + r.whyUnplaced(u.Name)
	case s.Health != "":
		return false, fmt.Sprintf("unit is not healthy after %v: %s", timeout, s.Health)
	}
	return false, fmt.Sprintf("unit is not active after %v", timeout)
}

// problem returns why a unit has failed with its new file. It is empty if the unit works, or has not
// yet started.
func (up *update) problem(s unit.State, f newFile) string {
	first := up.active
	if s.Active == "active" && first.IsZero() {
		up.active = s.Since
	}
	switch {
	case s.Load == "error":
		return "unit cannot be loaded: " + s.Error
	case s.Active == "failed":
		return "unit has failed (" + s.Result + ")"
	case strings.HasPrefix(s.Sub, "auto-restart"):
		return "unit has ended (" + s.Result + ") and is restarted"
	case first.IsZero():
		return ""
	case s.Active == "active" && !s.Since.Equal(first):
		return fmt.Sprintf("unit has ended and was restarted after %v", s.Since.Sub(first).Round(time.Millisecond))
	case s.Active == "inactive" && !f.oneshot:
		return "unit has ended"
	}
	return ""
}

func (r *rollouts) whyUnplaced(name string) string {
	e, err := schedule.Explain(registry.ClusterOf(r.cache.Units(), r.cache.Machines()), name)
	if err != nil {
		return err.Error()
	}
	return cmp.Or(rejections(e), "no machines")
}
