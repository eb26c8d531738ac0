// Package spread divides machines into topology domains, such as zones and racks, and counts
// the units of a service in each domain. It knows a machine only by its node index and its
// metadata.
package spread

import (
	"encoding/binary"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/placement/nodeset"
)

// Topology knows the domains of all nodes. The zero value has no nodes.
type Topology struct {
	metadata []map[string]string // by node index
	domains  []*Domains          // each after its parent
}

// Domains divides the nodes by some metadata keys. Nodes with equal values are in the same
// domain. A node that lacks one of the keys is in no domain. Domains can be nested, for example
// racks in zones:
//
//	zone       a         b
//	zone/rack  a/1  a/2  b/1
type Domains struct {
	// Nodes has the nodes of each domain.
	Nodes []nodeset.Set

	keys   []string
	parent *Domains       // of all keys but the last, nil for one key
	outer  []int          // by domain: the domain of parent that contains it
	number map[string]int // of a domain, by its values
	of     []int          // domain by node index, -1 for none
}

// Set records the metadata of a node. For a lost node, pass nil.
func (t *Topology) Set(node int, metadata map[string]string) {
	for len(t.metadata) <= node {
		t.metadata = append(t.metadata, nil)
	}
	t.metadata[node] = metadata
	for _, d := range t.domains {
		d.locate(node, metadata)
	}
}

// Domains returns the domains of one or more keys. Set keeps the result up to date.
func (t *Topology) Domains(keys []string) *Domains {
	if i := slices.IndexFunc(t.domains, func(d *Domains) bool { return slices.Equal(d.keys, keys) }); i >= 0 {
		return t.domains[i]
	}
	d := &Domains{keys: slices.Clone(keys), number: map[string]int{}}
	if len(keys) > 1 {
		d.parent = t.Domains(keys[:len(keys)-1])
	}
	t.domains = append(t.domains, d)
	for node, metadata := range t.metadata {
		d.locate(node, metadata)
	}
	return d
}

// Of returns the domain of a node, or -1 if the node is in no domain.
func (d *Domains) Of(node int) int { return d.of[node] }

// locate moves a node to the domain that its metadata name.
func (d *Domains) locate(node int, metadata map[string]string) {
	for len(d.of) <= node {
		d.of = append(d.of, -1)
	}
	if old := d.of[node]; old >= 0 {
		d.Nodes[old].Remove(node)
		d.of[node] = -1
	}
	name := make([]byte, 0, 64)
	for _, key := range d.keys {
		v, ok := metadata[key]
		if !ok {
			return
		}
		name = append(binary.AppendUvarint(name, uint64(len(v))), v...)
	}
	i, known := d.number[string(name)]
	if !known {
		i = len(d.Nodes)
		d.number[string(name)] = i
		d.Nodes, d.outer = append(d.Nodes, nil), append(d.outer, 0)
		if d.parent != nil {
			d.outer[i] = d.parent.of[node]
		}
	}
	d.of[node] = i
	d.Nodes[i].Add(node)
}

// Count has the number of units of one spread group in each domain.
type Count struct {
	*Domains
	units []int
}

// Add counts n more units on a node. The number may be negative.
func (c *Count) Add(node, n int) {
	if d := c.of[node]; d >= 0 {
		for len(c.units) <= d {
			c.units = append(c.units, 0)
		}
		c.units[d] += n
	}
}

// Unevenness returns a number that is lower if the units are spread more evenly. It is the sum
// of the squares: 2 and 2 units in two zones are 8, 3 and 1 units are 10.
func (c *Count) Unevenness() int {
	sum := 0
	for _, n := range c.units {
		sum += n * n
	}
	return sum
}

func (c *Count) in(domain int) int {
	if domain < len(c.units) {
		return c.units[domain]
	}
	return 0
}

// fewest returns the lowest unit count among a domain and its siblings, for example among the
// racks of one zone. It skips domains without an eligible node, and returns -1 if none remains.
func (c *Count) fewest(domain int, eligible nodeset.Set) int {
	fewest := -1
	for i, nodes := range c.Nodes {
		if c.outer[i] == c.outer[domain] && nodes.Intersects(eligible) {
			if n := c.in(i); fewest < 0 || n < fewest {
				fewest = n
			}
		}
	}
	return fewest
}

// Levels has the counts for nested domains, the widest first: zones, then racks.
type Levels []*Count

// Narrowest returns the nodes of each domain of the last level.
func (l Levels) Narrowest() []nodeset.Set { return l[len(l)-1].Nodes }

// At returns the number of units in the domain of a node, for each level. It returns nil if the
// node lacks a domain.
func (l Levels) At(node int) []int {
	var counts []int
	for _, c := range l {
		if c.of[node] < 0 {
			return nil
		}
		counts = append(counts, c.in(c.of[node]))
	}
	return counts
}

// WithinSkew returns the nodes that can take the joining units without exceeding maxSkew on any
// level. Only domains with an eligible node count for the skew.
func (l Levels) WithinSkew(eligible nodeset.Set, joining, maxSkew int) nodeset.Set {
	var allowed nodeset.Set
	for i, c := range l {
		var level nodeset.Set
		for d, nodes := range c.Nodes {
			if fewest := c.fewest(d, eligible); fewest >= 0 && c.in(d)+joining-fewest <= maxSkew {
				level.Or(nodes)
			}
		}
		if i == 0 {
			allowed = level
		} else {
			allowed.And(level)
		}
	}
	return allowed
}

// EvenerThan returns the nodes to which a unit could move from the given node to make the spread
// more even.
func (l Levels) EvenerThan(node int) nodeset.Set {
	var evener nodeset.Set
	for _, c := range l {
		own := c.of[node]
		if own < 0 {
			break
		}
		for d, nodes := range c.Nodes {
			if c.outer[d] == c.outer[own] && c.in(d)+1 < c.in(own) {
				evener.Or(nodes)
			}
		}
	}
	return evener
}

// FewestFirst yields the narrowest domains in the order of their unit counts. For zones and
// racks, it compares the zones first. It yields domains with equal counts together.
func (l Levels) FewestFirst(yield func(domains []int) bool) {
	compare := func(a, b int) (result int) {
		for _, c := range slices.Backward(l) {
			if difference := c.in(a) - c.in(b); difference != 0 {
				result = difference
			}
			a, b = c.outer[a], c.outer[b]
		}
		return result
	}
	order := make([]int, len(l.Narrowest()))
	for d := range order {
		order[d] = d
	}
	slices.SortFunc(order, compare)
	for len(order) > 0 {
		n := 1
		for n < len(order) && compare(order[0], order[n]) == 0 {
			n++
		}
		if !yield(order[:n]) {
			return
		}
		order = order[n:]
	}
}
