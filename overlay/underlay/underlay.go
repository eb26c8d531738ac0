//go:build linux

// Package underlay finds the network interface that connects this host with the other hosts of an
// overlay network:
//
//	i, err := underlay.Find(underlay.Options{})
//	fmt.Println(i.Name, i.Addr) // eth0 192.0.2.1
package underlay

import (
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/net/kernel"
)

// Options select an interface. The zero Options select the interface of the default route.
type Options struct {
	// Names are names or addresses of interfaces. The first one that exists counts.
	Names []string
	// Patterns are regular expressions for the address of an interface. If no address matches,
	// they apply to the names. They count only if no element of Names exists.
	Patterns []string
	// CanReach selects the interface with the route to this address.
	CanReach netip.Addr
	// PublicIP is the address at which other hosts reach this host, if it is not an address of
	// the interface. If no other option is set and an interface has this address, Find selects it.
	PublicIP netip.Addr
}

// Interface is the interface that Find has selected.
type Interface struct {
	Name  string
	Index int
	MTU   int        // bytes
	Addr  netip.Addr // the IPv4 address of the interface
	Addr6 netip.Addr // the first global IPv6 address of the interface, or zero
	// PublicIP is the address at which other hosts reach this host: Options.PublicIP or Addr.
	PublicIP netip.Addr
}

// Errors of Find.
var (
	ErrNoMatch        = errors.New("Failed to find interface to use that matches the interfaces and/or regexes provided") //nolint:staticcheck // the text of flanneld
	ErrNoDefaultRoute = errors.New("Unable to find default route")                                                        //nolint:staticcheck // the text of flanneld
)

// Find selects an interface. If an option is set but nothing matches, it returns ErrNoMatch instead
// of another interface.
func Find(o Options) (Interface, error) {
	all, err := interfaces()
	if err != nil {
		return Interface{}, err
	}
	i, err := choose(all, o)
	if err != nil {
		return Interface{}, err
	}
	switch {
	case !i.Addr.IsValid():
		return Interface{}, fmt.Errorf("interface %s has no IPv4 address", i.Name)
	case i.MTU == 0:
		return Interface{}, fmt.Errorf("interface %s has no MTU", i.Name)
	}
	if i.PublicIP = o.PublicIP; !i.PublicIP.IsValid() {
		i.PublicIP = i.Addr
	}
	return i.Interface, nil
}

// Follow returns a function that selects an interface at the first call, and then returns the current
// state of the same interface. It selects another one only if this interface has disappeared or has
// no address. So a new default route, for example of a VPN, does not change the interface, and an
// additional address, for example of keepalived, does not change the address.
//
// The function is not safe for concurrent use.
func Follow(o Options) func() (Interface, error) {
	var last Interface
	return func() (Interface, error) {
		if last.Name != "" {
			same := Options{Names: []string{last.Addr.String(), last.Name}, PublicIP: o.PublicIP}
			if i, err := Find(same); err == nil {
				last = i
				return i, nil
			}
		}
		i, err := Find(o)
		if err == nil {
			last = i
		}
		return i, err
	}
}

// candidate is an interface with all its addresses.
type candidate struct {
	Interface
	addrs []netip.Addr
}

func choose(all []candidate, o Options) (candidate, error) {
	for _, name := range o.Names {
		addr, err := netip.ParseAddr(name)
		for _, i := range all {
			if i.Name == name && i.Addr.IsValid() {
				return i, nil
			}
			if err == nil && slices.Contains(i.addrs, addr) {
				i.Addr = addr
				return i, nil
			}
		}
	}
	for _, pattern := range o.Patterns {
		match, err := regexp.Compile(pattern)
		if err != nil {
			return candidate{}, fmt.Errorf("interface pattern: %w", err)
		}
		for _, text := range []func(candidate) string{
			func(i candidate) string { return i.Addr.String() },
			func(i candidate) string { return i.Name },
		} {
			for _, i := range all {
				if i.Addr.IsValid() && match.MatchString(text(i)) {
					return i, nil
				}
			}
		}
	}
	if o.CanReach.IsValid() {
		return byRoute(all, o.CanReach)
	}
	if len(o.Names)+len(o.Patterns) > 0 {
		return candidate{}, ErrNoMatch
	}
	for _, i := range all {
		if slices.Contains(i.addrs, o.PublicIP) {
			i.Addr = o.PublicIP
			return i, nil
		}
	}
	i, err := byDefaultRoute(all)
	switch {
	case errors.Is(err, ErrNoDefaultRoute) && o.PublicIP.IsValid():
		err = fmt.Errorf("%w, and no interface has the public IP %s", err, o.PublicIP)
	case errors.Is(err, ErrNoDefaultRoute):
		err = fmt.Errorf("%w: name an interface, or set the public IP to its address", err)
	}
	return i, err
}

func byRoute(all []candidate, to netip.Addr) (candidate, error) {
	routes, err := netlink.RouteGet(to.AsSlice())
	if err != nil || len(routes) == 0 {
		return candidate{}, fmt.Errorf("no route to %s: %w", to, err)
	}
	return byIndex(all, routes[0].LinkIndex)
}

func byDefaultRoute(all []candidate) (candidate, error) {
	routes, err := netlink.RouteListFiltered(netlink.FAMILY_V4, &netlink.Route{Table: unix.RT_TABLE_MAIN}, netlink.RT_FILTER_TABLE)
	if err != nil {
		return candidate{}, fmt.Errorf("list routes: %w", err)
	}
	best := -1
	for i, r := range routes {
		isDefault := r.Dst == nil || r.Dst.IP.IsUnspecified() && r.Dst.Mask.String() == "00000000"
		if isDefault && (best < 0 || r.Priority < routes[best].Priority) {
			best = i
		}
	}
	if best < 0 {
		return candidate{}, ErrNoDefaultRoute
	}
	index := routes[best].LinkIndex
	if index == 0 && len(routes[best].MultiPath) > 0 {
		index = routes[best].MultiPath[0].LinkIndex
	}
	return byIndex(all, index)
}

func byIndex(all []candidate, index int) (candidate, error) {
	i := slices.IndexFunc(all, func(i candidate) bool { return i.Index == index })
	if i < 0 {
		return candidate{}, fmt.Errorf("interface %d does not exist", index)
	}
	return all[i], nil
}

// interfaces returns all interfaces. Their Addr is the first global address, or else the first
// link-local one. Permanent addresses come before those of DHCP.
func interfaces() ([]candidate, error) {
	links, err := kernel.Dump(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	addrs, err := kernel.Dump(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	slices.SortStableFunc(addrs, func(a, b netlink.Addr) int { return rank(a) - rank(b) })
	var all []candidate
	for _, l := range links {
		attrs := l.Attrs()
		i := candidate{Interface: Interface{Name: attrs.Name, Index: attrs.Index, MTU: attrs.MTU}}
		for _, a := range addrs {
			switch ip, _ := netip.AddrFromSlice(a.IP); {
			case a.LinkIndex != i.Index:
			case ip.Unmap().Is4():
				i.addrs = append(i.addrs, ip.Unmap())
			case ip.IsGlobalUnicast() && !i.Addr6.IsValid():
				i.Addr6 = ip
			}
		}
		if len(i.addrs) > 0 {
			i.Addr = i.addrs[0]
		}
		all = append(all, i)
	}
	return all, nil
}

func rank(a netlink.Addr) int {
	n := 0
	if !a.IP.IsGlobalUnicast() {
		n += 4
	}
	if a.Flags&unix.IFA_F_DEPRECATED != 0 {
		n += 2
	}
	if a.Flags&unix.IFA_F_PERMANENT == 0 {
		n++
	}
	return n
}
