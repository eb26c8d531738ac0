//go:build linux

package dataplane

import (
	"cmp"
	"context"
	"encoding/json"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/firewall"
)

// Probe tests whether the network of a Config carries packets. The zero value is ready, and finds nothing
// until the host has its subnet. Its methods are safe for concurrent use.
type Probe struct{ synced atomic.Pointer[topology] }

// topology is the input of the last Sync.
type topology struct {
	network overlay.NetworkConfig
	own     overlay.Lease
	peers   []overlay.Lease
}

// tunnelPort returns the UDP port of the backend, or 0 if it has no tunnel.
func (t *topology) tunnelPort() uint16 {
	var options struct{ Port, ListenPort uint16 }
	_ = json.Unmarshal(t.network.BackendOptions, &options) // the backend has checked them
	return map[string]uint16{
		"wireguard": cmp.Or(options.ListenPort, 51820), "vxlan": cmp.Or(options.Port, 8472), "udp": cmp.Or(options.Port, 8285),
	}[t.network.BackendType]
}

// Flows returns the connections that the firewall of this host must admit, for [firewall.Check]. Those of
// containers count only while the subnet has a bridge.
func (p *Probe) Flows() (flows []firewall.Flow) {
	t := p.synced.Load()
	if t == nil {
		return nil
	}
	gateway, all, port := t.own.Subnet.Addr().Next(), t.network.Network, t.tunnelPort()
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
	if t == nil || t.tunnelPort() == 0 {
		return nil
	}
	dialer := net.Dialer{Timeout: time.Second}
	accepts := func(addr netip.Addr) bool {
		conn, err := dialer.DialContext(ctx, "tcp", netip.AddrPortFrom(addr, port).String())
		return err == nil && conn.Close() == nil
	}
	silent := make([]netip.Addr, len(t.peers))
	var probes sync.WaitGroup
	for i, peer := range t.peers {
		probes.Go(func() {
			for range 4 { // WireGuard repeats a lost handshake after 5 seconds
				if device := peer.Subnet.Addr(); ping(device) || accepts(device) || !accepts(peer.Attributes.PublicIP) {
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

// ping reports whether an IPv4 address answers an echo request within a second.
func ping(addr netip.Addr) bool {
	conn, err := net.DialIP("ip4:1", nil, &net.IPAddr{IP: addr.AsSlice()})
	if err != nil {
		return false
	}
	defer conn.Close()
	const echoRequest, echoReply = 8, 0
	message := append(make([]byte, 0, 128), echoRequest, 0, 0xf7, 0xff, 0, 0, 0, 0) // type, code, checksum, ID, sequence
	if err = conn.SetDeadline(time.Now().Add(time.Second)); err == nil {
		_, err = conn.Write(message)
	}
	for err == nil && message[0] != echoReply {
		_, _, err = conn.ReadFrom(message[:cap(message)])
	}
	return err == nil
}
