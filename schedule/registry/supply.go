package registry

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/constraint"
)

// Supply says whether a machine has the images and paths of a unit, see [unit.Supplier]. The machine of the
// unit writes one before it loads the unit. The engine asks a second machine with the zero value, so that a
// fail-over needs no registry. A machine keeps its Supply up to date until the engine removes it.
type Supply struct {
	// Hash is the file that the machine has looked at.
	Hash string `json:"hash,omitempty"`
	// Lacks is the reason why the machine cannot start the unit, or "".
	Lacks string `json:"lacks,omitempty"`
	// Stays is true if the unit must not leave for that reason, because its group has run on the machine.
	Stays bool `json:"stays,omitempty"`
}

// IsSupplied reports whether a machine has confirmed that it has all that the unit needs.
func (u Unit) IsSupplied(machine string) bool {
	s := u.Supplies[machine]
	return s.Hash == u.Hash.String() && s.Lacks == ""
}

func (u Unit) lacks(machine string) string {
	if s := u.Supplies[machine]; s.Lacks != "" && s.Hash == u.Hash.String() {
		return s.Lacks
	}
	return ""
}

// SetSupply writes the Supply of a unit on a machine.
func (r *Registry) SetSupply(ctx context.Context, name, machine string, s Supply) error {
	if err := checkKey(name, machine); err != nil {
		return err
	}
	return r.setBeside(ctx, name, encode(s), suppliesKey, machine)
}

// RemoveSupply releases a machine from keeping the images of a unit.
func (r *Registry) RemoveSupply(ctx context.Context, name, machine string) error {
	if err := checkKey(name, machine); err != nil {
		return err
	}
	return r.delete(ctx, r.keys.key(unitsDir, name, suppliesKey, machine), kv.DeleteOptions{})
}

// withSupply returns a changed copy of the supplies. Without a node, it removes one or all.
func withSupply(old map[string]Supply, machine string, n *kv.Node) map[string]Supply {
	next := maps.Collect(maps.All(old))
	maps.DeleteFunc(next, func(id string, _ Supply) bool { return id == machine || machine == "" })
	if s := (Supply{}); n != nil && machine != "" && json.Unmarshal([]byte(n.Value), &s) == nil {
		next[machine] = s
	}
	if len(next) == 0 {
		return nil
	}
	return next
}

// idLabel is the label by which the rules of a Layout name a machine that has Supplies.
const idLabel = "machine-id"

// steer excludes the machines that lack an image or a path of a group without a home, as long as another
// machine may have them. After the loss of its machine, the group prefers the machines that have its images.
func (l *Layout) steer(g *group) {
	if g.homed != nil || !slices.ContainsFunc(g.members, func(m *member) bool { return m.Supplies != nil }) {
		return
	}
	var lacking, ready []string
	for _, m := range g.members {
		if m.isTravelling() {
			return
		}
		for id, s := range m.Supplies {
			if m.lacks(id) != "" && (!s.Stays || id != m.Machine) {
				lacking = append(lacking, id)
			} else if _, up := l.machines[m.Machine]; !up && g.isSupplied(id) {
				ready = append(ready, id)
			}
		}
	}
	among := func(operator string, ids []string) *constraint.Expr {
		ids = slices.Compact(slices.Sorted(slices.Values(ids)))
		e, _ := constraint.Parse(fmt.Sprintf(`%s %s ("%s")`, idLabel, operator, strings.Join(ids, `", "`))) // an ID with a quote goes without
		return e
	}
	if ready != nil {
		g.prefer = among("in", ready)
	}
	others := slices.DeleteFunc(slices.Sorted(maps.Keys(l.machines)), func(id string) bool { return lacking == nil || slices.Contains(lacking, id) })
	if slices.ContainsFunc(others, func(id string) bool { return l.fits(g, id) }) {
		g.require = among("notin", lacking)
	}
}

func (g *group) isSupplied(machine string) bool {
	return !slices.ContainsFunc(g.members, func(m *member) bool { return m.Profile.NeedsSupply() && !m.IsSupplied(machine) })
}

// addSteering adds the result of steer to the rules of a unit.
func (g *group) addSteering(s *schedule.Unit) {
	if g.prefer != nil {
		s.Prefer = append(slices.Clip(s.Prefer), schedule.Preference{Weight: 1, Expr: g.prefer})
	}
	s.Require = bothOf(s.Require, g.require)
}

// bothOf returns a requirement that needs two others, which may be nil.
func bothOf(own, added *constraint.Expr) *constraint.Expr {
	if own == nil || added == nil {
		return cmp.Or(own, added)
	}
	both, err := constraint.Parse(fmt.Sprintf("(%s) && %s", own, added))
	if err != nil { // it is nested too deeply
		return own
	}
	return both
}

// NeedsStandby reports whether a unit works on its machine, could fail over, and no second machine has or gets
// all that its group needs.
func (l *Layout) NeedsStandby(name string) bool {
	m := l.members[name]
	if m == nil || m.group == nil || m.group.homed != nil || !m.Profile.NeedsSupply() || m.Move != nil || !m.group.isSupplied(m.Machine) {
		return false
	}
	for id := range m.Supplies {
		isUnfit := func(o *member) bool {
			_, isAsked := o.Supplies[id]
			return !l.allowed(o)[id] || o.Profile.NeedsSupply() && (!isAsked || o.lacks(id) != "")
		}
		if id != m.Machine && l.machines[id].State == schedule.Open && !slices.ContainsFunc(m.group.members, isUnfit) {
			return false
		}
	}
	return true
}

// lacks returns what the machines that are up lack for the group of a unit, except its own machine.
func (l *Layout) lacks(m *member) string {
	hosts := map[string][]string{} // by reason
	for _, o := range m.group.members {
		for _, id := range slices.Sorted(maps.Keys(o.Supplies)) {
			if _, up := l.machines[id]; up && id != m.Machine && o.lacks(id) != "" && !slices.Contains(hosts[o.lacks(id)], l.MachineName(id)) {
				hosts[o.lacks(id)] = append(hosts[o.lacks(id)], l.MachineName(id))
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

// whyNoStandby returns why no second machine can take a unit that could fail over, or "".
func (l *Layout) whyNoStandby(m *member) string {
	if !l.NeedsStandby(m.Name) || !slices.ContainsFunc(slices.Collect(maps.Keys(m.Supplies)), func(id string) bool { return m.lacks(id) != "" }) {
		return ""
	}
	return l.lacks(m)
}
