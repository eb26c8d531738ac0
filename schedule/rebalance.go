package schedule

import (
	"cmp"
	"maps"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/placement/nodeset"
)

// Goal is what a rebalance improves. Use the goal Empty only with the strategy Pack: the
// other strategies place new units on the empty machines again.
type Goal int

const (
	// Level moves units away from the machines with the highest use, as defined at
	// Balance. Each move must lower the highest use by at least MinGain. Units that declare no
	// resources then move to machines that have fewer units, and no higher use.
	Level Goal = iota
	// Empty moves all units of a machine to other machines in use. It begins with the
	// machine that has the fewest units. If some units of a machine cannot move, all of
	// them stay.
	Empty
	// Skew makes the spread more even: it moves units to domains that have fewer units of
	// the same spread group.
	Skew
	// Fit makes room for one unit that has no machine. It moves up to three other units.
	Fit
)

// Rebalance is the goal of a rebalance and its limits.
type Rebalance struct {
	Goal Goal
	// Budget is the maximum number of units that a rebalance moves.
	Budget int
	// MinGain is for the goal Level: the smallest improvement that is worth the move of a
	// unit. It is in 1/2048 of a machine's capacity; 0 means 32.
	MinGain int
	// Unit is for the goal Fit: the name of the unit that has no machine.
	Unit string
}

const defaultMinGain = wholeShare / 64

// Rebalance returns a plan as Plan does, and in addition moves units to use the machines
// better. It does not move units with MachineID, Replaces, NotMovable, NotPreemptible or
// Hold. If the budget was enough, a second call moves no unit.
func (s *Scheduler) Rebalance(r Rebalance) Plan {
	r.MinGain = cmp.Or(r.MinGain, defaultMinGain)
	return s.plan(func(p *planner) {
		b := rebalancer{p, r, p.movedCount() + r.Budget}
		for range maxRounds {
			if !p.onlyFit(b.run) {
				break
			}
			p.validateChanged()
			p.placeAll()
		}
	})
}

// rebalancer moves units that could stay.
type rebalancer struct {
	*planner
	Rebalance
	budget int // that the plan may move in total
}

// run moves units to reach the goal, within the budget. It returns false if it moves no
// unit.
func (r *rebalancer) run() (moved bool) {
	switch r.Goal {
	case Empty:
		return r.emptyMachines()
	case Skew:
		return r.evenOut()
	case Fit:
		u := r.units[r.Unit]
		return u != nil && u.isPending() && r.moveOthersFor(u, min(maxFitMoves, r.budget-r.movedCount()))
	}
	moved = r.level()
	for r.levelCounts() {
		moved = true
	}
	return moved
}

// mayRebalance reports whether a rebalance may move the group.
func (c *colocated) mayRebalance() bool {
	return !slices.ContainsFunc(c.units, func(u *unit) bool {
		return u.MachineID != "" || u.NotMovable || u.NotPreemptible || u.Hold || len(u.replacing) > 0
	})
}

// emptyMachines empties as many machines as the budget allows.
func (r *rebalancer) emptyMachines() (moved bool) {
	defer r.useStrategy(Pack)()
	nodes := slices.DeleteFunc(slices.Clone(r.byID), func(nd *node) bool { return len(nd.units) == 0 })
	slices.SortStableFunc(nodes, func(a, b *node) int {
		return cmp.Or(cmp.Compare(len(a.units), len(b.units)), cmp.Compare(r.shares.usedShare(a), r.shares.usedShare(b)))
	})
	for _, nd := range nodes {
		if r.movedCount()+len(nd.units) <= r.budget && r.emptyMachine(nd) {
			moved = true
		}
	}
	return moved
}

// emptyMachine moves all units of a node to other machines in use. If this is impossible,
// it moves no unit and returns false.
func (r *rebalancer) emptyMachine(nd *node) bool {
	leaving := slices.Clone(r.colocated(nd))
	if len(leaving) == 0 || slices.ContainsFunc(leaving, func(c *colocated) bool { return !c.mayRebalance() }) {
		return false
	}
	slices.SortFunc(leaving, func(a, b *colocated) int {
		return cmp.Or(cmp.Compare(b.size, a.size), compareUnits(a.units[0], b.units[0]))
	})
	inUse := r.open.CopyInto(nil)
	for _, other := range r.byID {
		if len(other.units) == 0 {
			inUse.Remove(other.index)
		}
	}
	before := placesOf(nd.units)
	for _, c := range leaving {
		if !r.relocate(c.units, inUse, CodeRebalance) {
			r.restore(before)
			return false
		}
	}
	return true
}

// level repeatedly takes the machine with the highest use, and moves one group to another
// machine.
func (r *rebalancer) level() (moved bool) {
	defer r.useStrategy(Balance)()
	var done nodeset.Set // nodes that no group leaves any more
	for r.movedCount() < r.budget {
		var most *node
		for _, nd := range r.byID {
			if !done.Has(nd.index) && (most == nil || r.shares.usedShare(nd) > r.shares.usedShare(most)) {
				most = nd
			}
		}
		if most == nil {
			break
		}
		if r.relieve(most) {
			moved = true
		} else {
			done.Add(most.index)
		}
	}
	return moved
}

// relieve lowers the load of a node by moving one group away. It rates each move by the
// resulting use of the busier machine, source or target, and takes the lowest. The move must
// gain at least MinGain per moved unit.
func (r *rebalancer) relieve(nd *node) bool {
	before := r.shares.usedShare(nd)
	least := before
	var best []*unit
	for _, c := range slices.Clone(r.colocated(nd)) {
		if !c.mayRebalance() || r.movedCount()+len(c.units) > r.budget {
			continue
		}
		places := placesOf(c.units)
		if !r.relocate(c.units, r.open, CodeRebalance) {
			continue
		}
		after := max(r.shares.usedShare(nd), r.shares.usedShare(c.units[0].node))
		if after < least && before-after >= int32(r.MinGain)*int32(len(c.units)) {
			best, least = c.units, after
		}
		r.restore(places)
	}
	return best != nil && r.relocate(best, r.open, CodeRebalance)
}

// levelCounts moves one group without resources away from a machine with many units, if there is one.
func (r *rebalancer) levelCounts() bool {
	defer r.useStrategy(LeastLoaded)()
	count := func(nd *node) int { return int(r.shares.units[nd.index]) }
	hasNeeds := func(u *unit) bool { return slices.ContainsFunc(u.total, func(n int64) bool { return n > 0 }) }
	left := r.budget - r.movedCount()
	for _, nd := range slices.SortedStableFunc(slices.Values(r.byID), func(a, b *node) int { return cmp.Compare(count(b), count(a)) }) {
		for _, c := range slices.Clone(r.colocated(nd)) {
			if len(c.units) > left || !c.mayRebalance() || slices.ContainsFunc(c.units, hasNeeds) {
				continue
			}
			targets := r.open.CopyInto(nil)
			for _, other := range r.byID {
				if count(other)+len(c.units) >= count(nd) || r.shares.usedShare(other) >= r.shares.usedShare(nd)+int32(r.MinGain) {
					targets.Remove(other.index)
				}
			}
			if !targets.Empty() && r.moveUnlessWorse(c, targets) {
				return true
			}
		}
	}
	return false
}

// moveUnlessWorse moves a group to one of the given nodes, but not against Spread, SoftConflicts or Prefer.
func (r *rebalancer) moveUnlessWorse(c *colocated, nodes nodeset.Set) bool {
	soft := func() int64 { return softScore(c.units, c.units[0].node.index) }
	places, softBefore, spreadBefore := placesOf(c.units), soft(), c.unevenness()
	if !r.relocate(c.units, nodes, CodeRebalance) {
		return false
	}
	if soft() > softBefore || c.unevenness() > spreadBefore {
		r.restore(places)
		return false
	}
	return true
}

// unevenness returns the sum over the spread groups of the units.
func (c *colocated) unevenness() (sum int) {
	for i, u := range c.units {
		if !slices.ContainsFunc(c.units[:i], func(v *unit) bool { return v.group == u.group }) {
			sum += u.group.unevenness()
		}
	}
	return sum
}

// evenOut moves units to domains that have fewer units of their spread group.
func (r *rebalancer) evenOut() (moved bool) {
	for _, name := range slices.Sorted(maps.Keys(r.groups)) {
		for r.evenOutGroup(r.groups[name]) {
			moved = true
		}
	}
	return moved
}

// evenOutGroup makes one move that spreads a group more evenly, if there is one.
func (r *rebalancer) evenOutGroup(g *spreadGroup) bool {
	var nodes []*node
	for i := range g.onNode.All {
		nodes = append(nodes, r.nodes[i])
	}
	slices.SortFunc(nodes, func(a, b *node) int { return cmp.Compare(a.order, b.order) })
	for _, nd := range nodes {
		for _, c := range slices.Clone(r.colocated(nd)) {
			i := slices.IndexFunc(c.units, func(u *unit) bool { return u.group == g && len(u.spreads) > 0 })
			if i < 0 || !c.mayRebalance() || r.movedCount()+len(c.units) > r.budget {
				continue
			}
			if fewer := c.units[i].spreads.EvenerThan(c.units[i].node.index); !fewer.Empty() && r.moveIfEvener(c, fewer) {
				return true
			}
		}
	}
	return false
}

// moveIfEvener moves a co-located group to one of the given nodes. If this does not make
// the spread more even, it undoes the move.
func (r *rebalancer) moveIfEvener(c *colocated, nodes nodeset.Set) bool {
	nodes.And(r.open)
	places, before := placesOf(c.units), c.unevenness()
	if !r.relocate(c.units, nodes, CodeRebalance) {
		return false
	}
	if c.unevenness() < before {
		return true
	}
	r.restore(places)
	return false
}

const (
	maxFitMoves = 3  // units that move for another one
	maxFitTries = 16 // machines that are tried
)

// moveOthersFor makes room for a unit by moving at most the given number of other units to
// other machines. It reports whether it succeeded.
func (p *planner) moveOthersFor(u *unit, moves int) bool {
	var ways []eviction
	for e := range p.evictions([]*unit{u}, (*colocated).mayRebalance) {
		if e.units <= moves {
			ways = append(ways, e)
		}
	}
	slices.SortFunc(ways, func(a, b eviction) int {
		return cmp.Or(cmp.Compare(a.units, b.units), cmp.Compare(a.size, b.size), cmp.Compare(a.node.order, b.node.order))
	})
	return slices.ContainsFunc(ways[:min(len(ways), maxFitTries)], func(e eviction) bool { return p.moveAway(e, u) })
}

// moveAway moves the victims of an eviction to other machines. Then it places the unit u
// on the node. If either fails, it undoes all moves.
func (p *planner) moveAway(e eviction, u *unit) bool {
	var before []place
	for _, c := range e.victims {
		places := placesOf(c.units)
		if !p.relocate(c.units, p.open, CodeRebalance) {
			p.restore(before)
			return false
		}
		before = append(before, places...)
	}
	p.validate(e.node) // a global unit may use the room
	if p.placeOnNode([]*unit{u}, e.node) {
		return true
	}
	p.restore(before)
	p.validate(e.node)
	return false
}
