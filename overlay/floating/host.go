//go:build linux

package floating

import (
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/net/kernel"
)

// Subnets returns the subnets in which this machine can hold an address, in sorted order. They are
// the subnets of the Ethernet links that are up and have a carrier. The default bridges of container
// runtimes and the devices of the overlay network do not count. Subnets needs no privileges.
func Subnets() ([]netip.Prefix, error) {
	h, err := readHost()
	if err != nil {
		return nil, fmt.Errorf("floating: %w", err)
	}
	var all []netip.Prefix
	for _, l := range h.links {
		all = append(all, l.subnets...)
	}
	slices.SortFunc(all, netip.Prefix.Compare)
	return slices.Compact(all), nil
}

// host is the network configuration of this machine at one moment.
type host struct {
	links []*link // those that can hold an address
	macs  []mac   // of all links
	addrs []hostAddr
}

type link struct {
	index   int
	name    string
	mac     mac
	subnets []netip.Prefix
	own     []claim // the permanent addresses
	// The senders of queries, and the default gateways. Each may be zero.
	source4, source6, gateway4, gateway6 netip.Addr
}

// hostAddr is an address in the kernel.
type hostAddr struct {
	prefix   netip.Prefix
	link     int
	floating bool // a Keeper has added it
	usable   bool // duplicate address detection has passed
}

// internalLink matches the names of links that do not lead to other machines, or only by a tunnel.
var internalLink = regexp.MustCompile(`^(docker|podman|cni|flannel|virbr|lxcbr|lxdbr|br-[0-9a-f]{12}$)`)

func readHost() (*host, error) {
	conn, err := dial()
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	links, err := kernel.Dump(conn.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	routes, err := kernel.Dump(func() ([]netlink.Route, error) { return conn.RouteList(nil, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, fmt.Errorf("list routes: %w", err)
	}
	slices.SortStableFunc(routes, func(a, b netlink.Route) int { return a.Priority - b.Priority })
	h := new(host)
	if h.addrs, err = listAddrs(conn); err != nil {
		return nil, err
	}
	for _, l := range links {
		attrs := l.Attrs()
		if attrs.EncapType != "ether" || len(attrs.HardwareAddr) != len(mac{}) {
			continue
		}
		h.macs = append(h.macs, mac(attrs.HardwareAddr))
		const up = unix.IFF_UP | unix.IFF_RUNNING
		if attrs.RawFlags&(up|unix.IFF_NOARP) == up && !internalLink.MatchString(attrs.Name) {
			l := &link{index: attrs.Index, name: attrs.Name, mac: mac(attrs.HardwareAddr)}
			l.addAddrs(h.addrs)
			l.addRoutes(routes)
			h.links = append(h.links, l)
		}
	}
	return h, nil
}

func (l *link) addAddrs(addrs []hostAddr) {
	for _, a := range addrs {
		if a.link != l.index || a.floating || !a.usable {
			continue
		}
		switch addr := a.prefix.Addr(); {
		case addr.Is4() && !l.source4.IsValid():
			l.source4 = addr
		case addr.Is6() && !l.source6.IsLinkLocalUnicast():
			l.source6 = addr
		}
		l.addSubnet(a.prefix)
		l.own = append(l.own, claim{addr: a.prefix.Addr(), mac: l.mac})
	}
}

func (l *link) addSubnet(p netip.Prefix) {
	if p.Addr().IsGlobalUnicast() && !p.IsSingleIP() {
		l.subnets = append(l.subnets, p.Masked())
	}
}

// addRoutes takes the routes in the order of their priority.
func (l *link) addRoutes(routes []netlink.Route) {
	for _, r := range routes {
		dst := kernel.PrefixOf(r.Dst)
		if dst.Bits() > 0 {
			// An address from DHCPv6 is a /128. The router advertises its subnet.
			if r.LinkIndex == l.index && r.Gw == nil && dst.Addr().Is6() && l.source6.IsValid() {
				l.addSubnet(dst)
			}
			continue
		}
		for _, hop := range append(r.MultiPath, &netlink.NexthopInfo{LinkIndex: r.LinkIndex, Gw: r.Gw}) {
			switch gateway := kernel.AddrOf(hop.Gw); {
			case hop.LinkIndex != l.index:
			case gateway.Is4() && !l.gateway4.IsValid():
				l.gateway4 = gateway
			case gateway.Is6() && !l.gateway6.IsValid():
				l.gateway6 = gateway
			}
		}
	}
}

// linkFor returns the link on which the machine can hold an address.
func (h *host) linkFor(addr netip.Addr) (*link, error) {
	if h.isPermanent(addr) {
		return nil, errPermanent
	}
	var best *link
	var subnet netip.Prefix
	for _, l := range h.links {
		for _, s := range l.subnets {
			// An address that is held stays on its link.
			if s.Contains(addr) && (best == nil || h.holds(l, addr) || s.Bits() > subnet.Bits() && !h.holds(best, addr)) {
				best, subnet = l, s
			}
		}
	}
	switch {
	case best == nil:
		return nil, errors.New("no interface that is up is in the subnet of the address")
	case subnet.Bits() < addr.BitLen()-1 && (addr == subnet.Addr() || addr.Is4() && !subnet.Contains(addr.Next())):
		return nil, fmt.Errorf("the address is the network or broadcast address of %s", subnet)
	}
	return best, nil
}

var errPermanent = errors.New("the address is a permanent address of this machine")

// isPermanent reports whether an administrator or another program has configured the address.
func (h *host) isPermanent(addr netip.Addr) bool {
	return slices.ContainsFunc(h.addrs, func(a hostAddr) bool { return a.prefix.Addr() == addr && !a.floating })
}

func (h *host) holds(l *link, addr netip.Addr) bool {
	return slices.ContainsFunc(h.addrs, func(a hostAddr) bool { return a.prefix.Addr() == addr && a.floating && a.link == l.index })
}

// place makes the kernel have a floating address on the link keep, and on no other. keep may be nil.
// If write is true, place adds the address or renews its lifetime.
//
// It reads the addresses again first, so that it never changes one that has just been configured.
func (h *host) place(addr netip.Addr, keep *link, write bool) error {
	conn, err := dial()
	if err != nil {
		return err
	}
	defer conn.Close()
	addrs, err := listAddrs(conn)
	if err != nil {
		return err
	}
	h.addrs = addrs
	single := netip.PrefixFrom(addr, addr.BitLen())
	for i, a := range slices.Backward(addrs) {
		if a.floating && a.prefix == single && (keep == nil || a.link != keep.index) {
			err := conn.AddrDel(nil, &netlink.Addr{IPNet: kernel.IPNet(single), LinkIndex: a.link})
			if err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) && !errors.Is(err, unix.ENODEV) {
				return fmt.Errorf("delete the address: %w", err)
			}
			h.addrs = slices.Delete(h.addrs, i, i+1)
		}
	}
	if !write {
		return nil
	}
	if h.isPermanent(addr) {
		return errPermanent
	}
	// The kernel does not choose the address as a source: in IPv4 because its subnet contains no
	// other host, in IPv6 because its preferred lifetime is 0.
	a := &netlink.Addr{IPNet: kernel.IPNet(single), LinkIndex: keep.index, ValidLft: int(lifetime.Seconds())}
	if addr.Is6() {
		a.Flags = unix.IFA_F_NODAD | unix.IFA_F_NOPREFIXROUTE
	}
	if err := conn.AddrReplace(nil, a); err != nil {
		return fmt.Errorf("add the address to %s: %w", keep.name, err)
	}
	if !h.holds(keep, addr) {
		h.addrs = append(h.addrs, hostAddr{prefix: single, link: keep.index, floating: true})
	}
	return nil
}

func listAddrs(conn *netlink.Handle) ([]hostAddr, error) {
	addrs, err := kernel.Dump(func() ([]netlink.Addr, error) { return conn.AddrList(nil, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	var all []hostAddr
	for _, a := range addrs {
		p := kernel.PrefixOf(a.IPNet)
		// The lifetimes mark a floating address. IFA_PROTO would need Linux 5.18.
		short := a.Flags&unix.IFA_F_PERMANENT == 0 && a.PreferedLft == 0 && uint32(a.ValidLft) <= uint32(lifetime.Seconds())
		all = append(all, hostAddr{prefix: p, link: a.LinkIndex, floating: short && p.IsSingleIP(), usable: a.Flags&unix.IFA_F_TENTATIVE == 0})
	}
	return all, nil
}

func dial() (*netlink.Handle, error) {
	conn, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("open netlink socket: %w", err)
	}
	if err := conn.SetSocketTimeout(5 * time.Second); err != nil {
		conn.Close()
		return nil, fmt.Errorf("set netlink timeout: %w", err)
	}
	return conn, nil
}
