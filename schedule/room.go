package schedule

import (
	"cmp"
	"slices"
	"strings"
)

// colocated is a group of units on one node that MachineOf joins. They stay together or
// leave together.
type colocated struct {
	units    []*unit // by name
	priority int     // the highest
	size     int32   // largest requested share of the machine
	fixed    bool    // a unit may not be preempted
	// takes has the requested amount of each resource. One more element at the end is the
	// number of ports that the units need from the machine's PortRange.
	takes amounts
}

// compareImportance sorts groups by importance, the most important first. It compares the
// priority, then the size, then the name.
func compareImportance(a, b *colocated) int {
	return cmp.Or(cmp.Compare(b.priority, a.priority), cmp.Compare(b.size, a.size), strings.Compare(a.units[0].Name, b.units[0].Name))
}

// colocated returns the co-located groups of a node, the most important first.
func (s *state) colocated(nd *node) []*colocated {
	width := len(s.resources.names) // grows when a unit or a machine names a new counter
	if nd.groups != nil && len(nd.groups[0].takes) == width+1 {
		return nd.groups
	}
	nd.groups = nil
	for _, units := range connected(slices.SortedFunc(slices.Values(nd.units), compareUnits)) {
		c := &colocated{units: units, priority: lowestPriority, takes: make(amounts, width+1)}
		for _, u := range units {
			c.priority = max(c.priority, u.Priority)
			c.fixed = c.fixed || u.NotPreemptible || u.MachineID != ""
			for r, n := range u.request {
				c.takes[r] += n
			}
			c.takes[width] += int64(nd.rangeUse(u.Unit))
		}
		c.size = largestShare(c.takes[:width], nd.nominal)
		nd.groups = append(nd.groups, c)
	}
	slices.SortFunc(nd.groups, compareImportance)
	return nd.groups
}

// shortage returns how much of each resource a node lacks for the joining units. The last
// element counts ports of the PortRange. A negative amount is a surplus. If nothing is missing,
// the result is nil.
func (s *state) shortage(nd *node, joining []*unit) amounts {
	width := len(s.resources.names)
	short := make(amounts, width+1)
	for r := range width {
		short[r] = -nd.free.of(r)
	}
	for _, u := range joining {
		for r, n := range u.request {
			short[r] += n
		}
	}
	if short[width] = int64(nd.rangeShortage(joining)); slices.Max(short) <= 0 {
		return nil
	}
	return short
}

// makeRoom chooses the groups to evict from a node to end a shortage. The candidates must be
// sorted, the most important first. The optional callback selects groups that leave in any
// case. If evicting all candidates is not enough, ok is false.
//
// It keeps each candidate that still fits, in order, and evicts the others. If evicting a
// single group is enough and hits no higher priority, it evicts only the least important such
// group.
func makeRoom(short amounts, from []*colocated, must func(*colocated) bool) (leave []*colocated, ok bool) {
	if must != nil {
		for _, c := range from {
			if must(c) {
				leave = append(leave, c)
				short = short.minus(c.takes)
			}
		}
	}
	if len(short) == 0 || slices.Max(short) <= 0 {
		return leave, true
	}
	if leave != nil {
		from = slices.DeleteFunc(slices.Clone(from), must)
	}
	free := amounts(nil).minus(short)
	var single *colocated
	for _, c := range from {
		enough := true
		for r, n := range short {
			free[r] += c.takes[r]
			enough = enough && c.takes[r] >= n
		}
		if enough {
			single = c
		}
	}
	if slices.Min(free) < 0 {
		return nil, false
	}
	var rest []*colocated
	left := make(amounts, len(free))
	for _, c := range from {
		for r := range free {
			left[r] = free[r] - c.takes[r]
		}
		if slices.Min(left) >= 0 {
			free, left = left, free
		} else {
			rest = append(rest, c)
		}
	}
	if single != nil && single.priority <= rest[0].priority {
		rest = []*colocated{single}
	}
	return append(leave, rest...), true
}

// connected splits units into sets that MachineOf joins. The units must be sorted by
// name. The sets are sorted by their first name.
func connected(units []*unit) [][]*unit {
	// This is union-find. The root of a set is its first unit.
	parent := make([]int32, len(units))
	for i := range parent {
		parent[i] = int32(i)
	}
	root := func(i int) int32 {
		for parent[i] != parent[parent[i]] {
			parent[i] = parent[parent[i]]
		}
		return parent[i]
	}
	for i, u := range units {
		for _, name := range u.peers {
			if j, found := slices.BinarySearchFunc(units, name, func(v *unit, name string) int { return strings.Compare(v.Name, name) }); found {
				a, b := root(i), root(j)
				parent[max(a, b)] = min(a, b)
			}
		}
	}
	sets := make([][]*unit, len(units))
	for i, u := range units {
		if first := root(i); int(first) == i {
			sets[i] = units[i : i+1 : i+1]
		} else {
			sets[first] = append(sets[first], u)
		}
	}
	return slices.DeleteFunc(sets, func(set []*unit) bool { return set == nil })
}
