//go:build linux

package balance

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/net/kernel"
	"github.com/strakeproject/strake/internal/net/netns"
)

// host describes this machine, as of the last inspection that has succeeded.
type host struct {
	addrs     []netip.Prefix
	listeners []netip.AddrPort
	bridges   []string // of Docker's own networks; only while a port has AllowFrom
}

// dockerBridge is exact, because an uplink can have a name such as br-lan.
var dockerBridge = regexp.MustCompile(`^br-[0-9a-f]{12}$`)

func (h *host) findBridges(ports []Port) error {
	h.bridges = nil
	if !slices.ContainsFunc(ports, func(p Port) bool { return len(p.AllowFrom) > 0 }) {
		return nil
	}
	links, err := net.Interfaces()
	for _, link := range links {
		if dockerBridge.MatchString(link.Name) {
			h.bridges = append(h.bridges, link.Name)
		}
	}
	return wrap("list interfaces", err)
}

func (h *host) inspect(ctx context.Context) error {
	all, err := net.InterfaceAddrs()
	if err != nil {
		return fmt.Errorf("list addresses: %w", err)
	}
	h.addrs = nil
	for _, a := range all {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			h.addrs = append(h.addrs, p)
		}
	}
	listeners, err := netns.Host.Listeners(ctx)
	if err != nil && !errors.Is(err, unix.ENOENT) { // a kernel without tcp_diag can still balance
		return err
	}
	h.listeners = listeners
	return nil
}

// hasFixed reports whether this machine has addr with a subnet. A floating address has none.
func (h *host) hasFixed(addr netip.Addr) bool {
	return slices.ContainsFunc(h.addrs, func(p netip.Prefix) bool { return p.Addr() == addr && !p.IsSingleIP() })
}

// listens reports whether a balanced port would take the clients of a local program. A program that listens
// on all addresses loses nothing to a floating address.
func (h *host) listens(addr netip.Addr, port uint16) bool {
	return slices.ContainsFunc(h.listeners, func(l netip.AddrPort) bool {
		return l.Port() == port && (l.Addr() == addr || !addr.IsValid() && !l.Addr().IsLoopback())
	})
}

// localTarget describes the address to which another program translates a published port.
func (h *host) localTarget(to netip.AddrPort) target {
	var subnet netip.Prefix
	for _, p := range h.addrs {
		if p.Addr() == to.Addr() {
			return target{addr: to}
		}
		if p.Contains(to.Addr()) && p.Bits() > subnet.Bits() {
			subnet = p.Masked()
		}
	}
	if !subnet.IsValid() {
		subnet = single(to.Addr())
	}
	return target{addr: to, forwarded: true, subnet: subnet}
}

// enableHairpin lets a container reach itself through a balanced port. With br_netfilter, the bridge must
// send such a packet back through the port on which it came. The result is false while the bridge does
// not know the container.
func enableHairpin(container netip.Addr) (done bool, _ error) {
	routes, err := netlink.RouteGet(container.AsSlice())
	if err != nil || len(routes) == 0 {
		return false, wrap("find the route to the container", err)
	}
	bridge, err := netlink.LinkByIndex(routes[0].LinkIndex)
	if err != nil {
		return false, wrap("find the bridge", err)
	}
	if bridge.Type() != "bridge" || routes[0].Gw != nil {
		return true, nil
	}
	neighbors, err := netlink.NeighList(routes[0].LinkIndex, int(familyOf(container).id))
	i := slices.IndexFunc(neighbors, func(n netlink.Neigh) bool { return n.IP.Equal(container.AsSlice()) })
	if i < 0 {
		return false, wrap("list the neighbors", err)
	}
	entries, err := netlink.NeighList(0, unix.AF_BRIDGE)
	for _, e := range entries {
		if e.MasterIndex == routes[0].LinkIndex && bytes.Equal(e.HardwareAddr, neighbors[i].HardwareAddr) {
			err := kernel.SetHairpin(e.LinkIndex)
			return err == nil, wrap("set hairpin mode", err)
		}
	}
	return false, wrap("list the bridge ports", err)
}

// neighbor checks that addr is another machine on a segment of this one. It turns a zone into an index.
func neighbor(addr netip.Addr) (netip.Addr, error) {
	if zone := addr.Zone(); zone != "" || addr.Is6() && addr.IsLinkLocalUnicast() {
		link, err := net.InterfaceByName(zone)
		if index, notNumber := strconv.Atoi(zone); err != nil && notNumber == nil {
			link, err = net.InterfaceByIndex(index)
		}
		if err != nil {
			return addr, fmt.Errorf("zone %q: %w", zone, err)
		}
		return addr.WithZone(strconv.Itoa(link.Index)), nil
	}
	routes, err := netlink.RouteGet(addr.AsSlice())
	if err != nil {
		return addr, fmt.Errorf("find the route to the old holder: %w", err)
	}
	if len(routes) == 0 || routes[0].Gw != nil || routes[0].Type != unix.RTN_UNICAST {
		return addr, errors.New("the old holder is not another machine on the same network segment")
	}
	return addr, nil
}

// enableForwarding turns on IP forwarding for the families in which the plan needs it.
func enableForwarding(p plan) error {
	const switch4, switch6 = "/proc/sys/net/ipv4/ip_forward", "/proc/sys/net/ipv6/conf/all/forwarding"
	var err error
	if p.forwards(ipv4) {
		err = replaceSysctl(switch4, "0", "1")
	}
	if p.forwards(ipv6) && hasSysctl(switch6, "0") {
		// With forwarding, the kernel ignores router advertisements unless accept_ra is 2. The machine
		// would lose its default route.
		paths, failed := filepath.Glob("/proc/sys/net/ipv6/conf/*/accept_ra")
		for _, path := range paths {
			if err := replaceSysctl(path, "1", "2"); !errors.Is(err, fs.ErrNotExist) { // interfaces come and go
				failed = errors.Join(failed, err)
			}
		}
		if failed == nil {
			failed = replaceSysctl(switch6, "0", "1")
		}
		err = errors.Join(err, failed)
	}
	return wrap("enable IP forwarding", err)
}

func hasSysctl(path, value string) bool {
	actual, err := os.ReadFile(path)
	return err == nil && string(bytes.TrimSpace(actual)) == value
}

// replaceSysctl writes the value to if the setting has the value from.
func replaceSysctl(path, from, to string) error {
	if !hasSysctl(path, from) {
		return nil
	}
	return os.WriteFile(path, []byte(to), 0o644)
}

// wrap adds the operation to an error, and keeps nil.
func wrap(operation string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", operation, err)
}
