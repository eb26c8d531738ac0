package engine

import (
	"cmp"
	"slices"

	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/releases/standin"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/record"
)

// This file begins, tries and ends a stand-in. See package standin.

// standInMove has no phase "preparing": the machine has fetched the images for the rollout.
func standInMove(next record.Unit) *record.Move {
	return &record.Move{
		Units:      []string{next.Name},
		Cause:      record.MoveRollout,
		From:       next.Machine,
		To:         next.Machine,
		Phase:      record.MoveOverlapping,
		StartFirst: true,
		Hash:       next.Hash.String(),
	}
}

// whyNoStandIn returns "" if the machine of a unit can run its next file beside the present one.
func (r *rollouts) whyNoStandIn(u, next record.Unit) string {
	if err := standin.Check(u, next); err != nil {
		return err.Error()
	}
	switch state := r.states(u)[u.Machine]; {
	case !state.State.Private.IsValid():
		return "its container has no private address"
	case state.Run.LacksMemory || !r.hasRoomFor(next):
		return r.layout.MachineName(u.Machine) + " has no room for both versions"
	}
	return ""
}

// hasRoomFor reports whether the machine of a unit can reserve its resources a second time.
func (r *rollouts) hasRoomFor(next record.Unit) bool {
	c := r.layout.Cluster()
	c.Units = slices.DeleteFunc(c.Units, func(u schedule.Unit) bool { return !u.Global && c.Placed[u.Name] == "" })
	for i := range c.Machines {
		c.Machines[i].State = schedule.Open
	}
	for i := range c.Units {
		c.Units[i].NotPreemptible = true
	}
	second := schedule.Unit{Name: twin.StandIn(next.Name), Active: true, MachineID: next.Machine, Request: next.Schedulable().Request}
	c.Units = append(c.Units, second)
	plan, _ := schedule.Compute(c, schedule.Options{}) // the registry has only valid entries
	return slices.ContainsFunc(plan.Steps, func(s schedule.Step) bool { return s.Unit == second.Name && s.To == next.Machine })
}

// tryStandIn is the phase "overlapping" of its move.
func (mv *mover) tryStandIn(m record.Move, w *phaseWatch) record.Move {
	u, _ := mv.cache.Unit(m.Units[0])
	s, exists := standin.Of(u)
	if !exists { // the cache is reading its file
		return m
	}
	state := cmp.Or(mv.states(s)[m.To], record.UnitState{Machine: m.To})
	tried := mv.onTrial(s, record.Judge(s, state, ""))
	tried.Changed = true
	tried.Tied = mv.layout.Group(u.Name) != nil
	units := []trial.Unit{tried}
	passed, failure := w.trial.Observe(mv.now, units, mv.continueAt)
	if failure != nil {
		return fail(m, mv.explainFailure(u, s, failure))
	}
	switch passed, problem := mv.observeSites(&w.sites, u, units, passed); {
	case problem != "":
		return fail(m, problem)
	case passed:
		mv.passed[unitOnMachine{u.Name, m.To}] = tried.Verdict.Since
		return succeed(m)
	}
	return m
}

// hasProvenStandIn reports whether the new file of a pending rollout has passed its trial beside the old one.
func (mv *mover) hasProvenStandIn(u record.Unit) bool {
	s, exists := standin.Of(u)
	return exists && standin.HasPassed(s) && s.Hash == u.Rollout.New && mv.isServing(s)
}

// needsStandIn reports whether a stand-in is on trial, or has passed it and waits for its unit.
func (mv *mover) needsStandIn(u record.Unit) bool {
	g := u.Stored.SecondRun
	switch {
	case g.Machine != u.Machine || u.DesiredState != record.Launched:
		return false
	case u.Move != nil && u.Move.StartFirst:
		return isSecondRunOf(*u.Move, u)
	case !u.RollingOut() || u.Rollout.New != g.Hash:
		return false
	case u.Rollout.State == record.RolloutPending:
		return mv.hasProvenStandIn(u)
	}
	return u.Rollout.State == record.RolloutUpdating
}

// failedRun returns the unit whose journal tells why a rollout has failed.
func failedRun(u record.Unit) string {
	if g := u.Stored.SecondRun; g != nil && g.IsBeside && u.Rollout.State == record.RolloutPending {
		return twin.StandIn(u.Name)
	}
	return u.Name
}

// needsRollouts reports whether a new leader has work to continue for a unit.
func needsRollouts(u record.Unit) bool { return u.RollingOut() || u.Stored.SecondRun != nil }
