//go:build linux

// Package nat writes the firewall rules of an overlay network with nftables:
//
//	cfg := nat.Config{Masquerade: true, Forward: true}
//	err := nat.Apply(cfg, netip.MustParsePrefix("10.1.0.0/16"), netip.MustParsePrefix("10.1.5.0/24"))
//
// The masquerade rules have a table of their own: "nft list table ip flannel" shows them, each with
// its purpose. They run just before the rules of Docker and Podman. So packets between containers
// keep their source address, even if the container runtime masquerades its bridge.
//
// In nftables, a table cannot accept a packet that another table drops. So the forward rules are at
// the end of iptables' chain FORWARD, if this chain exists. Docker sets its policy to DROP. With
// iptables-legacy you have to add these two rules yourself.
package nat

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"

	"github.com/strakeproject/strake/internal/net/kernel"
	"github.com/strakeproject/strake/internal/net/privatenet"
)

// Config selects the rules. The zero Config selects none.
type Config struct {
	// Name distinguishes several networks of one host: "blue" has the table flannel-blue.
	Name string
	// Masquerade gives packets that leave or enter the network an address of this host.
	Masquerade bool
	// Except are destinations outside the network that see the addresses of containers.
	Except []netip.Prefix
	// KeepPorts keeps source ports where possible. Default: random ports, because the kernel drops
	// a packet if two new connections choose the same port.
	KeepPorts bool
	// Forward accepts all forwarded packets from and to the network.
	Forward bool
}

func (c Config) table() string { return strings.TrimSuffix(kernel.Owner+"-"+c.Name, "-") }

// Apply makes the rules of a network match cfg, in one transaction. It writes nothing if they already
// match. subnet is the part of the network that this host has. Call Apply once for IPv4 and once for
// IPv6. To remove the rules, call it with a Config that has only the Name.
func Apply(cfg Config, network, subnet netip.Prefix) error {
	f, conn := kernel.FamilyOf(network), &nftables.Conn{}
	chains, err := conn.ListChainsOfTableFamily(f.ID)
	if err != nil {
		return fmt.Errorf("list nftables chains: %w", err)
	}
	for _, chain := range chains {
		if kernel.IsForward(chain) {
			err = errors.Join(err, kernel.ReplaceRules(conn, chain, cfg.table()+": ", cfg.forwardRules(network)))
		}
	}
	own := kernel.Ruleset{Table: &nftables.Table{Name: cfg.table(), Family: f.ID}}
	if cfg.Masquerade {
		postrouting := nftables.Chain{
			Name: "postrouting", Type: nftables.ChainTypeNAT,
			Hooknum: nftables.ChainHookPostrouting, Priority: new(*nftables.ChainPriorityNATSource - 1),
		}
		own.Chains = []kernel.Chain{{Chain: postrouting, Rules: cfg.masqueradeRules(network, subnet)}}
	}
	if err = errors.Join(err, own.Write(conn)); err != nil {
		return fmt.Errorf("nftables rules of %s: %w", network, err)
	}
	return nil
}

// RemoveAll removes the rules of all networks, and the private addresses.
func RemoveAll() error {
	if err := errors.Join(privatenet.ApplyPrivate(privatenet.Private{}), privatenet.ApplyAdmission(privatenet.Admission{})); err != nil {
		return err
	}
	conn := &nftables.Conn{}
	chains, err := conn.ListChains()
	for _, chain := range chains {
		if kernel.IsForward(chain) {
			err = errors.Join(err, kernel.ReplaceRules(conn, chain, kernel.Owner, nil))
		} else if strings.HasPrefix(chain.Table.Name, kernel.Owner) && chain.Name == "postrouting" {
			conn.DelTable(chain.Table)
		}
	}
	if err = errors.Join(err, conn.Flush()); err != nil {
		return fmt.Errorf("remove nftables rules: %w", err)
	}
	return nil
}

func (c Config) masqueradeRules(network, subnet netip.Prefix) []*nftables.Rule {
	f := kernel.FamilyOf(network)
	from := func(p netip.Prefix) []expr.Any { return kernel.MatchPrefix(f.Source, expr.CmpOpEq, p) }
	to := func(p netip.Prefix) []expr.Any { return kernel.MatchPrefix(f.Destination, expr.CmpOpEq, p) }
	notTo := func(p netip.Prefix) []expr.Any { return kernel.MatchPrefix(f.Destination, expr.CmpOpNeq, p) }
	mark := binaryutil.NativeEndian.PutUint32(0x4000)
	marked := []expr.Any{
		&expr.Meta{Key: expr.MetaKeyMARK, Register: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: mark, Xor: make([]byte, 4)},
		&expr.Cmp{Register: 1, Data: mark},
	}
	ignore := []expr.Any{&expr.Verdict{Kind: expr.VerdictReturn}}
	masquerade := []expr.Any{&expr.Masq{FullyRandom: !c.KeepPorts}}
	// keep translates the source to itself. The kernel then skips the NAT rules of other tables.
	keep := []expr.Any{kernel.LoadAddr(f.Source, network), &expr.NAT{Type: expr.NATTypeSourceNAT, Family: uint32(f.ID), RegAddrMin: 1}}

	rules := []*nftables.Rule{
		c.rule("kube-proxy masquerades these", marked, ignore),
		c.rule(fmt.Sprint("to this host's ", subnet), to(subnet), ignore),
	}
	for _, p := range append([]netip.Prefix{network}, c.Except...) {
		if kernel.FamilyOf(p) == f {
			rules = append(rules, c.rule(fmt.Sprint("keep the source towards ", p), from(network), to(p), keep))
		}
	}
	return append(rules,
		c.rule(fmt.Sprint("out of the network, random ports ", !c.KeepPorts), from(network), notTo(f.Multicast), masquerade),
		c.rule("from outside to another host, so that replies return here", to(network), masquerade),
	)
}

func (c Config) forwardRules(network netip.Prefix) []*nftables.Rule {
	if !c.Forward {
		return nil
	}
	f, accept := kernel.FamilyOf(network), []expr.Any{&expr.Counter{}, &expr.Verdict{Kind: expr.VerdictAccept}}
	return []*nftables.Rule{
		c.rule(fmt.Sprint("from ", network), kernel.MatchPrefix(f.Source, expr.CmpOpEq, network), accept),
		c.rule(fmt.Sprint("to ", network), kernel.MatchPrefix(f.Destination, expr.CmpOpEq, network), accept),
	}
}

// rule returns a rule whose comment begins with the name of the table.
func (c Config) rule(comment string, parts ...[]expr.Any) *nftables.Rule {
	return kernel.NewRule(c.table()+": "+comment, parts...)
}
