package deploy

import (
	"maps"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/releases/unittext"
	"github.com/strakeproject/strake/schedule/record"
)

// Diff returns the lines that a change of a plan from [NewPlan] or [NewRollbackPlan] adds and removes, in the unit, its files and its
// images. It hides the values of env files, and all that looks like a password or a key.
func (p *Plan) Diff(c Change) string {
	if p.Rollback != nil {
		i := slices.IndexFunc(p.Rollback.Steps, func(s record.Step) bool { return s.Unit == c.Unit })
		return p.Rollback.Steps[max(i, 0)].Diff
	}
	next, notes := p.builds.shown(c.Unit, p.units[c.Unit].File)
	return unittext.Diff(c.Unit, p.before.stored(c.Unit).File, next) + notes
}

// Restarts returns the running units that the plan restarts. The replaced units come first, and their dependents follow.
func (p *Plan) Restarts() (names []string) {
	for _, c := range p.Changes {
		if c.Verb == record.Replace && !c.Order.KeepsRunning {
			names = append(names, c.Unit)
		}
	}
	staying := slices.DeleteFunc(slices.Collect(maps.Values(p.before.units)), func(u record.Unit) bool { return slices.Contains(p.before.pruned, u.Name) })
	return append(names, unittext.Dependents(staying, names...)...)
}
