package quadlet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/net/netns"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/bridge"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// This file gives a container in a slot what Podman gives only to a container that it creates:
//
//	aliases          a further line for Podman's DNS server
//	addresses        further addresses of its interfaces, for clients that never ask again
//	published ports  rules of nftables, ahead of Podman's
//
// A container loses its aliases and further addresses when it restarts. The loop in Forwards adds the missing ones.

// identity is what only one run of a unit can have. It is immutable.
type identity struct {
	Container string
	Service   string
	Networks  []bridge.Names
	Ports     []publishedPort
}

// publishedPort is a TCP port of the machine. An invalid Addr stands for all addresses.
type publishedPort struct {
	Addr            netip.Addr `json:",omitzero"`
	Host, Container uint16
}

// identityOf keeps the addresses of the unit free, as a Load outside a slot does.
func (r *Runner) identityOf(u unit.Unit) (*identity, error) {
	b := unpack(u).Bundle
	id := &identity{Container: b.Parts[0].ContainerName(), Service: b.Parts[0].Service()}
	parts, _, err := r.joinOverlay(b)
	if err != nil {
		return nil, err
	}
	main := parts[0]
	kept, err := r.keepAddresses(b)
	if err != nil {
		return nil, err
	}
	for _, a := range b.Attachments(main) {
		names, _ := main.Names(a)
		id.Networks = append(id.Networks, bridge.Names{Network: a.Name, Names: append([]string{id.Container}, names...), Addresses: kept[a.Name]})
	}
	inner, err := r.innerAddresses(u)
	if err != nil {
		return nil, err
	}
	main.Options = publishAt(inner, u, b, main)
	for _, text := range main.Published() {
		p := podman.ParsePublish(main.Expand(text))
		addr, err := netip.ParseAddr(strings.Trim(p.Address, "[]"))
		if err != nil && p.Address != "" {
			return nil, fmt.Errorf("PublishPort=%s: %w", text, err)
		}
		for _, m := range p.Mappings() {
			id.Ports = append(id.Ports, publishedPort{addr, m.Host, m.Container})
		}
	}
	return id, nil
}

// keepAddresses returns the addresses of a service of Compose on the networks of this machine. On the overlay, the
// names of the cluster follow the address of each run.
func (r *Runner) keepAddresses(b podman.Bundle) (map[string][]netip.Addr, error) {
	if !b.Parts[0].IsComposeService() {
		return nil, nil
	}
	r.addresses.Lock()
	defer r.addresses.Unlock()
	members, err := r.members(b)
	members = slices.DeleteFunc(members, func(m member) bool { return m.ref == podman.OverlayNetwork })
	for _, m := range members {
		err = errors.Join(err, m.Save())
	}
	return addressesOf(members), err
}

// lentRun is a running container with the identity of a unit.
type lentRun struct {
	name string
	q    *quadlet
	*identity
	privateRun
}

// lendIdentities completes the runs in slots. It changes only what is missing. A failure is also a warning of its unit.
func (r *Runner) lendIdentities(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, podmanhost.Timeout)
	defer cancel()
	r.lending.Lock()
	defer r.lending.Unlock()
	runs, err := r.lentRuns(ctx)
	if err != nil {
		return err
	}
	errPorts := r.publishPorts(ctx, runs)
	err = errPorts
	for _, run := range runs {
		failure := run.lendNames(ctx)
		err = errors.Join(err, failure)
		if run.Ports != nil {
			failure = errors.Join(failure, errPorts)
		}
		r.mu.Lock()
		run.q.identityErr = failure
		r.mu.Unlock()
	}
	return err
}

// lentRuns returns the stand-ins first, because their ports win.
func (r *Runner) lentRuns(ctx context.Context) ([]lentRun, error) {
	if !r.hasIdentities() {
		return nil, nil
	}
	states, err := r.runner.States(ctx)
	if err != nil {
		return nil, err
	}
	services := map[string]unit.State{}
	for _, s := range states {
		services[s.Name] = s
	}
	r.findPrivateRuns(services)
	r.mu.Lock()
	defer r.mu.Unlock()
	var standIns, units []lentRun
	for _, name := range slices.Sorted(maps.Keys(r.units)) {
		q := r.units[name]
		main := services[q.Main]
		run := lentRun{name, q, q.Identity, q.private}
		switch {
		case q.Identity == nil, main.IsDown(), main.MainPID != run.conmon, !run.to.IsValid():
		case twin.IsStandIn(name):
			standIns = append(standIns, run)
		default:
			units = append(units, run)
		}
	}
	return append(standIns, units...), nil
}

func (r *Runner) hasIdentities() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, q := range r.units {
		if q.Identity != nil {
			return true
		}
	}
	return false
}

// lendNames adds the addresses and the aliases. The old run keeps the addresses until it has ended.
func (run lentRun) lendNames(ctx context.Context) (err error) {
	has := run.namespace.Addresses()
	if has == nil { // the container has just ended
		return nil
	}
	isMissing := func(addr netip.Addr) bool { return addr.Is4() && !slices.Contains(has, addr) }
	for _, n := range run.Networks {
		if !twin.IsStandIn(run.name) && slices.ContainsFunc(n.Addresses, isMissing) {
			for _, addr := range n.Addresses {
				err = errors.Join(err, run.namespace.AddAddress(addr))
			}
		}
	}
	server := bridge.ReadPodman("/")
	for _, n := range run.Networks {
		own := slices.DeleteFunc(slices.Clone(has), func(addr netip.Addr) bool { return slices.Contains(n.Addresses, addr) })
		err = errors.Join(err, server.AddNames(ctx, n, own))
	}
	return err
}

// portsTable is the name under which the rules of the published ports stand among those of the networks.
const portsTable = ".ports"

// portRules take the rules that translate, that masquerade, and that undo the other effects of route_localnet.
// Podman's rules have the priority -100.
const portRules = `	chain ports {
%s	}
	chain prerouting {
		type nat hook prerouting priority -101; policy accept;
		ip daddr 127.0.0.0/8 accept
		fib daddr type local jump ports
	}
	chain output {
		type nat hook output priority -101; policy accept;
		ip6 daddr ::1 accept
		fib daddr type local jump ports
	}
	chain postrouting {
		type nat hook postrouting priority 99; policy accept;
%s	}
	chain guard {
		type filter hook prerouting priority -300; policy accept;
%s	}
`

// publishedMark is the bit with which netavark lets a connection enter an isolated network.
const publishedMark = "0x1000"

// publishPorts makes the kernel lead the published ports to the runs. As with Podman, only a client on the machine's
// loopback address or on the bridge of the container is masqueraded.
func (r *Runner) publishPorts(ctx context.Context, runs []lentRun) error {
	var translate, masquerade, guard strings.Builder
	for _, run := range runs {
		if run.Ports == nil {
			continue
		}
		if err := routeLoopback(run.bridge); err != nil {
			return err
		}
		fmt.Fprintf(&guard, "\t\tiifname %q ip daddr 127.0.0.0/8 drop\n", run.bridge)
		fmt.Fprintf(&guard, "\t\tiifname %q ip saddr 127.0.0.0/8 drop\n", run.bridge)
		for _, own := range run.subnets {
			family, protocol, near := "ip6", "ipv6", own.Masked().String()
			if own.Addr().Is4() {
				family, protocol, near = "ip", "ipv4", near+", 127.0.0.0/8"
			}
			fmt.Fprintf(&masquerade, "\t\tct status dnat %[1]s daddr %[2]s %[1]s saddr { %[3]s } masquerade\n", family, own.Addr(), near)
			for _, p := range run.Ports {
				match := "meta nfproto " + protocol
				switch {
				case p.Addr.IsValid() && p.Addr.Is4() != own.Addr().Is4():
					continue
				case p.Addr.IsValid() && !p.Addr.IsUnspecified():
					match = family + " daddr " + p.Addr.WithZone("").String()
				}
				const format = "\t\t%s tcp dport %d ct mark set ct mark or " + publishedMark + " dnat %s to %s\n"
				fmt.Fprintf(&translate, format, match, p.Host, family, netip.AddrPortFrom(own.Addr(), p.Container))
			}
		}
	}
	if translate.Len() == 0 {
		r.removeRules(ctx, portsTable)
		return nil
	}
	file := rulesFile(r.cfg.Dir, portsTable)
	text := tableText(portsTable, fmt.Sprintf(portRules, &translate, &masquerade, &guard))
	if loaded, _ := os.ReadFile(file); string(loaded) == text { // RestoreRules repairs them
		return nil
	}
	if _, err := command.Pipe(ctx, podmanhost.Timeout, text, nftProgram(), "-f", "-"); err != nil {
		return fmt.Errorf("publish ports: %w", err)
	}
	return writeRuntimeFile(file, []byte(text))
}

// routeLoopback lets a bridge carry the translated packets of 127.0.0.1.
func routeLoopback(device string) error {
	setting := "/proc/sys/net/ipv4/conf/" + device + "/route_localnet"
	if value, _ := os.ReadFile(setting); string(value) == "1\n" { // a write flushes the cache of routes
		return nil
	}
	return os.WriteFile(setting, []byte("1"), 0o644)
}

// findBridge completes a run in a slot for publishPorts.
func (run *privateRun) findBridge() error {
	device, _, errDevice := netns.Host.Interface(run.to)
	_, own, errOwn := run.namespace.Interface(run.to)
	if err := cmp.Or(errDevice, errOwn); err != nil {
		return err
	}
	run.bridge = device
	for _, is4 := range []bool{true, false} {
		if i := slices.IndexFunc(own, func(p netip.Prefix) bool { return p.Addr().Is4() == is4 }); i >= 0 {
			run.subnets = append(run.subnets, own[i])
		}
	}
	return nil
}

// warnAboutIdentity adds to the state of a unit in a slot. The caller must hold Runner.mu.
func (q *quadlet) warnAboutIdentity(s *unit.State) {
	if q.identityErr != nil && s.Warning == "" && s.IsActive() {
		s.WarningCode = code.UnitNoNames
		s.Warning = "its aliases or its published ports do not lead to it: " + q.identityErr.Error()
	}
}
