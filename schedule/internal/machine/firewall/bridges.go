//go:build linux

package firewall

import (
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

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/net/kernel"
	"github.com/strakeproject/strake/internal/wait"
)

// PodmanBridges are the bridges of Podman's networks on this host.
//
// Docker sets the policy of iptables' chain FORWARD to DROP. Podman's rules have a table of their own, and cannot
// overrule that. So Keep appends to FORWARD what Podman allows. The rules that isolate networks are in other
// tables, and still apply.
type PodmanBridges struct {
	// Dir has the files of the networks, usually /etc/containers/networks.
	Dir string
}

const (
	// bridgeComment begins the comments of the rules in FORWARD.
	bridgeComment = "podman bridges: "
	// bridgePrefix begins the name of a bridge, unless its network has chosen another one.
	bridgePrefix = "podman"
	// stateDNAT is the state of "-m conntrack --ctstate DNAT", which marks a connection to a published port.
	stateDNAT = 1 << 7
)

// Keep lets the containers pass Docker's policy, also if Docker starts later. It changes nothing on a host without
// Docker. It also leaves a host with ufw alone, whose owner has chosen that policy.
//
// Keep looks after each change of the rules or the interfaces, and at least once in each interval, which must be
// positive. It calls intact after each success. It returns the first error, or nil when ctx ends. The rules stay.
func (b PodmanBridges) Keep(ctx context.Context, interval time.Duration, intact func()) error {
	watcher := watchRulesAndLinks()
	defer watcher.Close()
	for ctx.Err() == nil {
		if err := writeForwardRules(b.rules); err != nil {
			return err
		}
		intact()
		select {
		case <-ctx.Done():
		case <-wait.Beat(interval):
		case <-watcher.Changed():
			_ = wait.Sleep(ctx, 20*time.Millisecond) // changes come in bursts; the loop checks ctx
		}
	}
	return nil
}

// watchRulesAndLinks ignores its failures, so the caller needs a timer, too.
func watchRulesAndLinks() *kernel.Watcher {
	watcher := kernel.NewWatcher()
	isRelevant := func(uint16, []byte) bool { return true }
	_ = watcher.SubscribeNftables(isRelevant)
	_ = watcher.Subscribe(unix.NETLINK_ROUTE, unix.RTMGRP_LINK, isRelevant)
	return watcher
}

// Remove deletes the rules of Keep.
func (PodmanBridges) Remove() error {
	return writeForwardRules(func() []*nftables.Rule { return nil })
}

// writeForwardRules calls rules for each chain FORWARD with Docker's policy. It clears the other ones.
func writeForwardRules(rules func() []*nftables.Rule) error {
	conn, err := kernel.Nftables()
	if err != nil {
		return err
	}
	chains, err := conn.ListChains()
	if err != nil {
		return nil // a host without nftables has no such chain
	}
	for _, c := range chains {
		if !kernel.IsForward(c) {
			continue
		}
		var want []*nftables.Rule
		if hasChain(chains, c.Table, "DOCKER-USER") && !hasUfw(chains, c.Table) {
			want = rules()
		}
		err = errors.Join(err, kernel.ReplaceRules(conn, c, bridgeComment, want))
	}
	if err = errors.Join(err, conn.Flush()); err != nil {
		return fmt.Errorf("write iptables chain FORWARD: %w", err)
	}
	return nil
}

func hasChain(all []*nftables.Chain, table *nftables.Table, name string) bool {
	return slices.ContainsFunc(all, func(c *nftables.Chain) bool { return *c.Table == *table && c.Name == name })
}

// hasUfw reports whether ufw is on. It deletes these chains when it is disabled.
func hasUfw(all []*nftables.Chain, table *nftables.Table) bool {
	return hasChain(all, table, "ufw-user-input") || hasChain(all, table, "ufw6-user-input")
}

// rules use only matches of iptables, which refuses to read a chain with others.
func (b PodmanBridges) rules() (rules []*nftables.Rule) {
	state := &xt.ConntrackMtinfo3{}
	state.MatchFlags = uint16(xt.ConntrackState)
	state.StateMask = uint16(expr.CtStateBitESTABLISHED | expr.CtStateBitRELATED | stateDNAT)
	isInvited := []expr.Any{&expr.Match{Name: "conntrack", Rev: 3, Info: state}}
	add := func(comment string, kind expr.VerdictKind, matches ...[]expr.Any) {
		rules = append(rules, kernel.NewRule(bridgeComment+comment, slices.Concat(matches...), []expr.Any{&expr.Counter{}}, verdict(kind)))
	}

	patterns := []string{bridgePrefix + "*"}
	for _, n := range b.networks() {
		if !strings.HasPrefix(n.Device, bridgePrefix) {
			patterns = append(patterns, n.Device)
		}
	}
	for _, bridge := range patterns {
		add("replies and published ports, to "+bridge, expr.VerdictAccept, kernel.LeavesOn(bridge), isInvited)
		add("replies and published ports, from "+bridge, expr.VerdictAccept, kernel.ArrivesOn(bridge), isInvited)
		add("between the containers of "+bridge, expr.VerdictAccept, kernel.ArrivesOn(bridge), kernel.LeavesOn(bridge))
		for _, docker := range []string{"docker0", "br-*"} { // before version 28, only the policy protects them
			add("not from "+bridge+" to "+docker, expr.VerdictReturn, kernel.ArrivesOn(bridge), kernel.LeavesOn(docker))
		}
		add("out of "+bridge, expr.VerdictAccept, kernel.ArrivesOn(bridge))
	}
	return rules
}

// podmanNetwork has fields of a file in PodmanBridges.Dir.
type podmanNetwork struct {
	Driver   string
	Device   string `json:"network_interface"`
	Internal bool
	Options  struct{ Mode string }
}

// networks returns the networks whose bridge belongs to Podman. The default network has no file.
func (b PodmanBridges) networks() (all []podmanNetwork) {
	entries, _ := os.ReadDir(b.Dir) // a host without Podman lacks the directory
	for _, e := range entries {
		var n podmanNetwork
		text, err := os.ReadFile(filepath.Join(b.Dir, e.Name()))
		if err != nil || json.Unmarshal(text, &n) != nil {
			continue // Podman skips such a file, too
		}
		hasValidName := n.Device != "" && len(n.Device) < unix.IFNAMSIZ && !strings.Contains(n.Device, "*")
		if n.Driver == "bridge" && n.Options.Mode != "unmanaged" && hasValidName {
			all = append(all, n)
		}
	}
	return all
}

// Flows returns the traffic of the bridges that are in use, for [Check]: between two containers, out of the host and
// back, and the DNS queries of Compose.
func (b PodmanBridges) Flows() (flows []Flow) {
	networks := b.networks()
	links, _ := net.Interfaces() // without them, no flow has a route
	for _, link := range links {
		network := podmanNetwork{Device: link.Name}
		i := slices.IndexFunc(networks, func(n podmanNetwork) bool { return n.Device == link.Name })
		switch {
		case link.Flags&net.FlagRunning == 0:
			continue
		case i >= 0:
			network = networks[i]
		case !strings.HasPrefix(link.Name, bridgePrefix):
			continue
		}
		addrs, _ := link.Addrs() // the bridge may just have gone
		for _, addr := range addrs {
			if gateway, err := netip.ParsePrefix(addr.String()); err == nil && gateway.Addr().Is4() {
				flows = append(flows, network.flows(gateway)...)
			}
		}
	}
	return flows
}

func (n podmanNetwork) flows(gateway netip.Prefix) (flows []Flow) {
	container := gateway.Masked().Addr().Next().Next() // the gateway has the first address, or the last
	outside := netip.AddrFrom4([4]byte{198, 51, 100, 1})
	allow := gateway.Masked()
	if pool := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 89, 0, 0}), 16); pool.Contains(container) { // Podman's default
		allow = pool
	}
	if strings.HasPrefix(n.Device, bridgePrefix+"-") {
		flows = append(flows, Flow{From: container, To: gateway.Addr(), UDP: true, Port: 53, Allow: allow})
	}
	if filtersBridges() {
		flows = append(flows, Flow{From: container, To: container.Next(), Allow: allow})
	}
	if !n.Internal {
		flows = append(flows, Flow{From: container, To: outside, Allow: allow}, Flow{From: outside, To: container, isReply: true})
	}
	return flows
}

// filtersBridges reports whether packets that stay on their bridge pass the firewall. Docker turns that on.
func filtersBridges() bool {
	value, _ := os.ReadFile("/proc/sys/net/bridge/bridge-nf-call-iptables") // it exists only with br_netfilter
	return string(value) == "1\n"
}
