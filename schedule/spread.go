package schedule

import (
	"slices"

	"github.com/strakeproject/strake/schedule/internal/placement/nodeset"
	"github.com/strakeproject/strake/schedule/internal/placement/spread"
)

// spreadGroup is the set of units that Spread and MaxPerMachine apply to, by default the
// instances of one template. Its counters are maintained only while an active member uses one
// of these options.
type spreadGroup struct {
	name      string
	members   int
	spreading int         // active units with Spread or MaxPerMachine
	limits    map[int]int // active units by their MaxPerMachine
	onNode    nodeset.Tally
	spreads   []*spread.Count // without the units on draining machines
}

func (u *unit) asksForSpread() bool {
	return u.active() && (len(u.Spread.Keys) > 0 || u.MaxPerMachine > 0)
}

// joinGroup adds a unit to its spread group. The unit must not be on a node.
func (s *state) joinGroup(u *unit) {
	if u.Global {
		return
	}
	name := u.spreadGroup()
	g := s.groups[name]
	if g == nil {
		g = &spreadGroup{name: name}
		s.groups[name] = g
	}
	u.group = g
	g.members++
	if !u.asksForSpread() {
		return
	}
	if g.spreading++; g.spreading == 1 {
		g.limits = map[int]int{}
		if g.members > 1 {
			for _, v := range s.units {
				if v.group == g && v.node != nil {
					g.count(s, v.node, 1)
				}
			}
		}
	}
	if u.MaxPerMachine > 0 {
		g.limits[u.MaxPerMachine]++
	}
	for i := range u.Spread.Keys {
		t := u.ownRelations()
		t.spreads = append(t.spreads, g.over(s, u.Spread.Keys[:i+1]))
	}
	s.revalidateGroup(g)
}

// leaveGroup removes a unit from its spread group. The unit must not be on a node.
func (s *state) leaveGroup(u *unit) {
	g := u.group
	if g == nil {
		return
	}
	if u.asksForSpread() {
		if u.MaxPerMachine > 0 {
			if g.limits[u.MaxPerMachine]--; g.limits[u.MaxPerMachine] == 0 {
				delete(g.limits, u.MaxPerMachine)
			}
		}
		s.revalidateGroup(g)
		if g.spreading--; g.spreading == 0 {
			g.limits, g.onNode, g.spreads = nil, nil, nil
		}
		if u.relations != &noRelations {
			u.spreads = nil
		}
	}
	if g.members--; g.members == 0 {
		delete(s.groups, g.name)
	}
	u.group = nil
}

// revalidateGroup marks all nodes with units of the group as changed, because the limit
// for each machine may have changed.
func (s *state) revalidateGroup(g *spreadGroup) {
	for i := range g.onNode.All {
		s.changed.Add(i)
	}
}

// over returns the group's unit counts per domain for metadata keys such as "zone". It creates
// the counts on first use.
func (g *spreadGroup) over(s *state, keys []string) *spread.Count {
	d := s.topology.Domains(keys)
	if i := slices.IndexFunc(g.spreads, func(c *spread.Count) bool { return c.Domains == d }); i >= 0 {
		return g.spreads[i]
	}
	c := &spread.Count{Domains: d}
	g.spreads = append(g.spreads, c)
	for i, n := range g.onNode.All {
		if !s.draining.Has(i) {
			c.Add(i, n)
		}
	}
	return c
}

func (g *spreadGroup) count(s *state, nd *node, n int) {
	g.onNode.Add(nd.index, n)
	if s.draining.Has(nd.index) {
		return
	}
	for _, c := range g.spreads {
		c.Add(nd.index, n)
	}
}

// limit returns how many units of the group may share a machine. 0 means no limit.
func (g *spreadGroup) limit() int {
	least := 0
	for n := range g.limits {
		if least == 0 || n < least {
			least = n
		}
	}
	return least
}

// withinSkew returns the nodes on which the unit u would respect its MaxSkew. The
// parameter joining is the number of units of the spread group that are placed together,
// including u.
func (s *state) withinSkew(u *unit, joining int) nodeset.Set {
	eligible := s.open.CopyInto(nil)
	eligible.And(u.accepts.nodes)
	return u.spreads.WithinSkew(eligible, joining, u.Spread.MaxSkew)
}

// unevenness returns a number that is lower if the units are spread more evenly.
func (g *spreadGroup) unevenness() int {
	sum := 0
	for _, c := range g.spreads {
		sum += c.Unevenness()
	}
	return sum
}

// evenestFirst yields the nodes in sets, the set that gives the most even spread first: for
// example, the nodes of the zone with the fewest units. Nodes without a domain come last. If
// several units have Spread, the first unit decides and the later ones break ties.
func evenestFirst(units []*unit, nodes nodeset.Set, yield func(nodeset.Set) bool) bool {
	i := slices.IndexFunc(units, (*unit).hasSoftSpread)
	if i < 0 {
		return yield(nodes)
	}
	outside := nodes.CopyInto(nil)
	for equal := range units[i].spreads.FewestFirst {
		var even nodeset.Set
		for _, d := range equal {
			even.Or(units[i].spreads.Narrowest()[d])
		}
		even.And(nodes)
		outside.AndNot(even)
		if !even.Empty() && !evenestFirst(units[i+1:], even, yield) {
			return false
		}
	}
	return outside.Empty() || evenestFirst(units[i+1:], outside, yield)
}

func (u *unit) hasSoftSpread() bool { return len(u.spreads) > 0 && u.Spread.MaxSkew == 0 }
