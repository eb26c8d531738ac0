//go:build linux

package netcheck

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/strakeproject/strake/internal/net/tunnel"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/schedule/internal/machine/firewall"
)

// Probe tests whether the overlay network carries packets. The zero value is ready, and finds nothing
// until the host has its subnet. Its methods are safe for concurrent use.
type Probe struct{ synced atomic.Pointer[topology] }

// topology is the input and the result of the last Sync.
type topology struct {
	network   overlay.NetworkConfig
	tunnel    tunnel.Tunnel
	own       overlay.Lease
	peers     []overlay.Lease
	deviceMTU int // 0 after a failure
}

func newTopology(network overlay.NetworkConfig, own overlay.Lease, peers []overlay.Lease, deviceMTU int) *topology {
	return &topology{network, tunnel.Of(network.BackendType, network.BackendOptions), own, slices.Clone(peers), deviceMTU}
}

// Observe returns a backend that tells the Probe the subnets of each Sync.
func (p *Probe) Observe(network overlay.NetworkConfig, backend overlay.Backend) overlay.Backend {
	return observedBackend{Backend: backend, network: network, probe: p}
}

type observedBackend struct {
	overlay.Backend
	network overlay.NetworkConfig
	probe   *Probe
}

func (b observedBackend) Sync(ctx context.Context, own overlay.Lease, peers []overlay.Lease) (int, error) {
	mtu, err := b.Backend.Sync(ctx, own, peers)
	b.probe.synced.Store(newTopology(b.network, own, peers, mtu))
	return mtu, err
}

// Flows returns the connections that the firewall of this host must admit, for [firewall.Check]. Those of
// containers count only while the subnet has a bridge.
func (p *Probe) Flows() (flows []firewall.Flow) {
	t := p.synced.Load()
	if t == nil {
		return nil
	}
	gateway, all, port := t.own.Subnet.Addr().Next(), t.network.Network, t.tunnel.Port
	local, bridge := gateway.Next(), interfaceWith(gateway)
	if strings.HasPrefix(bridge, "podman") { // its DNS server listens on the bridge
		flows = append(flows, firewall.Flow{From: local, To: gateway, UDP: true, Port: 53, Allow: all})
	}
	for i, peer := range t.peers {
		tunnel := firewall.Flow{From: peer.Attributes.PublicIP, To: t.own.Attributes.PublicIP, UDP: true, Port: port}
		if t.network.BackendType != "wireguard" { // the other backends trust each sender
			tunnel.Allow = netip.PrefixFrom(tunnel.From, 32)
		}
		if port != 0 {
			flows = append(flows, tunnel)
		}
		if remote := peer.Subnet.Addr().Next().Next(); bridge != "" && i == 0 {
			flows = append(flows, firewall.Flow{From: remote, To: local, Allow: all}, firewall.Flow{From: local, To: remote, Allow: all})
		}
	}
	return flows
}

// interfaceWith returns the name of the interface that has an IPv4 address, or "".
func interfaceWith(addr netip.Addr) string {
	all, _ := netlink.AddrList(nil, netlink.FAMILY_V4) // after an error there is none
	for _, a := range all {
		if a.IP.Equal(addr.AsSlice()) {
			return a.Label
		}
	}
	return ""
}

// Unreachable returns the public addresses of the peers that are up, but do not answer through the tunnel.
// A peer is up if it accepts connections on a TCP port. Through the tunnel, this port or a ping may
// answer. The call takes up to 15 seconds. The backend host-gw has no tunnel, and the result is empty.
func (p *Probe) Unreachable(ctx context.Context, port uint16) []netip.Addr {
	t := p.synced.Load()
	if t == nil || t.tunnel.Port == 0 {
		return nil
	}
	dialer := net.Dialer{Timeout: time.Second}
	dial := func(addr netip.Addr) error {
		conn, err := dialer.DialContext(ctx, "tcp", netip.AddrPortFrom(addr, port).String())
		if err != nil {
			return err
		}
		return conn.Close()
	}
	answers := func(device netip.Addr) bool {
		if tunnel.Ping(device) {
			return true
		}
		err := dial(device)
		return err == nil || errors.Is(err, syscall.ECONNREFUSED) // the peer may listen only at its public address
	}
	silent := make([]netip.Addr, len(t.peers))
	var probes sync.WaitGroup
	for i, peer := range t.peers {
		probes.Go(func() {
			for range 4 { // WireGuard repeats a lost handshake after 5 seconds
				if answers(peer.Subnet.Addr()) || dial(peer.Attributes.PublicIP) != nil {
					return
				}
			}
			silent[i] = peer.Attributes.PublicIP
		})
	}
	probes.Wait()
	slices.SortFunc(silent, netip.Addr.Compare)
	return slices.DeleteFunc(silent, func(a netip.Addr) bool { return !a.IsValid() })
}

// MTU returns the MTU that the tunnel assumes for the network below it, or 0 without a tunnel.
func (p *Probe) MTU() int {
	t := p.synced.Load()
	if t == nil || t.tunnel.Port == 0 || t.deviceMTU == 0 {
		return 0
	}
	return t.deviceMTU + t.tunnel.Overhead
}

// Narrow finds the peers that answer small pings through the tunnel, but no full ones. It returns their public
// addresses, each with the largest value of the backend's key MTU that works. The call takes up to 6 seconds.
//
// TCP adapts to a peer with a smaller MTU. So after a lost ping, Narrow asks peerMTU for the [Probe.MTU] of that
// peer, which is 0 if it is unknown.
func (p *Probe) Narrow(ctx context.Context, peerMTU func(netip.Addr) int) map[netip.Addr]int {
	own := p.MTU()
	if own == 0 {
		return nil
	}
	t := p.synced.Load()
	largest := make([]int, len(t.peers))
	var probes sync.WaitGroup
	for i, peer := range t.peers {
		probes.Go(func() {
			device := peer.Subnet.Addr()
			if !t.tunnel.Carries(device, own) && tunnel.Ping(device) {
				full := min(own, cmp.Or(peerMTU(peer.Attributes.PublicIP), own))
				largest[i] = t.tunnel.Narrow(ctx, device, full)
			}
		})
	}
	probes.Wait()
	narrow := map[netip.Addr]int{}
	for i, peer := range t.peers {
		if largest[i] > 0 {
			narrow[peer.Attributes.PublicIP] = largest[i]
		}
	}
	return narrow
}
