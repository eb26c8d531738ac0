package status

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/record"
)

// This file tells a unit that is down for planned work from a unit that has a problem.

// stopPatience is the time for which planned work may wait for a stop, apart from the unit's DrainTimeout.
const stopPatience = 3 * time.Minute

// work is a rollout, a rollback or a move that is under way.
type work struct {
	name  string // such as "rollout"
	unit  string
	keeps []string // may go down with the unit
	// isJudged is true if the engine acts on a failure. Otherwise the failure is the result.
	isJudged bool
}

// workOn returns the planned work on a unit. Work whose record has not changed for too long is stuck, and does not count.
func workOn(u record.Unit, now time.Time) (_ work, isRunning bool) {
	w := work{unit: u.Name}
	var changed time.Time
	switch r, m := u.Rollout, u.Move; {
	case m != nil && m.StopsUnitsOnPurpose():
		w.name = string(m.Cause)
		w.isJudged = m.Phase != record.MoveRestoring
		w.keeps = m.Keeps
		changed = m.Changed
	case r != nil && r.State == record.RolloutUpdating:
		w.name = "rollout"
		w.isJudged = true
		w.keeps = r.Keeps
		changed = r.Changed
	case r != nil && r.State == record.RolloutFailed:
		w.name = "rollback"
		w.isJudged = u.RollingOut()
		w.keeps = r.Keeps
		changed = r.Changed
	}
	limit := u.Options.DrainTimeout + stopPatience + u.StartLimit()
	return w, now.Before(changed.Add(limit))
}

// explains reports whether the verdict on a unit that the work affects is a normal step of that work.
func (w work) explains(u record.UnitSummary, v record.Verdict, now time.Time) bool {
	switch {
	case v.OK, v.Kind == record.Starting:
		return true
	case v.Kind == record.Unknown, v.Kind == record.Unplaced, v.Cause == record.CauseHung:
		return false
	case v.Kind == record.Unhealthy: // a server fails its check until it listens
		mayBeStarting := !u.IsBusy(v) && now.Before(v.Since.Add(u.StartLimit()))
		return w.isJudged || mayBeStarting
	}
	return w.isJudged
}

// excuseWork replaces the Problem of each unit that is down only for planned work with a notice.
func (o *Overview) excuseWork(now time.Time) {
	affected := map[string]work{}
	for _, u := range o.Units {
		w, isRunning := workOn(u.Unit, now)
		if !isRunning {
			continue
		}
		affected[u.Name] = w
		for _, name := range w.keeps {
			if _, hasOwn := affected[name]; !hasOwn {
				affected[name] = w
			}
		}
	}
	o.addWaitingUnits(affected)
	for i, u := range o.Units {
		w, isAffected := affected[u.Name]
		isUnexplained := func(v record.Verdict) bool { return !w.explains(u, v, now) }
		if !isAffected || u.Problem == "" || slices.ContainsFunc(u.Verdicts, isUnexplained) {
			continue
		}
		whose := "its " + w.name
		if w.unit != u.Name {
			whose = fmt.Sprintf("the %s of %s", w.name, w.unit)
		}
		o.Units[i].Problem = ""
		o.Notices = append(o.Notices, record.Finding{
			Code:    code.UnitChanging,
			Subject: u.Name,
			Unit:    u.Name,
			Text:    fmt.Sprintf("%s is running; the unit %s", whose, cmp.Or(u.Verdict.Reason, "is "+string(u.Verdict.Kind))),
			Advice:  "Wait. See: fleetctl status " + u.Name,
		})
	}
}

// addWaitingUnits adds the Compose services that wait for an affected unit, directly or not.
func (o *Overview) addWaitingUnits(affected map[string]work) {
	for hasGrown := len(affected) > 0; hasGrown; {
		hasGrown = false
		for _, u := range o.Units {
			if _, isKnown := affected[u.Name]; isKnown || u.Verdict.Kind != record.Starting {
				continue
			}
			for _, d := range u.Profile.Compose.DependsOn {
				if w, isAffected := affected[d.Unit]; isAffected {
					affected[u.Name] = w
					hasGrown = true
				}
			}
		}
	}
}
