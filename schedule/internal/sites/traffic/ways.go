package traffic

import (
	"net/netip"
	"slices"
)

// Neighbor returns the machine whose real ports a machine tries. That is the next one in a ring, so each machine
// is tried once, and a single machine tries itself.
//
// public is the neighbor's Machine.Public. It is zero if the first machine has none, and so may not reach it.
func (t Table) Neighbor(machine string) (id string, public netip.Addr) {
	ring := slices.DeleteFunc(slices.Clone(t.Machines), func(m Machine) bool { return m.Gone })
	i := slices.IndexFunc(ring, func(m Machine) bool { return m.ID == machine })
	if i < 0 {
		return "", public
	}
	next := ring[(i+1)%len(ring)]
	if ring[i].Public.IsValid() {
		public = next.Public
	}
	return next.ID, public
}

// Tries reports whether a machine tries the ports of a floating address. The first candidates do so. The holder
// does only if no other machine is in the subnet.
func (t Table) Tries(machine string, addr netip.Addr, isHolder bool) bool {
	candidates := slices.DeleteFunc(t.Candidates(addr), func(c Candidate) bool { return c.Gone })
	rank := slices.IndexFunc(candidates, func(c Candidate) bool { return c.ID == machine })
	if isHolder {
		return len(candidates) == 1
	}
	return rank >= 0 && rank < Probers
}
