//go:build linux

// Package kernel keeps the device, routes, neighbors and forwarding entries of a backend in the kernel.
// It also has the parts that all writers of routes and nftables rules share.
package kernel

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Protocol marks the routes of this package in the kernel. "ip route" shows it as proto 141.
const Protocol = 141

// MAC is a hardware address.
type MAC [6]byte

// String returns "c6:5b:5d:58:9c:a8".
func (m MAC) String() string { return net.HardwareAddr(m[:]).String() }

// Route is the value of an element of Entries.Routes.
type Route struct {
	Link    int        // index of the interface
	Gateway netip.Addr // invalid if the destination is on the link
	// OnLink makes the kernel accept a gateway outside the subnets of the interface.
	OnLink bool
}

// Entries are what a backend needs in the kernel.
type Entries struct {
	// Subnets belong to this host. The device gets the first address of each.
	Subnets []netip.Prefix
	// Routes are keyed by their destination.
	Routes map[netip.Prefix]Route
	// Neighbors are the hardware addresses of IP addresses on the device.
	Neighbors map[netip.Addr]MAC
	// Forwards are the hosts to which a VXLAN device sends packets for a hardware address.
	Forwards map[MAC]netip.Addr
}

// NewEntries returns Entries with empty maps.
func NewEntries() Entries {
	return Entries{Routes: map[netip.Prefix]Route{}, Neighbors: map[netip.Addr]MAC{}, Forwards: map[MAC]netip.Addr{}}
}

// Device describes the device of a backend.
type Device struct {
	MTU int
	// Matches reports whether an existing device has the right kind and settings. Such a device
	// stays, so that traffic continues during a restart.
	Matches func(netlink.Link) bool
	Create  func() error
}

// Table makes the kernel match Entries. Prepare reads the actual entries, and Apply writes the
// differences. It is owned by one goroutine.
type Table struct {
	// Name is the name of the device, or empty if the backend has none. It is immutable.
	Name string
	// Link is the device as Prepare has found it.
	Link netlink.LinkAttrs

	networks []netip.Prefix // contain all routes and addresses of this table
	lock     net.Listener   // held while this table owns the device; nil before Prepare
	watcher  *Watcher
	index    atomic.Uint32 // Link.Index, for the goroutine of watcher

	// The entries in the kernel, as of the last Prepare and Apply.
	addrs  map[netip.Prefix]bool
	actual Entries
	// foreign has the routes of other programs into the networks, as of the last Prepare.
	foreign map[netip.Prefix]Route
}

// NewTable returns a Table for the routes into the given networks. It does not change the host.
func NewTable(networks []netip.Prefix, device string) *Table {
	return &Table{Name: device, networks: networks, watcher: NewWatcher()}
}

// lockPrefix begins the names of the abstract sockets that serve as locks. Such a name is unique in
// the network namespace, and the kernel frees it when the process ends.
const lockPrefix = "@strake-overlay/"

// Prepare creates or repairs the device, and reads the entries from the kernel.
func (t *Table) Prepare(d Device) (err error) {
	if t.lock == nil {
		owned := t.Name
		if owned == "" {
			owned = t.networks[0].String()
		}
		if t.lock, err = net.Listen("unix", lockPrefix+owned); err != nil {
			return fmt.Errorf("another network uses %s: each needs its own addresses, and its own VNI or port", owned)
		}
		const groups = unix.RTMGRP_LINK | unix.RTMGRP_NEIGH |
			unix.RTMGRP_IPV4_IFADDR | unix.RTMGRP_IPV4_ROUTE | unix.RTMGRP_IPV6_IFADDR | unix.RTMGRP_IPV6_ROUTE
		if err := t.watcher.Subscribe(unix.NETLINK_ROUTE, groups, t.isRelevant); err != nil {
			return err
		}
	}
	if t.Name != "" {
		if err := t.prepareDevice(d); err != nil {
			return fmt.Errorf("device %s: %w", t.Name, err)
		}
	}
	return t.read()
}

// isRelevant reports whether a message of the kernel can mean that the entries need a repair.
func (t *Table) isRelevant(kind uint16, data []byte) bool {
	switch kind {
	case unix.RTM_NEWNEIGH:
		return false
	case unix.RTM_DELNEIGH:
		return binary.NativeEndian.Uint32(data[4:]) == t.index.Load() // ndm_ifindex
	case unix.RTM_NEWROUTE:
		return data[5] != Protocol // rtm_protocol
	}
	return true
}

func (t *Table) prepareDevice(d Device) error {
	link, err := netlink.LinkByName(t.Name)
	_, create := errors.AsType[netlink.LinkNotFoundError](err)
	if err == nil && !d.Matches(link) {
		if err := netlink.LinkDel(link); err != nil {
			return err
		}
		create = true
	}
	if create {
		if err := d.Create(); err != nil {
			return err
		}
		// Without this, the host could get an IPv6 route from containers.
		_ = os.WriteFile("/proc/sys/net/ipv6/conf/"+t.Name+"/accept_ra", []byte("0"), 0o644) // fails without IPv6
		link, err = netlink.LinkByName(t.Name)
	}
	if err != nil {
		return err
	}
	t.Link = *link.Attrs()
	t.index.Store(uint32(t.Link.Index))
	if t.Link.MTU != d.MTU {
		if err := netlink.LinkSetMTU(link, d.MTU); err != nil {
			return fmt.Errorf("set MTU %d: %w", d.MTU, err)
		}
		t.Link.MTU = d.MTU
	}
	if t.Link.Flags&net.FlagUp == 0 {
		return netlink.LinkSetUp(link)
	}
	return nil
}

func (t *Table) read() error {
	t.addrs = map[netip.Prefix]bool{}
	held := t.actual.Routes
	t.actual = NewEntries()
	if err := t.readRoutes(held); err != nil {
		return err
	}
	if t.Name == "" {
		return nil
	}
	addrs, err := Dump(func() ([]netlink.Addr, error) { return netlink.AddrList(t.device(), netlink.FAMILY_ALL) })
	if err != nil {
		return fmt.Errorf("list addresses: %w", err)
	}
	for _, a := range addrs {
		// A single address outside the networks is from a former config. It would be the source of packets to the peers.
		if p := PrefixOf(a.IPNet); t.contains(p) || p.IsSingleIP() {
			t.addrs[p] = true
		}
	}
	for _, family := range []int{unix.AF_UNSPEC, unix.AF_BRIDGE} {
		neighbors, err := Dump(func() ([]netlink.Neigh, error) { return netlink.NeighList(t.Link.Index, family) })
		if err != nil {
			return fmt.Errorf("list neighbors: %w", err)
		}
		for _, n := range neighbors {
			switch {
			case n.State&netlink.NUD_PERMANENT == 0 || len(n.HardwareAddr) != 6 || n.IP == nil:
			case family == unix.AF_BRIDGE:
				t.actual.Forwards[MAC(n.HardwareAddr)] = AddrOf(n.IP)
			default:
				t.actual.Neighbors[AddrOf(n.IP)] = MAC(n.HardwareAddr)
			}
		}
	}
	return nil
}

func (t *Table) device() netlink.Link { return &netlink.Device{LinkAttrs: t.Link} }

func (t *Table) contains(p netip.Prefix) bool {
	return slices.ContainsFunc(t.networks, func(n netip.Prefix) bool { return n.Contains(p.Addr()) })
}

// Apply makes the kernel match want. If it fails for one entry, it continues with the others, and the
// next Apply tries the entry again. It fails for a route whose destination has a foreign route.
func (t *Table) Apply(want Entries) error {
	addrs := map[netip.Prefix]bool{}
	for _, s := range want.Subnets {
		addrs[netip.PrefixFrom(s.Addr(), s.Addr().BitLen())] = true
	}
	link := linkIndex(t.Link.Index)
	newAddrs, oldAddrs := diff(t.addrs, addrs, unix.RTM_NEWADDR, link.encodeAddr, link.encodeAddr)
	newNeighbors, oldNeighbors := diff(t.actual.Neighbors, want.Neighbors, unix.RTM_NEWNEIGH, link.encodeNeighbor, link.encodeNeighbor)
	newForwards, oldForwards := diff(t.actual.Forwards, want.Forwards, unix.RTM_NEWNEIGH, link.encodeForward, link.encodeForward)
	newRoutes, oldRoutes := diff(t.actual.Routes, want.Routes, unix.RTM_NEWROUTE, encodeRoute, encodeOldRoute)
	newRoutes, conflict := t.spareForeign(newRoutes, want.Routes)
	// Routes come last and leave first, so that no packet finds a route without its neighbor. A device
	// loses its routes with its last address, so the new address comes before the old one leaves.
	err := send(slices.Concat(newAddrs, oldAddrs, oldRoutes, oldNeighbors, oldForwards, newNeighbors, newForwards, newRoutes))
	return errors.Join(conflict, err)
}

// ApplyTunnel gives the device its addresses, and routes the whole networks into it.
func (t *Table) ApplyTunnel(subnets []netip.Prefix) error {
	routes := map[netip.Prefix]Route{}
	for _, n := range t.networks {
		routes[n] = Route{Link: t.Link.Index}
	}
	return t.Apply(Entries{Subnets: subnets, Routes: routes})
}

// Changed returns a channel that receives a value after changes of the host's network.
func (t *Table) Changed() <-chan struct{} { return t.watcher.Changed() }

// Remove removes the entries and the device.
func (t *Table) Remove() error {
	err := t.Apply(Entries{})
	if t.Name != "" {
		err = errors.Join(err, netlink.LinkDel(t.device()))
	}
	return err
}

// Close releases the device. The device and the entries stay.
func (t *Table) Close() error {
	t.watcher.Close()
	if t.lock == nil {
		return nil
	}
	return t.lock.Close()
}

// ErrRunning means that a table is open.
var ErrRunning = errors.New("a network is still running on this host: stop it first")

// RemoveAll removes the devices and routes of all tables, or fails with ErrRunning.
func RemoveAll() error {
	sockets, err := os.ReadFile("/proc/net/unix")
	if err != nil {
		return err
	}
	if strings.Contains(string(sockets), lockPrefix) {
		return ErrRunning
	}
	links, err := Dump(netlink.LinkList)
	errs := []error{err}
	for _, l := range links {
		if IsOverlayDevice(l) {
			errs = append(errs, netlink.LinkDel(l))
		}
	}
	routes, err := listRoutes()
	for _, r := range routes {
		if r.Protocol == Protocol {
			errs = append(errs, netlink.RouteDel(&r))
		}
	}
	return errors.Join(append(errs, err)...)
}

// SetBlackhole adds or removes a route that drops packets to a network. All other routes have
// precedence, except those to larger networks, such as the default route.
func SetBlackhole(network netip.Prefix, exists bool) error {
	route := &netlink.Route{Dst: IPNet(network), Type: unix.RTN_BLACKHOLE, Protocol: Protocol, Priority: 65535}
	if exists {
		return netlink.RouteReplace(route)
	}
	if err := netlink.RouteDel(route); !isGone(err) {
		return err
	}
	return nil
}

// Dump calls a function of package netlink that returns a list. It retries if the list has changed
// meanwhile.
func Dump[T any](list func() ([]T, error)) (all []T, err error) {
	for range 10 {
		if all, err = list(); !errors.Is(err, netlink.ErrDumpInterrupted) {
			break
		}
	}
	return all, err
}

func listRoutes() ([]netlink.Route, error) {
	routes, err := Dump(func() ([]netlink.Route, error) { return netlink.RouteList(nil, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, fmt.Errorf("list routes: %w", err)
	}
	return routes, nil
}

// AddrOf converts an address of package net. It returns the zero Addr for nil.
func AddrOf(ip net.IP) netip.Addr {
	a, _ := netip.AddrFromSlice(ip)
	return a.Unmap()
}

// PrefixOf is the reverse of IPNet.
func PrefixOf(n *net.IPNet) netip.Prefix {
	if n == nil {
		return netip.Prefix{}
	}
	bits, _ := n.Mask.Size()
	return netip.PrefixFrom(AddrOf(n.IP), bits)
}

// IPNet converts a prefix for libraries that use package net.
func IPNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}
