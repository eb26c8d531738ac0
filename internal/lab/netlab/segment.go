//go:build linux

package netlab

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Segment is an Ethernet segment, for tests that need ARP, NDP or IPv6. All methods are safe for
// concurrent use. The kernel forwards the frames:
//
//	eth0 of a host <-- veth --> bridge in the switch <-- veth --> eth0 of another host
//
// The port of a host in the switch has the name of the host.
type Segment struct {
	bridge *Host

	mu    sync.Mutex
	hosts []*Host // guarded by mu
}

const bridgeName = "switch"

// NewSegment returns a segment without hosts.
func NewSegment() (*Segment, error) {
	if os.Geteuid() != 0 {
		return nil, ErrNotRoot
	}
	bridge, err := newNamespace(bridgeName, func() error {
		return netlink.LinkAdd(&netlink.Bridge{LinkAttrs: upLink(bridgeName), MulticastSnooping: new(false)})
	})
	if err != nil {
		return nil, err
	}
	return &Segment{bridge: bridge}, nil
}

// AddHost adds a host with addresses on its interface eth0. The name must be valid for an interface.
// The MAC address of the first host is 02:00:00:00:00:01, and each later host has a greater one.
func (s *Segment) AddHost(name string, addrs ...netip.Prefix) (*Host, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	h, err := newNamespace(name, func() error {
		n := len(s.hosts) + 1
		eth0 := &netlink.Veth{LinkAttrs: upLink("eth0"), PeerName: name, PeerNamespace: netlink.NsFd(s.bridge.ns.Fd())}
		eth0.HardwareAddr = net.HardwareAddr{2, 0, 0, 0, byte(n >> 8), byte(n)}
		if err := netlink.LinkAdd(eth0); err != nil {
			return fmt.Errorf("add veth pair: %w", err)
		}
		for _, p := range addrs {
			ip := &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
			if err := netlink.AddrAdd(eth0, &netlink.Addr{IPNet: ip, Flags: unix.IFA_F_NODAD}); err != nil {
				return fmt.Errorf("add address %s: %w", p, err)
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	if len(addrs) > 0 {
		h.addr = addrs[0].Addr()
	}
	s.hosts = append(s.hosts, h)
	return h, errors.Join(s.SetCut(h, false), s.SetCarrier(h, true))
}

// SetCut drops all frames from and to a host, or ends this. The interface of the host stays up.
func (s *Segment) SetCut(h *Host, cut bool) error {
	return s.changePort(h, func(port netlink.Link) error {
		if cut {
			return netlink.LinkSetNoMaster(port)
		}
		return netlink.LinkSetMaster(port, &netlink.Bridge{LinkAttrs: upLink(bridgeName)})
	})
}

// SetCarrier plugs in or pulls out the cable of a host.
func (s *Segment) SetCarrier(h *Host, carrier bool) error {
	if carrier {
		return s.changePort(h, netlink.LinkSetUp)
	}
	return s.changePort(h, netlink.LinkSetDown)
}

func (s *Segment) changePort(h *Host, change func(netlink.Link) error) error {
	return s.bridge.inside(func() error {
		port, err := netlink.LinkByName(h.name)
		if err == nil {
			err = change(port)
		}
		if err != nil {
			return fmt.Errorf("netlab: port of host %s: %w", h.name, err)
		}
		return nil
	})
}

// Switch returns the namespace of the bridge. Rules of the nftables family bridge apply there.
func (s *Segment) Switch() *Host { return s.bridge }

// Close kills all processes on the hosts, waits for their end and removes the hosts.
func (s *Segment) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, h := range append(s.hosts, s.bridge) {
		h.close()
	}
	s.hosts = nil
}

// newNamespace creates a host that has only its loopback interface, and calls configure inside it.
func newNamespace(name string, configure func() error) (*Host, error) {
	h := &Host{name: name}
	err := onThread(func() (err error) {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("new network namespace: %w", err)
		}
		if h.ns, err = os.Open("/proc/thread-self/ns/net"); err != nil {
			return err
		}
		if err := netlink.LinkSetUp(&netlink.Device{LinkAttrs: upLink("lo")}); err != nil {
			return fmt.Errorf("set lo up: %w", err)
		}
		return configure()
	})
	if err != nil {
		h.close()
		return nil, fmt.Errorf("netlab: host %s: %w", name, err)
	}
	return h, nil
}

func upLink(name string) netlink.LinkAttrs {
	attrs := netlink.NewLinkAttrs()
	attrs.Name, attrs.Flags = name, net.FlagUp
	return attrs
}
