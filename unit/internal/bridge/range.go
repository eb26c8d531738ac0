package bridge

import (
	"iter"
	"math/big"
	"net/netip"
	"slices"
	"strings"
)

// Range has the addresses from First to Last.
type Range struct{ First, Last netip.Addr }

// ParseRange reads a value of IPRange=, which is a prefix or FIRST-LAST. It returns the zero Range for other texts.
func ParseRange(text string) Range {
	if prefix, err := netip.ParsePrefix(text); err == nil {
		return Range{prefix.Masked().Addr(), lastOf(prefix)}
	}
	from, to, _ := strings.Cut(text, "-")
	first, errFirst := netip.ParseAddr(from)
	last, errLast := netip.ParseAddr(to)
	if errFirst != nil || errLast != nil {
		return Range{}
	}
	return Range{first, last}
}

// String returns a value for IPRange=.
func (r Range) String() string { return r.First.String() + "-" + r.Last.String() }

func (r Range) contains(addr netip.Addr) bool {
	return addr.Compare(r.First) >= 0 && addr.Compare(r.Last) <= 0
}

func (r Range) size() *big.Int {
	first := new(big.Int).SetBytes(r.First.AsSlice())
	size := new(big.Int).SetBytes(r.Last.AsSlice())
	return size.Sub(size, first).Add(size, big.NewInt(1))
}

// candidates yields all addresses, in the order in which units get them. It goes downward, away from the addresses
// that Podman assigns first. It begins below the top, because people like to fix addresses such as .250 and .254.
func (r Range) candidates() iter.Seq[netip.Addr] {
	const popular = 15
	start := r.Last
	if r.size().Cmp(big.NewInt(4*popular)) > 0 {
		for range popular {
			start = start.Prev()
		}
	}
	return func(yield func(netip.Addr) bool) {
		for addr := start; r.contains(addr); addr = addr.Prev() {
			if !yield(addr) {
				return
			}
		}
		for addr := start.Next(); r.contains(addr); addr = addr.Next() {
			if !yield(addr) {
				return
			}
		}
	}
}

// largestGap returns the longest part without any of some addresses. If all are taken, it returns the whole
// range: Podman has no empty one.
func (r Range) largestGap(taken []netip.Addr) Range {
	taken = slices.DeleteFunc(slices.Clone(taken), func(addr netip.Addr) bool { return !r.contains(addr) })
	slices.SortFunc(taken, netip.Addr.Compare)
	largest := r
	size := new(big.Int)
	first := r.First
	for _, addr := range append(taken, r.Last.Next()) {
		if gap := (Range{first, addr.Prev()}); gap.size().Cmp(size) > 0 {
			largest = gap
			size = gap.size()
		}
		first = addr.Next()
	}
	return largest
}

// isUnusable reports whether a subnet is invalid, or has no room for a gateway and a container.
func (s Subnet) isUnusable() bool {
	return !s.Prefix.IsValid() || s.Prefix.Bits() > s.Prefix.Addr().BitLen()-2
}

// complete fills in Podman's defaults, and leaves the first and the last address of the subnet out of the range.
func (s *Subnet) complete() {
	hosts := Range{s.Prefix.Addr().Next(), lastOf(s.Prefix).Prev()}
	if !s.Gateway.IsValid() {
		s.Gateway = hosts.First
	}
	if !hosts.contains(s.Range.First) {
		s.Range.First = hosts.First
	}
	if !hosts.contains(s.Range.Last) {
		s.Range.Last = hosts.Last
	}
}

func lastOf(prefix netip.Prefix) netip.Addr {
	bytes := prefix.Addr().AsSlice()
	for bit := prefix.Bits(); bit < 8*len(bytes); bit++ {
		bytes[bit/8] |= 0x80 >> (bit % 8)
	}
	last, _ := netip.AddrFromSlice(bytes) // the length is that of an address
	return last
}
