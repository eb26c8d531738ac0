package trial

import (
	"cmp"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/record"
)

// StopLimit is the time for which a trial waits until the old file of a unit is unloaded.
const StopLimit = 20 * time.Minute

// Set is the trial of a rollout or a move: all its units must pass at the same time. It reads no clock, and
// its zero value is ready. Each unit takes these steps:
//
//  1. The trial begins when the machine has stopped the old copy. Withdrawals, slow stops and copies do not count.
//  2. If other units start with it, the unit may crash for Patience.
//  3. The unit must work within its StartLimit, and have a machine within its grace.
//  4. The unit must then work for its grace without a restart.
//  5. The machine confirms this with Run.Steady, because the last state of a dead machine looks good.
//
// A rollout has one changed unit. All other units are kept: they have worked before with the same file.
//
//   - They may be waiting for the changed unit. So their steps 2 and 3 count from the time when it has passed.
//   - If the rollout does not interrupt them, the grace of the changed unit is enough.
//   - A kept job passes if it still runs after its StartLimit, because it may always take that long.
//
// In a rollout, step 3 has no limit for a patient unit that runs, or that waits for another one. A rollback would kill it.
type Set struct {
	begin   time.Time
	passed  time.Time // when the changed unit has first passed; zero before
	members map[string]*member
}

// Unit is one observation of a unit, with the file that is on trial.
type Unit struct {
	record.Unit
	Verdict record.Verdict
	State   record.UnitState // on Verdict.Machine
	// Changed is true if the file is new. The changed unit comes first in a set.
	Changed bool
	// Tied is true if the unit has a group.
	Tied bool
	// Confirms is true if its machine publishes Run.Steady.
	Confirms bool
	// HasPassed is true if the present run has passed a trial, as the second run of a move. It needs no further grace.
	HasPassed bool
}

func (u Unit) grace() time.Duration {
	if u.HasPassed {
		return 0
	}
	return Grace(u.Unit)
}

// Failure is a unit that has failed its trial. Its Verdict says why.
type Failure struct {
	Unit
	// After is the time limit if the unit has timed out.
	After time.Duration
}

type member struct {
	Trial
	begin       time.Time
	first       record.Verdict // at begin
	isOverdue   bool           // a patient unit has been on its way beyond its limit
	arrived     time.Time      // when it was first seen to be no longer on its way
	interrupted bool           // the unit has not been OK in one run since begin
}

// Observe reports whether all units have passed, or returns the first failure. It calls wake with the
// times at which the result can change without a new observation. They may be in the past.
func (s *Set) Observe(now time.Time, units []Unit, wake func(time.Time)) (passed bool, _ *Failure) {
	if s.members == nil {
		s.begin, s.members = now, map[string]*member{}
	}
	passed = true
	for _, u := range units {
		ok, failure := s.observe(now, u, units, wake)
		if u.Changed && ok && s.passed.IsZero() {
			s.passed = now
		}
		// The failure of a kept unit may be due to the changed unit, or to a rollout of its own.
		isExcused := !u.Changed && units[0].Changed && (s.passed.IsZero() || !Works(units[0].Verdict) || u.RollingOut())
		if failure != nil && !isExcused {
			return false, failure
		}
		passed = passed && ok
	}
	return passed, nil
}

// observe takes the steps for one unit.
func (s *Set) observe(now time.Time, u Unit, all []Unit, wake func(time.Time)) (passed bool, _ *Failure) {
	v := u.Verdict
	hasOldFile := v.Kind == record.Starting && !u.State.State.Hash.IsZero() && u.State.State.Hash != u.Hash
	isCopying := slices.ContainsFunc(all, func(o Unit) bool { return o.Verdict.Cause == record.CauseCopy })
	if u.State.Run.Serving == stored.ServingWithdrawn || isCopying || hasOldFile && now.Before(s.begin.Add(StopLimit)) {
		delete(s.members, u.Name)
		wake(s.begin.Add(StopLimit))
		return false, nil
	}
	m := s.members[u.Name]
	if m == nil || m.first.Machine != v.Machine {
		m = &member{begin: now, first: v}
		s.members[u.Name] = m
	}
	m.Grace = u.grace()
	m.interrupted = m.interrupted || !v.OK || !v.Since.Equal(m.first.Since)
	begin, follows := m.begin, all[0].Changed && !u.Changed
	if follows && (s.passed.IsZero() || s.passed.After(begin)) {
		begin = cmp.Or(s.passed, now)
	}
	if u.Tied || len(all) > 1 {
		m.Strict = begin.Add(Patience)
	}
	passed, failure := m.Observe(now, v)
	if failure != nil {
		u.Verdict = *failure
		return false, &Failure{Unit: u}
	}
	wake(m.Next())
	if follows && !m.interrupted {
		end := m.begin.Add(all[0].grace())
		wake(end)
		return passed || !now.Before(end), nil
	}
	if u.Changed && u.State.Run.Stall != "" && v.Cause == record.CauseHung {
		return false, &Failure{Unit: u}
	}
	if Works(v) { // an agent publishes Run.Steady only for the units of a rollout or a move
		isSteady := u.State.Run.Steady || u.HasPassed
		isOpen := u.Confirms && (u.Changed || u.Move != nil) && v.Kind == record.Working && !isSteady
		return passed && !isOpen, nil
	}
	limit := u.StartLimit()
	if v.Machine == "" {
		limit = Grace(u.Unit)
	}
	if m.isOverdue && m.arrived.IsZero() && !isOnItsWay(u) { // the verdict on its start takes another moment
		m.arrived = now
	}
	switch deadline := cmp.Or(m.arrived, begin).Add(limit); {
	case now.Before(deadline):
		wake(deadline)
		return false, nil
	case v.Cause == record.CauseJob && !u.Changed:
		return true, nil
	case all[0].Changed && u.Profile.Compose.IsPatient(u.Options) && isOnItsWay(u):
		m.isOverdue = true
		return false, nil
	}
	return false, &Failure{Unit: u, After: limit}
}

// isOnItsWay reports whether a unit has not yet been healthy in its present run, or waits for its turn.
func isOnItsWay(u Unit) bool {
	isStarting := u.State.State.Active == "activating" && u.State.State.Sub == "start"
	isWaiting := u.Verdict.Code == code.UnitWaits && u.Verdict.Kind == record.Starting
	return isStarting || isWaiting || u.State.Run.Unchecked
}
