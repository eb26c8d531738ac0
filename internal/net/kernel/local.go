//go:build linux

package kernel

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// LocalRoute returns the route that makes the host accept packets for an address, and answer ARP for it. Unlike an
// address on an interface, the route is invisible to programs that choose an address of the host.
//
// The protocol marks the owner of the route. "ip route show table local" shows it after "proto".
func LocalRoute(addr netip.Addr, protocol netlink.RouteProtocol) *netlink.Route {
	const loopbackIndex = 1 // in each network namespace
	return &netlink.Route{
		Dst:       IPNet(netip.PrefixFrom(addr, addr.BitLen())),
		Table:     unix.RT_TABLE_LOCAL,
		Type:      unix.RTN_LOCAL,
		Scope:     unix.RT_SCOPE_HOST,
		LinkIndex: loopbackIndex,
		Protocol:  protocol,
	}
}

// LocalAddrs returns the IPv4 addresses that have a [LocalRoute] with a protocol.
func LocalAddrs(protocol netlink.RouteProtocol) (all []netip.Addr, _ error) {
	filter := &netlink.Route{Table: unix.RT_TABLE_LOCAL, Protocol: protocol}
	routes, err := Dump(func() ([]netlink.Route, error) {
		return netlink.RouteListFiltered(netlink.FAMILY_V4, filter, netlink.RT_FILTER_TABLE|netlink.RT_FILTER_PROTOCOL)
	})
	for _, r := range routes {
		all = append(all, PrefixOf(r.Dst).Addr())
	}
	return all, err
}

// SetHairpin lets packets leave a bridge through the port of their arrival. With br_netfilter, a container needs that
// to reach itself at a translated address.
func SetHairpin(portIndex int) error {
	return netlink.LinkSetHairpin(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: portIndex}}, true)
}

// outerProtocol marks the route of SetOuterAddress.
const outerProtocol = 143

// SetOuterAddress lets a host behind 1:1 NAT reach and bind its outer IPv4 address, which no interface has. Many
// routers do not send such packets back. It replaces the address of an earlier call; the zero address removes it.
func SetOuterAddress(addr netip.Addr) error {
	present, err := LocalAddrs(outerProtocol)
	if err != nil {
		return fmt.Errorf("list routes: %w", err)
	}
	for _, old := range present {
		if old == addr {
			continue
		}
		route := LocalRoute(old, outerProtocol)
		if err := netlink.RouteDel(route); err != nil {
			return fmt.Errorf("remove the local route for %s: %w", route.Dst, err)
		}
	}
	if !addr.IsValid() || slices.Contains(present, addr) {
		return nil
	}
	// The kernel has such a route already if an interface has the address.
	if err := netlink.RouteAdd(LocalRoute(addr, outerProtocol)); err != nil && !errors.Is(err, unix.EEXIST) {
		return fmt.Errorf("add a local route for %s: %w", addr, err)
	}
	return nil
}
