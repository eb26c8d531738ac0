//go:build linux

// Package hostgw implements the backend "host-gw": a plain route to the subnet of each host. It
// costs nothing, but all hosts must be in one subnet of the underlay, without a router between them.
package hostgw

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/strakeproject/strake/internal/net/kernel"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/underlay"
)

// Config configures a Backend.
type Config struct {
	// Network is the config of the network. Required.
	Network overlay.NetworkConfig
	// Interface returns the interface to the other hosts. Default:
	// underlay.Follow with zero Options.
	Interface func() (underlay.Interface, error)
}

// Backend implements [overlay.Backend].
type Backend struct {
	cfg   Config
	table *kernel.Table
	link  underlay.Interface // as Prepare has found it
}

var _ overlay.Backend = (*Backend)(nil)

// New returns a Backend. It does not change the host.
func New(cfg Config) *Backend {
	if cfg.Interface == nil {
		cfg.Interface = underlay.Follow(underlay.Options{})
	}
	return &Backend{cfg: cfg, table: kernel.NewTable(cfg.Network.Networks(), "")}
}

// Prepare implements [overlay.Backend].
func (b *Backend) Prepare(context.Context) (overlay.Publication, error) {
	link, err := b.cfg.Interface()
	if err != nil {
		return overlay.Publication{}, err
	}
	if link.PublicIP != link.Addr {
		return overlay.Publication{}, fmt.Errorf("your PublicIP %s differs from the address %s of %s: host-gw cannot use it", link.PublicIP, link.Addr, link.Name)
	}
	pub := overlay.Publication{PublicIP: link.PublicIP, BackendType: "host-gw"}
	if b.cfg.Network.IPv6Network.IsValid() {
		pub.PublicIPv6 = link.Addr6
	}
	b.link = link
	return pub, b.table.Prepare(kernel.Device{})
}

// Sync implements [overlay.Backend].
func (b *Backend) Sync(_ context.Context, _ overlay.Lease, peers []overlay.Lease) (int, error) {
	routes := make(map[netip.Prefix]kernel.Route, len(peers))
	for _, p := range peers {
		gateways := []netip.Addr{p.Attributes.PublicIP, p.Attributes.PublicIPv6}
		for i, subnet := range b.cfg.Network.SubnetsOf(p) {
			if gateways[i].IsValid() {
				routes[subnet] = kernel.Route{Link: b.link.Index, Gateway: gateways[i]}
			}
		}
	}
	err := b.table.Apply(kernel.Entries{Routes: routes})
	if b.cfg.Network.IPv6Network.IsValid() && !b.link.Addr6.IsValid() {
		err = fmt.Errorf("interface %s has no IPv6 address", b.link.Name)
	}
	return b.link.MTU, err
}

// Changed implements [overlay.Backend].
func (b *Backend) Changed() <-chan struct{} { return b.table.Changed() }

// Remove implements [overlay.Backend].
func (b *Backend) Remove() error { return b.table.Remove() }

// Close implements [overlay.Backend]. The routes stay.
func (b *Backend) Close() error { return b.table.Close() }
