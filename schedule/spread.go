package schedule

import (
	"slices"
	"strings"
)

// domains divides the machines into domains by some metadata keys. Machines with equal
// values are in the same domain. A machine that lacks one of the keys is in no domain.
// Domains can be nested, for example racks in zones:
//
//	zone       a         b
//	zone/rack  a/1  a/2  b/1
type domains struct {
	keys   []string
	parent *domains // of all keys but the last, nil for one key
	inner  []*domains
	all    []domain
	number map[string]int // of a domain, by its values
	of     []int          // domain by node index, -1 for none
}

type domain struct {
	values []string
	nodes  bitset
	parent int // domain of domains.parent
}

// domainsOf returns the domains of some keys.
func (s *state) domainsOf(keys []string) *domains {
	name := strings.Join(keys, "\x00")
	if d := s.domains[name]; d != nil {
		return d
	}
	d := &domains{keys: slices.Clone(keys), number: map[string]int{}}
	if len(keys) > 1 {
		d.parent = s.domainsOf(keys[:len(keys)-1])
		d.parent.inner = append(d.parent.inner, d)
	}
	s.domains[name] = d
	for _, nd := range s.byID {
		d.locate(nd)
	}
	return d
}

func (d *domains) remove(node int) {
	if node < len(d.of) && d.of[node] >= 0 {
		d.all[d.of[node]].nodes.clear(node)
		d.of[node] = -1
	}
}

// locate puts a node into its domain, and into the nested domains.
func (d *domains) locate(nd *node) {
	for len(d.of) <= nd.index {
		d.of = append(d.of, -1)
	}
	d.remove(nd.index)
	values := make([]string, 0, len(d.keys))
	for _, key := range d.keys {
		if v, ok := nd.Metadata[key]; ok {
			values = append(values, v)
		}
	}
	if len(values) == len(d.keys) {
		name := strings.Join(values, "\x00")
		i, known := d.number[name]
		if !known {
			i = len(d.all)
			d.number[name] = i
			d.all = append(d.all, domain{values: values})
			if d.parent != nil {
				d.all[i].parent = d.parent.of[nd.index]
			}
		}
		d.of[nd.index] = i
		d.all[i].nodes.set(nd.index)
	}
	for _, inner := range d.inner {
		inner.locate(nd)
	}
}

// spreadGroup is the set of units that Spread and MaxPerMachine apply to, by default the
// instances of one template. Its counters are maintained only while an active member uses one
// of these options.
type spreadGroup struct {
	name      string
	members   []*unit
	spreading int         // active units with Spread or MaxPerMachine
	limits    map[int]int // active units by their MaxPerMachine
	onNode    tally
	spreads   []*spreadCount
}

// spreadCount has the number of units of a spread group in each domain. It ignores units
// on draining machines.
type spreadCount struct {
	domains *domains
	units   []int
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
	g.members = append(g.members, u)
	if !u.asksForSpread() {
		return
	}
	if g.spreading++; g.spreading == 1 {
		g.limits, g.onNode = map[int]int{}, tally{}
		for _, v := range g.members {
			if v.node != nil {
				g.count(s, v.node, 1)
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
	g.members = without(g.members, u)
	if len(g.members) == 0 {
		delete(s.groups, g.name)
	}
	u.group = nil
}

// revalidateGroup marks all nodes with units of the group as changed, because the limit
// for each machine may have changed.
func (s *state) revalidateGroup(g *spreadGroup) {
	for i := range g.onNode {
		s.changed.set(i)
	}
}

// over returns the group's unit counts per domain for metadata keys such as "zone". It creates
// the counts on first use.
func (g *spreadGroup) over(s *state, keys []string) *spreadCount {
	d := s.domainsOf(keys)
	if i := slices.IndexFunc(g.spreads, func(c *spreadCount) bool { return c.domains == d }); i >= 0 {
		return g.spreads[i]
	}
	c := &spreadCount{domains: d}
	g.spreads = append(g.spreads, c)
	for i, n := range g.onNode {
		c.add(s, i, n)
	}
	return c
}

func (g *spreadGroup) count(s *state, nd *node, n int) {
	g.onNode.add(nd.index, n)
	for _, c := range g.spreads {
		c.add(s, nd.index, n)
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

func (c *spreadCount) add(s *state, node, n int) {
	if d := c.domains.of[node]; d >= 0 && !s.draining.has(node) {
		for len(c.units) <= d {
			c.units = append(c.units, 0)
		}
		c.units[d] += n
	}
}

func (c *spreadCount) in(domain int) int {
	if domain < len(c.units) {
		return c.units[domain]
	}
	return 0
}

// fewest returns the lowest unit count among a domain and its siblings, for example among the
// racks of one zone. It skips domains without an eligible node, and returns -1 if none remains.
func (c *spreadCount) fewest(domain int, eligible bitset) int {
	fewest := -1
	for i, other := range c.domains.all {
		if other.parent == c.domains.all[domain].parent && other.nodes.intersects(eligible) {
			if n := c.in(i); fewest < 0 || n < fewest {
				fewest = n
			}
		}
	}
	return fewest
}

// withinSkew returns the nodes on which the unit u would respect its MaxSkew. The
// parameter joining is the number of units of the spread group that are placed together,
// including u.
func (s *state) withinSkew(u *unit, joining int) bitset {
	eligible := s.open.copyInto(nil)
	eligible.and(u.accepts.nodes)
	var allowed bitset
	for i, c := range u.spreads {
		var level bitset
		for d := range c.domains.all {
			if fewest := c.fewest(d, eligible); fewest >= 0 && c.in(d)+joining-fewest <= u.Spread.MaxSkew {
				level.or(c.domains.all[d].nodes)
			}
		}
		if i == 0 {
			allowed = level
		} else {
			allowed.and(level)
		}
	}
	return allowed
}

// unevenness returns a number that is lower if the units are spread more evenly. It is
// the sum of the squares: 2 and 2 units in two zones are 8, 3 and 1 units are 10.
func (g *spreadGroup) unevenness() int {
	sum := 0
	for _, c := range g.spreads {
		for _, n := range c.units {
			sum += n * n
		}
	}
	return sum
}

// domainsWithFewer returns the nodes to which the unit could move to make the spread of
// its group more even.
func (u *unit) domainsWithFewer() bitset {
	var nodes bitset
	for _, c := range u.spreads {
		own := c.domains.of[u.node.index]
		if own < 0 {
			break
		}
		for i, d := range c.domains.all {
			if d.parent == c.domains.all[own].parent && c.in(i)+1 < c.in(own) {
				nodes.or(d.nodes)
			}
		}
	}
	return nodes
}

// evenestFirst yields the nodes in sets, the set that gives the most even spread first: for
// example, the nodes of the zone with the fewest units. Nodes without a domain come last. If
// several units have Spread, the first unit decides and the later ones break ties.
func evenestFirst(units []*unit, nodes bitset, yield func(bitset) bool) bool {
	i := slices.IndexFunc(units, (*unit).hasSoftSpread)
	if i < 0 {
		return yield(nodes)
	}
	outside := nodes.copyInto(nil)
	for _, equal := range units[i].evenestDomains() {
		var even bitset
		for _, d := range equal {
			even.or(units[i].narrowest().all[d].nodes)
		}
		even.and(nodes)
		outside.andNot(even)
		if !even.empty() && !evenestFirst(units[i+1:], even, yield) {
			return false
		}
	}
	return outside.empty() || evenestFirst(units[i+1:], outside, yield)
}

func (u *unit) hasSoftSpread() bool { return len(u.spreads) > 0 && u.Spread.MaxSkew == 0 }

// narrowest returns the smallest domains of the unit's Spread: for the keys zone and
// rack, the racks.
func (u *unit) narrowest() *domains { return u.spreads[len(u.spreads)-1].domains }

// evenestDomains sorts the narrowest domains by the number of units, the fewest first.
// For the keys zone and rack, it compares the zones first and then the racks. It returns
// equally good domains together.
func (u *unit) evenestDomains() [][]int {
	narrow := u.narrowest()
	levels := len(u.spreads)
	counts, order := make([]int, len(narrow.all)*levels), make([]int, len(narrow.all))
	of := func(d int) []int { return counts[d*levels:][:levels] }
	for d := range narrow.all {
		order[d] = d
		for level, at := levels-1, d; level >= 0; level-- {
			of(d)[level] = u.spreads[level].in(at)
			at = u.spreads[level].domains.all[at].parent
		}
	}
	slices.SortFunc(order, func(a, b int) int { return slices.Compare(of(a), of(b)) })
	var equal [][]int
	for len(order) > 0 {
		n := 1
		for n < len(order) && slices.Equal(of(order[0]), of(order[n])) {
			n++
		}
		equal = append(equal, order[:n])
		order = order[n:]
	}
	return equal
}
