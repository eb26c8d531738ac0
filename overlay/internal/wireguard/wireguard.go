//go:build linux

// Package wireguard implements the backend "wireguard": the kernel encrypts all packets between the
// hosts. Each host publishes its public key in its lease, so protect the store with TLS.
//
// It needs Linux 5.6 or later. If the kernel has no WireGuard, "wireguard-go flannel-wg" can provide
// the device.
package wireguard

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"golang.zx2c4.com/wireguard/wgctrl"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/strakeproject/strake/internal/net/kernel"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/underlay"
)

// Config configures a Backend.
type Config struct {
	// Network is the config of the network. Required. Its Backend object can have these fields:
	//
	//	ListenPort                   UDP port. Default: 51820.
	//	PSK                          additional shared key from "wg genpsk". Default: none.
	//	PersistentKeepaliveInterval  seconds between packets that keep a NAT open. Default: none.
	//	MTU                          MTU of the underlay in bytes. Default: the MTU of the interface.
	Network overlay.NetworkConfig
	// KeyFile contains the private key of the host. The Backend creates it if it is missing.
	// Default: /var/lib/flannel/wgkey.
	KeyFile string
	// Interface returns the interface to the other hosts. Default:
	// underlay.Follow with zero Options.
	Interface func() (underlay.Interface, error)
}

type options struct {
	ListenPort, PersistentKeepaliveInterval, MTU uint16
	PSK                                          string
}

// data is the BackendData of a lease.
type data struct {
	PublicKey string
	Port      uint16
}

const (
	defaultPort = 51820
	overhead    = 80 // bytes, as in flannel
)

// Backend implements [overlay.Backend].
type Backend struct {
	cfg      Config
	options  options
	psk, key wgtypes.Key // key is zero before Prepare
	table    *kernel.Table
	// endpoints are those of the last Sync. The device can have others, because WireGuard learns
	// the address of a peer behind a NAT.
	endpoints map[wgtypes.Key]netip.AddrPort
}

var _ overlay.Backend = (*Backend)(nil)

// New returns a Backend. It checks the config, but does not change the host.
func New(cfg Config) (*Backend, error) {
	cfg.KeyFile = cmp.Or(cfg.KeyFile, "/var/lib/flannel/wgkey")
	if cfg.Interface == nil {
		cfg.Interface = underlay.Follow(underlay.Options{})
	}
	b := &Backend{cfg: cfg}
	var err error
	if len(cfg.Network.BackendOptions) > 0 {
		err = json.Unmarshal(cfg.Network.BackendOptions, &b.options)
	}
	if err != nil {
		return nil, fmt.Errorf("error decoding WireGuard backend config: %w", err)
	}
	if b.options.PSK != "" {
		if b.psk, err = wgtypes.ParseKey(b.options.PSK); err != nil {
			return nil, fmt.Errorf("PSK: %w", err)
		}
	}
	name := "flannel-wg"
	if b.options.ListenPort = cmp.Or(b.options.ListenPort, defaultPort); b.options.ListenPort != defaultPort {
		name += fmt.Sprint(b.options.ListenPort)
	}
	b.table = kernel.NewTable(cfg.Network.Networks(), name)
	return b, nil
}

// Prepare implements [overlay.Backend].
func (b *Backend) Prepare(context.Context) (overlay.Publication, error) {
	link, err := b.cfg.Interface()
	if err != nil {
		return overlay.Publication{}, err
	}
	err = b.table.Prepare(kernel.Device{
		MTU:     cmp.Or(int(b.options.MTU), link.MTU) - overhead,
		Matches: func(l netlink.Link) bool { return l.Type() == "wireguard" || l.Type() == "tuntap" },
		Create: func() error {
			err := netlink.LinkAdd(&netlink.Wireguard{LinkAttrs: netlink.LinkAttrs{Name: b.table.Name}})
			if errors.Is(err, errors.ErrUnsupported) {
				return errors.New("this kernel has no WireGuard: load the module wireguard, or use the backend vxlan")
			}
			return err
		},
	})
	if err == nil && b.key == (wgtypes.Key{}) {
		b.key, err = loadKey(b.cfg.KeyFile)
	}
	if err != nil {
		return overlay.Publication{}, err
	}
	text, err := json.Marshal(data{b.key.PublicKey().String(), b.options.ListenPort})
	return overlay.Publication{PublicIP: link.PublicIP, BackendType: "wireguard", BackendData: text}, err
}

// RenewIdentity makes the next Prepare create a key. The peers could not tell a clone from its original.
func (b *Backend) RenewIdentity() error {
	b.key = wgtypes.Key{}
	return os.Remove(b.cfg.KeyFile)
}

// loadKey reads the private key. It creates one if the file is missing, or empty after a power cut.
func loadKey(path string) (key wgtypes.Key, err error) {
	switch text, readErr := os.ReadFile(path); {
	case len(text) > 0:
		key, err = wgtypes.ParseKey(strings.TrimSpace(string(text)))
	case readErr != nil && !errors.Is(readErr, os.ErrNotExist):
		err = readErr
	default:
		if key, err = wgtypes.GeneratePrivateKey(); err == nil {
			err = errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(key.String()+"\n"), 0o600))
		}
	}
	if err != nil {
		return wgtypes.Key{}, fmt.Errorf("private key %s: %w", path, err)
	}
	return key, nil
}

// Sync implements [overlay.Backend].
func (b *Backend) Sync(_ context.Context, own overlay.Lease, peers []overlay.Lease) (int, error) {
	client, err := wgctrl.New()
	if err != nil {
		return 0, fmt.Errorf("connect to WireGuard: %w", err)
	}
	defer client.Close()
	device, err := client.Device(b.table.Name)
	if err != nil {
		return 0, fmt.Errorf("read %s: %w", b.table.Name, err)
	}
	var change wgtypes.Config
	if device.PublicKey != b.key.PublicKey() || device.ListenPort != int(b.options.ListenPort) {
		change.PrivateKey, change.ListenPort = &b.key, new(int(b.options.ListenPort))
	}
	want, invalid := b.peerConfigs(peers)
	endpoints := map[wgtypes.Key]netip.AddrPort{}
	for key, p := range want {
		endpoints[key] = p.Endpoint.AddrPort()
	}
	for _, actual := range device.Peers {
		key := actual.PublicKey
		p := want[key]
		if p == nil {
			change.Peers = append(change.Peers, wgtypes.PeerConfig{PublicKey: key, Remove: true})
			continue
		}
		// Replacing equal addresses would drop packets for a moment.
		p.ReplaceAllowedIPs = !slices.Equal(sorted(p.AllowedIPs), sorted(actual.AllowedIPs))
		if !p.ReplaceAllowedIPs && b.endpoints[key] == endpoints[key] {
			delete(want, key)
		}
	}
	for _, p := range want {
		change.Peers = append(change.Peers, *p)
	}
	if err := client.ConfigureDevice(b.table.Name, change); err != nil {
		return 0, fmt.Errorf("configure %s: %w", b.table.Name, err)
	}
	b.endpoints = endpoints
	return b.table.Link.MTU, errors.Join(invalid, b.table.ApplyTunnel(b.cfg.Network.SubnetsOf(own)))
}

// peerConfigs returns the peers with valid leases by their keys, and an error for the other leases.
func (b *Backend) peerConfigs(leases []overlay.Lease) (peers map[wgtypes.Key]*wgtypes.PeerConfig, invalid error) {
	peers = map[wgtypes.Key]*wgtypes.PeerConfig{}
	for _, l := range leases {
		var d data
		_ = json.Unmarshal(l.Attributes.BackendData, &d) // an error leaves the key invalid
		key, err := wgtypes.ParseKey(d.PublicKey)
		if err != nil {
			invalid = errors.Join(invalid, fmt.Errorf("lease %s: invalid PublicKey %q", l.Subnet, d.PublicKey))
			continue
		}
		if peers[key] == nil { // a host has two leases after it has moved to a reservation
			peers[key] = &wgtypes.PeerConfig{
				PublicKey: key, PresharedKey: &b.psk,
				Endpoint:                    net.UDPAddrFromAddrPort(netip.AddrPortFrom(l.Attributes.PublicIP, cmp.Or(d.Port, b.options.ListenPort))),
				PersistentKeepaliveInterval: new(time.Duration(b.options.PersistentKeepaliveInterval) * time.Second),
			}
		}
		for _, subnet := range b.cfg.Network.SubnetsOf(l) {
			peers[key].AllowedIPs = append(peers[key].AllowedIPs, *kernel.IPNet(subnet))
		}
	}
	return peers, invalid
}

func sorted(subnets []net.IPNet) []string {
	var texts []string
	for _, s := range subnets {
		texts = append(texts, s.String())
	}
	slices.Sort(texts)
	return texts
}

// Changed implements [overlay.Backend].
func (b *Backend) Changed() <-chan struct{} { return b.table.Changed() }

// Remove implements [overlay.Backend].
func (b *Backend) Remove() error { return b.table.Remove() }

// Close implements [overlay.Backend]. The device and its peers stay.
func (b *Backend) Close() error { return b.table.Close() }
