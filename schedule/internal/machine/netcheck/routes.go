//go:build linux

package netcheck

import (
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/net/kernel"
)

// Route is a range of IPv4 addresses that this host uses.
type Route struct {
	To        netip.Prefix
	Interface string
}

// Routes returns the destinations and the gateways of the routes in all tables, and the addresses of this
// host. It leaves out those of overlay networks.
func Routes() ([]Route, error) {
	links, err := kernel.Dump(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	names := map[int]string{}
	for _, l := range links {
		if !kernel.IsOverlayDevice(l) {
			names[l.Attrs().Index] = l.Attrs().Name
		}
	}
	routes, err := kernel.Dump(func() ([]netlink.Route, error) {
		return netlink.RouteListFiltered(netlink.FAMILY_V4, &netlink.Route{Table: unix.RT_TABLE_UNSPEC}, netlink.RT_FILTER_TABLE)
	})
	if err != nil {
		return nil, fmt.Errorf("list routes: %w", err)
	}
	var all []Route
	for _, r := range routes {
		if len(r.MultiPath) > 0 {
			r.LinkIndex = r.MultiPath[0].LinkIndex
		}
		name, isForeign := names[r.LinkIndex]
		leadsToHosts := r.Type == unix.RTN_UNICAST || r.Type == unix.RTN_LOCAL
		if !isForeign || !leadsToHosts || r.Protocol == kernel.Protocol {
			continue
		}
		if to := kernel.PrefixOf(r.Dst); to.IsValid() {
			all = append(all, Route{to, name})
		}
		if gateway := kernel.AddrOf(r.Gw); gateway.Is4() {
			all = append(all, Route{netip.PrefixFrom(gateway, 32), name})
		}
	}
	return all, nil
}
