package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/registry"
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
//  1. Read the states of all units from the Runner and give them to the
//     publisher.
//  2. Compare them with the desired units. The result is a list of tasks.
//  3. Unload units. Wait until they have stopped, because new units may need
//     their ports and memory. Wait at most unloadWait.
//  4. Load, stop and start units.
//
// The reconciler is owned by one goroutine. The Runner keeps the state of the
// units, so after a restart a new reconciler continues with the same units.
type reconciler struct {
	runner    unit.Runner
	publisher *publisher
	log       *slog.Logger
	changed   chan struct{} // capacity 1; has an element if a unit has changed
	health    healthChecks
	secrets   secretFiles

	desired map[string]desiredUnit
	// unloading has the units that were unloaded but have not stopped yet. The reconciler runs
	// no other task for these units. The value is true if the unit was started: it counts as
	// launched until it has stopped.
	unloading map[string]bool
	retries   map[string]retry // units whose last task failed
}

type retry struct {
	at    time.Time
	delay time.Duration
	hash  unit.Hash // of the desired file; a changed file is not delayed
	// loadError says why the Runner cannot load this unit. It is empty if the failure is not
	// specific to the unit, such as a lost connection to systemd.
	loadError string
}

// reconcile follows the registry and the Runner, and runs the reconciler until
// ctx ends.
func (a *Agent) reconcile(ctx context.Context) {
	var cache *registry.Cache
	err := a.retry(ctx, "registry read failed", func() (err error) {
		cache, err = a.cfg.Registry.Follow(ctx, registry.Scope{Machine: a.cfg.Machine.ID})
		return err
	})
	if err != nil {
		return
	}
	defer cache.Close()

	r := &reconciler{
		runner: a.cfg.Runner, publisher: a.publisher, log: a.cfg.Logger, changed: make(chan struct{}, 1),
		unloading: map[string]bool{}, retries: map[string]retry{}, secrets: secretFiles{a.cfg.Registry, a.cfg.SecretsDir},
	}
	r.health = healthChecks{ctx: ctx, changed: r.changed, checks: map[string]*healthCheck{}}
	defer r.health.running.Wait()
	watch := make(chan struct{})
	go func() {
		defer close(watch)
		for range r.runner.Watch(ctx) {
			notify(r.changed)
		}
	}()
	defer func() { <-watch }()

	machine := a.cfg.Machine
	for {
		cache.TakeChanges()
		// Keep the last known metadata if the registration has expired, as it can in an outage.
		if m, ok := cache.Machine(machine.ID); ok {
			machine = m
		}
		r.desired = desiredUnits(machine, cache.Units())
		r.secrets.addCredentials(r.desired)
		maps.DeleteFunc(r.retries, func(name string, retry retry) bool { return retry.hash != r.desired[name].Hash })
		for registryChanged := false; !registryChanged; {
			err := r.iterate(ctx)
			retry := r.nextRetry()
			if err != nil && ctx.Err() == nil {
				r.log.Warn("reading the unit states failed, retrying", "err", err)
				retry = time.After(maxRetry)
			}
			select {
			case <-ctx.Done():
				return
			case <-cache.Changed():
				registryChanged = true
			case <-r.changed:
			case <-retry:
			}
		}
	}
}

// notify sends on a channel with capacity 1. If the channel is full, it does
// nothing.
func notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// iterate runs one iteration. It returns an error if the Runner cannot list its
// units. If a task fails, iterate schedules a retry and returns no error.
func (r *reconciler) iterate(ctx context.Context) error {
	begin := time.Now()
	actual, err := r.readStates(ctx)
	if err != nil {
		return err
	}
	if err := r.secrets.removeUnused(r.desired, actual); err != nil {
		r.log.Warn("failed to remove unused secrets", "err", err)
	}
	tasks := plan(r.desired, actual)
	maps.DeleteFunc(r.retries, func(name string, _ retry) bool {
		return !slices.ContainsFunc(tasks, func(t task) bool { return t.unit == name })
	})
	for _, op := range []operation{unload, load, stop, start} {
		var batch []task
		for _, t := range tasks {
			_, unloading := r.unloading[t.unit]
			if t.op == op && !unloading && !r.retries[t.unit].at.After(begin) {
				batch = append(batch, t)
			}
		}
		if len(batch) == 0 {
			continue
		}
		for _, t := range r.do(ctx, op, batch) {
			if op == unload {
				r.unloading[t.unit] = actual[t.unit].Started
			}
		}
		if op == unload {
			if err := r.awaitUnloaded(ctx, batch); err != nil {
				return err
			}
		}
	}
	return nil
}

// readStates returns the states of all loaded units and gives them to the
// publisher. The publisher also gets a state for each unit that the Runner
// cannot load.
func (r *reconciler) readStates(ctx context.Context) (map[string]unit.State, error) {
	list, err := r.runner.States(ctx)
	if err != nil {
		return nil, err
	}
	actual := make(map[string]unit.State, len(list))
	published := make(map[string]record, len(list))
	for _, s := range list {
		actual[s.Name] = s
		// Global units are never reported as launched, because the registry can record only one
		// launching machine per unit.
		u, desired := r.desired[s.Name]
		launched := desired && !u.Global() && (s.Started || r.unloading[s.Name])
		health := r.health.result(u.Unit, s)
		s.Started = false // not part of the published state
		if desired && s.Hash == u.Hash {
			s.Hash = u.stored
		}
		published[s.Name] = record{state: s, health: health, launched: launched}
	}
	r.health.endOthers(actual)
	for name, retry := range r.retries {
		if _, loaded := actual[name]; !loaded && retry.loadError != "" {
			published[name] = record{state: unit.State{
				Name: name, Hash: r.desired[name].stored, Load: "error", Error: retry.loadError, Active: "inactive", Sub: "dead",
			}}
		}
	}
	maps.DeleteFunc(r.unloading, func(name string, _ bool) bool { _, ok := actual[name]; return !ok })
	r.publisher.set(published)
	return actual, nil
}

// do runs tasks with the same operation in one call of the Runner. It returns
// the tasks that succeeded, and schedules retries for the others.
func (r *reconciler) do(ctx context.Context, op operation, tasks []task) (completed []task) {
	var names []string
	var units []unit.Unit
	failed := map[string]error{}
	for _, t := range tasks {
		if op == load || op == start {
			if err := r.secrets.write(ctx, op, r.desired[t.unit]); err != nil {
				failed[t.unit] = err
				continue
			}
		}
		names = append(names, t.unit)
		units = append(units, unit.Unit{Name: t.unit, File: r.desired[t.unit].File})
	}
	var err error
	switch op {
	case unload:
		err = r.runner.Unload(ctx, names...)
	case load:
		err = r.runner.Load(ctx, units...)
	case stop:
		err = r.runner.Stop(ctx, names...)
	case start:
		err = r.runner.Start(ctx, names...)
	}
	maps.Copy(failed, errorsByUnit(names, err))
	for _, t := range tasks {
		if err := failed[t.unit]; err != nil {
			delay := min(max(2*r.retries[t.unit].delay, minRetry), maxRetry)
			retry := retry{at: time.Now().Add(delay), delay: delay, hash: r.desired[t.unit].Hash}
			if e, ok := errors.AsType[*unit.RunError](err); ok && op == load {
				retry.loadError = e.Err.Error()
				notify(r.changed) // the next iteration publishes the error
			}
			r.retries[t.unit] = retry
			r.log.Warn("task failed", "task", op.String(), "unit", t.unit, "err", err, "retry", delay)
			continue
		}
		delete(r.retries, t.unit)
		r.log.Info("task completed", "task", op.String(), "unit", t.unit, "reason", t.reason)
		completed = append(completed, t)
	}
	return completed
}

// awaitUnloaded waits until the units have stopped, but not longer than
// unloadWait.
func (r *reconciler) awaitUnloaded(ctx context.Context, tasks []task) error {
	defer notify(r.changed) // run another iteration: this wait has consumed signals of other units
	for timeout := time.After(unloadWait); ; {
		if _, err := r.readStates(ctx); err != nil {
			return err
		}
		if !slices.ContainsFunc(tasks, func(t task) bool { _, ok := r.unloading[t.unit]; return ok }) {
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-timeout:
			return nil
		case <-r.changed:
		}
	}
}

// nextRetry returns a channel that receives a value when the next retry is due.
// The channel is nil if there is no retry.
func (r *reconciler) nextRetry() <-chan time.Time {
	var next time.Time
	for _, retry := range r.retries {
		if next.IsZero() || retry.at.Before(next) {
			next = retry.at
		}
	}
	if next.IsZero() {
		return nil
	}
	return time.After(time.Until(next))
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

// operation is a method of unit.Runner. An iteration runs the operations in this
// order.
type operation int

const (
	unload operation = iota
	load
	stop
	start
)

func (op operation) String() string { return [...]string{"unload", "load", "stop", "start"}[op] }

// task is one operation on one unit.
type task struct {
	op     operation
	unit   string
	reason string // for the log
}

// plan returns the tasks that lead from the actual to the desired state, sorted
// by operation and unit.
//
//	desired             actual              tasks
//	none                loaded              unload
//	loaded or launched  none                load, start if launched
//	loaded or launched  loaded, other hash  unload, load, start if launched
//	launched            not started         start
//	loaded              started             stop
func plan(desired map[string]desiredUnit, actual map[string]unit.State) []task {
	var tasks []task
	add := func(op operation, name, reason string) { tasks = append(tasks, task{op, name, reason}) }
	for name, u := range desired {
		s, loaded := actual[name]
		launch := u.DesiredState == registry.Launched
		switch {
		case !loaded:
			add(load, name, "unit scheduled here but not loaded")
		case s.Hash != u.Hash:
			add(unload, name, "unit loaded but hash differs to expected")
			add(load, name, "unit loaded but hash differs to expected")
		case launch && !s.Started:
			add(start, name, "unit currently loaded but desired state is launched")
			continue
		case !launch && s.Started:
			add(stop, name, "unit currently launched but desired state is loaded")
			continue
		default:
			continue
		}
		if launch {
			add(start, name, "unit scheduled here and desired state is launched")
		}
	}
	for name := range actual {
		if _, ok := desired[name]; !ok {
			add(unload, name, "unit loaded but not scheduled here")
		}
	}
	slices.SortFunc(tasks, func(a, b task) int {
		return cmp.Or(cmp.Compare(a.op, b.op), cmp.Compare(a.unit, b.unit))
	})
	return tasks
}

// desiredUnit is a unit that should be loaded on the machine. Its File and Hash
// are those that the Runner gets.
type desiredUnit struct {
	registry.Unit
	stored unit.Hash // of the file in the registry; the agent publishes it
}

// desiredUnits selects the units that should be loaded on the machine: the
// units that the engine has scheduled there, and the global units that the
// machine admits. If two global units conflict, it selects the first one in
// units.
func desiredUnits(machine registry.Machine, units []registry.Unit) map[string]desiredUnit {
	desired := map[string]desiredUnit{}
	var globals []registry.Unit
	var here []schedule.Unit
	for _, u := range units {
		switch {
		case u.DesiredState == registry.Inactive:
		case u.Global():
			globals = append(globals, u)
		case u.Machine == machine.ID:
			desired[u.Name] = desiredUnit{withPorts(u), u.Hash}
			here = append(here, u.Schedulable())
		}
	}
	for _, u := range globals {
		s := u.Schedulable()
		if ok, _ := schedule.AdmitsGlobal(machine.Schedulable(), here, s); ok {
			desired[u.Name] = desiredUnit{u, u.Hash}
			here = append(here, s)
		}
	}
	return desired
}

// withPorts adds the ports that the engine has assigned to the environment of a
// service: PORT0=8000, PORT1=8001 and so on. This changes the hash, so the
// service restarts when its ports change.
func withPorts(u registry.Unit) registry.Unit {
	if len(u.Ports) == 0 || unit.Name(u.Name).Suffix() != ".service" {
		return u
	}
	var variables []string
	for i, p := range u.Ports {
		variables = append(variables, fmt.Sprintf("PORT%d=%d", i, p))
	}
	return withServiceOption(u, "Environment", variables)
}

// withServiceOption adds a line to the section [Service] for each value.
func withServiceOption(u registry.Unit, name string, values []string) registry.Unit {
	if len(values) == 0 {
		return u
	}
	options := u.File.Options()
	for _, value := range values {
		options = append(options, unit.Option{Section: "Service", Name: name, Value: value})
	}
	if f, err := unit.NewFile(options); err == nil { // the options come from a valid file
		u.File, u.Hash = f, f.Hash()
	}
	return u
}
