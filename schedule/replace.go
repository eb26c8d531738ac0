package schedule

import "slices"

// link determines which units replace which other units. If units replace each other in a
// ring, they would move for ever. So link ignores the replacements in a ring, and these
// units stay. Units that are joined by MachineOf move together, so they count as one unit
// of a ring.
func (s *state) link() {
	if !s.relink {
		return
	}
	s.relink = false
	for _, u := range s.replaces {
		u.replacedBy, u.replacing = nil, nil
		s.revalidate(u)
	}
	s.replaces = nil
	if len(s.patterns[replace].byText) == 0 {
		return
	}

	var units []*unit
	for _, u := range s.units {
		if u.active() && !u.Global {
			units = append(units, u)
		}
	}
	slices.SortFunc(units, compareUnits)
	number := make(map[*unit]int, len(units))
	carriers := map[*pattern][]int{}
	for i, u := range units {
		number[u] = i
		for _, p := range u.carries[replace] {
			carriers[p] = append(carriers[p], i)
		}
	}
	next := make([][]int, len(units)) // edges of the graph
	var pairs [][2]int                // a unit, and one that it replaces
	for i, u := range units {
		for _, name := range u.peers {
			if j, known := number[s.units[name]]; known {
				next[i], next[j] = append(next[i], j), append(next[j], i)
			}
		}
		for _, p := range u.matches[replace] {
			for _, j := range carriers[p] {
				if j != i {
					next[j] = append(next[j], i)
					pairs = append(pairs, [2]int{j, i})
				}
			}
		}
	}
	ring := components(next)
	for _, pair := range pairs {
		u, v := units[pair[0]], units[pair[1]]
		if ring[pair[0]] == ring[pair[1]] || slices.Contains(v.replacedBy, u) {
			continue
		}
		u.ownRelations().replacing = append(u.replacing, v)
		v.ownRelations().replacedBy = append(v.replacedBy, u)
		s.replaces = append(s.replaces, u, v)
		s.revalidate(u)
		s.revalidate(v)
	}
	for _, u := range s.replaces {
		slices.SortFunc(u.replacedBy, compareUnits)
	}
}

// revalidate marks the node of a unit as changed.
func (s *state) revalidate(u *unit) {
	if u.node != nil {
		s.changed.Add(u.node.index)
	}
}

// components finds the strongly connected components of a graph with Tarjan's algorithm.
// Two nodes are in the same component if each can be reached from the other. The result
// has the component of each node.
func components(next [][]int) []int {
	component := make([]int, len(next))
	visited := make([]int, len(next)) // order of the first visit, from 1
	low := make([]int, len(next))     // first visited node on the stack that can be reached
	var stack []int
	visits := 0
	var visit func(i int)
	visit = func(i int) {
		visits++
		visited[i], low[i] = visits, visits
		stack = append(stack, i)
		for _, j := range next[i] {
			if visited[j] == 0 {
				visit(j)
				low[i] = min(low[i], low[j])
			} else if component[j] == 0 {
				low[i] = min(low[i], visited[j])
			}
		}
		if low[i] < visited[i] {
			return
		}
		for {
			last := len(stack) - 1
			j := stack[last]
			stack = stack[:last]
			component[j] = visited[i]
			if j == i {
				return
			}
		}
	}
	for i := range next {
		if visited[i] == 0 {
			visit(i)
		}
	}
	return component
}
