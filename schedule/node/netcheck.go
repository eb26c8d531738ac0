//go:build linux

package node

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/net/tunnel"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/schedule/internal/machine/firewall"
	"github.com/strakeproject/strake/schedule/internal/machine/netcheck"
)

// This file has the checks of the network that run before a machine enters a cluster. Package netcheck does the work.

// checkNewCluster gives the overlay network of a new cluster a range that this host does not use. It changes c.
func (c *Config) checkNewCluster() error {
	if !c.hasOverlay() {
		return nil
	}
	if c.isBehindNAT() && c.Network.Backend == "host-gw" {
		return netcheck.ErrGatewayBehindNAT
	}
	if err := netcheck.CheckPortIsFree(tunnel.Of(c.Network.Backend, nil).Port); err != nil {
		return err
	}
	chosen, note, err := netcheck.ChooseRange(c.Network.Range, c.Self.Addr)
	if err != nil {
		return err
	}
	if chosen != c.Network.Range {
		c.found.Range = chosen
	}
	c.note(note)
	return nil
}

// checkJoin tests the network between this machine and the cluster, before the token is spent. It changes c.
func (c *Config) checkJoin(ctx context.Context, token trust.Token) (netcheck.Result, error) {
	result, err := netcheck.Newcomer{
		Address:    c.joinAddr(),
		Token:      token,
		Self:       c.Self,
		Local:      c.localAddr(),
		Ports:      c.Ports.all(),
		HasOverlay: c.hasOverlay(),
		BasePath:   rootPath,
		CheckFirewall: func(flows []firewall.Flow) error {
			if err := c.checkFirewall(flows); err != nil {
				return fmt.Errorf("%s on %s: %w", partFirewall, c.Self.Name, err)
			}
			return nil
		},
	}.Check(ctx)
	if err == nil && result.LacksOverlay { // this machine will store the config
		err = c.checkNewCluster()
	}
	for _, text := range result.Notes {
		c.note(text)
	}
	return result, err
}

// proposeTiming notes the round trip, if it asks for a longer timing than the cluster has.
func (c *Config) proposeTiming(r netcheck.Result, timing time.Duration) {
	if proposed := ProposeTiming(r.RoundTrip); proposed > cmp.Or(timing, DefaultTiming) {
		const text = "The round trip to %s takes %v. On such a network, run: strake timing %vs"
		c.note(fmt.Sprintf(text, r.Farthest, r.RoundTrip.Round(time.Millisecond), proposed.Seconds()))
	}
}

// note keeps a sentence for Config.Notify. A failed entry drops it.
func (c *Config) note(sentence string) {
	if sentence != "" {
		c.notes = append(c.notes, sentence)
	}
}

// inviter answers the checks of new machines.
func (n *Node) inviter() netcheck.Inviter {
	i := netcheck.Inviter{Identity: n.id, Store: n.Store(), Local: n.cfg.localAddr(), Ports: n.cfg.Ports.all()}
	if n.cfg.Network != nil {
		i.Network = n.cfg.networkConfig()
	}
	return i
}

// all returns the API first.
func (p Ports) all() []uint16 { return []uint16{p.API, p.Client, p.Peer} }

// hasOverlay reports whether the machine is part of the overlay network.
func (c *Config) hasOverlay() bool { return c.Network != nil && !c.Self.Witness }

// checkPacketSize fails if the tunnel to a machine drops full packets. Its error has the advice after the first line.
func (n *Node) checkPacketSize(ctx context.Context) error {
	machines := n.id.Machines()
	narrow := n.probe.Narrow(ctx, func(addr netip.Addr) int {
		i := slices.IndexFunc(machines, func(m trust.Machine) bool { return m.Addr == addr })
		if i < 0 {
			return 0
		}
		r, _ := n.fetchReport(ctx, machines[i], reportPath+"?"+briefQuery) // after an error the MTU is unknown
		return r.MTU
	})
	var names []string
	mtu := n.probe.MTU()
	for _, m := range machines {
		if largest, isNarrow := narrow[m.Addr]; isNarrow {
			names = append(names, m.Name)
			mtu = min(mtu, largest)
		}
	}
	if names == nil {
		return nil
	}
	text, _ := netcheck.ReadNetwork(ctx, n.Store()) // without the config, the advice has no command
	network, _ := overlay.ParseConfig([]byte(text))
	return fmt.Errorf("the tunnel to %s drops full packets, so large answers hang\n%s", strings.Join(names, ", "), netcheck.MTUAdvice(network, mtu))
}
