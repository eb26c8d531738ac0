//go:build linux

// Package udp implements the backend "udp", the default of flannel: this process sends each packet to
// the other host as one UDP datagram, without a header of its own.
//
// Prefer vxlan. It is faster, and its traffic continues while the process restarts.
package udp

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"

	"github.com/vishvananda/netlink"

	"github.com/strakeproject/strake/internal/net/kernel"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/underlay"
)

// Config configures a Backend.
type Config struct {
	// Network is the config of the network. Required. Its Backend object can have the field Port.
	// Default: 8285.
	Network overlay.NetworkConfig
	// Interface returns the interface to the other hosts. Default:
	// underlay.Follow with zero Options.
	Interface func() (underlay.Interface, error)
	// Keep keeps the device and the socket open during a restart, so that packets wait in the
	// kernel. Default: these packets are lost.
	Keep KeepFunc
}

// KeepFunc returns the file that this or an earlier process has stored under a name. If there is none,
// it calls open and stores the result, for example with systemd. The file stays open.
type KeepFunc func(name string, open func() (*os.File, error)) (*os.File, error)

const (
	defaultPort = 8285
	overhead    = 28 // bytes: IPv4 and UDP headers
)

// Backend implements [overlay.Backend].
type Backend struct {
	cfg    Config
	port   uint16
	table  *kernel.Table
	tunnel *tunnel // nil until Prepare succeeds
}

var _ overlay.Backend = (*Backend)(nil)

// New returns a Backend. It checks the config, but does not change the host.
func New(cfg Config) (*Backend, error) {
	var options struct{ Port uint16 }
	if len(cfg.Network.BackendOptions) > 0 {
		if err := json.Unmarshal(cfg.Network.BackendOptions, &options); err != nil {
			return nil, fmt.Errorf("error decoding UDP backend config: %w", err)
		}
	}
	if cfg.Interface == nil {
		cfg.Interface = underlay.Follow(underlay.Options{})
	}
	port, name := cmp.Or(options.Port, defaultPort), "flannel0"
	if port != defaultPort {
		name = fmt.Sprint("flannel-u", port)
	}
	return &Backend{cfg: cfg, port: port, table: kernel.NewTable(cfg.Network.Networks(), name)}, nil
}

// Prepare implements [overlay.Backend].
func (b *Backend) Prepare(context.Context) (overlay.Publication, error) {
	link, err := b.cfg.Interface()
	if err != nil {
		return overlay.Publication{}, err
	}
	err = b.table.Prepare(kernel.Device{
		MTU:     link.MTU - overhead,
		Matches: func(l netlink.Link) bool { return l.Type() == "tuntap" },
		Create:  func() error { return createDevice(b.table.Name) },
	})
	if err != nil {
		return overlay.Publication{}, err
	}
	if e := (ends{b.table.Link.Index, netip.AddrPortFrom(link.Addr, b.port)}); b.tunnel == nil || b.tunnel.ends != e {
		b.tunnel.close()
		b.tunnel, err = openTunnel(b.table.Name, e, b.cfg.Keep)
	}
	return overlay.Publication{PublicIP: link.PublicIP}, err
}

// Sync implements [overlay.Backend].
func (b *Backend) Sync(_ context.Context, own overlay.Lease, peers []overlay.Lease) (int, error) {
	if b.tunnel == nil {
		return 0, fmt.Errorf("device %s is not open", b.table.Name)
	}
	r := &routes{own: b.cfg.Network.SubnetsOf(own), peers: map[netip.Prefix]netip.AddrPort{}}
	for _, p := range peers {
		for _, subnet := range b.cfg.Network.SubnetsOf(p) {
			r.add(subnet, netip.AddrPortFrom(p.Attributes.PublicIP, b.port))
		}
	}
	b.tunnel.setRoutes(r)
	return b.table.Link.MTU, b.table.ApplyTunnel(r.own)
}

// Changed implements [overlay.Backend].
func (b *Backend) Changed() <-chan struct{} { return b.table.Changed() }

// Remove implements [overlay.Backend].
func (b *Backend) Remove() error { return b.table.Remove() }

// Close implements [overlay.Backend]. The device stays, so that its packets do not take the default
// route.
func (b *Backend) Close() error {
	b.tunnel.close()
	return b.table.Close()
}
