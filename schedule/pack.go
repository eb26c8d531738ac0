package schedule

import (
	"cmp"
	"maps"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/placement/packing"
)

// packings returns several functions that place many groups on few machines.
func (s *search) packings() []func([]*group) {
	if len(s.groups) > manyGroups {
		return []func([]*group){s.fillSearching, s.placeByName}
	}
	ways := []func([]*group){s.fillSearching, s.fillGreedy, s.placeByName, s.placeSpreadFirst}
	if areLarge(s.groups) {
		ways = append(ways, s.fillSearchingLate)
	}
	return ways
}

// fillSearching fills one machine after the other. For each machine it searches for a set
// of groups that leaves few resources free.
func (s *search) fillSearching(groups []*group) {
	if areLarge(groups) {
		s.fill(groups, packing.Problem{Reopen: -1, Tries: 200})
	} else {
		s.fill(groups, packing.Problem{Reopen: 2, Tries: 50, Coarse: true})
	}
}

// fillSearchingLate is like fillSearching with one difference: if several sets of groups
// are equally good, it takes the last set and not the first.
func (s *search) fillSearchingLate(groups []*group) {
	s.fill(groups, packing.Problem{Reopen: -1, Tries: 200, Late: true})
}

// fillGreedy fills one machine after the other. It always adds the group that leaves the
// fewest resources free.
func (s *search) fillGreedy(groups []*group) {
	s.fill(groups, packing.Problem{Coarse: !areLarge(groups)})
}

// placeByName is placeInOrder without regard to size.
func (s *search) placeByName(groups []*group) {
	s.placeInOrder(slices.SortedFunc(slices.Values(groups), func(a, b *group) int {
		return cmp.Or(cmp.Compare(b.priority, a.priority), cmp.Compare(a.eligible, b.eligible), cmp.Compare(a.order, b.order))
	}))
}

// placeSpreadFirst is like placeInOrder, but among groups of equal priority, groups with
// Spread come first.
func (s *search) placeSpreadFirst(groups []*group) {
	order := slices.Clone(groups)
	sortByPriority(order, (*group).hasSpread)
	s.placeInOrder(order)
}

// sortByPriority is a stable sort. Among groups of equal priority, the preferred ones come first.
func sortByPriority(groups []*group, isPreferred func(*group) bool) {
	slices.SortStableFunc(groups, func(a, b *group) int {
		if a.priority != b.priority || isPreferred(a) == isPreferred(b) {
			return cmp.Compare(b.priority, a.priority)
		}
		if isPreferred(a) {
			return -1
		}
		return 1
	})
}

func (g *group) hasSpread() bool {
	return slices.ContainsFunc(g.units, func(u *unit) bool { return len(u.spreads) > 0 })
}

// areLarge reports whether the groups are few and large enough for a slow, thorough packing
// search.
func areLarge(groups []*group) bool {
	sum := 0
	for _, g := range groups {
		sum += int(g.size)
	}
	return len(groups) <= fewGroups && sum > len(groups)*wholeShare/8
}

// fill packs groups onto few machines. It places the groups with constraints first, because the
// bin-packing algorithm knows only resources. That algorithm places the remaining groups.
func (s *search) fill(groups []*group, problem packing.Problem) {
	var plain, others []*group
	for _, g := range groups {
		if s.isPlain(g) {
			plain = append(plain, g)
		} else {
			others = append(others, g)
		}
	}
	if slices.ContainsFunc(s.byID, func(nd *node) bool { return nd.Capacity == nil }) {
		plain, others = nil, groups
	}
	s.placeSpreadFirst(others)
	d := s.newDemand()
	nodes := s.fillOrder(d)
	for _, nd := range nodes {
		problem.Bins = append(problem.Bins, d.inOrder(nd.free))
	}
	for _, g := range plain {
		problem.Items = append(problem.Items, d.inOrder(g.request))
	}
	var left []*group
	for i, bin := range problem.Fill() {
		if bin < 0 {
			left = append(left, plain[i])
		} else {
			s.assign(plain[i].units, nodes[bin])
		}
	}
	s.placeInOrder(left)
}

// isPlain reports whether a group requests resources and has no other constraint. Such a
// group can run on any open machine with enough free resources.
func (s *search) isPlain(g *group) bool {
	if g.request == nil {
		return false
	}
	for _, u := range g.units {
		if u.hasRelations() || len(u.replacedBy)+len(u.replacing) > 0 || !s.open.IsSubset(u.accepts.nodes) ||
			!hasAllPeers(g.units, u) {
			return false
		}
	}
	return true
}

// demand is the sum of all requests and estimates of active units.
type demand struct {
	// order has the numbers of the resources in a fixed order: cpu, memory, disk, then
	// the counters sorted by name.
	order    []int
	average  amounts
	pressure amounts // demand in 1/2048 of the average machine
}

func (s *search) newDemand() demand {
	d := demand{average: averageCapacity(s.state), pressure: make(amounts, len(s.resources.names))}
	for _, name := range append([]string{nameCPU, nameMemory, nameDisk}, slices.Sorted(maps.Keys(s.resources.numbers))...) {
		if r := s.resources.numbers[name]; !slices.Contains(d.order, r) {
			d.order = append(d.order, r)
		}
	}
	for _, u := range s.units {
		if u.active() {
			for r, n := range u.total {
				d.pressure[r] += n
			}
		}
	}
	for r, n := range d.average {
		if n == 0 {
			d.pressure[r] = 0
		} else {
			d.pressure[r] /= max(1, n/wholeShare)
		}
	}
	return d
}

func (d *demand) inOrder(a amounts) []int64 {
	row := make([]int64, len(d.order))
	for i, r := range d.order {
		row[i] = a.of(r)
	}
	return row
}

// mostWanted returns the two resources with the highest pressure.
func (d *demand) mostWanted() (first, second int) {
	order := slices.Clone(d.order)
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(d.pressure[b], d.pressure[a]) })
	return order[0], order[1]
}

// fillOrder returns the order in which to fill the nodes. Nodes in use come first. The
// order of the unused nodes follows the demand: if the units need much memory and little
// CPU, nodes with much memory come early.
func (s *search) fillOrder(d demand) []*node {
	x, y := d.mostWanted()
	var order []*node
	var sum [2]int64
	unused := map[[2]int64][]*node{} // by capacity
	for _, nd := range s.byID {
		if nd.State != Open {
			continue
		}
		has := [2]int64{int64(share(nd.nominal.of(x), max(1, d.average[x]))), int64(share(nd.nominal.of(y), max(1, d.average[y])))}
		if len(nd.units) > 0 {
			order = append(order, nd)
			sum[0], sum[1] = sum[0]+has[0], sum[1]+has[1]
		} else {
			unused[has] = append(unused[has], nd)
		}
	}
	sizes := slices.SortedFunc(maps.Keys(unused), func(a, b [2]int64) int {
		return cmp.Or(cmp.Compare(b[0]+b[1], a[0]+a[1]), cmp.Compare(b[0], a[0]))
	})
	wantX, wantY := d.pressure[x]+1, d.pressure[y]+1
	for len(sizes) > 0 {
		best, least := 0, int64(-1)
		for i, has := range sizes {
			off := (sum[0]+has[0])*wantY - (sum[1]+has[1])*wantX
			if off = max(off, -off); least < 0 || off < least {
				best, least = i, off
			}
		}
		has := sizes[best]
		order = append(order, unused[has][0])
		sum[0], sum[1] = sum[0]+has[0], sum[1]+has[1]
		if unused[has] = unused[has][1:]; len(unused[has]) == 0 {
			sizes = slices.Delete(sizes, best, best+1)
		}
	}
	return order
}

// costInUse rates a packing by the total capacity of the machines that run units. Lower is
// better. Resources in high demand weigh more.
func (s *search) costInUse() int64 {
	d := s.newDemand()
	sum := int64(0)
	for _, nd := range s.byID {
		if len(nd.units) == 0 {
			continue
		}
		for r, pressure := range d.pressure {
			if pressure > 0 {
				sum += int64(share(nd.nominal.of(r), d.average[r])) * pressure
			}
		}
	}
	return sum
}
