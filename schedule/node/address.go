//go:build linux

package node

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/net/kernel"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/internal/machine/netcheck"
	"github.com/strakeproject/strake/schedule/internal/status/diagnosis"
)

// A machine is its keys together with its address. A copy of its disk has the keys, so a host without the
// address takes no part in the cluster: it runs no member, does not register, and starts no unit.

// A machine behind 1:1 NAT has two addresses. The cluster knows only the outer one, Self.Addr. An interface has
// the inner one, which takes its place in the rule above. The node listens at both, and a local route lets the
// programs of the host reach the outer one.

// foundFile has the foundNetwork of a machine, unless that is zero.
const foundFile = "network.json"

// foundNetwork is what the entry into the cluster has found out about the network. It never changes.
type foundNetwork struct {
	// Inner is the address of the interface behind 1:1 NAT.
	Inner netip.Addr `json:",omitzero"`
	// Range replaces the default range of the overlay network, which this host uses otherwise.
	Range netip.Prefix `json:",omitzero"`
}

func (f foundNetwork) save(dir string) error {
	if f == (foundNetwork{}) {
		return nil
	}
	text, _ := json.Marshal(f) // cannot fail
	return atomicfile.Write(filepath.Join(dir, foundFile), bytes.NewReader(text), atomicfile.Options{Mode: 0o600, Sync: true})
}

func loadFound(dir string) (f foundNetwork, err error) {
	path := filepath.Join(dir, foundFile)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return f, nil
	}
	if err != nil {
		return f, err
	}
	if err := json.Unmarshal(text, &f); err != nil {
		return f, fmt.Errorf("%s: %w", path, err)
	}
	return f, nil
}

func (c *Config) isBehindNAT() bool { return c.found.Inner.IsValid() }

// localAddr returns the address of the machine that an interface has.
func (c *Config) localAddr() netip.Addr { return cmp.Or(c.found.Inner, c.Self.Addr) }

// ownAddrs returns the addresses at which the node must listen to be reached at Self.Addr.
func (c *Config) ownAddrs() []netip.Addr {
	return slices.Compact([]netip.Addr{c.Self.Addr, c.localAddr()})
}

// chooseAddress completes and checks the addresses of a new machine. The routes have suggested one, or none.
func (c *Config) chooseAddress(suggested netip.Addr) error {
	isChosen := c.Self.Addr.IsValid() || c.Advertise.IsValid()
	if c.Advertise.IsValid() && !lacksAddress(c.Advertise) {
		suggested = c.Advertise
	}
	local := cmp.Or(c.Self.Addr, suggested, onlyAddress())
	c.Self.Addr = cmp.Or(c.Advertise, local)
	isNAT := c.Self.Addr != local
	canTranslate := local.Is4() && c.Advertise.Is4() && c.Advertise.IsGlobalUnicast()
	const withoutOverlay = "Or set network.enabled to false in " + configFile
	switch {
	case !local.IsValid() && c.hasOverlay() && hasOnlyIPv6():
		return flagtext.Errorf("the overlay network needs IPv4, and this machine has only IPv6\n" +
			"Give it an IPv4 address, for example in a VPN. " + withoutOverlay + ", and {set Config.Self.Addr|add --address}")
	case !local.IsValid():
		return ErrNoAddress
	case lacksAddress(local):
		return flagtext.Errorf("no network interface has the address %s\nIf 1:1 NAT leads from there to this machine, give it as the advertised address: {Config.Advertise|--advertise-address} %[1]s", local)
	case isNAT && !canTranslate:
		return fmt.Errorf("cannot advertise %s for %s: 1:1 NAT needs two IPv4 addresses of single hosts", c.Advertise, local)
	case c.hasOverlay() && !local.Is4():
		return flagtext.Errorf("the overlay network needs IPv4, and the address of this machine is %s\n"+
			"Choose an IPv4 address with {Config.Self.Addr|--address}, for example that of a VPN. %s", local, withoutOverlay)
	}
	if isNAT {
		c.found.Inner = local
	}
	if !isChosen && c.Join == (Invite{}) {
		c.note(netcheck.PrivateAddressNote(local))
	}
	return nil
}

// onlyAddress returns the IPv4 address of a machine that has exactly one.
func onlyAddress() netip.Addr {
	if v4, _ := globalAddresses(); len(v4) == 1 {
		return v4[0]
	}
	return netip.Addr{}
}

func hasOnlyIPv6() bool {
	v4, v6 := globalAddresses()
	return len(v4) == 0 && len(v6) > 0
}

// globalAddresses returns the addresses at which other hosts could reach this one.
func globalAddresses() (v4, v6 []netip.Addr) {
	all, _ := net.InterfaceAddrs() // after an error there is no address
	for _, a := range all {
		p, _ := netip.ParsePrefix(a.String())
		switch addr := p.Addr(); {
		case !addr.IsGlobalUnicast():
		case addr.Is4():
			v4 = append(v4, addr)
		default:
			v6 = append(v6, addr)
		}
	}
	return v4, v6
}

// routeOuterAddress makes the outer address a local one while the host has the inner one. Without the inner
// address, the host may be a copy, and must reach the original.
func (c *Config) routeOuterAddress() error {
	switch {
	case !c.isBehindNAT():
		return nil
	case lacksAddress(c.localAddr()):
		return kernel.SetOuterAddress(netip.Addr{})
	}
	return kernel.SetOuterAddress(c.Self.Addr)
}

// lacksAddress reports whether no interface of this host has an address. A bind proves nothing, because
// hosts with proxies often allow all addresses.
func lacksAddress(a netip.Addr) bool {
	all, err := net.InterfaceAddrs()
	return err == nil && !a.IsLoopback() && !slices.ContainsFunc(all, func(own net.Addr) bool {
		p, _ := netip.ParsePrefix(own.String())
		return p.Addr() == a.WithZone("")
	})
}

func errAddressGone(self trust.Machine, local netip.Addr) error {
	if local != self.Addr {
		return fmt.Errorf("this machine no longer has the address %s, to which the NAT of %s leads", local, self.Addr)
	}
	return fmt.Errorf("this machine no longer has the address %s, under which the cluster knows it", self.Addr)
}

// awaitAddress returns when the host has the address of the machine, which DHCP may bring late. It fails if ctx ends.
func (n *Node) awaitAddress(ctx context.Context) error {
	local := n.cfg.localAddr()
	if !lacksAddress(local) {
		return nil
	}
	n.cfg.Logger.Error("waiting for the address, and starting nothing; see: strake status", "err", errAddressGone(n.id.Self(), local))
	for lacksAddress(local) {
		if err := wait.Sleep(ctx, time.Second); err != nil {
			return err
		}
	}
	return nil
}

// watchAddress returns an error if two looks in a row miss the address. A restart of the network takes less time.
func (n *Node) watchAddress(ctx context.Context) error {
	for misses := 0; misses < 2; {
		if wait.Sleep(ctx, wait.UntilBeat(hostInterval)) != nil {
			return nil
		}
		if misses++; !lacksAddress(n.cfg.localAddr()) {
			misses = 0
		}
	}
	return errAddressGone(n.id.Self(), n.cfg.localAddr())
}

// checkOriginal returns [ErrOtherMachine] if another host answers at the address of this machine.
func (c *Client) checkOriginal(ctx context.Context) error {
	self := c.id.Self()
	if !lacksAddress(c.cfg.localAddr()) {
		return nil
	}
	if _, err := c.report(ctx, self); !diagnosis.IsAnswer(err) {
		return nil
	}
	return fmt.Errorf("%w: %s answers at %s, and this host is its clone", ErrOtherMachine, self.Name, self.Addr)
}
