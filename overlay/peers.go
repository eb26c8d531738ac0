package overlay

import (
	"log/slog"
	"net/netip"
	"slices"
)

// peers tracks the other hosts of the network, and computes the changes for the backend.
type peers struct {
	network netip.Prefix
	own     Lease                 // the lease of this host
	leases  []Lease               // of the peers, ordered by subnet
	taken   map[netip.Prefix]bool // subnets with a lease of any host
	// otherBackend contains the subnets of hosts with another backend type, so that each
	// of them is logged only once.
	otherBackend map[netip.Prefix]bool
	log          *slog.Logger
}

func newPeers(network netip.Prefix, log *slog.Logger) *peers {
	return &peers{network: network, taken: map[netip.Prefix]bool{}, otherBackend: map[netip.Prefix]bool{}, log: log}
}

// update applies a change of the leases. It returns the peers that the backend must add
// or remove. A peer with new attributes is in add. A peer that has only renewed its lease
// is in neither list.
func (p *peers) update(u update) (add, remove []Lease) {
	drop := func(subnet netip.Prefix) {
		if i, ok := p.find(subnet); ok {
			remove = append(remove, p.leases[i])
			p.leases = slices.Delete(p.leases, i, i+1)
		}
	}
	if u.Reset {
		clear(p.taken)
	}
	delete(p.taken, u.Removed)
	for _, l := range u.Leases {
		p.taken[l.Subnet] = true
		i, known := p.find(l.Subnet)
		switch {
		case !l.Attributes.valid():
			// The value is damaged, but the host still runs and will restore it.
		case !p.isPeer(l):
			drop(l.Subnet)
		case !known:
			p.leases, add = slices.Insert(p.leases, i, l), append(add, l)
		case !p.leases[i].Attributes.equal(l.Attributes):
			p.leases[i], add = l, append(add, l)
		default:
			p.leases[i] = l
		}
	}
	gone := []netip.Prefix{u.Removed}
	if u.Reset {
		for _, l := range p.leases {
			if !p.taken[l.Subnet] {
				gone = append(gone, l.Subnet)
			}
		}
	}
	for _, subnet := range gone {
		delete(p.otherBackend, subnet)
		drop(subnet)
	}
	return add, remove
}

// isPeer reports whether the backend must send packets to the host of a lease.
func (p *peers) isPeer(l Lease) bool {
	own := p.own.Attributes
	switch {
	case l.Subnet == p.own.Subnet, l.Attributes.PublicIP == own.PublicIP:
		return false
	case !p.network.Contains(l.Subnet.Addr()): // a host that still uses an earlier config
		return false
	case l.Reservation() && l.Attributes.BackendType == "" && own.BackendType != "":
		return false // the host has not started yet
	case l.Attributes.BackendType != own.BackendType:
		if !p.otherBackend[l.Subnet] {
			p.log.Warn("ignoring peer of another backend", "subnet", l.Subnet, "peer", l.Attributes.PublicIP,
				"backend", l.Attributes.BackendType, "own", own.BackendType)
		}
		p.otherBackend[l.Subnet] = true
		return false
	}
	delete(p.otherBackend, l.Subnet)
	return true
}

// find returns the position of a subnet in leases.
func (p *peers) find(subnet netip.Prefix) (int, bool) {
	return slices.BinarySearchFunc(p.leases, subnet, func(l Lease, s netip.Prefix) int { return l.Subnet.Compare(s) })
}
