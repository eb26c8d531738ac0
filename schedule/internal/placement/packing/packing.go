// Package packing puts items into bins, so that as many bins as possible stay empty.
// Items and bins have several dimensions, such as CPU and memory. The bins are filled one
// after the other. A greedy algorithm fills the bin. Then a short search looks for a set
// of items that leaves less free space.
//
// The greedy algorithm is the norm-based greedy of Panigrahy et al. (2011). The search is
// the minimum bin slack of Gupta and Ho (1999), extended to several dimensions.
package packing

import (
	"cmp"
	"math/bits"
	"slices"
)

// Problem is a set of items and the bins for them.
type Problem struct {
	// Items[i][d] is the size of item i in dimension d. No size is negative.
	Items [][]int64
	// Bins[i][d] is the free space of bin i in dimension d. Fill begins with the first
	// bin.
	Bins [][]int64
	// Coarse makes Fill faster if there are many items. Of all items with a similar size,
	// Fill then considers only the largest one.
	Coarse bool
	// Reopen is how many of the last items added to a bin the search may replace. -1 means all
	// items except the first. 0 disables the search.
	Reopen int
	// Tries is the maximum number of sets of items that the search tries for each bin.
	Tries int
	// Late makes the search keep the last of several equally good sets, instead of the first.
	// Early sets mix large and small items; late sets have items of similar size.
	Late bool
}

// Fill returns the bin of each item, or -1 if the item is in no bin. Equal problems have
// equal results. Fill does this for each bin:
//
//  1. Add the largest item that fits.
//  2. Add the item that leaves the least free space. Repeat this until no item fits.
//  3. Take the last items out again, and search for a better set.
func (p Problem) Fill() []int {
	f := newFiller(p)
	if f.dims == 0 {
		return f.bin
	}
	for bin := range p.Bins {
		if f.left == 0 {
			break
		}
		f.fill(bin)
	}
	return f.bin
}

// filler is the state of a Fill.
type filler struct {
	Problem
	dims   int
	stacks []*stack
	left   int // items
	bin    []int

	scale  []int64 // size of the largest bin
	demand []int64 // sum of the items left, relative to scale
	weight []int64 // of each dimension, for the bin that is being filled

	// The bin that is being filled.
	free  []int64 // space
	rest  []int64 // free, relative to scale
	picks []pick
}

// kind is a set of equal items.
type kind struct {
	takes []int64 // size of an item
	norm  []int64 // takes, relative to the largest bin
	size  int64   // the sum of norm
	items []int   // that are in no bin that is full
	left  int     // items that are in no bin
}

// stack is a list of kinds of similar size, the largest first. All items of kinds[:at]
// are in bins.
type stack struct {
	kinds []*kind
	at    int
}

// pick is an item in the current bin.
type pick struct {
	stack *stack
	at    int
}

func (p pick) kind() *kind { return p.stack.kinds[p.at] }

// head returns the largest kind that still has items, or nil if no kind has any.
func (s *stack) head() *kind {
	for s.at < len(s.kinds) && s.kinds[s.at].left == 0 {
		s.at++
	}
	if s.at == len(s.kinds) {
		return nil
	}
	return s.kinds[s.at]
}

// fill puts items into a bin.
func (f *filler) fill(bin int) {
	copy(f.free, f.Bins[bin])
	for d, n := range f.free {
		f.rest[d] = norm(n, f.scale[d])
	}
	f.weigh()
	f.picks = f.picks[:0]
	f.takeAll()
	if f.Reopen != 0 {
		f.improve()
		f.takeAll()
	}
	for _, p := range f.picks {
		k := p.kind()
		last := len(k.items) - 1
		f.bin[k.items[last]] = bin
		k.items = k.items[:last]
	}
	f.stacks = compact(f.stacks)
}

// takeAll puts items into the bin until no item fits.
func (f *filler) takeAll() {
	for s := f.choose(); s != nil; s = f.choose() {
		f.take(s)
	}
}

// compact drops the stacks that have no items left.
func compact(stacks []*stack) []*stack {
	n := 0
	for _, s := range stacks {
		if s.head() != nil {
			stacks[n] = s
			n++
		}
	}
	return stacks[:n]
}

// weigh sets the weight of each dimension. The weight is proportional to the demand.
func (f *filler) weigh() {
	sum := int64(1)
	for _, n := range f.demand {
		sum += n
	}
	for d, n := range f.demand {
		f.weight[d] = n * 256 / sum
	}
}

// choose returns the stack that has the next item for the bin, or nil if no item fits.
// The first item of a bin is the largest one. After this, choose takes the item that
// leaves the least free space, measured as a weighted sum of squares.
func (f *filler) choose() *stack {
	var best *stack
	least := int64(-1)
	for _, s := range f.stacks {
		k := s.head()
		if k == nil || !fits(k.takes, f.free) {
			continue
		}
		if len(f.picks) == 0 {
			if best == nil || k.size > least {
				best, least = s, k.size
			}
			continue
		}
		left := int64(0)
		for d, n := range k.norm {
			rest := f.rest[d] - n
			left += f.weight[d] * rest * rest
		}
		if best == nil || left < least {
			best, least = s, left
		}
	}
	return best
}

func fits(takes, free []int64) bool {
	for d, n := range takes {
		if n > free[d] {
			return false
		}
	}
	return true
}

// take moves an item from the head of a stack into the bin.
func (f *filler) take(s *stack) {
	k := s.head()
	f.move(k, 1)
	f.picks = append(f.picks, pick{s, s.at})
}

// giveBack takes the last item out of the bin.
func (f *filler) giveBack() {
	last := len(f.picks) - 1
	p := f.picks[last]
	f.picks = f.picks[:last]
	f.move(p.kind(), -1)
	p.stack.at = min(p.stack.at, p.at)
}

// move puts n items of a kind into the bin. If n is negative, it takes items out of the
// bin.
func (f *filler) move(k *kind, n int) {
	k.left -= n
	f.left -= n
	for d := range k.takes {
		f.free[d] -= int64(n) * k.takes[d]
		f.rest[d] -= int64(n) * k.norm[d]
		f.demand[d] -= int64(n) * k.norm[d]
	}
}

// search looks for a better set of items for a bin than the greedy algorithm has found.
// It keeps the first items of the bin, and tries different sets for the rest of the
// space.
type search struct {
	*filler
	kinds    []candidate
	smallest []int64 // least size of any candidate, by dimension
	tries    int
	kept     int   // number of picks that stay
	least    int64 // slack of the best set
	best     []pick
}

type candidate struct {
	pick
	kind *kind
}

// improve replaces the last items of the bin if it finds a better set.
func (f *filler) improve() {
	kept := 1
	if f.Reopen > 0 {
		kept = max(1, len(f.picks)-f.Reopen)
	}
	if len(f.picks) <= kept || f.slack() == 0 {
		return
	}
	s := search{filler: f, tries: f.Tries, kept: kept, least: f.slack(), best: slices.Clone(f.picks)}
	for len(f.picks) > kept {
		f.giveBack()
	}
	s.collect()
	s.descend(0)
	for len(f.picks) > kept {
		f.giveBack()
	}
	for _, p := range s.best[kept:] {
		f.move(p.kind(), 1)
		f.picks = append(f.picks, p)
	}
}

// slack returns the weighted free space.
func (f *filler) slack() int64 {
	sum := int64(0)
	for d, n := range f.rest {
		sum += f.weight[d] * n
	}
	return sum
}

// collect lists the kinds of items that fit into the bin, the largest first.
func (s *search) collect() {
	s.smallest = make([]int64, s.dims)
	for _, st := range s.stacks {
		k := st.head()
		if k == nil || !fits(k.takes, s.free) {
			continue
		}
		for d, n := range k.takes {
			if len(s.kinds) == 0 || n < s.smallest[d] {
				s.smallest[d] = n
			}
		}
		s.kinds = append(s.kinds, candidate{pick{st, st.at}, k})
	}
	slices.SortStableFunc(s.kinds, func(a, b candidate) int { return int(b.kind.size - a.kind.size) })
}

// descend tries to add sets of items from kinds[from:] to the bin. It returns true when
// the search is over.
func (s *search) descend(from int) (over bool) {
	if s.tries--; s.tries < 0 {
		return true
	}
	for i := from; i < len(s.kinds); i++ {
		c := s.kinds[i]
		if c.kind.left == 0 || !fits(c.kind.takes, s.free) {
			continue
		}
		s.move(c.kind, 1)
		s.picks = append(s.picks, c.pick)
		if left := s.slack(); left < s.least || s.Late && left == s.least {
			s.least = left
			s.best = append(s.best[:0], s.picks...)
			over = left == 0 && !s.Late
		}
		if !over && fits(s.smallest, s.free) {
			over = s.descend(i)
		}
		s.picks = s.picks[:len(s.picks)-1]
		s.move(c.kind, -1)
		if over {
			return true
		}
	}
	return false
}

// whole stands for 100 % of the largest bin in normalized sizes.
const whole = 1 << 14

// norm returns n/scale as a fixed-point number, capped at 100 % (the constant whole).
func norm(n, scale int64) int64 {
	if scale == 0 {
		return 0
	}
	if n >= scale {
		return whole
	}
	hi, lo := bits.Mul64(uint64(n), whole)
	q, _ := bits.Div64(hi, lo, uint64(scale))
	return int64(q)
}

func newFiller(p Problem) *filler {
	f := &filler{Problem: p, bin: make([]int, len(p.Items)), left: len(p.Items)}
	for i := range f.bin {
		f.bin[i] = -1
	}
	if len(p.Bins) == 0 || len(p.Items) == 0 {
		return f
	}
	f.dims = len(p.Bins[0])
	for _, v := range []*[]int64{&f.scale, &f.demand, &f.weight, &f.free, &f.rest} {
		*v = make([]int64, f.dims)
	}
	for _, bin := range p.Bins {
		for d, n := range bin {
			f.scale[d] = max(f.scale[d], n)
		}
	}
	f.stacks = f.stack(f.sort())
	return f
}

// sort groups items of equal size. It returns these groups, called kinds, the largest first.
func (f *filler) sort() []*kind {
	order := make([]int, len(f.Items))
	for i := range order {
		order[i] = i
	}
	norms := make([]int64, len(f.Items)*f.dims)
	size := make([]int64, len(f.Items))
	for i, item := range f.Items {
		for d, n := range item {
			q := norm(n, f.scale[d])
			norms[i*f.dims+d] = q
			size[i] += q
			f.demand[d] += q
		}
	}
	slices.SortFunc(order, func(i, j int) int {
		return cmp.Or(cmp.Compare(size[j], size[i]), slices.Compare(f.Items[i], f.Items[j]), cmp.Compare(i, j))
	})
	var kinds []*kind
	for _, i := range order {
		last := len(kinds) - 1
		if last < 0 || !slices.Equal(kinds[last].takes, f.Items[i]) {
			kinds = append(kinds, &kind{takes: f.Items[i], norm: norms[i*f.dims : (i+1)*f.dims], size: size[i]})
			last++
		}
		kinds[last].items = append(kinds[last].items, i)
		kinds[last].left++
	}
	for _, k := range kinds {
		slices.Reverse(k.items)
	}
	return kinds
}

// stack builds the stacks from which the greedy algorithm picks items, normally one per kind.
// With Coarse, kinds share a stack if their sizes are similar in the two dimensions with the
// highest demand.
func (f *filler) stack(kinds []*kind) []*stack {
	var stacks []*stack
	if !f.Coarse {
		for i := range kinds {
			stacks = append(stacks, &stack{kinds: kinds[i : i+1]})
		}
		return stacks
	}
	x, y := f.mostWanted()
	byKey := map[[2]int]*stack{}
	for _, k := range kinds {
		key := [2]int{halfOctave(k.norm[x]), halfOctave(k.norm[y])}
		s := byKey[key]
		if s == nil {
			s = &stack{}
			byKey[key] = s
			stacks = append(stacks, s)
		}
		s.kinds = append(s.kinds, k)
	}
	return stacks
}

// mostWanted returns the two dimensions with the highest demand.
func (f *filler) mostWanted() (x, y int) {
	order := make([]int, f.dims)
	for d := range order {
		order[d] = d
	}
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(f.demand[b], f.demand[a]) })
	return order[0], order[min(1, f.dims-1)]
}

// halfOctave returns the size class of n on a logarithmic scale. Numbers in one class differ by
// a factor of less than 1.5.
func halfOctave(n int64) int {
	if n < 2 {
		return int(n)
	}
	k := bits.Len64(uint64(n)) - 1 // the octave
	return 2*k + int(n>>(k-1)&1)
}
