package layout

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/constraint"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/record"
)

// steer excludes the machines that lack an image or a path of a group without a home, as long as another
// machine may have them. After the loss of its machine, the group prefers the machines that have its images.
func (l *Layout) steer(g *group) {
	if g.Homed != nil || !slices.ContainsFunc(g.Members, func(m *Member) bool { return m.Stored.Supplies != nil }) {
		return
	}
	var lacking, ready []string
	for _, m := range g.Members {
		if m.isTravelling() {
			return
		}
		for id, s := range m.Stored.Supplies {
			if Lacks(m.Unit, id) != "" && (!s.Stays || id != m.Machine) {
				lacking = append(lacking, id)
			} else if _, up := l.Machines[m.Machine]; !up && g.isSupplied(id) {
				ready = append(ready, id)
			}
		}
	}
	among := func(operator string, ids []string) *constraint.Expr {
		ids = slices.Compact(slices.Sorted(slices.Values(ids)))
		e, _ := constraint.Parse(fmt.Sprintf(`%s %s ("%s")`, label.ID, operator, strings.Join(ids, `", "`))) // an ID with a quote goes without
		return e
	}
	if ready != nil {
		g.prefer = among("in", ready)
	}
	others := slices.DeleteFunc(slices.Sorted(maps.Keys(l.Machines)), func(id string) bool { return lacking == nil || slices.Contains(lacking, id) })
	if slices.ContainsFunc(others, func(id string) bool { return l.fits(g, id) }) {
		g.require = among("notin", lacking)
	}
}

func (g *group) isSupplied(machine string) bool {
	return !slices.ContainsFunc(g.Members, func(m *Member) bool { return m.Profile.NeedsSupply() && !m.IsSupplied(machine) })
}

// addSteering adds the result of steer to the rules of a unit.
func (g *group) addSteering(s *schedule.Unit) {
	if g.prefer != nil {
		s.Prefer = append(slices.Clip(s.Prefer), schedule.Preference{Weight: 1, Expr: g.prefer})
	}
	s.Require = label.BothOf(s.Require, g.require)
}

// NeedsStandby reports whether a unit works on its machine, could fail over, and no second machine has or gets
// all that its group needs.
func (l *Layout) NeedsStandby(name string) bool {
	m := l.Members[name]
	if m == nil || m.Group == nil || m.Group.Homed != nil || !m.Profile.NeedsSupply() || m.Move != nil || !m.Group.isSupplied(m.Machine) {
		return false
	}
	for id := range m.Stored.Supplies {
		isUnfit := func(o *Member) bool {
			_, isAsked := o.Stored.Supplies[id]
			return !l.allowed(o)[id] || o.Profile.NeedsSupply() && (!isAsked || Lacks(o.Unit, id) != "")
		}
		if id != m.Machine && l.Machines[id].State == schedule.Open && !slices.ContainsFunc(m.Group.Members, isUnfit) {
			return false
		}
	}
	return true
}

// lacks returns what the machines that are up lack for the group of a unit, except its own machine.
func (l *Layout) lacks(m *Member) string {
	hosts := map[string][]string{} // by reason
	for _, o := range m.Group.Members {
		for _, id := range slices.Sorted(maps.Keys(o.Stored.Supplies)) {
			if _, up := l.Machines[id]; up && id != m.Machine && Lacks(o.Unit, id) != "" && !slices.Contains(hosts[Lacks(o.Unit, id)], l.MachineName(id)) {
				hosts[Lacks(o.Unit, id)] = append(hosts[Lacks(o.Unit, id)], l.MachineName(id))
			}
		}
	}
	var texts []string
	for _, reason := range slices.Sorted(maps.Keys(hosts)) {
		slices.Sort(hosts[reason])
		texts = append(texts, "on "+strings.Join(hosts[reason], ", ")+": "+reason)
	}
	return strings.Join(texts, "; ")
}

// WhyNoStandby returns why no second machine can take a unit that could fail over, or "".
func (l *Layout) WhyNoStandby(m *Member) string {
	if !l.NeedsStandby(m.Name) || !slices.ContainsFunc(slices.Collect(maps.Keys(m.Stored.Supplies)), func(id string) bool { return Lacks(m.Unit, id) != "" }) {
		return ""
	}
	return l.lacks(m)
}

// Lacks returns why a machine cannot start the present file of a unit, or "".
func Lacks(u record.Unit, machine string) string {
	if s := u.Stored.Supplies[machine]; s.Lacks != "" && s.Hash == u.Hash.String() {
		return s.Lacks
	}
	return ""
}
