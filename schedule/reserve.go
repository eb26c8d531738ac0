package schedule

import (
	"slices"

	"github.com/strakeproject/strake/schedule/internal/placement/nodeset"
)

// claim keeps the room that becomes free for a group that waits. New units of lower priority get nothing that the
// group needs, on each machine where the group fits when other units have ended.
//
// One machine would not do: the scheduler cannot tell on which the units end first, or at all.
type claim struct {
	units    []*unit
	priority int
	request  amounts
	nodes    nodeset.Set
	nearest  eviction // the units whose end is the shortest way to a place
}

// priorityOf returns the priority of units that are placed together.
func priorityOf(units []*unit) int {
	highest := lowestPriority
	for _, u := range units {
		highest = max(highest, u.Priority)
	}
	return highest
}

// findClaims sets the claims of the pending groups that come before another pending unit, or before one of the arrived.
func (p *planner) findClaims(arrived []*unit) {
	p.claims = nil
	pending := p.pending()
	if len(pending) == 0 {
		return
	}
	lowest := pending[0].Priority
	for _, units := range [][]*unit{pending, arrived} {
		for _, u := range units {
			lowest = min(lowest, u.Priority)
		}
	}
	if priorityOf(pending) == lowest {
		return
	}
	var claims []claim
	var last []*unit
	for _, units := range connected(pending) {
		isLikeLast := len(units) == 1 && len(last) == 1 && units[0].isLike(last[0]) && sameOrder(units[0], last[0]) && slices.Equal(units[0].peers, last[0].peers)
		if last = units; isLikeLast || priorityOf(units) == lowest {
			continue
		}
		if c := p.claimOf(units); !c.nodes.Empty() {
			claims = append(claims, c)
		}
	}
	p.claims = claims
}

func (p *planner) claimOf(units []*unit) claim {
	c := claim{units: units, priority: priorityOf(units)}
	c.request, _ = sumOf(units)
	mayEnd := func(other *colocated) bool {
		return !slices.ContainsFunc(other.units, func(u *unit) bool { return u.Lasting })
	}
	for e := range p.evictions(units, mayEnd) {
		if c.nodes.Add(e.node.index); c.nearest.node == nil || e.compare(&c.nearest) < 0 {
			c.nearest = e
			c.nearest.victims = slices.Clone(e.victims)
		}
	}
	return c
}

// blocks reports whether a claim keeps some units from its machines.
func (c *claim) blocks(group []*unit) bool {
	return priorityOf(group) < c.priority && slices.ContainsFunc(group, c.competesWith)
}

func (c *claim) competesWith(u *unit) bool {
	for r, n := range u.request {
		if n > 0 && c.request.of(r) > 0 {
			return true
		}
	}
	return slices.ContainsFunc(c.units, func(v *unit) bool { return u.conflictsWith(v) || u.sharesPort(v.Unit) })
}

// isNewWork reports whether a claim may block a group. It may not if a unit of the group had a machine before the plan,
// or joins or replaces such a unit.
func (s *state) isNewWork(group []*unit) bool {
	hadMachine := func(u *unit) bool {
		if u == nil || u.Global {
			return false
		}
		return u.move == nil && u.bound != "" || u.move != nil && u.move.from != ""
	}
	return !slices.ContainsFunc(group, func(u *unit) bool {
		joins := slices.ContainsFunc(u.peers, func(name string) bool { return hadMachine(s.units[name]) })
		return u.Global || hadMachine(u) || joins || len(u.replacing) > 0
	})
}

func filterReserved(s *state, _ *unit, group []*unit, nodes nodeset.Set) {
	if len(s.claims) == 0 || !s.isNewWork(group) {
		return
	}
	for i := range s.claims {
		if c := &s.claims[i]; c.blocks(group) {
			nodes.AndNot(c.nodes)
		}
	}
}

func detailReserved(s *state, u *unit, nodes []*node) string {
	var names []string
	for i := range s.claims {
		c := &s.claims[i]
		if c.blocks([]*unit{u}) && slices.ContainsFunc(nodes, func(nd *node) bool { return c.nodes.Has(nd.index) }) {
			names = append(names, c.units[0].Name)
		}
	}
	return "for " + listNames(names)
}

// reserve takes back the placements of this plan that a claim forbids. It reports whether there were any. The claims
// come after the placements, so that a plan without a waiting unit pays nothing for them.
func (p *planner) reserve() (tookBack bool) {
	if len(p.pending()) == 0 {
		return false
	}
	hadClaims := len(p.claims) > 0
	arrived := slices.DeleteFunc(slices.Clone(p.touched), func(u *unit) bool { return u.node == nil || u.move.from != "" })
	p.findClaims(arrived)
	if len(p.claims) == 0 {
		if hadClaims {
			p.retryVersion++
		}
		return hadClaims
	}
	slices.SortFunc(arrived, compareUnits)
	for _, group := range connected(arrived) {
		if !slices.ContainsFunc(group, func(u *unit) bool { return p.isReserved(group, u.node) }) {
			continue
		}
		for _, u := range group {
			p.rebind(u, "", nil)
		}
		p.retryVersion++
		tookBack = true
	}
	return tookBack
}

func (s *state) isReserved(group []*unit, nd *node) bool {
	var nodes nodeset.Set
	nodes.Add(nd.index)
	filterReserved(s, nil, group, nodes)
	return nodes.Empty()
}

// dropClaims lets the units that a claim has blocked try again.
func (s *state) dropClaims() {
	if s.claims != nil {
		s.claims = nil
		s.retryVersion++
	}
}

// waitsFor returns what the claim of a unit waits for, or nil.
func (s *state) waitsFor(u *unit) *Wait {
	for _, c := range s.claims {
		isLike := len(c.units) == 1 && c.units[0].isLike(u) && sameOrder(c.units[0], u) && slices.Equal(c.units[0].peers, u.peers)
		if !u.isPending() || !isLike && !slices.Contains(c.units, u) {
			continue
		}
		w := &Wait{Machine: c.nearest.node.ID}
		for _, victim := range c.nearest.victims {
			for _, v := range victim.units {
				w.Units = append(w.Units, v.Name)
			}
		}
		slices.Sort(w.Units)
		return w
	}
	return nil
}

// refreshClaims sets the claims for explanations.
func (p *planner) refreshClaims() {
	p.dropClaims()
	if p.findClaims(nil); p.claims != nil {
		p.retryVersion++ // the explanations of the last plan lack them
	}
}
