package agent

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file collects the facts for runChecks, and acts on its decisions.

// candidate returns a unit with the facts that need no I/O.
func (r *reconciler) candidate(op operation, u desiredUnit, s unit.State) *candidate {
	c := &candidate{unit: u, op: op, state: s}
	_, c.isUnloading = r.unloading[u.Name]
	c.data = r.data.facts(u.Name)
	c.noLease = r.missingLease(u)
	c.pool = r.pooling.facts(u, r.desired)
	switch op {
	case load:
		c.images = r.supplies.facts(r.machine, r.desired, u.Name)
	case start:
		c.images = r.supplies.startFacts(u.Name)
	}
	return c
}

// readFacts adds the facts from the disk and the store. The cache is not enough: it gets the changes of
// different records in any order.
func (r *reconciler) readFacts(ctx context.Context, c *candidate) (err error) {
	u := c.unit
	c.isDue = true
	c.job = r.jobs.facts(u)
	if r.alone {
		c.secrets.values = r.assignment[u.Name].Secrets
		return nil
	}
	if c.op == load {
		if c.hasLeft, err = r.hasLeft(ctx, u); err != nil {
			return err
		}
	}
	if c.op == load || !r.history(u.Name).prepared {
		if c.volumes, err = r.readVolumes(ctx, u, c.op); err != nil {
			return err
		}
	}
	if c.secrets, err = r.secrets.read(ctx, u.Unit); err != nil {
		return err
	}
	if c.op == load {
		c.point = r.points.facts(u, r.pooling.groups)
		c.pool.stored, err = r.readGroups(ctx, u)
	}
	return err
}

// checkAll checks each desired unit for its next operation.
func (r *reconciler) checkAll(actual map[string]unit.State) {
	r.decisions = map[string]decisions{}
	for name, u := range r.desired {
		op := load
		if actual[name].Hash == u.Hash {
			op = start
		}
		if all := runChecks(r.candidate(op, u, actual[name])); all != nil {
			r.decisions[name] = all
		}
	}
}

// obey adds the unloads and stops that the checks demand, and removes the tasks that would undo them.
func (r *reconciler) obey(tasks []task, actual map[string]unit.State) []task {
	for _, name := range slices.Sorted(maps.Keys(r.decisions)) {
		all := r.decisions[name]
		if d := all.first(func(d decision) bool { return d.outcome == mustUnload }); d.holds() {
			tasks = slices.DeleteFunc(tasks, func(t task) bool { return t.unit == name })
			tasks = append(tasks, task{unload, name, d.finding.Text})
		}
		if !slices.ContainsFunc(all, func(d decision) bool { return d.stopsTriggers }) {
			continue
		}
		for _, trigger := range r.triggersOf(r.desired[name]) {
			tasks = slices.DeleteFunc(tasks, func(t task) bool { return t.unit == trigger && t.op == start })
			if s := actual[trigger]; s.Started && s.Hash == r.desired[trigger].Hash {
				tasks = append(tasks, task{stop, trigger, name + " waits for its data"})
			}
		}
	}
	return tasks
}

// show adds the decisions on a unit, and the result of its last attempt, to its record. A unit that is not
// loaded gets a record with the given Run, but only if there is a finding to publish.
func (rec unitReport) show(u desiredUnit, run stored.Run, all decisions, last retry) unitReport {
	isLoaded := rec.state.Name != ""
	lastLoadCounts := last.op == load && !isLoaded
	if lastLoadCounts {
		all = append(slices.Clip(all), last.decision)
	}
	shown := all.published()
	if !isLoaded {
		if !shown.holds() {
			return rec
		}
		rec.run = run
		rec.state = unit.State{Name: u.Name, Hash: u.stored, Load: "not-found", Active: "inactive", Sub: "dead"}
	}
	if !rec.state.IsActive() {
		rec.run.BlockedBy = string(shown.finding.Code)
	}

	hasItsFile := isLoaded && rec.state.Hash == u.stored && rec.state.Load != "error"
	lastStartCounts := last.op == start && hasItsFile && u.DesiredState == record.Launched
	switch {
	case last.outcome != mustRefuse:
	case lastLoadCounts:
		rec.state.Since = last.since
	case lastStartCounts:
		rec.state.Result = string(record.CauseRefused)
		rec.state.Error = last.finding.Text
		rec.state.Since = last.since
		if rec.run.BlockedBy == "" {
			rec.run.BlockedBy = string(last.finding.Code)
		}
	}
	if shown.finding.Problem {
		rec.state.Load = "error"
		rec.state.Error = shown.finding.Text
		rec.run.BlockedBy = string(shown.finding.Code)
	}

	// Earlier versions know only these fields.
	rec.run.Copying = shown.finding.Code == code.UnitCopying
	for _, d := range all {
		if d.fault.Volume != "" {
			rec.run.Data = d.fault
		}
		if d.finding.Code == code.UnitNoLease {
			rec.run.NoLease = d.finding.Text
		}
	}
	return rec
}

// prepare checks a unit whose task is due, and provides what the unit needs. The task may run if the
// decision does not hold the unit.
func (r *reconciler) prepare(ctx context.Context, op operation, u desiredUnit, s unit.State) decision {
	c := r.candidate(op, u, s)
	c.storeErr = r.readFacts(ctx, c)
	h := r.history(u.Name)
	h.prepared = false
	for _, d := range runChecks(c) {
		if err := r.takeStep(ctx, d.step, c); err != nil {
			return r.failure(op, u.Name, err)
		}
		if d.holds() {
			r.logBlock(c, d)
			return d
		}
	}
	if err := r.provide(ctx, c); err != nil {
		return r.failure(op, u.Name, err)
	}
	h.prepared = true
	return decision{}
}

func (r *reconciler) takeStep(ctx context.Context, s step, c *candidate) error {
	h := r.history(c.unit.Name)
	switch s {
	case awaitRecords:
		h.unrecorded = cmp.Or(h.unrecorded, time.Now())
	case recordVolumes:
		h.unrecorded = time.Time{}
		if err := r.registry.RecordVolumes(ctx, c.volumes.layout, c.unit.Name, r.machine.ID); err != nil {
			return err
		}
		return r.createFolders(ctx, c.unit)
	case arrangeVolumes:
		r.pooling.begin(c.unit.Name)
	case keepPoints:
		r.points.begin(c)
	}
	return nil
}

// provide passes the images and the secrets of a unit to the Runner. A job gets its stamp or its permit last,
// because a permit claims the only run.
func (r *reconciler) provide(ctx context.Context, c *candidate) error {
	u := c.unit
	images := r.supplies.use(u, r.assignment[u.Name], r.containers)
	if err := r.secrets.write(u, c.secrets.values); err != nil {
		return err
	}
	if preparer, ok := r.runner.(unit.Preparer); ok {
		if err := preparer.Prepare(ctx, unit.Unit{Name: u.Name, File: u.File}, c.secrets.values); err != nil {
			return err
		}
	}
	if err := errors.Join(r.jobs.restoreStamp(u), r.jobs.prepareOnce(ctx, u)); err != nil {
		return err
	}
	if c.op == start {
		if err := r.jobs.prepareEnding(ctx, u); err != nil {
			return err
		}
	}
	r.remember(u, c.secrets.values, images)
	return nil
}

// logBlock warns of each failed attempt, and logs the begin of each wait.
func (r *reconciler) logBlock(c *candidate, d decision) {
	log := r.log.With("task", c.op.String(), "unit", c.unit.Name)
	switch {
	case d.finding.Problem || c.storeErr != nil:
		log.Warn("task failed", "err", d.finding.Text)
	case d.finding.Text != r.retries[c.unit.Name].finding.Text:
		log.Info("task waits", "reason", d.finding.Text)
	}
}

// failure logs the error of a task. The unit fails only if the Runner blames it, and otherwise waits.
func (r *reconciler) failure(op operation, name string, err error) decision {
	r.log.Warn("task failed", "task", op.String(), "unit", name, "err", err)
	if e, ok := errors.AsType[*unit.RunError](err); ok && !errors.Is(err, unit.ErrInProgress) {
		return refuse("", e.Err.Error())
	}
	return waitQuietly(err.Error())
}
