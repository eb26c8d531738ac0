package bridge

import (
	"fmt"
	"math/big"
	"net/netip"
	"slices"
	"strings"
)

// privatePrefix begins the key of a private address in Network.Units. The unit may have a second address as a member.
const privatePrefix = "private/"

// Reserve returns the private address of a unit: an address of a network that no container gets. The address stays
// the same, as that of a member does. Podman need not have the network.
func (b Book) Reserve(network string, subnet netip.Prefix, unit string) (netip.Addr, error) {
	present, err := b.Podman.read(network)
	if err != nil {
		return netip.Addr{}, err
	}
	n := b.read(network)
	n.running = b.Podman.running(network)
	if present != nil && present.keepsAddresses() && find(present.subnets(), subnet) != nil {
		n.follow(present, Definition{})
	} else {
		n.Subnets = []Subnet{{Prefix: subnet}}
		n.Subnets[0].complete()
	}
	key := privatePrefix + unit
	if n.Units[key] == nil && !n.makeRoom(find(n.Subnets, subnet).Range) {
		return netip.Addr{}, fmt.Errorf("other containers have half of the addresses in %s", subnet)
	}
	addresses, err := n.Assign(Request{Unit: key})
	if err != nil {
		return netip.Addr{}, err
	}
	if err := n.Save(); err != nil {
		return netip.Addr{}, err
	}
	return addresses[slices.IndexFunc(addresses, subnet.Contains)], nil
}

// makeRoom reports whether one more private address leaves half of a range to the members of the network. It may
// end the lease that has been unused for the longest time.
func (n *Network) makeRoom(r Range) bool {
	var count int64
	oldest := ""
	for key, lease := range n.Units {
		if !strings.HasPrefix(key, privatePrefix) {
			continue
		}
		count++
		isOlder := oldest == "" || lease.Unloaded.Before(n.Units[oldest].Unloaded)
		if !lease.Unloaded.IsZero() && isOlder {
			oldest = key
		}
	}
	if big.NewInt(2*(count+1)).Cmp(r.size()) <= 0 {
		return true
	}
	delete(n.Units, oldest)
	return oldest != ""
}
