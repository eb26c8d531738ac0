package trial

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/record"
)

// PlaceWait is the time for which a unit may be without a machine: room may be about to become free.
const PlaceWait = 5 * time.Second

// SiteStartLimit is the time that a unit without HealthTimeout= has to make its sites answer. A program that migrates
// data before it listens looks like a wrong address, so only time tells them apart.
const SiteStartLimit = 10 * time.Minute

// Start watches units that start without a rollout, each on all its machines. The zero value is valid.
type Start struct {
	// Timeout is as in deploy.WaitOptions.
	Timeout time.Duration
	// IsPatient lets a Compose service take any time for its first check.
	IsPatient bool

	begin  time.Time // of the timeout
	worked map[unitOnMachine]bool
	trials map[unitOnMachine]*Trial
	failed map[unitOnMachine]Result
}

type unitOnMachine struct{ unit, machine string }

// Result is the verdict on a unit that has not passed.
type Result struct {
	Unit    string
	Verdict record.Verdict
	// After is the time limit, if the unit has missed that.
	After time.Duration
}

// Observe records the failures of a unit, and returns the verdicts whose result is open.
func (s *Start) Observe(now time.Time, u record.Unit, grace time.Duration, verdicts []record.Verdict) (waiting []Result) {
	if s.trials == nil {
		s.begin = now
		s.worked = map[unitOnMachine]bool{}
		s.trials = map[unitOnMachine]*Trial{}
		s.failed = map[unitOnMachine]Result{}
	}
	limit := cmp.Or(s.Timeout, u.StartLimit())
	limit = min(limit, cmp.Or(u.Options.HealthTimeout, limit))
	for _, v := range verdicts {
		key := unitOnMachine{u.Name, v.Machine}
		if s.trials[key] == nil {
			s.trials[key] = &Trial{Grace: grace, Strict: now.Add(Patience)}
		}
		if Works(v) && !s.worked[key] {
			s.worked[key], s.begin = true, now
		}
		if v.Cause == record.CauseCopy {
			s.begin = now
		}
		passed, failure := s.trials[key].Observe(now, v)
		mayTakeLong := v.Cause == record.CauseJob || u.Options.HealthTimeout == 0 && (v.Cause == record.CauseHung || v.Kind == record.Starting)
		if failure != nil && u.DesiredState == record.Loaded && v.Cause == record.CauseExit {
			failure.Detail = "it stays failed until its next run; to run it now: fleetctl start " + u.Name
		}
		_, hasFailed := s.failed[key]
		switch age := now.Sub(s.begin); {
		case hasFailed || passed || v.OK && u.DesiredState == record.Loaded:
		case failure != nil:
			s.failed[key] = Result{Unit: u.Name, Verdict: *failure}
		case v.Kind == record.Unplaced && age > PlaceWait:
			s.failed[key] = Result{Unit: u.Name, Verdict: v}
		case v.Code == code.UnitSlowStart && s.IsPatient:
			waiting = append(waiting, Result{Unit: u.Name, Verdict: v})
		case v.Code == code.UnitSlowStart && age > s.Timeout:
			s.failed[key] = Result{Unit: u.Name, Verdict: v}
		case v.Cause == record.CauseHung && u.Profile.Compose.IsPatient(u.Options) && v.Code != code.UnitSlowStart: // it has stalled
			s.failed[key] = Result{Unit: u.Name, Verdict: v}
		case age > limit && !Works(v) && (!mayTakeLong || s.Timeout > 0):
			s.failed[key] = Result{Unit: u.Name, Verdict: v, After: limit}
		default:
			waiting = append(waiting, Result{Unit: u.Name, Verdict: v})
		}
	}
	return waiting
}

// Failures returns the units that have failed, sorted by unit and machine.
func (s *Start) Failures() []Result {
	return slices.SortedFunc(maps.Values(s.failed), func(a, b Result) int {
		return cmp.Or(cmp.Compare(a.Unit, b.Unit), cmp.Compare(a.Verdict.Machine, b.Verdict.Machine))
	})
}
