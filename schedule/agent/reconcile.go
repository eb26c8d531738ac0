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

	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/parts/agentparts"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/releases/depends"
	"github.com/strakeproject/strake/schedule/internal/releases/standin"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const (
	// unloadWait is the longest time that new units wait for old units to stop.
	unloadWait = 5 * time.Second
	// After a failure, a unit is retried after minRetry. The delay doubles with
	// each further failure, up to maxRetry.
	minRetry = 250 * time.Millisecond
	maxRetry = 5 * time.Second
)

// reconciler makes the Runner run the desired units. It runs an iteration after
// each change in the registry or of a unit's state, and when a retry is due. An
// iteration has these steps:
//
//  1. read gets the states of all units from the Runner. All later steps see this one list.
//  2. decide finds what each state means, and what the unit needs next.
//  3. publish gives the results to the publisher. It comes before the tasks, which may be slow.
//  4. Save the state file, and then confirm the steps of moves. After a confirmed stop, no boot may start
//     the units here.
//  5. act compares the states with the desired units, and runs the tasks. Their results cause the next iteration.
//
// The reconciler is owned by one goroutine. The Runner keeps the state of the
// units, so after a restart a new reconciler continues with the same units.
type reconciler struct {
	registry   *recordstore.Registry
	runner     unit.Runner
	containers unit.Containers // may be nil
	publisher  *publisher
	events     *recordstore.Recorder
	log        *slog.Logger
	changed    chan struct{} // capacity 1; has an element if a unit has changed
	health     healthChecks
	secrets    secretFiles
	chores     chores
	copier     agentparts.Copier
	heals      bool
	host       agentparts.Config
	powerOff   *powerOff
	leases     *leases
	jobs       *jobs
	copies     *servedCopies
	supplies   *supplies
	data       *dataChecks
	pooling    *pooling
	points     points
	alarm

	alone      bool // the desired units come from the state file, and the registry is away
	saved      *stateFile
	assignment recordstore.Assignment // the next content of saved
	unsaved    bool                   // assignment or desired has changed since the last save
	returning  recordstore.Assignment // see keepReturning
	begun      time.Time

	machine   record.Machine
	moves     []record.Move
	desired   map[string]desiredUnit
	named     map[string]string   // desired or loaded units by each of their unit.Links.Names
	sockets   map[string][]string // desired sockets by their service
	histories map[string]*history
	// unloading has the units that were unloaded but have not stopped yet. The reconciler runs
	// no other task for these units. The value is true if the unit was started: it counts as
	// launched until it has stopped.
	unloading map[string]bool
	retries   map[string]retry     // units whose last task failed, or had to wait
	decisions map[string]decisions // of the checks in this iteration, by unit

	leftovers leftovers
	previous  previousFiles
	given     map[string]*unit.File // see reroute

	delayed map[string]depends.Obstacle // starts that wait for other units in this iteration
	remote  map[string]*remoteUnit      // the units of other machines among these

	awaited    []string // see awaitsUnloads
	awaitUntil time.Time
}

// alarm is the time of the next iteration if nothing changes. It is zero if there is none.
type alarm struct{ wake time.Time }

// isPast reports whether a time has come. If not, it requests an iteration at that time.
func (a *alarm) isPast(t time.Time) bool {
	if !time.Now().Before(t) {
		return true
	}
	if a.wake.IsZero() || t.Before(a.wake) {
		a.wake = t
	}
	return false
}

type retry struct {
	at    time.Time
	delay time.Duration
	hash  unit.Hash // of the desired file; a changed file is not delayed
	op    operation
	since time.Time // of the first failure

	decision // of the check that has held the task, or for its error
}

// reconcile follows the registry and the Runner, and runs the reconciler until
// ctx ends.
func (a *Agent) reconcile(ctx context.Context, m record.Machine, stopAlone func()) {
	var cache *recordstore.Cache
	err := a.retry(ctx, "registry read failed", func() (err error) {
		cache, err = a.cfg.records().Follow(ctx, recordstore.Scope{Machine: m.ID})
		return err
	})
	if err != nil {
		return
	}
	defer cache.Close()
	published, err := a.readPublished(ctx, standin.With(cache.Units()))
	if err != nil {
		return
	}
	stopAlone()
	a.publisher.inherit(slices.Collect(maps.Keys(published)))
	a.runReconciler(ctx, m, cache, published)
}

// readPublished returns the states that an earlier agent of this machine has published. It fails only if ctx ends.
func (a *Agent) readPublished(ctx context.Context, units []record.Unit) (map[string]record.UnitState, error) {
	var names []string
	for _, u := range units {
		names = append(names, u.Name)
	}
	published := map[string]record.UnitState{}
	var mu sync.Mutex // guards published
	errs := forEach(names, func(name string) error {
		return a.retry(ctx, "registry read failed", func() error {
			states, err := a.cfg.records().States(ctx, name)
			if i := slices.IndexFunc(states, func(s record.UnitState) bool { return s.Machine == a.cfg.Machine.ID }); i >= 0 {
				mu.Lock()
				defer mu.Unlock()
				published[name] = states[i]
			}
			return err
		})
	})
	return published, errors.Join(errs...)
}

// runReconciler returns when ctx ends. Without a cache, the machine is alone.
func (a *Agent) runReconciler(ctx context.Context, m record.Machine, cache *recordstore.Cache, published map[string]record.UnitState) {
	r := &reconciler{
		containers: a.containers,
		runner:     a.cfg.Runner, publisher: a.publisher, log: a.cfg.Logger, changed: make(chan struct{}, 1),
		unloading: map[string]bool{}, retries: map[string]retry{}, secrets: newSecretFiles(a.cfg),
		registry: a.cfg.records(), machine: m, named: map[string]string{}, histories: map[string]*history{},
		alone: cache == nil, saved: a.saved, assignment: a.saved.units(), returning: a.saved.units(), begun: time.Now(), powerOff: a.powerOff,
		events: a.events, leases: a.leases, heals: a.cfg.Heal, copier: a.cfg.Host.Copier,
		host: a.cfg.Host, given: map[string]*unit.File{},
	}
	if r.alone { // a publisher that never runs: the states may be those of outdated units
		r.publisher = newPublisher(r.registry, m.ID, a.ttl, r.log)
	}
	r.health = healthChecks{ctx: ctx, alone: cache == nil, runner: r.runner, dial: a.cfg.Host.Dial, changed: r.changed, checks: map[string]*healthCheck{}, earlier: published}
	r.health.containers = r.containers
	r.health.slice = a.cfg.Host.CheckSlice
	defer r.health.running.Wait()
	r.chores = chores{changed: r.changed, byKey: map[any]*chore{}}
	defer r.chores.running.Wait()
	r.jobs = &jobs{
		registry: r.registry, machine: m.ID, alone: r.alone, gatesDir: a.cfg.Host.JobsDir, timersDir: a.cfg.Host.TimersDir,
		chores: &r.chores, alarm: &r.alarm, byKey: map[string]*job{},
	}
	r.copies = &servedCopies{
		machine: m.ID, connections: a.cfg.Host.Connections, private: a.cfg.Host.PrivateConnections, earlier: a.saved.units(),
		chores: &r.chores, alarm: &r.alarm, changed: r.changed, byUnit: map[string]*servedCopy{},
		awaitLast:       a.cfg.Host.AwaitLastInstance,
		awaitWithdrawal: a.cfg.Host.AwaitWithdrawal,
		health:          &r.health,
	}
	r.supplies = &supplies{
		registry: r.registry, machine: m.ID, chores: &r.chores, alarm: &r.alarm, log: r.log, settled: map[string]bool{},
		began: time.Now(),
		lanes: [roles]chan struct{}{isLoaded: make(chan struct{}, 1), asStandby: make(chan struct{}, 1)}, sweepAt: time.Now().Add(sweepInterval),
	}
	r.data = &dataChecks{
		marks: &marks{registry: r.registry, machine: m.ID, alone: r.alone, log: r.log, unconfirmed: map[string]string{}}, chores: &r.chores, alarm: &r.alarm,
	}
	r.pooling = &pooling{pool: a.cfg.Host.Pool, machine: m.ID, byUnit: map[string]*arrangement{}}
	r.points.byUnit = map[string]*pointRequest{}
	r.points.keeper, _ = a.cfg.Host.Pool.(dataKeeper)
	r.jobs.keeper = r.points.keeper
	r.data.pool = a.cfg.Host.Pool
	r.data.marker = r.containers
	if !r.alone {
		r.supplies.supplier = r.containers
	}
	r.previous.loaded = map[string]*loadedFile{}
	if !r.alone {
		r.previous.recall(ctx, r.registry, cache.Units(), r.assignment, published)
	}
	watch := make(chan struct{})
	go func() {
		defer close(watch)
		for range r.runner.Watch(ctx) {
			wait.Notify(r.changed)
		}
	}()
	defer func() { <-watch }()

	for {
		outdated := r.readDesired(cache)
		recheck := r.keepReturning(ctx)
		if isSimulated(r.runner) {
			dropHostOptions(r.desired)
		}
		r.index()
		maps.DeleteFunc(r.histories, func(name string, _ *history) bool { return r.desired[name].Name == "" || r.desired[name].paused })
		r.secrets.addCredentials(r.desired)
		r.jobs.addGates(r.desired)
		if !r.alone {
			r.pooling.wish(r.machine, r.desired)
		}
		r.addGuards()
		if r.addBarriers(a.cfg.Host.Barrier) && recheck == nil {
			recheck = time.After(maxRetry)
		}
		r.health.machine.Store(new(r.machine))
		maps.DeleteFunc(r.retries, func(name string, retry retry) bool {
			return retry.hash != r.desired[name].Hash || r.desired[name].paused
		})
		for registryChanged := false; !registryChanged; {
			a.progress.begin(len(r.desired))
			err := r.iterate(ctx)
			if a.progress.end(); r.alone {
				a.waiting.Store(new(r.dataNotices()))
			}
			if r.previous.changed && ctx.Err() == nil {
				break
			}
			var retry <-chan time.Time
			if !r.wake.IsZero() {
				retry = time.After(time.Until(r.wake))
			}
			if err != nil && ctx.Err() == nil {
				r.log.Warn("reading the unit states failed, retrying", "err", err)
				retry = time.After(maxRetry)
			}
			select {
			case <-ctx.Done():
				return
			case <-outdated:
				registryChanged = true
			case <-recheck:
				registryChanged = true
			case <-r.changed:
			case <-r.leases.changed:
			case <-retry:
			case <-r.powerOff.wake:
			}
		}
	}
}

// readDesired sets the desired units. The channel signals their next change.
func (r *reconciler) readDesired(cache *recordstore.Cache) <-chan struct{} {
	if r.alone {
		r.desired = r.boundUnits()
		return nil
	}
	cache.TakeChanges()
	// Keep the last known metadata if the registration has expired, as it can in an outage.
	if m, ok := cache.Machine(r.machine.ID); ok {
		r.machine = m
	}
	r.supplies.units, r.supplies.layout = standin.With(r.previous.substitute(cache.Units(), r.machine.ID)), nil
	r.desired, r.moves, r.unsaved = desiredUnits(r.machine, r.supplies.units), cache.Moves(), true
	for name, u := range r.desired {
		if u.successor = r.previous.successor(name); u.successor != "" {
			r.desired[name] = u
		}
	}
	r.pooling.groups = cache.VolumeGroups()
	r.supplies.groups = r.pooling.groups
	return cache.Changed()
}

// iterate runs one iteration. It returns an error if the Runner cannot list its
// units. If a task fails, iterate schedules a retry and returns no error.
func (r *reconciler) iterate(ctx context.Context) error {
	begin := time.Now()
	r.wake = time.Time{}
	actual, err := r.read(ctx)
	if err != nil {
		return err
	}
	r.dropSpentStandIns(actual)
	if !r.alone && r.reroute(ctx, actual) {
		wait.Notify(r.changed)
		return nil
	}
	if !r.alone {
		r.keepFiles(actual)
	}
	if r.previous.changed {
		return nil
	}
	defer r.previous.releaseFiles(actual)
	records := r.decide(ctx, actual)
	r.publish(records, actual)
	if !r.alone {
		if err := r.secrets.removeUnused(r.desired, actual); err != nil {
			r.log.Warn("failed to remove unused secrets", "err", err)
		}
	}
	if r.save() {
		r.serveMoves(ctx, actual)
	}
	r.removeLeftovers(ctx, actual)
	r.chores.sweep()
	if r.powerOff.begun.Load() {
		r.stopAll(ctx, actual)
	} else {
		r.act(ctx, actual, begin)
	}
	return nil
}

// read returns the states of all loaded units, and forgets the units that are gone.
func (r *reconciler) read(ctx context.Context) (map[string]unit.State, error) {
	list, err := r.runner.States(ctx)
	if err != nil {
		return nil, err
	}
	actual := make(map[string]unit.State, len(list))
	for _, s := range list {
		actual[s.Name] = s
	}
	maps.DeleteFunc(r.named, func(alias, name string) bool {
		return actual[name].Name == "" && !slices.Contains(r.desired[name].Profile.Names, alias)
	})
	maps.DeleteFunc(r.unloading, func(name string, _ bool) bool { _, ok := actual[name]; return !ok })
	r.health.endOthers(actual)
	return actual, nil
}

// decide returns a record for each unit that is loaded, or cannot be loaded. It starts and stops no unit,
// but notes in the histories what act must do.
//
//  1. Leases, served copies and jobs follow the units. They outlive a unit that is no longer desired. So
//     do supplies and the checks of data.
//  2. Mark the units that must start again. The records must not show them as started.
//  3. Make the records, with the health checks.
//  4. Add the decisions of runChecks, the failed tasks and the delayed starts. A unit that waits has not failed, so
//     step 5 must know.
//  5. Judge each record. Healing comes first, because the events report its restarts.
func (r *reconciler) decide(ctx context.Context, actual map[string]unit.State) map[string]unitReport {
	r.wantLeases(actual)
	r.copies.update(r.desired, actual)
	for _, name := range r.jobs.update(ctx, r.desired, actual, r.powerOff.begun.Load()) {
		r.history(name).prepared = false
	}

	r.resume(ctx, actual)

	for _, name := range r.supplies.update(ctx, r.machine, r.desired, actual) {
		r.history(name).prepared = false
		delete(r.retries, name)
	}

	r.arrangePool(ctx, actual)
	r.keepPoints(ctx, actual)
	r.unsaved = r.data.update(ctx, r, actual) || r.unsaved

	records := make(map[string]unitReport, len(actual))
	for name, s := range actual {
		records[name] = r.recordOf(ctx, s)
	}

	r.checkAll(actual)
	for name, u := range r.desired {
		rec := records[name].show(u, r.history(name).Run, r.decisions[name], r.retries[name])
		if rec.state.Name != "" {
			records[name] = rec
		}
	}
	r.delayStarts(ctx, records, actual)

	for name, rec := range records {
		if u, desired := r.desired[name]; desired {
			rec.run.Heals = r.heal(ctx, u, rec)
			rec.isSlow = rec.isSlow && !r.history(name).recycle // else it hangs, and its clients wait in vain
			r.recordFailures(u, rec)
			rec.run.Steady = r.isSteady(u, rec)
			r.fetchNext(ctx, u, &rec.run)
			records[name] = rec
		}
	}
	return records
}

// recordOf returns the record of a loaded unit.
func (r *reconciler) recordOf(ctx context.Context, s unit.State) unitReport {
	// Global units are never reported as launched, because the registry can record only one
	// launching machine per unit.
	u, desired := r.desired[s.Name]
	// A unit that leaves stays launched until it has stopped: the next machine waits for that.
	isSecondRun := u.Stored.SecondRun != nil && u.Machine != r.machine.ID || twin.IsStandIn(s.Name)
	launched := !isSecondRun && (desired && !u.Global() && (s.Started || r.unloading[s.Name]) || !desired && !s.IsDown())
	check := r.health.result(u.Unit, s)
	run := stored.Run{Known: true}
	if desired && s.Hash == u.Hash {
		run, s.Hash = r.observe(u, s), u.stored
		run.Unchecked, run.Images = check.isUnchecked, r.supplies.images(s.Name)
		run.Hung = run.Hung || check.isUnchecked && u.Profile.Compose.IsPatient(u.Options) && r.isPast(check.begin.Add(u.StartLimit()))
		run.Stall = r.findStall(ctx, u, s, run)
		run = r.withEnding(u, s, run)
		launched = launched || run.Done && !u.Global() && !isSecondRun
		if lacks := r.history(s.Name).lacks; lacks != "" && s.IsDown() && s.Error == "" {
			s.Error = "it depends on " + lacks + ", which is not active"
		}
	}
	s.Started, s.LastStart, s.LastRun = false, time.Time{}, time.Time{} // not part of the published state
	return unitReport{state: s, health: check.health, run: run, launched: launched, leaving: launched && !desired, isSlow: check.isSlow, isUntried: check.isUntried}
}

// publish tells the cluster all that an iteration has found. Run.Serving comes last, because it follows
// from the health and from Run.Steady.
func (r *reconciler) publish(records map[string]unitReport, actual map[string]unit.State) {
	r.showRuns(records)
	r.copies.report(records, r.desired, actual)
	r.publisher.set(records)
}

// act runs the tasks that are due at the time begin:
//
//  1. Withdraw the served units that must stop. Their tasks wait until the clients have left.
//  2. Unload units, and stop the units that depend on them. Wait until they have stopped, because new
//     units may need their ports and memory. Wait at most unloadWait.
//  3. Load, stop and start units. A unit starts only when the units that it refers to are loaded.
func (r *reconciler) act(ctx context.Context, actual map[string]unit.State, begin time.Time) {
	tasks := r.tasks(actual)
	maps.DeleteFunc(r.retries, func(name string, retry retry) bool {
		return !slices.ContainsFunc(tasks, func(t task) bool { return t.unit == name && t.op == retry.op })
	})
	loaded, waiting := map[string]bool{}, r.withdraw(ctx, tasks, actual)
	for _, op := range []operation{unload, load, stop, start, prepare} {
		if op == load && r.awaitsUnloads() {
			break
		}
		var batch []task
		for _, t := range tasks {
			if t.op == op && !waiting[t.unit] && r.isDue(t, actual[t.unit], begin) {
				batch = append(batch, t)
			}
		}
		if op == start {
			batch = r.inOrder(batch, func(name string) bool {
				_, unloading := r.unloading[name]
				isUnchecked := !actual[name].IsActive() && !r.data.facts(name).isVerified() // systemd would start it
				return !isUnchecked && (loaded[name] || !unloading && actual[name].Hash == r.desired[name].Hash)
			})
		}
		if len(batch) == 0 {
			continue
		}
		if op == unload {
			r.do(ctx, stop, r.dependents(batch, actual), actual)
		}
		for _, t := range r.do(ctx, op, batch, actual) {
			if loaded[t.unit] = op != unload; op == unload {
				r.unloading[t.unit] = actual[t.unit].Started
				r.awaited, r.awaitUntil = append(r.awaited, t.unit), cmp.Or(r.awaitUntil, time.Now().Add(unloadWait))
			}
		}
	}
	for _, retry := range r.retries {
		if retry.at.After(begin) && r.isPast(retry.at) {
			wait.Notify(r.changed)
		}
	}
}

// isDue reports whether a task may be tried at the given time.
func (r *reconciler) isDue(t task, s unit.State, now time.Time) bool {
	u := r.desired[t.unit]
	_, isUnloading := r.unloading[t.unit]
	switch {
	case isUnloading, u.Stored.InBatch, r.retries[t.unit].at.After(now):
		return false
	case t.op == unload, t.op == stop:
		return true
	case t.op == start && (r.delayed[t.unit].IsSet() || r.jobs.isDone(u)):
		return false
	}
	// Check again, because an earlier task of this iteration may have changed the facts.
	return !slices.ContainsFunc(runChecks(r.candidate(t.op, u, s)), decision.holds)
}

// tasks adds to the plan what follows from the histories of the units, and from the checks.
func (r *reconciler) tasks(actual map[string]unit.State) []task {
	tasks := plan(r.desired, actual)
	planned := map[string]bool{}
	for _, t := range tasks {
		planned[t.unit] = true
	}
	for _, name := range slices.Sorted(maps.Keys(r.desired)) {
		switch h := r.history(name); {
		case actual[name].Name == "":
			h.recycle = false
		case planned[name]:
		case h.recycle:
			tasks = append(tasks, task{unload, name, "it stays unhealthy"})
		case h.again != "":
			tasks = append(tasks, task{start, name, h.again})
		case !h.prepared:
			tasks = append(tasks, task{prepare, name, "unit is loaded"})
		}
	}
	tasks = r.spareRuns(r.obey(tasks, actual), actual)
	if r.alone {
		return onlyAdditions(tasks, r.desired, actual)
	}
	return tasks
}

// do runs tasks with the same operation in one call of the Runner. It returns
// the tasks that succeeded, and schedules retries for the others.
func (r *reconciler) do(ctx context.Context, op operation, tasks []task, actual map[string]unit.State) (completed []task) {
	if len(tasks) == 0 {
		return nil
	}
	defer wait.Notify(r.changed) // the next iteration publishes the results
	var names []string
	var units []unit.Unit
	held := map[string]decision{}
	for _, t := range tasks {
		if op != unload && op != stop {
			held[t.unit] = r.prepare(ctx, op, r.desired[t.unit], actual[t.unit])
			if held[t.unit].holds() {
				continue
			}
		}
		names = append(names, t.unit)
		units = append(units, unit.Unit{Name: t.unit, File: r.desired[t.unit].File})
	}
	var err error
	switch op {
	case unload:
		err = r.unload(ctx, names, actual)
	case load:
		err = r.load(ctx, units, actual)
	case stop:
		err = r.runner.Stop(ctx, names...)
	case start:
		err = r.runner.Start(ctx, names...)
	}
	for name, err := range errorsByUnit(names, err) {
		held[name] = r.failure(op, name, err)
	}
	for _, t := range tasks {
		if d := held[t.unit]; d.holds() {
			r.retryLater(t, d)
			continue
		}
		delete(r.retries, t.unit)
		switch op {
		case prepare:
			continue
		case load: // a refused start may have lacked this unit
			r.data.void(t.unit)
			maps.DeleteFunc(r.retries, func(_ string, retry retry) bool { return retry.op == start })
		case start:
			r.history(t.unit).again = ""
		}
		r.log.Info("task completed", "task", op.String(), "unit", t.unit, "reason", t.reason)
		completed = append(completed, t)
	}
	return completed
}

func (r *reconciler) retryLater(t task, d decision) {
	last := r.retries[t.unit]
	delay := min(max(2*last.delay, minRetry), maxRetry)
	r.retries[t.unit] = retry{
		at:       time.Now().Add(delay),
		delay:    delay,
		hash:     r.desired[t.unit].Hash,
		op:       t.op,
		since:    cmp.Or(last.since, time.Now()),
		decision: d,
	}
	if t.op == start { // a pod counts as started without one of its containers
		r.history(t.unit).again = t.reason
	}
}

// awaitsUnloads reports whether other tasks must wait for units that are stopping. They wait for at most
// unloadWait. Meanwhile the iterations go on, and announce further units that leave.
func (r *reconciler) awaitsUnloads() bool {
	if slices.ContainsFunc(r.awaited, func(name string) bool { _, ok := r.unloading[name]; return ok }) && !r.isPast(r.awaitUntil) {
		return true
	}
	r.awaited, r.awaitUntil = nil, time.Time{}
	return false
}

// errorsByUnit splits an error of the Runner into the errors of the failed
// units. An error without a unit name counts for all units.
func errorsByUnit(names []string, err error) map[string]error {
	failed := map[string]error{}
	var add func(error)
	add = func(err error) {
		if joined, ok := err.(interface{ Unwrap() []error }); ok {
			for _, e := range joined.Unwrap() {
				add(e)
			}
		} else if e, ok := errors.AsType[*unit.RunError](err); ok {
			failed[e.Unit] = e
		} else if err != nil {
			for _, name := range names {
				failed[name] = err
			}
		}
	}
	add(err)
	return failed
}
