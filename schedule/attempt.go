package schedule

import (
	"cmp"
	"slices"
)

const (
	// Bin packing is tried only for a large batch of new groups: at least freshGroups, and at
	// least one group per freshShare units of the cluster. See isFresh.
	freshGroups = 64
	freshShare  = 16
	// With more than manyGroups groups, packings returns only the fast functions.
	manyGroups = 5000
	// With more than fewGroups groups, the slow searches are skipped.
	fewGroups = 2000
	// reorderings is the maximum number of orders that reorder tries with each strategy.
	reorderings = 6
)

// attempt is the result of one way of placing groups. The planner makes several attempts
// and keeps the best one.
type attempt struct {
	places   []place
	unplaced []int // priorities of the units without a machine, the highest first
	uneven   int   // sum of spreadGroup.unevenness over the spread groups
	cost     int64 // size of the machines in use, for Pack
}

// isBetter reports whether attempt a beats attempt b. The criteria, in order: fewer unplaced
// units, a more even spread, a smaller total size of the machines in use.
func (a *attempt) isBetter(b *attempt) bool {
	return cmp.Or(slices.Compare(a.unplaced, b.unplaced), cmp.Compare(a.uneven, b.uneven), cmp.Compare(a.cost, b.cost)) < 0
}

// search places groups in several ways and keeps the best attempt.
type search struct {
	*planner
	all    []*group // all groups that need a machine
	groups []*group // the groups that fit on some machine
	best   attempt
}

// improvePlaces tries other ways of placing the groups that were just placed, and keeps
// the best one. It does this in two cases:
//
//   - The strategy is Pack, and there are many new groups.
//   - A group that requests resources has no machine, but would fit without the other
//     new groups.
func (p *planner) improvePlaces(groups []*group) {
	s := search{planner: p, all: groups, groups: groups}
	pack := p.opts.Strategy == Pack && s.isFresh()
	if len(p.assigned) == 0 || !pack && !slices.ContainsFunc(groups, func(g *group) bool { return g.request != nil && g.isUnplaced() }) {
		return
	}
	s.best = s.assess()
	crowdedOut := s.dropUnplaceable()
	if pack {
		for _, way := range s.packings() {
			s.try(way)
		}
	}
	if crowdedOut {
		if p.opts.Strategy != Balance {
			s.try(s.placeBalanced)
		}
		if !pack && s.isFresh() {
			s.try(s.fillSearching)
		}
		if len(s.groups) <= fewGroups {
			s.reorder()
		}
	}
	s.undo()
	s.redo()
}

// dropUnplaceable undoes all new placements, and excludes from the search the groups that fit
// nowhere even without them. It reports whether an unplaced group with resource requests fits
// now, in which case another order of placement may help.
func (s *search) dropUnplaceable() (crowdedOut bool) {
	left := map[*group]bool{} // has groups that lack a machine, true if for all units
	for _, g := range s.groups {
		if g.isUnplaced() {
			left[g] = !slices.ContainsFunc(g.units, func(u *unit) bool { return !u.isPending() })
		}
	}
	s.undo()
	s.groups = slices.DeleteFunc(slices.Clone(s.groups), func(g *group) bool {
		whole, isLeft := left[g]
		if !isLeft {
			return false
		}
		fits := s.choose(g.units, s.open) != nil
		crowdedOut = crowdedOut || fits && g.request != nil
		return whole && !fits
	})
	return crowdedOut
}

// try places the groups with the given algorithm, and keeps the result if it is the best so
// far.
func (s *search) try(way func([]*group)) { s.tryOrder(way, s.groups) }

func (s *search) tryOrder(way func([]*group), order []*group) {
	s.undo()
	way(order)
	if a := s.assess(); a.isBetter(&s.best) {
		s.best = a
	}
}

// reorder places the groups again, several times. Each time, the groups that had no
// machine come first among the groups of equal priority. It stops when every group has a
// machine.
func (s *search) reorder() {
	for _, way := range []func([]*group){s.placeInOrder, s.placePacked} {
		order := slices.Clone(s.groups)
		for range reorderings {
			sortByPriority(order, (*group).isUnplaced)
			if s.tryOrder(way, order); !slices.ContainsFunc(s.groups, (*group).isUnplaced) {
				return
			}
		}
	}
}

func (g *group) isUnplaced() bool { return !g.isPlaced() }

// isFresh reports whether the batch of new groups is large enough to be worth bin packing, as
// on the first plan for a large cluster.
func (s *search) isFresh() bool {
	return len(s.groups) >= freshGroups && len(s.groups)*freshShare >= len(s.units)
}

// placeBalanced is placeInOrder with Balance. On a nearly full cluster, Balance leaves
// the fewest units without a machine.
func (s *search) placeBalanced(groups []*group) {
	defer s.useStrategy(Balance)()
	s.placeInOrder(groups)
}

// placePacked is placeInOrder with Pack.
func (s *search) placePacked(groups []*group) {
	defer s.useStrategy(Pack)()
	s.placeInOrder(groups)
}

// useStrategy changes the strategy until the returned function is called.
func (p *planner) useStrategy(strategy Strategy) (restore func()) {
	before := p.strategy
	p.strategy = strategy
	return func() { p.strategy = before }
}

// assess returns the present placements as an attempt.
func (s *search) assess() attempt {
	a := attempt{places: placesOf(s.assigned)}
	for _, g := range s.all {
		for _, u := range g.units {
			if u.isPending() {
				a.unplaced = append(a.unplaced, u.Priority)
			}
		}
	}
	slices.SortFunc(a.unplaced, func(x, y int) int { return cmp.Compare(y, x) })
	for _, g := range s.state.groups {
		a.uneven += g.unevenness()
	}
	if s.opts.Strategy == Pack {
		a.cost = s.costInUse()
	}
	return a
}

// undo takes back all placements since placePending began.
func (s *search) undo() {
	for _, u := range s.assigned {
		s.rebind(u, "", nil)
	}
	s.assigned = s.assigned[:0]
}

// redo makes the placements of the best attempt.
func (s *search) redo() {
	for _, pl := range s.best.places {
		pl.unit.batch = pl.batch
		s.rebind(pl.unit, pl.machine, pl.ports)
		s.assigned = append(s.assigned, pl.unit)
	}
}
