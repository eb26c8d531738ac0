//go:build linux

// Package dataplane runs the backend that the network config names, together with firewall rules:
//
//	host := dataplane.Config{Firewall: nat.Config{Masquerade: true, Forward: true}}
//	network, err := overlay.New(overlay.Config{Store: store, Backend: host.Backend, IPMasq: true})
//	err = network.Run(ctx)
//
// It needs the capability CAP_NET_ADMIN. If another program deletes or changes a device, a route or a
// rule, the network repairs it.
//
// # Stability
//
// This package is stable: later versions only add to its API.
package dataplane

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"

	"github.com/strakeproject/strake/internal/net/kernel"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/internal/hostgw"
	"github.com/strakeproject/strake/overlay/internal/udp"
	"github.com/strakeproject/strake/overlay/internal/wireguard"
	"github.com/strakeproject/strake/overlay/nat"
	"github.com/strakeproject/strake/overlay/underlay"
	"github.com/strakeproject/strake/overlay/vxlan"
)

// Config has the settings of this host. All fields are optional.
type Config struct {
	// Underlay selects the interface to the other hosts.
	Underlay underlay.Options
	// Firewall selects the firewall rules.
	Firewall nat.Config
	// Blackhole drops packets to subnets without a lease. Default: they take the default route.
	Blackhole bool
	// KeyFile has the private key of the backend wireguard, and is created if it is missing.
	// Default: /var/lib/flannel/wgkey.
	KeyFile string
	// Keep keeps the device and the socket of the backend udp open during a restart, so that packets wait in the
	// kernel. It returns the file that this or an earlier process has stored under a name. If there is none, it calls
	// open and stores the result, for example with systemd. Default: these packets are lost.
	Keep func(name string, open func() (*os.File, error)) (*os.File, error)
	// Logger receives advice about the config. Default: no logging.
	Logger *slog.Logger
}

// Backend is a function for overlay.Config.Backend.
func (c Config) Backend(network overlay.NetworkConfig) (overlay.Backend, error) {
	c.Underlay.PublicIP = cmp.Or(c.Underlay.PublicIP, network.PublicIP)
	if network.PublicIP.IsValid() && network.PublicIP != c.Underlay.PublicIP {
		return nil, fmt.Errorf("overlay.Config.PublicIP is %s, and Underlay.PublicIP is %s: set only one", network.PublicIP, c.Underlay.PublicIP)
	}
	find := underlay.Follow(c.Underlay)
	var backend overlay.Backend
	var err error
	switch network.BackendType {
	case "vxlan":
		backend, err = vxlan.New(vxlan.Config{Network: network, Interface: find})
	case "host-gw":
		backend = hostgw.New(hostgw.Config{Network: network, Interface: find})
	case "wireguard":
		backend, err = wireguard.New(wireguard.Config{Network: network, Interface: find, KeyFile: c.KeyFile})
	case "udp":
		backend, err = udp.New(udp.Config{Network: network, Interface: find, Keep: c.Keep})
		if c.Logger != nil {
			c.Logger.Info("using the backend udp; vxlan is faster, and does not pause during a restart")
		}
	case "alloc":
		backend = &alloc{find: find}
	default:
		err = fmt.Errorf("unknown backend type: %s", network.BackendType)
	}
	if err != nil {
		return nil, err
	}
	return &withRules{Backend: backend, cfg: c, network: network, watcher: kernel.NewWatcher()}, nil
}

// ErrRunning is the error of [RemoveAll] while a network is running on this host. Retry after it has stopped.
var ErrRunning = kernel.ErrRunning

// RemoveAll removes the devices, routes and firewall rules of all networks from this host, or fails with
// [ErrRunning].
func RemoveAll() error {
	if err := kernel.RemoveAll(); err != nil {
		return err
	}
	return nat.RemoveAll()
}

// alloc is overlay.Alloc with the address and the MTU of an interface.
type alloc struct {
	overlay.Alloc
	find func() (underlay.Interface, error)
}

func (a *alloc) Prepare(context.Context) (overlay.Publication, error) {
	link, err := a.find()
	a.MTU = link.MTU
	return overlay.Publication{PublicIP: link.PublicIP}, err
}

// withRules adds the firewall rules and the blackhole route to a backend.
type withRules struct {
	overlay.Backend
	cfg      Config
	network  overlay.NetworkConfig
	watcher  *kernel.Watcher
	watching bool
	applied  netip.Prefix // the subnet for which the rules exist; zero if they need a check
}

func (b *withRules) Prepare(ctx context.Context) (overlay.Publication, error) {
	if !b.watching {
		b.watching = true
		b.watcher.Include(b.Backend.Changed())
		// This fails without nftables. Sync reports it if the host needs rules.
		_ = b.watcher.SubscribeNftables(func(uint16, []byte) bool { return true })
	}
	b.applied = netip.Prefix{}
	return b.Backend.Prepare(ctx)
}

func (b *withRules) Sync(ctx context.Context, own overlay.Lease, peers []overlay.Lease) (int, error) {
	mtu, err := b.Backend.Sync(ctx, own, peers)
	if b.applied != own.Subnet {
		// A host that wants no rules only removes those of an earlier run. It may lack the permission.
		wanted := b.cfg.Blackhole || b.cfg.Firewall.Masquerade || b.cfg.Firewall.Forward
		if failed := b.apply(b.cfg, b.network.SubnetsOf(own)); failed != nil && wanted {
			return mtu, errors.Join(err, failed)
		}
		b.applied = own.Subnet
	}
	return mtu, err
}

func (b *withRules) apply(c Config, subnets []netip.Prefix) (err error) {
	for i, subnet := range subnets {
		network := b.network.Networks()[i]
		err = errors.Join(err, nat.Apply(c.Firewall, network, subnet), kernel.SetBlackhole(network, c.Blackhole))
	}
	return err
}

func (b *withRules) Changed() <-chan struct{} { return b.watcher.Changed() }

func (b *withRules) Remove() error {
	return errors.Join(b.Backend.Remove(), b.apply(Config{Firewall: nat.Config{Name: b.cfg.Firewall.Name}}, b.network.Networks()))
}

func (b *withRules) Close() error {
	b.watcher.Close()
	return b.Backend.Close()
}
