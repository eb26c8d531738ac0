//go:build linux

package kernel

import (
	"net/netip"

	"github.com/google/nftables"
)

// Owner begins the names of all tables and the comments of all rules of the overlay network.
const Owner = "flannel"

// Family has the differences between IPv4 and IPv6.
type Family struct {
	ID                  nftables.TableFamily
	Source, Destination uint32 // offsets in the header
	Multicast           netip.Prefix
}

// FamilyOf returns the family of a prefix.
func FamilyOf(p netip.Prefix) Family {
	if p.Addr().Is4() {
		return Family{nftables.TableFamilyIPv4, 12, 16, netip.MustParsePrefix("224.0.0.0/4")}
	}
	return Family{nftables.TableFamilyIPv6, 8, 24, netip.MustParsePrefix("ff00::/8")}
}
