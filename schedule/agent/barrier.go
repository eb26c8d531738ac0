package agent

import (
	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// addBarriers applies Config.Host.Barrier to the desired units, and reports whether it holds one. The file of such a unit
// gets an assertion that fails, because systemd would also start the unit for another one. Its timers are held, too:
// their state tells the reason before their first run.
func (r *reconciler) addBarriers(barrier func(unit.Unit) string) (holdsAny bool) {
	if barrier == nil {
		return false
	}
	reasons := map[string]string{}
	for name, u := range r.desired {
		reason := barrier(unit.Unit{Name: name, File: u.source})
		if reason == "" {
			continue
		}
		reasons[name] = reason
		for _, trigger := range r.triggersOf(u) {
			if reasons[trigger] == "" {
				reasons[trigger] = name + ": " + reason
			}
		}
	}
	for name, reason := range reasons {
		u := r.desired[name]
		u.barrier = reason
		u.Unit = withOption(u.Unit, "Unit", "AssertPathExists", []string{"!/"})
		r.desired[name] = u
	}
	return len(reasons) > 0
}

// checkBarrier holds only a start that is due, so the unit is loaded, and its state has the refusal.
func checkBarrier(c *candidate) decision {
	if c.unit.barrier == "" || c.op != start || !c.isDue {
		return decision{}
	}
	return decision{outcome: mustRefuse, finding: record.Finding{Code: code.UnitUnconfined, Text: c.unit.barrier}}
}
