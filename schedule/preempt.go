package schedule

import (
	"cmp"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/placement/nodeset"
)

// The maximum number of preempted units, for one plan and for one group.
const (
	defaultMaxVictims  = 100
	maxVictimsPerGroup = 10
)

// eviction has the groups that must leave a node to make room for other units.
type eviction struct {
	node    *node
	victims []*colocated
	evictionCost
}

// evictionCost is the cost of an eviction. The fields are compared in order. Smaller
// values are better.
type evictionCost struct {
	highest int   // priority of the victims
	sum     int   // of their priorities, counted from the lowest possible one
	units   int   // that leave
	size    int64 // sum of shares of the machine
}

func (a *eviction) compare(b *eviction) int {
	return cmp.Or(
		cmp.Compare(a.highest, b.highest), cmp.Compare(a.sum, b.sum), cmp.Compare(a.units, b.units), cmp.Compare(a.size, b.size),
		cmp.Compare(a.node.order, b.node.order),
	)
}

func newEviction(nd *node, victims []*colocated) eviction {
	e := eviction{node: nd, victims: victims, evictionCost: evictionCost{highest: lowestPriority}}
	for _, c := range victims {
		e.highest = max(e.highest, c.priority)
		e.sum += c.priority - lowestPriority + 1
		e.units += len(c.units)
		e.size += int64(c.size)
	}
	return e
}

// preempt makes room for groups that have no machine: it evicts units of lower priority.
// It does this only if Options.Preempt is set. It returns false if it evicts no unit.
//
// The evicted units look for another machine in the next round. There, they may preempt
// units of still lower priority.
func (p *planner) preempt() (evicted bool) {
	if !p.opts.Preempt {
		return false
	}
	limit := cmp.Or(p.opts.MaxVictims, defaultMaxVictims)
	groups := p.pendingGroups(func(u *unit) bool { return u.noVictims == p.retryVersion })
	// Small groups come first, because only few units have to leave for them.
	slices.SortStableFunc(groups, func(a, b *group) int { return cmp.Or(cmp.Compare(b.priority, a.priority), cmp.Compare(a.size, b.size)) })
	for _, g := range groups {
		most := min(maxVictimsPerGroup, limit-p.victims)
		best := p.cheapestEviction(g, most)
		if best == nil {
			if most == maxVictimsPerGroup && !g.hasMaxSkew() {
				for _, u := range g.units {
					u.noVictims = p.retryVersion
				}
			}
			continue
		}
		for _, c := range best.victims {
			for _, u := range c.units {
				p.evict(u, CodePreempted, slices.MinFunc(g.units, compareUnits).Name)
			}
		}
		p.victims += best.units
		p.placeOnNode(g.units, best.node)
		p.validateChanged()
		evicted = true
	}
	return evicted
}

// placeOnNode places units on a node. It returns false if the node has no room for them.
func (p *planner) placeOnNode(units []*unit, nd *node) bool {
	var only nodeset.Set
	only.Add(nd.index)
	return p.placeOn(units, only)
}

// cheapestEviction returns the eviction that makes room for a group at the lowest cost, or nil
// if there is none. It evicts only units of lower priority, and no more than the given number.
func (p *planner) cheapestEviction(g *group, most int) *eviction {
	var best *eviction
	highest := g.priority - 1 // a victim of higher priority cannot be part of the best eviction
	for e := range p.evictions(g.units, func(c *colocated) bool { return c.priority <= highest && !c.fixed }) {
		if e.units <= most && (best == nil || e.compare(best) < 0) {
			best, highest = new(e), e.highest
		}
	}
	return best
}

// evictions yields one eviction for each node that could run the given units if other
// units left. It never evicts a unit that the given units need, or a unit of the same
// spread group.
func (p *planner) evictions(units []*unit, mayLeave func(*colocated) bool) func(yield func(eviction) bool) {
	inTheWay := func(v *unit) bool {
		return slices.ContainsFunc(units, func(u *unit) bool { return u.conflictsWith(v) || u.sharesPort(v.Unit) })
	}
	exclusive := slices.ContainsFunc(units, (*unit).hasRelations)
	alone := len(units) == 1 && len(units[0].peers) == 0 && units[0].group.members == 1
	mustLeave := func(c *colocated) bool { return exclusive && slices.ContainsFunc(c.units, inTheWay) }
	belongs := func(v *unit) bool {
		return slices.ContainsFunc(units, func(u *unit) bool { return u.group == v.group || slices.Contains(u.peers, v.Name) })
	}
	return func(yield func(eviction) bool) {
		if !compatible(units) {
			return
		}
		nodes := p.open.CopyInto(nil)
		filter(p.state, units, nodes, func(r *rule) bool { return !r.evictable })
		var from []*colocated
		for i := range nodes.All {
			nd := p.nodes[i]
			if slices.ContainsFunc(nd.globals, inTheWay) {
				continue
			}
			from = from[:0]
			blocked := false
			for _, c := range p.colocated(nd) {
				if mayLeave(c) && (alone || !slices.ContainsFunc(c.units, belongs)) {
					from = append(from, c)
				} else if mustLeave(c) {
					blocked = true
					break
				}
			}
			if blocked {
				continue
			}
			if victims, ok := makeRoom(p.shortage(nd, units), from, mustLeave); ok && len(victims) > 0 && !yield(newEviction(nd, victims)) {
				return
			}
		}
	}
}
