package sockets

import "net/netip"

// carrierRange has the addresses behind the NAT of a provider, see RFC 6598. Many VPNs use it, too.
var carrierRange = netip.MustParsePrefix("100.64.0.0/10")

// IsPublic reports whether the Internet may route packets to an address.
func IsPublic(addr netip.Addr) bool {
	addr = addr.Unmap()
	return addr.IsGlobalUnicast() && !addr.IsPrivate() && !carrierRange.Contains(addr)
}
