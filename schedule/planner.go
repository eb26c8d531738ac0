package schedule

import (
	"slices"

	"github.com/strakeproject/strake/schedule/internal/placement/nodeset"
)

// planner makes one plan, by changing the state step by step:
//
//	link      find out which units replace each other
//	evict     remove units from machines where they may not stay
//	place     place units that have no machine           \
//	preempt   evict units of lower priority to make room  | until nothing changes
//	reserve   keep free room for the units that wait      |
//	drain     move units from draining machines          /
//	steps     list the units whose machine has changed, and assign the waves
//
// A rebalance adds its moves just before the last phase.
type planner struct {
	*state
	opts     Options
	strategy Strategy // opts.Strategy, unless useStrategy has changed it
	touched  []*unit  // units with a move
	assigned []*unit  // units that got a machine since placePending began
	batches  int      // groups that were placed so far
	victims  int      // units that were preempted so far
	replaced bool     // placePending has evicted units that others replace
	// incomplete is set if the plan ended because of maxRounds.
	incomplete bool
}

// move records the machine that a unit had before the plan, and why the unit has left it.
// If the plan does not touch a unit, the unit has no move.
type move struct {
	from  string // machine, "" for none
	cause Code
	by    string
	ports []uint16 // dynamic ports on from
}

// newUnitMove is the shared value of unit.move for all units that had no machine before the
// plan.
var newUnitMove = &move{cause: CodeNew}

func newPlanner(s *state, o Options) *planner {
	return &planner{state: s, opts: o, strategy: o.Strategy}
}

// maxRounds limits how often a plan repeats place, preempt and drain. If a plan reaches
// this limit, the next plan continues the work.
const maxRounds = 32

func (p *planner) run() {
	p.dropClaims()
	p.link()
	p.evictOrphans()
	p.validateChanged()
	p.placeAll()
}

func (p *planner) placeAll() {
	for range maxRounds {
		if !p.preferringFit(p.placePending) && !p.preempt() && !p.reserve() && !p.preferringFit(p.drain) {
			return
		}
	}
	p.incomplete = true
}

// preferringFit runs a step without the unfit machines, and with them when it has no more to do.
func (p *planner) preferringFit(step func() bool) bool {
	return !p.unfit.Empty() && p.onlyFit(step) || step()
}

// onlyFit runs a step as if the unfit machines were cordoned.
func (p *planner) onlyFit(step func() bool) bool {
	all := p.open
	p.open = all.CopyInto(nil)
	p.open.AndNot(p.unfit)
	defer func() {
		if p.open = all; !p.unfit.Empty() {
			p.retryVersion++ // the step has not tried all machines
		}
	}()
	return step()
}

// evict removes a unit from its machine. Afterwards the planner looks for another
// machine.
func (p *planner) evict(u *unit, cause Code, by string) {
	if u.move == nil {
		u.move = &move{from: u.bound, cause: cause, by: by, ports: u.Given}
		p.touched = append(p.touched, u)
	}
	p.retryVersion++
	p.rebind(u, "", nil)
}

// touch adds unplaced units to p.touched, the list from which the steps of the plan are built.
func (p *planner) touch(units []*unit) {
	p.touched = slices.Grow(p.touched, len(units))
	for _, u := range units {
		if u.move == nil {
			u.move = newUnitMove
			p.touched = append(p.touched, u)
		}
	}
}

// assign places a group of units without a machine on a node.
func (p *planner) assign(group []*unit, nd *node) {
	p.batches++
	p.touch(group)
	for _, u := range group {
		u.batch = p.batches
		if u.DynamicPorts > 0 {
			u.Given = u.choosePorts(p.ports, nd, group) // describeUnit has copied the Unit
		}
		u.bound = nd.ID
		p.enterNode(u, nd)
		p.assigned = append(p.assigned, u)
	}
}

// place records where a unit runs, so that restore can put the unit back.
type place struct {
	unit    *unit
	machine string
	ports   []uint16
	batch   int
}

func placesOf(units []*unit) []place {
	places := make([]place, len(units))
	for i, u := range units {
		places[i] = place{u, u.bound, u.Given, u.batch}
	}
	return places
}

// restore puts units back on their old machines. First it removes all of them, because
// they may have exchanged ports or machines.
func (p *planner) restore(places []place) {
	for _, pl := range places {
		p.rebind(pl.unit, "", nil)
	}
	for _, pl := range places {
		p.rebind(pl.unit, pl.machine, pl.ports)
		pl.unit.batch = pl.batch
	}
}

// relocate moves units from their common machine to the best of the given nodes. If no
// node has room for all units, they stay and relocate returns false.
func (p *planner) relocate(units []*unit, nodes nodeset.Set, cause Code) bool {
	nodes = nodes.CopyInto(nil)
	nodes.Remove(units[0].node.index)
	before := placesOf(units)
	for _, u := range units {
		p.evict(u, cause, "")
	}
	if !p.placeOn(units, nodes) {
		p.restore(before)
		return false
	}
	return true
}

// movedCount returns how many units the plan moves from one machine to another.
func (p *planner) movedCount() int {
	n := 0
	for _, u := range p.touched {
		if u.move.from != "" && u.bound != "" && u.move.from != u.bound {
			n++
		}
	}
	return n
}

// changedUnits returns the units whose machine has changed, sorted by name.
func (p *planner) changedUnits() []*unit {
	changed := make([]*unit, 0, len(p.touched))
	for _, u := range p.touched {
		if u.move.from != u.bound {
			changed = append(changed, u)
		}
	}
	slices.SortFunc(changed, compareUnits)
	return changed
}
