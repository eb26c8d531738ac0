package deploy

import (
	"slices"

	"github.com/strakeproject/strake/schedule/internal/depends"
	"github.com/strakeproject/strake/schedule/record"
)

// delayTimers starts a timer only after the rollouts if its job uses a unit that the plan replaces. An overdue timer
// starts its job at once, and the rollout would stop the unit before it has seen that run.
func (p *Plan) delayTimers(units []record.Unit) {
	byName := map[string]record.Unit{}
	for _, u := range units {
		byName[u.Name] = u
	}
	usesReplacedUnit := func(job record.Unit) bool {
		return slices.ContainsFunc(p.Changes, func(c Change) bool {
			return c.Verb == Replace && depends.Uses(job, byName[c.Unit], units)
		})
	}
	for i, c := range p.Changes {
		isAtRisk := func(job record.Unit) bool { return depends.IsTimerOf(byName[c.Unit], job) && usesReplacedUnit(job) }
		if c.Verb == Start && slices.ContainsFunc(units, isAtRisk) {
			p.Changes[i].isLate = true
		}
	}
}
