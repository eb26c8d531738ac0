//go:build linux

package kernel

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// IsOverlayDevice reports whether an interface belongs to a backend, or to flannel.
func IsOverlayDevice(l netlink.Link) bool {
	switch l.Type() {
	case "vxlan", "tuntap", "wireguard":
		return strings.HasPrefix(l.Attrs().Name, "flannel")
	}
	return false
}

// readRoutes sorts the routes into the networks into own and foreign ones. The routes in held were own ones at
// the last look.
func (t *Table) readRoutes(held map[netip.Prefix]Route) error {
	routes, err := listRoutes()
	if err != nil {
		return err
	}
	t.foreign = map[netip.Prefix]Route{}
	for _, r := range routes {
		dst := PrefixOf(r.Dst)
		route := Route{Link: r.LinkIndex, Gateway: AddrOf(r.Gw), OnLink: r.Flags&unix.RTNH_F_ONLINK != 0}
		isUnicast := r.Type == unix.RTN_UNICAST
		isOfFlannel := r.Protocol == unix.RTPROT_BOOT && r.LinkIndex == t.Link.Index // as version 0.11 writes them
		isOwn := r.Protocol == Protocol || isOfFlannel
		isOfFormerConfig := t.Name != "" && r.LinkIndex == t.Link.Index && r.Protocol == Protocol
		switch {
		case !t.contains(dst) && !isOfFormerConfig:
		case isUnicast && isOwn:
			t.actual.Routes[dst] = route
		case isUnicast || r.Priority == 0: // a blackhole with a metric is meant to lie behind other routes
			t.foreign[dst] = route
		}
	}
	// A program that gives an own route another gateway has damaged that route, and Apply repairs it.
	for dst, route := range t.foreign {
		_, wasOwn := held[dst]
		_, isOwn := t.actual.Routes[dst]
		if wasOwn && !isOwn && route.Gateway.IsValid() {
			t.actual.Routes[dst] = route
		}
	}
	return nil
}

// spareForeign returns the requests for new routes, without those that would replace or hide a foreign route.
// The host could lose its own network by them. The error describes the first of these.
func (t *Table) spareForeign(requests []request, want map[netip.Prefix]Route) (safe []request, conflict error) {
	var first netip.Prefix
	for _, r := range requests {
		dst := r.key.(netip.Prefix)
		_, isOwn := t.actual.Routes[dst]
		other, isForeign := t.foreign[dst]
		switch {
		case isOwn:
		case !isForeign:
			r.flags = unix.NLM_F_CREATE | unix.NLM_F_EXCL // a foreign route may have come since Prepare
		default:
			if err := checkTakeover(dst, other, want[dst]); err != nil {
				if conflict == nil || dst.Compare(first) < 0 { // each retry must return the same text
					first = dst
					conflict = err
				}
				continue
			}
		}
		safe = append(safe, r)
	}
	return safe, conflict
}

// checkTakeover accepts only the routes that an earlier overlay network has left.
func checkTakeover(dst netip.Prefix, other, want Route) error {
	if other.Link == want.Link && other.Gateway == want.Gateway {
		return nil
	}
	through := ""
	if link, err := netlink.LinkByIndex(other.Link); err == nil {
		if IsOverlayDevice(link) {
			return nil
		}
		through = " through " + link.Attrs().Name
	}
	return fmt.Errorf("this host has another route to %s%s: remove it, or give the overlay network another range", dst, through)
}
