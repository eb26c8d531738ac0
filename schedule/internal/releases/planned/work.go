// Package planned says what a release, a rollout or a move that is under way means for a unit. It does no I/O, and reads no clock.
package planned

import (
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/record"
)

// Work is a rollout, a rollback or a move. The zero value is no work. The answers to its questions depend on the stage:
//
//	              Occupies   SuspendsHealing   HoldsRequests   ExcusesProblem
//	pending
//	preparing     yes
//	overlapping   yes        the second copy
//	stopped       yes                          yes             yes
//	onTrial       yes        yes               yes             yes
//	restoring     yes        yes               yes             only a start
//	rolledBack                                                 only a start
//
// Work that answers a fault excuses no problem, because the operator must see the fault. It may still hold requests,
// because a visitor prefers a short wait to an error.
type Work struct {
	// Cause is that of a move. A rollout has [record.MoveRollout], or [Rollback] after its failure.
	Cause record.MoveCause
	// Units are the subject of the work. Keeps may go down with them.
	Units, Keeps []string

	stage   stage
	changed time.Time // see IsTimed
}

// Rollback is the cause of the work that follows a failed rollout.
const Rollback record.MoveCause = "rollback"

// stage is the progress of Work. The order counts.
type stage int

const (
	none stage = iota
	requested
	pending
	preparing
	overlapping // a second copy is on trial, and the first one still runs
	stopped
	onTrial    // the engine acts on a failure
	restoring  // the units start where they were, and a failure is the result
	rolledBack // the old file is back, and the engine has no further step
)

var stageOfPhase = map[record.MovePhase]stage{
	record.MoveRequested:   requested,
	record.MovePending:     pending,
	record.MovePreparing:   preparing,
	record.MoveOverlapping: overlapping,
	record.MoveStopping:    stopped,
	record.MoveCopying:     stopped,
	record.MoveReturning:   stopped,
	record.MoveStarting:    onTrial,
	record.MoveRestoring:   restoring,
}

// OfMove returns the work of a move, which may be nil.
func OfMove(m *record.Move) Work {
	if m == nil {
		return Work{}
	}
	return Work{Cause: m.Cause, Units: m.Units, Keeps: m.Keeps, stage: stageOfPhase[m.Phase], changed: m.Changed}
}

// OfRollout returns the work of the last rollout of a unit.
func OfRollout(u record.Unit) Work {
	r := u.Rollout
	if r == nil || r.State == record.RolloutComplete {
		return Work{}
	}
	w := Work{Cause: record.MoveRollout, Units: []string{u.Name}, Keeps: r.Stored.Keeps, stage: onTrial, changed: r.Stored.Changed}
	switch r.State {
	case record.RolloutPending:
		w.stage = pending
	case record.RolloutFailed:
		w.Cause = Rollback
		if !u.RollingOut() {
			w.stage = rolledBack
		}
	}
	return w
}

// Any asks a question about the move and the rollout of a unit, and reports whether one answer is true.
func Any(u record.Unit, question func(Work) bool) bool {
	return question(OfMove(u.Move)) || question(OfRollout(u))
}

// Occupies reports whether the units count against MaxUnavailable, and other work on them must wait.
func (w Work) Occupies() bool { return w.stage >= preparing && w.stage <= restoring }

// SuspendsHealing reports whether the agent must leave a failing unit alone, because the engine judges it.
func (w Work) SuspendsHealing(isSecondCopy bool) bool {
	return w.stage == overlapping && isSecondCopy || w.stage == onTrial || w.stage == restoring
}

// Interrupts reports whether the work may be the reason why its units are down.
func (w Work) Interrupts() bool { return w.stage >= stopped && w.stage <= restoring }

// HoldsRequests reports whether the proxy lets requests wait for a unit: it has worked before, and the work has it down.
func (w Work) HoldsRequests(unit string) bool {
	switch {
	case !w.Interrupts():
		return false
	case w.Cause == record.MoveFailover: // the units went down with their machine
		return false
	case w.Cause == record.MoveHeal:
		return slices.Contains(w.Keeps, unit)
	}
	return slices.Contains(w.Units, unit) || slices.Contains(w.Keeps, unit)
}

// IsTimed reports whether each write of the work's record carries its time. Only such work can excuse a problem.
func (w Work) IsTimed() bool {
	answersFault := w.Cause == record.MoveHeal || record.Move{Cause: w.Cause}.IsRecovery()
	hasTimedStage := w.stage == requested || w.stage >= stopped
	return hasTimedStage && !answersFault
}

// stopPatience is the time for which planned work may wait for a stop, apart from the unit's DrainTimeout.
const stopPatience = 3 * time.Minute

// Excusing returns the work on a unit that may excuse problems now. Work whose record has not changed for too long is
// stuck, and does not count.
func Excusing(u record.Unit, now time.Time) (_ Work, exists bool) {
	w := OfMove(u.Move)
	if !w.IsTimed() {
		w = OfRollout(u)
	}
	return w, w.IsTimed() && now.Before(w.changed.Add(patience(u)))
}

// patience returns the time that one step of the work on a unit may take.
func patience(u record.Unit) time.Duration {
	return u.Options.DrainTimeout + stopPatience + u.StartLimit()
}

// ExcusesProblem reports whether a verdict on an affected unit is a normal step of the work from [Excusing].
func (w Work) ExcusesProblem(u record.UnitSummary, v record.Verdict, now time.Time) bool {
	isJudged := w.stage == stopped || w.stage == onTrial
	switch {
	case v.OK, v.Kind == record.Starting:
		return true
	case v.Kind == record.Unknown, v.Kind == record.Unplaced, v.Cause == record.CauseHung:
		return false
	case v.Kind == record.Unhealthy: // a server fails its check until it listens
		mayBeStarting := !v.IsSlow(u.StateOn(v.Machine)) && now.Before(v.Since.Add(u.StartLimit()))
		return isJudged || mayBeStarting
	}
	return isJudged
}

// JobPatience is the time for which a drain or a rebalance waits for a running job.
const JobPatience = 5 * time.Minute

// MaintenanceKey is the metadata of a machine that is drained for a reboot, or to leave. Its value is the state that the
// machine had before. No person has chosen the moment of such a drain, so it waits for a running job without a limit.
const MaintenanceKey = "after-maintenance"
