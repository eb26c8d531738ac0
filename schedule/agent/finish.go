package agent

import (
	"context"
	"maps"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/releases/depends"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// previousFiles lets a running job finish when the registry gets a new file for it without a rollout:
//
//  1. keepFiles notices that the loaded file is outdated, and that the job runs.
//  2. substitute puts the loaded file back into the desired unit. So the run keeps its images, its secrets and its
//     lease, and its result is recorded like any other.
//  3. spareRuns stops the timers of the job. Otherwise an overdue timer would begin the next run with the old file.
//  4. releaseFiles drops the old file after an iteration has seen the end. The reconciler then replaces the file,
//     and starts the timers.
//
// The loaded units that the job requires keep their files, too. It is owned by the reconciler.
type previousFiles struct {
	loaded  map[string]*loadedFile // by unit
	changed bool                   // the desired units must be read again
}

// loadedFile is a unit as it was when its loaded file was last the desired one.
type loadedFile struct {
	record.Unit
	successor string // the hash of the file in the registry; "" unless the unit keeps this file
	wasInUse  bool   // a run has used the file since it is outdated
	isSettled bool   // an iteration has seen the unit idle since the file is outdated
}

// recall learns the files that an earlier agent has loaded, from the state file or else from its published states.
func (p *previousFiles) recall(ctx context.Context, reg *recordstore.Registry, units []record.Unit, saved recordstore.Assignment, published map[string]record.UnitState) {
	for _, u := range units {
		hash := published[u.Name].State.Hash
		if e, ok := saved[u.Name]; ok {
			p.loaded[u.Name] = &loadedFile{Unit: e.Unit}
		} else if !hash.IsZero() && hash != u.Hash {
			if old, err := withFile(ctx, reg, u, hash); err == nil { // the store drops a file some time after its last use
				p.loaded[u.Name] = &loadedFile{Unit: old}
			}
		}
	}
}

// mayStay reports whether a file may stay loaded in place of that of a unit. A rollout waits for jobs before it
// swaps the file, and so does a move before it stops a unit.
func (f *loadedFile) mayStay(u record.Unit, machine string) bool {
	isSameUnit := u.Created == f.Created && u.Global() == f.Global()
	isStaying := u.DesiredState != record.Inactive && !u.PausedOn(machine)
	return isSameUnit && isStaying && u.Hash != f.Hash && u.Rollout == nil
}

// substitute returns the units with the files that they keep.
func (p *previousFiles) substitute(units []record.Unit, machine string) []record.Unit {
	p.changed = false
	units = slices.Clone(units)
	for i, u := range units {
		f := p.loaded[u.Name]
		if f == nil || f.successor == "" {
			continue
		}
		if !f.mayStay(u, machine) {
			f.successor = ""
			continue
		}
		f.successor = u.Hash.String()
		u.File = f.File
		u.Hash = f.Hash
		u.Options = f.Options
		u.Profile = f.Profile
		u.Ports = f.Ports
		u.DesiredState = f.DesiredState
		u.Stored.InBatch = false // it gets no task anyway, and its run must be recorded
		units[i] = u
	}
	return units
}

// successor returns the hash of the file that waits for the end of a run, or "".
func (p *previousFiles) successor(name string) string {
	if f := p.loaded[name]; f != nil {
		return f.successor
	}
	return ""
}

func (p *previousFiles) units() (all []record.Unit) {
	for _, f := range p.loaded {
		all = append(all, f.Unit)
	}
	return all
}

// isInUse reports whether a loaded file belongs to a running job, or to a unit that such a job requires.
func isInUse(u record.Unit, all []record.Unit, actual map[string]unit.State) bool {
	return slices.ContainsFunc(all, func(job record.Unit) bool {
		s := actual[job.Name]
		hasRun := s.Active == "activating" || s.Active == "deactivating"
		if s.IsActive() {
			hasRun = !job.Profile.Oneshot
		}
		mayBeJob := job.Profile.Job || job.DesiredState == record.Loaded
		if !hasRun || !mayBeJob || !depends.IsJob(job, all) {
			return false
		}
		return job.Name == u.Name || depends.Uses(job, u, all)
	})
}

// keepFiles does step 1. An idle job keeps its file for one iteration, because its last run may have ended unseen.
func (r *reconciler) keepFiles(actual map[string]unit.State) {
	p := &r.previous
	maps.DeleteFunc(p.loaded, func(name string, _ *loadedFile) bool {
		_, isUnloading := r.unloading[name]
		isGone := isUnloading || actual[name].Name == "" || r.desired[name].Name == ""
		if isGone && p.successor(name) != "" {
			p.changed = true
		}
		return isGone
	})
	var outdated []string
	for name, u := range r.desired {
		switch f := p.loaded[name]; {
		case p.successor(name) != "":
		case actual[name].Hash != u.Hash:
			if f != nil && f.mayStay(u.original(), r.machine.ID) {
				outdated = append(outdated, name)
			}
		case f == nil, f.Hash != u.stored, f.DesiredState != u.DesiredState, f.Created != u.Created, f.isSettled:
			p.loaded[name] = &loadedFile{Unit: u.original()}
		}
	}
	if outdated == nil {
		return
	}
	all := p.units()
	for _, name := range outdated {
		f := p.loaded[name]
		f.wasInUse = isInUse(f.Unit, all, actual)
		mayHaveEnded := !f.isSettled && depends.IsJob(f.Unit, all)
		if f.wasInUse || mayHaveEnded {
			f.successor = r.desired[name].stored.String()
			p.changed = true
		}
	}
}

// releaseFiles does step 4.
func (p *previousFiles) releaseFiles(actual map[string]unit.State) {
	for _, f := range p.loaded {
		switch {
		case f.successor == "":
		case isInUse(f.Unit, p.units(), actual):
			f.wasInUse = true
		default:
			f.successor = ""
			f.isSettled = true
			p.changed = true
		}
	}
}

// finishing returns the units that keep a file for a run, and the timers of these.
func (r *reconciler) finishing() (kept, timers []string) {
	for name, f := range r.previous.loaded {
		if f.successor == "" || !f.wasInUse {
			continue
		}
		kept = append(kept, name)
		for _, trigger := range r.triggersOf(r.desired[name]) {
			if depends.IsTimerOf(r.desired[trigger].Unit, f.Unit) {
				timers = append(timers, trigger)
			}
		}
	}
	return kept, timers
}

// showRuns sets Run.Finishing.
func (r *reconciler) showRuns(records map[string]unitReport) {
	kept, timers := r.finishing()
	for _, name := range slices.Concat(kept, timers) {
		if rec, ok := records[name]; ok {
			rec.run.Finishing = true
			records[name] = rec
		}
	}
}

// spareRuns does step 3. It also drops the tasks of the units that keep a file, but for an unload that a check demands.
func (r *reconciler) spareRuns(tasks []task, actual map[string]unit.State) []task {
	_, timers := r.finishing()
	tasks = slices.DeleteFunc(tasks, func(t task) bool {
		isKept := r.previous.successor(t.unit) != "" && t.op != unload
		return isKept || t.op == start && slices.Contains(timers, t.unit)
	})
	for _, name := range timers {
		if s := actual[name]; s.Started && s.Hash == r.desired[name].Hash {
			tasks = append(tasks, task{stop, name, "its job finishes a run with its previous file"})
		}
	}
	return tasks
}
