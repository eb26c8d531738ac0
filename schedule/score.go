package schedule

import (
	"encoding/binary"
	"math"
	"math/bits"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/placement/nodeset"
)

// Strategy chooses among the machines that can run a unit. Spread, SoftConflicts and
// Prefer are more important: the strategy only compares machines that are equal in all
// three. If the strategy finds no difference either, the least machine ID decides.
type Strategy int

const (
	// Balance chooses the machine with the lowest use after the placement. The use of a
	// machine is the share of its most used resource: 30 % of the CPU and 80 % of the
	// memory are a use of 80 %. Requests and estimates count. If the use is equal, the
	// machine with the fewest units is chosen.
	Balance Strategy = iota
	// LeastLoaded chooses the machine with the fewest units, as fleet does. Global units
	// count.
	LeastLoaded
	// Pack fills the machines in use before it chooses an unused machine. It prefers the
	// machine that will have the least free resources, and the most even use of its
	// resources. A machine with only global units is unused.
	Pack
)

const (
	wholeShare = 2048 // shares are in 1/2048 of a capacity
	unlimited  = math.MaxInt64
)

// assumedCapacity is the capacity that scoring assumes for a machine that does not report
// one. Without it such a machine would always look empty.
var assumedCapacity = amounts{4000, 16 << 30, 256 << 30}

// shares holds the inputs for scoring the nodes. It uses parallel slices, ordered by node
// index, so that a scan of all nodes reads memory sequentially.
type shares struct {
	width int     // number of resources
	used  []int32 // used share of each resource, width for each node
	class []int32 // nodes of one class have equal nominal capacity
	units []int32 // units on the node, global ones included
	order []int32 // position in the order of machine IDs

	nominal []amounts // by class
	classes map[string]int32
}

// setCapacity copies the capacity of the machine to its node. Call it before units are
// counted on the node.
func (s *state) setCapacity(nd *node) {
	ranking := assumedCapacity
	if nd.Capacity == nil {
		nd.capacity = amounts{unlimited, unlimited, unlimited}
	} else {
		nd.capacity = s.resources.amounts(nd.Capacity)
		ranking = nd.capacity
	}
	nd.free, nd.used = slices.Clone(nd.capacity), make(amounts, len(nd.capacity))
	sh := &s.shares
	sh.widen(len(s.resources.names))
	for len(sh.class) <= nd.index {
		sh.used = append(sh.used, make([]int32, sh.width)...)
		sh.class, sh.units, sh.order = append(sh.class, 0), append(sh.units, 0), append(sh.order, 0)
	}
	nominal, key := make(amounts, len(ranking)), make([]byte, 0, 64)
	for r, n := range ranking {
		nominal[r] = roundCapacity(n)
		if n > 0 {
			key = binary.AppendVarint(binary.AppendVarint(key, int64(r)), nominal[r])
		}
	}
	class, known := sh.classes[string(key)]
	if !known {
		class = int32(len(sh.nominal))
		sh.nominal = append(sh.nominal, nominal)
		if sh.classes == nil {
			sh.classes = map[string]int32{}
		}
		sh.classes[string(key)] = class
	}
	nd.nominal, sh.class[nd.index] = sh.nominal[class], class
	clear(sh.used[nd.index*sh.width:][:sh.width])
}

// roundCapacity keeps only the 5 highest bits of n, so that machines whose memory differs by a
// few kilobytes count as equal.
func roundCapacity(n int64) int64 {
	cut := max(0, bits.Len64(uint64(n))-5)
	return n >> cut << cut
}

// widen makes room for more resources.
func (sh *shares) widen(width int) {
	if width <= sh.width {
		return
	}
	used := make([]int32, len(sh.class)*width)
	for i := range sh.class {
		copy(used[i*width:], sh.used[i*sh.width:(i+1)*sh.width])
	}
	sh.width, sh.used = width, used
}

// needs are the resources of a unit or a group. Equal units share one value, so it is immutable.
type needs struct {
	request amounts
	total   amounts // request and estimate
}

var noNeeds needs

// needsOf converts the resources of a unit.
func (s *state) needsOf(u *Unit) *needs {
	for _, v := range s.recent {
		if v != nil && v.known && equalResources(&v.Request, &u.Request) && equalResources(&v.Estimate, &u.Estimate) {
			return v.needs
		}
	}
	request := s.resources.amounts(&u.Request)
	n := &needs{request, request.plus(s.resources.amounts(&u.Estimate))}
	s.shares.widen(len(s.resources.names))
	return n
}

// useResources subtracts the resources of a unit from the free resources of a node. If n
// is -1, it adds them again.
func (sh *shares) useResources(nd *node, u *unit, n int64) {
	for len(nd.free) < len(u.request) {
		nd.free = append(nd.free, 0)
	}
	for r, amount := range u.request {
		nd.free[r] -= n * amount
	}
	for len(nd.used) < len(u.total) {
		nd.used = append(nd.used, 0)
	}
	row := sh.used[nd.index*sh.width:]
	for r, amount := range u.total {
		if amount != 0 {
			nd.used[r] += n * amount
			row[r] = share(nd.used[r], nd.nominal.of(r))
		}
	}
}

// share returns a fraction in fixed point: 1024 is 50 %, 2048 is 100 %. The result is capped at
// 4096.
func share(amount, whole int64) int32 {
	switch {
	case amount <= 0:
		return 0
	case amount >= whole*2 || amount >= 2*MaxAmount:
		return 2 * wholeShare
	}
	return int32(amount * wholeShare / whole)
}

// largestShare computes the share of each resource, and returns the largest one.
func largestShare(a, whole amounts) int32 {
	most := int32(0)
	for r, n := range a {
		if n > 0 {
			most = max(most, share(n, whole.of(r)))
		}
	}
	return most
}

// usedShare returns the share of the most used resource of a node.
func (sh *shares) usedShare(nd *node) int32 {
	return slices.Max(sh.used[nd.index*sh.width:][:sh.width])
}

// fits reports whether a node has room for a request.
func (nd *node) fits(request amounts) bool {
	for r, n := range request {
		if n > 0 && n > nd.free.of(r) {
			return false
		}
	}
	return true
}

// ranked is a node with its rank. The node with the lowest rank is the best.
type ranked struct {
	soft int64 // SoftConflicts and Prefer, see softScore
	// key has three numbers, the most important first: the score of the strategy, the
	// number of units, and the position of the machine ID. The number of units is 0 if
	// the strategy ignores it.
	key  uint64
	node int32
}

const (
	orderBits = 20 // of ranked.key
	unitsBits = 20
)

func (a *ranked) before(b *ranked) bool {
	return a.soft < b.soft || a.soft == b.soft && a.key < b.key
}

// score returns the score of the strategy.
func (r *ranked) score() int64 { return int64(r.key >> (orderBits + unitsBits)) }

// units returns the number of units on the node, or 0 if the strategy ignores this
// number.
func (r *ranked) units() int { return int(r.key >> orderBits & (1<<unitsBits - 1)) }

// scorer ranks nodes for one group of units.
type scorer struct {
	*state
	strategy Strategy
	soft     []*unit // units of the group with soft conflicts or preferences
	// added has the share of each resource that the group needs, per class of nodes.
	added []int32
}

func (s *state) newScorer(strategy Strategy, units []*unit, need amounts) *scorer {
	sc := &scorer{state: s, strategy: strategy, added: make([]int32, len(s.shares.nominal)*s.shares.width)}
	for class, capacity := range s.shares.nominal {
		for r, n := range need {
			if n > 0 { // a share of 0 means that the resource is not needed
				sc.added[class*s.shares.width+r] = max(1, share(n, capacity.of(r)))
			}
		}
	}
	for _, u := range units {
		if len(u.prefers)+len(u.carries[softConflict])+len(u.matches[softConflict]) > 0 {
			sc.soft = append(sc.soft, u)
		}
	}
	return sc
}

// rank returns a node with its rank.
func (sc *scorer) rank(node int) ranked {
	r := ranked{node: int32(node), key: sc.key(node)}
	if sc.soft != nil {
		r.soft = softScore(sc.soft, node)
	}
	return r
}

func (sc *scorer) key(node int) uint64 {
	sh := &sc.shares
	order, units := uint64(sh.order[node]), uint64(sh.units[node])<<orderBits
	if sc.strategy == LeastLoaded {
		return units | order
	}
	class := int(sh.class[node])
	added := sc.added[class*sh.width:][:sh.width]
	used := sh.used[node*sh.width:][:sh.width]
	if sc.strategy == Pack {
		return sc.packScore(used, added, len(sc.nodes[node].units) == 0)<<(orderBits+unitsBits) | order
	}
	most := int32(0)
	for r, n := range added {
		most = max(most, used[r]+n)
	}
	return uint64(most)<<(orderBits+unitsBits) | units | order
}

// unusedMachine is larger than the score of any machine in use, so that Pack chooses
// unused machines last.
const unusedMachine = 1 << 23

// packScore rates a machine for the strategy Pack: the fuller and the more evenly used, the
// lower and better the score. Over the free shares of the resources, it is sum + 2*(max-min). A
// resource counts only if the group needs it or more than half of it is used.
func (sc *scorer) packScore(used, added []int32, unused bool) uint64 {
	sum, least, most := int32(0), int32(wholeShare), int32(0)
	for r, n := range added {
		if n == 0 && used[r] <= wholeShare/2 {
			continue
		}
		free := max(0, wholeShare-used[r]-n)
		sum, least, most = sum+free, min(least, free), max(most, free)
	}
	score := uint64(min(sum+2*max(0, most-least), unusedMachine-1))
	if unused {
		score |= unusedMachine
	}
	return score
}

// softScore returns a score for soft conflicts and preferences on a node. Soft conflicts
// are more important. A lower score is better.
func softScore(units []*unit, node int) int64 {
	conflicts, weight := 0, 0
	for _, u := range units {
		conflicts += u.softConflicts(node)
		weight += u.preference(node)
	}
	return int64(conflicts)<<32 - int64(weight)
}

// softConflicts returns the number of soft conflicts between the unit and the units on a
// node.
func (u *unit) softConflicts(node int) int {
	n := 0
	for _, p := range u.carries[softConflict] {
		n += p.matched.On(node)
	}
	for _, p := range u.matches[softConflict] {
		n += p.carriers.On(node)
	}
	return n
}

// preference returns the sum of the weights of all preferences that a node meets.
func (u *unit) preference(node int) int {
	sum := 0
	for i, sel := range u.prefers {
		if sel.nodes.Has(node) {
			sum += u.Prefer[i].Weight
		}
	}
	return sum
}

// scan returns the best of the given nodes that have room for a request, the best node
// first. The parameter want is the maximum number of results.
func (sc *scorer) scan(nodes nodeset.Set, request amounts, want int) []ranked {
	best := make([]ranked, 0, min(want, len(sc.nodes)))
	worst := ranked{soft: math.MaxInt64, key: math.MaxUint64} // of best, once it is full
	for i, word := range nodes {
		for ; word != 0; word &= word - 1 {
			r := sc.rank(i*64 + bits.TrailingZeros64(word))
			if !r.before(&worst) || !sc.nodes[r.node].fits(request) {
				continue
			}
			if len(best) < want {
				best = append(best, r)
			}
			at := len(best) - 1
			for ; at > 0 && r.before(&best[at-1]); at-- {
				best[at] = best[at-1]
			}
			if best[at] = r; len(best) == want {
				worst = best[want-1]
			}
		}
	}
	return best
}
