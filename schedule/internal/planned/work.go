// Package planned has the rules about rollouts and moves that are under way.
package planned

import (
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/record"
)

// stopPatience is the time for which planned work may wait for a stop, apart from the unit's DrainTimeout.
const stopPatience = 3 * time.Minute

// Work is a rollout, a rollback or a move that is under way.
type Work struct {
	Name  string // such as "rollout"
	Unit  string
	Keeps []string // may go down with the unit
	// IsJudged is true if the engine acts on a failure. Otherwise the failure is the result.
	IsJudged bool
}

// On returns the planned work on a unit. Work whose record has not changed for too long is stuck, and does not count.
func On(u record.Unit, now time.Time) (_ Work, isRunning bool) {
	w := Work{Unit: u.Name}
	var changed time.Time
	switch r, m := u.Rollout, u.Move; {
	case m != nil && m.StopsUnitsOnPurpose():
		w.Name = string(m.Cause)
		w.IsJudged = m.Phase != record.MoveRestoring
		w.Keeps = m.Keeps
		changed = m.Changed
	case r != nil && r.State == record.RolloutUpdating:
		w.Name = "rollout"
		w.IsJudged = true
		w.Keeps = r.Keeps
		changed = r.Changed
	case r != nil && r.State == record.RolloutFailed:
		w.Name = "rollback"
		w.IsJudged = u.RollingOut()
		w.Keeps = r.Keeps
		changed = r.Changed
	}
	limit := u.Options.DrainTimeout + stopPatience + u.StartLimit()
	return w, now.Before(changed.Add(limit))
}

// Stops reports whether a move has a unit down that has worked before.
func Stops(m record.Move, name string) bool {
	isKept := slices.Contains(m.Keeps, name)
	isMoved := slices.Contains(m.Units, name) && m.Cause != record.MoveHeal
	isConcerned := isKept || isMoved
	if !isConcerned || m.Cause == record.MoveFailover {
		return false
	}
	switch m.Phase {
	case record.MoveStopping, record.MoveCopying, record.MoveStarting, record.MoveReturning, record.MoveRestoring:
		return true
	}
	return false
}

func IsMoving(u record.Unit) bool { return u.Move != nil && u.Move.Phase != record.MovePending }

func IsBusy(u record.Unit) bool {
	return IsMoving(u) || u.RollingOut() && u.Rollout.State != record.RolloutPending
}

func IsOnTrial(u record.Unit) bool {
	return u.Move != nil && u.Move.Site() != "" && u.Move.Phase != record.MovePending && u.Move.Phase != record.MovePreparing ||
		u.RollingOut() && u.Rollout.State != record.RolloutPending
}

func HasBegunRollout(u record.Unit) bool {
	return u.RollingOut() && u.Rollout.State != record.RolloutPending
}
