// Package nodeset has sets and counts of the scheduler's nodes, and the ports that are reserved on them. A node is a small integer.
package nodeset

import (
	"math/bits"
	"slices"
	"sort"
)

// Set is a set of node indexes. Words beyond its length count as zero, so
// sets of different lengths can be combined.
type Set []uint64

// Add adds i.
func (b *Set) Add(i int) {
	for len(*b) <= i/64 {
		*b = append(*b, 0)
	}
	(*b)[i/64] |= 1 << (i % 64)
}

// Remove removes i.
func (b Set) Remove(i int) {
	if i/64 < len(b) {
		b[i/64] &^= 1 << (i % 64)
	}
}

// Put adds or removes i.
func (b *Set) Put(i int, in bool) {
	if in {
		b.Add(i)
	} else {
		b.Remove(i)
	}
}

// Has reports whether i is a member.
func (b Set) Has(i int) bool { return i/64 < len(b) && b[i/64]>>(i%64)&1 != 0 }

// Word returns the i-th 64 members.
func (b Set) Word(i int) uint64 {
	if i < len(b) {
		return b[i]
	}
	return 0
}

// And removes what o does not have.
func (b Set) And(o Set) {
	n := min(len(b), len(o))
	for i := range n {
		b[i] &= o[i]
	}
	clear(b[n:])
}

// AndNot removes what o has.
func (b Set) AndNot(o Set) {
	for i := range min(len(b), len(o)) {
		b[i] &^= o[i]
	}
}

// Or adds what o has.
func (b *Set) Or(o Set) {
	if len(*b) < len(o) {
		*b = append(*b, make(Set, len(o)-len(*b))...)
	}
	for i, w := range o {
		(*b)[i] |= w
	}
}

// Keep removes all but i.
func (b Set) Keep(i int) {
	had := b.Has(i)
	clear(b)
	if had {
		b[i/64] = 1 << (i % 64)
	}
}

// Intersects reports whether b and o have a common member.
func (b Set) Intersects(o Set) bool {
	for i := range min(len(b), len(o)) {
		if b[i]&o[i] != 0 {
			return true
		}
	}
	return false
}

// IsSubset reports whether o has all members of b.
func (b Set) IsSubset(o Set) bool {
	for i, w := range b {
		if i < len(o) {
			w &^= o[i]
		}
		if w != 0 {
			return false
		}
	}
	return true
}

// Empty reports whether b has no member.
func (b Set) Empty() bool {
	for _, w := range b {
		if w != 0 {
			return false
		}
	}
	return true
}

// Count returns the number of members.
func (b Set) Count() int {
	n := 0
	for _, w := range b {
		n += bits.OnesCount64(w)
	}
	return n
}

// All yields the members in ascending order. The loop body may remove members.
func (b Set) All(yield func(int) bool) {
	for i := range b {
		for w := b[i]; w != 0; w &= w - 1 {
			if !yield(i*64 + bits.TrailingZeros64(w)) {
				return
			}
		}
	}
}

// CopyInto returns a copy of b that uses the memory of buf if it is large enough.
func (b Set) CopyInto(buf Set) Set { return append(buf[:0], b...) }

// Tally has a number of units for each node. It is sorted by node, and has no entry for 0 units.
type Tally []struct{ node, units int32 }

// Add counts n more units on a node. The number may be negative.
func (t *Tally) Add(node, n int) {
	i, found := t.search(node)
	if !found {
		*t = slices.Insert(*t, i, Tally{{node: int32(node)}}...)
	}
	if (*t)[i].units += int32(n); (*t)[i].units == 0 {
		*t = slices.Delete(*t, i, i+1)
	}
}

// On returns the number of units on a node.
func (t Tally) On(node int) int {
	if i, found := t.search(node); found {
		return int(t[i].units)
	}
	return 0
}

// All yields the nodes that have units, and their numbers of units.
func (t Tally) All(yield func(node, units int) bool) {
	for _, e := range t {
		if !yield(int(e.node), int(e.units)) {
			return
		}
	}
}

// RemoveFrom removes the counted nodes from a set.
func (t Tally) RemoveFrom(nodes Set) {
	for node := range t.All {
		nodes.Remove(node)
	}
}

func (t Tally) search(node int) (i int, found bool) {
	i = sort.Search(len(t), func(i int) bool { return int(t[i].node) >= node })
	return i, i < len(t) && int(t[i].node) == node
}
