package schedule

import (
	"cmp"
	"math"
	"math/bits"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/placement/nodeset"
)

// group is a set of units without a machine. MachineOf joins the units, so they are
// placed together.
type group struct {
	units   []*unit // each after its peers
	order   int32   // position among the pending groups, by name
	isLocal bool    // see function isLocal
	*groupClass
}

// groupClass has the properties that equal groups share.
type groupClass struct {
	priority int   // the highest
	eligible int   // number of machines that could run the group if they were empty, as log2
	size     int32 // largest requested share of an average machine
	needs
}

// compareGroups defines the order of placement. Groups of high priority come first, then
// groups that only few machines can run, then large groups, then the name decides. The
// number of machines is rounded, so that a small change of the cluster does not change
// the whole order.
func compareGroups(a, b *group) int {
	switch {
	case a.priority != b.priority:
		return cmp.Compare(b.priority, a.priority)
	case a.eligible != b.eligible:
		return cmp.Compare(a.eligible, b.eligible)
	case a.size != b.size:
		return cmp.Compare(b.size, a.size)
	}
	return cmp.Compare(a.order, b.order)
}

// pendingGroups returns the groups that need a machine, in the order of placement. It
// omits a group if the function skip returns true for all units of the group.
func (p *planner) pendingGroups(skip func(*unit) bool) []*group {
	pending := p.pending()
	if retry := slices.DeleteFunc(slices.Clone(pending), skip); len(retry) == 0 || len(retry) == 1 && !retry[0].isJoined(pending) {
		pending = retry // spare the work for a backlog of units that are skipped anyway
	}
	if len(pending) == 0 {
		return nil
	}
	p.touch(pending) // in order of name, which saves changedUnits most of its sorting
	average := averageCapacity(p.state)
	sets := connected(pending)

	// The instances of a service have adjacent names. Measure and sort each such run only once.
	all := make([]group, 0, len(sets))
	var runs [][]group
	start := 0 // of the last run in all
	for i, units := range sets {
		if !slices.ContainsFunc(units, func(u *unit) bool { return !skip(u) }) {
			continue
		}
		units = p.peersFirst(units)
		g := group{units: units, order: int32(i), isLocal: isLocal(units)}
		if len(all) > 0 && g.isLike(&all[start]) && slices.EqualFunc(units, all[start].units, sameOrder) {
			g.groupClass = all[start].groupClass
		} else {
			g.groupClass, start, runs = p.classOf(units, average), len(all), append(runs, nil)
		}
		all = append(all, g)
		runs[len(runs)-1] = all[start:]
	}
	slices.SortFunc(runs, func(a, b []group) int { return compareGroups(&a[0], &b[0]) })
	groups := make([]*group, 0, len(all))
	for _, run := range runs {
		for i := range run {
			groups = append(groups, &run[i])
		}
	}
	return groups
}

// isJoined reports whether the unit has peers, or is a peer of one of the other units.
func (u *unit) isJoined(others []*unit) bool {
	return len(u.peers) > 0 || slices.ContainsFunc(others, func(v *unit) bool { return slices.Contains(v.peers, u.Name) })
}

// sameOrder compares the options that classOf reads and unit.isLike ignores.
func sameOrder(u, v *unit) bool {
	return u.Priority == v.Priority && u.MaxPerMachine == v.MaxPerMachine
}

func (p *planner) classOf(units []*unit, average amounts) *groupClass {
	g := &groupClass{priority: lowestPriority}
	nodes := p.open.CopyInto(p.scratch)
	p.scratch = nodes
	selective := false
	for _, u := range units {
		g.priority = max(g.priority, u.Priority)
		g.request, g.total = g.request.plus(u.request), g.total.plus(u.total)
		nodes.And(u.accepts.nodes)
		if len(u.peers) > 0 {
			filterPeers(p.state, u, units, nodes)
		}
		// Other units may prevent the placement, too.
		selective = selective || len(u.carries[conflict])+len(u.matches[conflict])+len(u.Ports)+u.DynamicPorts+u.MaxPerMachine > 0
	}
	n := nodes.Count()
	if selective {
		n /= 2
	}
	g.eligible = bits.Len(uint(n))
	g.size = largestShare(g.request, average)
	return g
}

// averageCapacity returns the average capacity of the machines that report one.
func averageCapacity(s *state) amounts {
	sum, reporting := make(amounts, len(s.resources.names)), int64(0)
	for _, nd := range s.byID {
		if nd.Capacity != nil {
			reporting++
			for r, n := range nd.capacity {
				sum[r] += n
			}
		}
	}
	for r := range sum {
		sum[r] /= max(1, reporting)
	}
	return sum
}

// peersFirst sorts units so that each unit comes after the units in its MachineOf, where
// possible.
func (p *planner) peersFirst(units []*unit) []*unit {
	if len(units) == 1 {
		return units
	}
	if len(units) == 2 && (len(units[0].peers) == 0 || len(units[1].peers) == 0) { // a unit and its sidekick
		if len(units[0].peers) > 0 {
			slices.Reverse(units)
		}
		return units
	}
	ordered := make([]*unit, 0, len(units))
	visited := map[*unit]bool{}
	for _, u := range units {
		ordered = p.appendWithPeers(ordered, u, visited)
	}
	return ordered
}

// appendWithPeers appends a unit to a list. Before the unit, it appends the pending units
// that the unit needs. It skips units that are already in the list.
func (p *planner) appendWithPeers(list []*unit, u *unit, visited map[*unit]bool) []*unit {
	if visited[u] || slices.Contains(list, u) {
		return list
	}
	visited[u] = true
	for _, name := range u.peers {
		if v := p.units[name]; v != nil && v.isPending() {
			list = p.appendWithPeers(list, v, visited)
		}
	}
	return append(list, u)
}

// placePending places the units that have no machine. It reports whether another call may place
// more units.
func (p *planner) placePending() (again bool) {
	groups := p.pendingGroups(func(u *unit) bool { return u.noPlace == p.retryVersion })
	p.assigned, p.replaced = slices.Grow(p.assigned[:0], len(p.queue)), false
	p.placeInOrder(groups)
	if len(p.replaces) > 0 && slices.ContainsFunc(groups, (*group).replaces) {
		return p.replaced
	}
	if p.opts.Strategy != Pack && len(p.assigned) == len(p.queue) {
		return false // every unit has a machine
	}
	p.improvePlaces(groups)
	// Try again for groups with MaxSkew: a placement in the emptiest zone raises the limit for
	// the other zones.
	return len(p.assigned) > 0 && slices.ContainsFunc(groups, func(g *group) bool { return !g.isPlaced() && g.hasMaxSkew() })
}

func (g *group) replaces() bool {
	return slices.ContainsFunc(g.units, func(u *unit) bool { return len(u.replacing) > 0 })
}

func (g *group) isPlaced() bool {
	return !slices.ContainsFunc(g.units, (*unit).isPending)
}

func (g *group) hasMaxSkew() bool {
	return slices.ContainsFunc(g.units, func(u *unit) bool { return u.Spread.MaxSkew > 0 })
}

// placeInOrder places one group after the other.
func (p *planner) placeInOrder(groups []*group) {
	for len(groups) > 0 {
		n := 1
		for n < len(groups) && groups[n].isLike(groups[0]) {
			n++
		}
		if n == 1 {
			p.placeGroup(groups[0])
		} else {
			p.placeAlike(groups[:n])
		}
		groups = groups[n:]
	}
}

// placeGroup places a group on one machine. If no machine has room for the whole group, it
// places as many units together as possible. It repeats this for the remaining units.
func (p *planner) placeGroup(g *group) {
	if p.placeOn(g.units, p.open) {
		return
	}
	for rest := g.units; len(g.units) > 1 && len(rest) > 0; {
		fit := p.fitTogether(rest)
		if len(fit) == 0 {
			break
		}
		for _, part := range connected(slices.SortedFunc(slices.Values(fit), compareUnits)) {
			p.placeOn(part, p.open)
		}
		rest = slices.DeleteFunc(slices.Clone(rest), func(u *unit) bool { return slices.Contains(fit, u) })
	}
	g.noteNoPlace(p.retryVersion)
}

// noteNoPlace records that no machine has room for the unplaced units of a group. The
// planner does not try these units again until the cluster has changed.
func (g *group) noteNoPlace(retryVersion int) {
	if g.hasMaxSkew() {
		return // each placement of another unit may help
	}
	for _, u := range g.units {
		if u.isPending() {
			u.noPlace = retryVersion
		}
	}
}

// placeOn places units together on the best of the given nodes. It returns false if no
// node has room for all units.
func (p *planner) placeOn(units []*unit, nodes nodeset.Set) bool {
	nd := p.choose(units, nodes)
	if nd == nil {
		return false
	}
	p.assign(units, nd)
	for _, u := range units {
		if slices.ContainsFunc(u.replacing, func(v *unit) bool { return v.node == nd }) {
			p.replaced = true
			p.validate(nd)
			break
		}
	}
	return true
}

// choose returns the best of the given nodes for units that are placed together. It
// returns nil if no node has room for all units. Spread decides first, then soft
// conflicts and preferences, then the strategy.
func (p *planner) choose(units []*unit, among nodeset.Set) *node {
	if !compatible(units) {
		return nil
	}
	nodes := among.CopyInto(p.scratch)
	p.scratch = nodes
	filter(p.state, units, nodes, func(r *rule) bool { return r.code != CodeResource })
	request, total := sumOf(units)
	sc := p.newScorer(p.strategy, units, total)
	var best *node
	evenestFirst(units, nodes, func(equal nodeset.Set) bool {
		if found := sc.scan(equal, request, 1); len(found) > 0 {
			best = p.nodes[found[0].node]
		}
		return best == nil
	})
	return best
}

func sumOf(units []*unit) (request, total amounts) {
	for _, u := range units {
		request, total = request.plus(u.request), total.plus(u.total)
	}
	return request, total
}

// compatible reports whether the units can share a machine. It checks only their
// conflicts and ports.
func compatible(units []*unit) bool {
	for i, u := range units {
		if slices.ContainsFunc(units[:i], func(v *unit) bool { return u.conflictsWith(v) || u.sharesPort(v.Unit) }) {
			return false
		}
	}
	return true
}

// fitTogether returns units that fit together on one machine. It tries to add one unit
// after the other, together with the units that this unit needs.
func (p *planner) fitTogether(units []*unit) []*unit {
	var fit []*unit
	for _, u := range units {
		more := p.appendWithPeers(slices.Clone(fit), u, map[*unit]bool{})
		if len(more) > len(fit) && p.choose(more, p.open) != nil {
			fit = more
		}
	}
	return fit
}

// hasAllPeers reports whether the list units has all peers of the unit u.
func hasAllPeers(units []*unit, u *unit) bool {
	return !slices.ContainsFunc(u.peers, func(name string) bool {
		return !slices.ContainsFunc(units, func(v *unit) bool { return v.Name == name })
	})
}

// isLocal reports whether placing the units on one machine leaves the ranks of all other
// machines unchanged, so that placeAlike can reuse its ranking. One of the units may have
// Spread, because placeAlike ranks each domain separately.
func isLocal(units []*unit) bool {
	spreads := 0
	for _, u := range units {
		if len(u.spreads) > 0 {
			spreads++
		}
		if len(u.replacing)+len(u.replacedBy) > 0 || u.move != nil && len(u.move.ports) > 0 ||
			!hasAllPeers(units, u) {
			return false
		}
	}
	return spreads <= 1 && compatible(units)
}

// isLike reports whether two groups can share one ranking of machines. They need equal
// constraints and requests, and isLocal must be true for both.
func (g *group) isLike(h *group) bool {
	return g.isLocal && h.isLocal && (g.groupClass == h.groupClass || slices.EqualFunc(g.units, h.units, (*unit).isLike))
}

// isLike reports whether two units have the same constraints and requests. It ignores
// MachineOf.
func (u *unit) isLike(v *unit) bool {
	return u.accepts == v.accepts &&
		(u.needs == v.needs || slices.Equal(u.request, v.request) && slices.Equal(u.total, v.total)) &&
		slices.Equal(u.Ports, v.Ports) && u.DynamicPorts == v.DynamicPorts && u.Global == v.Global &&
		(u.group == v.group || u.group.spreading+v.group.spreading == 0) && u.Spread.MaxSkew == v.Spread.MaxSkew &&
		(u.relations == v.relations || u.relations.isLike(v.relations) && slices.EqualFunc(u.Prefer, v.Prefer, func(a, b Preference) bool { return a.Weight == b.Weight }))
}

func (t *relations) isLike(o *relations) bool {
	for kind := range t.carries {
		if !slices.Equal(t.carries[kind], o.carries[kind]) || !slices.Equal(t.matches[kind], o.matches[kind]) {
			return false
		}
	}
	return slices.Equal(t.prefers, o.prefers) && slices.Equal(t.spreads, o.spreads) &&
		slices.Equal(t.replacing, o.replacing) && slices.Equal(t.replacedBy, o.replacedBy)
}

// placeAlike places groups that have the same constraints and requests. It searches for
// the best machines once for many groups, because each placement changes only one
// machine.
func (p *planner) placeAlike(groups []*group) {
	units := groups[0].units
	nodes := p.open.CopyInto(nil)
	filter(p.state, units, nodes, isPlacement)
	sc := p.newScorer(p.strategy, units, groups[0].total)
	spread := max(0, slices.IndexFunc(units, func(u *unit) bool { return len(u.spreads) > 0 }))

	// There is one shortlist for each domain, and one for the machines without a domain.
	var lists []shortlist
	if u := units[spread]; len(u.spreads) > 0 {
		for _, d := range u.spreads.Narrowest() {
			within := d.CopyInto(nil)
			within.And(nodes)
			nodes.AndNot(within)
			lists = append(lists, shortlist{nodes: within})
		}
	}
	lists = append(lists, shortlist{nodes: nodes})
	for i := range lists {
		lists[i].size = min(len(groups)/len(lists)+2, maxShortlist)
	}

	for i, g := range groups {
		list := p.bestShortlist(g, g.units[spread], lists, sc)
		if list == nil && len(units) > 1 {
			// Parts of the groups may fit.
			for _, g := range groups[i:] {
				p.placeGroup(g)
			}
			return
		}
		if list == nil {
			g.noteNoPlace(p.retryVersion)
			continue
		}
		nd := p.nodes[list.best[0].node]
		p.assign(g.units, nd)
		list.update(sc, i+1 < len(groups) && p.hasRoom(groups[i+1], nd))
	}
}

// isPlacement selects all rules except the rules for resources and spread. The callers
// check resources and spread themselves.
func isPlacement(r *rule) bool { return r.code != CodeResource && r.code != CodeSpread }

// hasRoom reports whether a group fits on a node after a similar group was placed there.
func (p *planner) hasRoom(g *group, nd *node) bool {
	if !nd.fits(g.request) {
		return false
	}
	if !slices.ContainsFunc(g.units, (*unit).hasRelations) {
		return true
	}
	p.one.Add(nd.index)
	filter(p.state, g.units, p.one, isPlacement)
	admits := p.one.Has(nd.index)
	p.one.Remove(nd.index)
	return admits
}

// bestShortlist returns the shortlist that has the best machine for a group, or nil if
// there is no machine. The spread of the unit u decides first, then the rank of the
// machine.
func (p *planner) bestShortlist(g *group, u *unit, lists []shortlist, sc *scorer) *shortlist {
	var allowed nodeset.Set
	if u.Spread.MaxSkew > 0 && len(u.spreads) > 0 {
		allowed = p.withinSkew(u, u.joining(g.units))
	}
	var best *shortlist
	consider := func(i int) {
		list := &lists[i]
		if list.fill(sc, g.request); len(list.best) > 0 && (allowed == nil || allowed.Has(int(list.best[0].node))) &&
			(best == nil || list.best[0].before(&best.best[0])) {
			best = list
		}
	}
	if u.hasSoftSpread() {
		for equal := range u.spreads.FewestFirst {
			for _, d := range equal {
				consider(d)
			}
			if best != nil {
				return best
			}
		}
		consider(len(lists) - 1)
		return best
	}
	for i := range lists {
		consider(i)
	}
	return best
}

// shortlist is a heap of the best few nodes of a set. It saves a scan of all nodes for each
// placement. Placements change the ranks of its nodes, so it is rebuilt before a node outside
// the heap can become the best.
type shortlist struct {
	nodes nodeset.Set
	size  int
	best  []ranked
	valid int // number of placements after which the list has to be made again
}

// maxShortlist limits the size of a shortlist, because scan sorts by insertion.
const maxShortlist = 256

// fill makes the list, if that is necessary.
func (l *shortlist) fill(sc *scorer, request amounts) {
	if l.valid > 0 {
		return
	}
	l.best = sc.scan(l.nodes, request, l.size)
	if l.valid = len(l.best); len(l.best) < l.size {
		l.valid = math.MaxInt // there are no others
	}
}

// update computes the rank of the first node again, after a placement on this node. If
// keep is false, it removes the node from the list.
func (l *shortlist) update(sc *scorer, keep bool) {
	l.valid--
	if keep {
		l.best[0] = sc.rank(int(l.best[0].node))
	} else {
		l.nodes.Remove(int(l.best[0].node))
		l.best[0] = l.best[len(l.best)-1]
		l.best = l.best[:len(l.best)-1]
	}
	siftDown(l.best)
}

// siftDown restores the order of a heap after a change of its first element.
func siftDown(heap []ranked) {
	for i := 0; ; {
		least := i
		for child := 2*i + 1; child <= 2*i+2 && child < len(heap); child++ {
			if heap[child].before(&heap[least]) {
				least = child
			}
		}
		if least == i {
			return
		}
		heap[i], heap[least] = heap[least], heap[i]
		i = least
	}
}
