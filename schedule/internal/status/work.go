package status

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/planned"
	"github.com/strakeproject/strake/schedule/record"
)

// This file tells a unit that is down for planned work from a unit that has a problem.

// explains reports whether the verdict on a unit that the work affects is a normal step of that work.
func explains(w planned.Work, u record.UnitSummary, v record.Verdict, now time.Time) bool {
	switch {
	case v.OK, v.Kind == record.Starting:
		return true
	case v.Kind == record.Unknown, v.Kind == record.Unplaced, v.Cause == record.CauseHung:
		return false
	case v.Kind == record.Unhealthy: // a server fails its check until it listens
		mayBeStarting := !u.IsBusy(v) && now.Before(v.Since.Add(u.StartLimit()))
		return w.IsJudged || mayBeStarting
	}
	return w.IsJudged
}

// excuseWork replaces the Problem of each unit that is down only for planned work with a notice.
func (o *Overview) excuseWork(now time.Time) {
	affected := map[string]planned.Work{}
	for _, u := range o.Units {
		w, isRunning := planned.On(u.Unit, now)
		if !isRunning {
			continue
		}
		affected[u.Name] = w
		for _, name := range w.Keeps {
			if _, hasOwn := affected[name]; !hasOwn {
				affected[name] = w
			}
		}
	}
	o.addWaitingUnits(affected)
	for i, u := range o.Units {
		w, isAffected := affected[u.Name]
		isUnexplained := func(v record.Verdict) bool { return !explains(w, u, v, now) }
		if !isAffected || u.Problem == "" || slices.ContainsFunc(u.Verdicts, isUnexplained) {
			continue
		}
		whose := "its " + w.Name
		if w.Unit != u.Name {
			whose = fmt.Sprintf("the %s of %s", w.Name, w.Unit)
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
func (o *Overview) addWaitingUnits(affected map[string]planned.Work) {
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
