//go:build linux

// Package vxlan implements the backend "vxlan": the kernel sends packets to other hosts in UDP. It
// works across routers and is nearly as fast as the network below it.
//
//	network, err := overlay.New(overlay.Config{
//		Store:    store,
//		PublicIP: netip.MustParseAddr("192.0.2.1"),
//		Backend: func(network overlay.NetworkConfig) (overlay.Backend, error) {
//			return vxlan.New(vxlan.Config{Network: network})
//		},
//	})
//	if err != nil {
//		log.Fatal(err)
//	}
//	err = network.Run(ctx)
//
// This needs the capability CAP_NET_ADMIN, and UDP port 8472 between the hosts. It writes no firewall rule. For
// containers that reach the Internet, use package dataplane, which adds these rules.
package vxlan

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"

	"github.com/strakeproject/strake/internal/net/kernel"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/underlay"
)

// Config configures a Backend.
type Config struct {
	// Network is the config of the network. Required. Its Backend object can have these fields:
	//
	//	VNI            number of the VXLAN, up to 9999999. Default: 1.
	//	Port           UDP port. Default: 8472.
	//	GBP            carry the group policy of packets. Default: false.
	//	DirectRouting  use plain routes to hosts in the same subnet of the underlay. Default: false.
	//	MTU            MTU of the underlay in bytes. Default: the MTU of the interface.
	Network overlay.NetworkConfig
	// Interface returns the interface to the other hosts. Default:
	// the one with overlay.Config.PublicIP, or else that of the default route.
	Interface func() (underlay.Interface, error)
}

// options are the fields of the Backend object.
type options struct {
	VNI           int
	Port          uint16
	GBP           bool
	DirectRouting bool
	MTU           uint16
}

const (
	defaultPort = 8472      // of the kernel; the standard port is 4789
	maxVNI      = 9_999_999 // the name of a device has at most 15 characters
	overhead    = 50        // bytes: Ethernet, IPv4, UDP and VXLAN headers
)

// Backend implements [overlay.Backend]. Each peer has three entries in the kernel:
//
//	route       10.1.80.0/24 via 10.1.80.0 dev flannel.1 onlink
//	neighbor    10.1.80.0 has the hardware address of the peer's device
//	forwarding  this hardware address is at the peer's public IP
//
// IPv6 uses the same device, so the network between the hosts needs only IPv4.
type Backend struct {
	cfg     Config
	options options
	table   *kernel.Table
	link    underlay.Interface // as Prepare has found it
	want    kernel.Entries     // memory that each Sync reuses
	// The caches save each Sync from decoding all leases again. Prepare clears them.
	macs   map[string]kernel.MAC // by BackendData
	direct map[netip.Addr]bool   // by public IP
}

var _ overlay.Backend = (*Backend)(nil)

// New returns a Backend. It checks the config, but does not change the host.
func New(cfg Config) (*Backend, error) {
	o := options{VNI: 1}
	if len(cfg.Network.BackendOptions) > 0 {
		if err := json.Unmarshal(cfg.Network.BackendOptions, &o); err != nil {
			return nil, fmt.Errorf("error decoding VXLAN backend config: %w", err)
		}
	}
	if o.VNI < 0 || o.VNI > maxVNI {
		return nil, fmt.Errorf("VNI %d is not a number from 0 to %d", o.VNI, maxVNI)
	}
	o.Port = cmp.Or(o.Port, defaultPort)
	if cfg.Interface == nil {
		cfg.Interface = underlay.Follow(underlay.Options{PublicIP: cfg.Network.PublicIP})
	}
	return &Backend{cfg: cfg, options: o, want: kernel.NewEntries(), table: kernel.NewTable(cfg.Network.Networks(), fmt.Sprint("flannel.", o.VNI))}, nil
}

// data is the BackendData of a lease.
type data struct {
	VtepMAC string
}

// Prepare implements [overlay.Backend]. It fails if another process uses a VXLAN with the same VNI.
func (b *Backend) Prepare(context.Context) (overlay.Publication, error) {
	link, err := b.cfg.Interface()
	if err != nil {
		return overlay.Publication{}, err
	}
	link.PublicIP = cmp.Or(b.cfg.Network.PublicIP, link.PublicIP)
	b.link, b.macs, b.direct = link, map[string]kernel.MAC{}, map[netip.Addr]bool{}
	want := &netlink.Vxlan{
		LinkAttrs: netlink.LinkAttrs{Name: b.table.Name, HardwareAddr: b.hardwareAddr(), TxQLen: -1},
		VxlanId:   b.options.VNI, VtepDevIndex: link.Index, SrcAddr: link.Addr.AsSlice(), Port: int(b.options.Port), GBP: b.options.GBP,
	}
	err = b.table.Prepare(kernel.Device{
		MTU:    cmp.Or(int(b.options.MTU), link.MTU) - overhead,
		Create: func() error { return netlink.LinkAdd(want) },
		Matches: func(l netlink.Link) bool {
			v, ok := l.(*netlink.Vxlan)
			return ok && v.VxlanId == want.VxlanId && v.VtepDevIndex == want.VtepDevIndex && v.SrcAddr.Equal(want.SrcAddr) &&
				v.Port == want.Port && v.GBP == want.GBP && !v.Learning
		},
	})
	if err != nil {
		return overlay.Publication{}, err
	}
	text, err := json.Marshal(data{VtepMAC: b.table.Link.HardwareAddr.String()})
	return overlay.Publication{PublicIP: link.PublicIP, BackendType: "vxlan", BackendData: text}, err
}

// hardwareAddr returns the address of a new device. It is the same each time, so that other hosts
// need no new data if the device is created again.
func (b *Backend) hardwareAddr() net.HardwareAddr {
	sum := sha256.Sum256(binary.BigEndian.AppendUint32(b.link.PublicIP.AsSlice(), uint32(b.options.VNI)))
	mac := net.HardwareAddr(sum[:6])
	mac[0] = mac[0]&^1 | 2 // a locally administered address of one device
	return mac
}

// Sync implements [overlay.Backend].
func (b *Backend) Sync(_ context.Context, own overlay.Lease, peers []overlay.Lease) (int, error) {
	want := b.want
	want.Subnets = b.cfg.Network.SubnetsOf(own)
	clear(want.Routes)
	clear(want.Neighbors)
	clear(want.Forwards)
	var errs []error
	for _, p := range peers {
		mac, err := b.macOf(p.Attributes.BackendData)
		if err != nil {
			errs = append(errs, fmt.Errorf("lease %s: %w", p.Subnet, err))
			continue
		}
		for _, subnet := range b.cfg.Network.SubnetsOf(p) {
			if b.options.DirectRouting && subnet.Addr().Is4() && b.isDirect(p.Attributes.PublicIP) {
				want.Routes[subnet] = kernel.Route{Link: b.link.Index, Gateway: p.Attributes.PublicIP}
				continue
			}
			want.Routes[subnet] = kernel.Route{Link: b.table.Link.Index, Gateway: subnet.Addr(), OnLink: true}
			want.Neighbors[subnet.Addr()] = mac
			want.Forwards[mac] = p.Attributes.PublicIP
		}
	}
	return b.table.Link.MTU, errors.Join(append(errs, b.table.Apply(want))...)
}

// isDirect reports whether there is no router between this host and another one.
func (b *Backend) isDirect(host netip.Addr) bool {
	if _, known := b.direct[host]; !known {
		routes, err := netlink.RouteGet(host.AsSlice())
		b.direct[host] = err == nil && len(routes) == 1 && routes[0].Gw == nil && routes[0].LinkIndex == b.link.Index
	}
	return b.direct[host]
}

func (b *Backend) macOf(backendData []byte) (kernel.MAC, error) {
	if mac, known := b.macs[string(backendData)]; known {
		return mac, nil
	}
	var d data
	if err := json.Unmarshal(backendData, &d); err != nil {
		return kernel.MAC{}, fmt.Errorf("invalid BackendData: %w", err)
	}
	mac, err := net.ParseMAC(d.VtepMAC)
	if err != nil || len(mac) != 6 {
		return kernel.MAC{}, fmt.Errorf("invalid VtepMAC %q", d.VtepMAC)
	}
	b.macs[string(backendData)] = kernel.MAC(mac)
	return kernel.MAC(mac), nil
}

// Changed implements [overlay.Backend].
func (b *Backend) Changed() <-chan struct{} { return b.table.Changed() }

// Remove implements [overlay.Backend].
func (b *Backend) Remove() error { return b.table.Remove() }

// Close implements [overlay.Backend]. The device and the routes stay.
func (b *Backend) Close() error { return b.table.Close() }
