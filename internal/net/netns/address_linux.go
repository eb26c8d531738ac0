package netns

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/net/kernel"
)

// Interface returns the name of the interface whose subnet contains an address, and its own addresses with the
// lengths of their subnets. These leave out the link-local ones.
func (n Namespace) Interface(neighbor netip.Addr) (name string, own []netip.Prefix, err error) {
	err = n.Do(func() error {
		link, _, err := linkFor(neighbor)
		if err != nil {
			return err
		}
		name = link.Attrs().Name
		addrs, err := kernel.Dump(func() ([]netlink.Addr, error) { return netlink.AddrList(link, netlink.FAMILY_ALL) })
		for _, a := range addrs {
			if a.IP.IsGlobalUnicast() {
				bits, _ := a.Mask.Size()
				own = append(own, netip.PrefixFrom(kernel.AddrOf(a.IP), bits))
			}
		}
		return err
	})
	return name, own, err
}

// AddAddress gives a further address to the interface with its subnet, and announces it. New connections to that
// subnet come from this address, and so do the replies of a UDP server.
func (n Namespace) AddAddress(addr netip.Addr) error {
	return n.Do(func() error {
		link, subnet, err := linkFor(addr)
		if err != nil {
			return err
		}
		further := &netlink.Addr{IPNet: &net.IPNet{IP: addr.AsSlice(), Mask: subnet.Mask}, Flags: unix.IFA_F_NODAD}
		if err := netlink.AddrReplace(link, further); err != nil {
			return fmt.Errorf("add the address %s: %w", addr, err)
		}
		route := &netlink.Route{LinkIndex: link.Attrs().Index, Dst: subnet, Src: addr.AsSlice(), Scope: netlink.SCOPE_LINK, Priority: routeMetric(addr)}
		if err := netlink.RouteReplace(route); err != nil {
			return fmt.Errorf("prefer the address %s: %w", addr, err)
		}
		return announce(link)
	})
}

// routeMetric returns the metric that the kernel gives to the route of an address's subnet.
func routeMetric(addr netip.Addr) int {
	if addr.Is6() {
		return 256
	}
	return 0
}

// Announce tells the neighbors which hardware address an address has now.
func (n Namespace) Announce(addr netip.Addr) error {
	return n.Do(func() error {
		link, _, err := linkFor(addr)
		if err != nil {
			return err
		}
		return announce(link)
	})
}

// announce sets the hardware address that a link has. The kernel then announces all addresses of the link.
func announce(link netlink.Link) error {
	name := link.Attrs().Name
	errV4 := os.WriteFile("/proc/sys/net/ipv4/conf/"+name+"/arp_notify", []byte("1"), 0o644)
	errV6 := os.WriteFile("/proc/sys/net/ipv6/conf/"+name+"/ndisc_notify", []byte("1"), 0o644)
	if errors.Is(errV6, os.ErrNotExist) { // the kernel has no IPv6
		errV6 = nil
	}
	if err := errors.Join(errV4, errV6, netlink.LinkSetHardwareAddr(link, link.Attrs().HardwareAddr)); err != nil {
		return fmt.Errorf("announce the addresses of %s: %w", name, err)
	}
	return nil
}

// linkFor returns the link of the present namespace whose subnet contains an address.
func linkFor(addr netip.Addr) (_ netlink.Link, subnet *net.IPNet, _ error) {
	addrs, err := kernel.Dump(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, nil, fmt.Errorf("list addresses: %w", err)
	}
	i := slices.IndexFunc(addrs, func(a netlink.Addr) bool { return a.Contains(addr.AsSlice()) })
	if i < 0 {
		return nil, nil, fmt.Errorf("no interface is in the subnet of %s", addr)
	}
	link, err := netlink.LinkByIndex(addrs[i].LinkIndex)
	return link, &net.IPNet{IP: addrs[i].IP.Mask(addrs[i].Mask), Mask: addrs[i].Mask}, err
}
