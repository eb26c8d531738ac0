package status

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/releases/planned"
	"github.com/strakeproject/strake/schedule/record"
)

// This file tells a unit that is down for planned work from a unit that has a problem.

// excuse is the planned work on one unit, which may explain the problems of others.
type excuse struct {
	planned.Work
	unit string
}

// excuseWork replaces the Problem of each unit that is down only for planned work with a notice.
func (o *Overview) excuseWork(now time.Time) {
	affected := map[string]excuse{}
	for _, u := range o.Units {
		work, exists := planned.Excusing(u.Unit, now)
		if !exists {
			continue
		}
		w := excuse{work, u.Name}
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
		isUnexplained := func(v record.Verdict) bool { return !w.ExcusesProblem(u, v, now) }
		if !isAffected || u.Problem == "" || slices.ContainsFunc(u.Verdicts, isUnexplained) {
			continue
		}
		whose := "its " + string(w.Cause)
		if w.unit != u.Name {
			whose = fmt.Sprintf("the %s of %s", w.Cause, w.unit)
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
func (o *Overview) addWaitingUnits(affected map[string]excuse) {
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
