//go:build linux

// Package firewall finds the rules of other programs that block a cluster, and tells how to open them:
//
//	err := firewall.Check(flows...)
//	blocked, ok := errors.AsType[*firewall.BlockedError](err)
//
// It reads the IPv4 rules in nftables, which include those of ufw, firewalld, Docker and iptables-nft.
// Of iptables-legacy it reads the chain FORWARD. Check changes nothing. All of it needs the capability CAP_NET_ADMIN.
package firewall

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables"

	"github.com/strakeproject/strake/internal/text/distinct"
)

// Flow is a new connection that arrives at this host. The routes of the host tell its interfaces, and
// whether the host forwards it.
type Flow struct {
	From, To netip.Addr
	// UDP selects the protocol. Default: TCP.
	UDP bool
	// Port is the destination port. Default: the flow is blocked only if all ports are.
	Port uint16
	// AnySource makes a rule that names ports apply whatever source it names. So the flow passes if the firewall
	// opens its port to selected clients.
	AnySource bool
	// Allow has the sources that the commands admit. Default: all.
	Allow netip.Prefix

	isReply bool // the packet answers a connection in the other direction
}

// BlockedError tells which firewalls drop flows.
type BlockedError struct {
	// Reasons are sentences such as "ufw blocks UDP port 51820".
	Reasons []string
	// Commands are lines for a shell that admit the flows. A comment names a step that has no command.
	Commands []string
}

func (e *BlockedError) Error() string { return strings.Join(e.Reasons, "; ") }

// Check returns a *BlockedError if the rules are certain to drop a flow. It assumes the best of a rule
// that it does not understand, and skips IPv6 and flows without a route. Another error means that it
// cannot read the rules.
func Check(flows ...Flow) error {
	rules, err := readRuleset()
	if err != nil {
		return err
	}
	defer rules.close()
	var blocked BlockedError
	var forwarded []packet
	for _, f := range flows {
		p, ok := route(f)
		if !ok {
			continue
		}
		if p.isForwarded {
			forwarded = append(forwarded, p)
		}
		for _, base := range rules.chains {
			last := rules.drops(base, p)
			if last == "" {
				continue
			}
			owner := rules.owner(base, last, p)
			if p.isReply && owner != "iptables" && owner != "nftables" {
				continue // the others admit replies themselves, and their commands would admit all sources
			}
			name, commands := p.remedy(owner, base)
			blocked.add(name, p, commands)
		}
	}
	errLegacy := blocked.addLegacy(forwarded)
	if rules.err != nil || blocked.Reasons == nil {
		return cmp.Or(rules.err, errLegacy)
	}
	return &blocked
}

func (e *BlockedError) add(firewall string, p packet, commands []string) {
	e.Reasons = distinct.Append(e.Reasons, firewall+" blocks "+p.String())
	e.Commands = distinct.Append(e.Commands, commands...)
}

// owner returns the program that manages a base chain. last is the chain that has dropped the packet.
func (r *ruleset) owner(base *nftables.Chain, last string, p packet) string {
	table := base.Table
	switch {
	case table.Name == "firewalld":
		return "firewalld"
	case last == "DOCKER", table.Name == "raw" && p.out.Name == "docker0":
		return "Docker"
	case table.Family != nftables.TableFamilyIPv4 || base.Name != strings.ToUpper(base.Name) ||
		!slices.Contains([]string{"filter", "mangle", "raw", "security"}, table.Name):
		return "nftables"
	case hasUfw(r.chains, table):
		return "ufw"
	}
	return "iptables"
}

// remedy returns the name of a firewall, and the commands that make it accept the packet.
func (p packet) remedy(owner string, base *nftables.Chain) (name string, commands []string) {
	from, table := "0.0.0.0/0", base.Table.Name
	if p.Allow.IsValid() {
		from = p.Allow.String()
	}
	port := func(format string) string {
		if p.Port == 0 {
			return ""
		}
		return fmt.Sprintf(format, p.protocol(), p.Port)
	}
	switch owner {
	case "ufw":
		verb := "allow"
		if p.isForwarded {
			verb = "route allow"
		}
		if p.admitsAll() {
			return owner, []string{"ufw " + verb + port(" %[2]d/%[1]s")}
		}
		return owner, []string{"ufw " + verb + " from " + from + port(" proto %s to any port %d")}
	case "firewalld": // without --reload, which would remove Podman's rules
		option := "--zone=trusted --add-source=" + from
		if !p.Allow.IsValid() && p.Port != 0 {
			option = fmt.Sprintf("--zone=$(firewall-cmd --get-zone-of-interface=%s 2>/dev/null || firewall-cmd --get-default-zone)", p.in.Name) +
				port(" --add-port=%[2]d/%[1]s")
		}
		return owner, []string{"for p in '' --permanent; do firewall-cmd $p " + option + "; done"}
	case "Docker":
		if table == "raw" {
			return owner, []string{"# Start dockerd with --allow-direct-routing, which needs Docker 28.2."}
		}
		return owner, []string{"iptables -I DOCKER-USER -s " + from + " -j ACCEPT # also as ExecStartPost= of docker.service"}
	case "iptables":
		match := "-s " + from + port(" -p %s --dport %d")
		if p.isReply {
			match = "-m conntrack --ctstate ESTABLISHED,RELATED"
		}
		return "iptables chain " + base.Name, []string{
			fmt.Sprintf("iptables -t %s -I %s %s -j ACCEPT # also in your saved rules", table, base.Name, match),
		}
	}
	chain := "ip " + table + " " + base.Name
	if base.Table.Family == nftables.TableFamilyINet {
		chain = "inet " + table + " " + base.Name
	}
	source := " ip saddr " + from
	if p.admitsAll() {
		source = ""
	} else if p.isReply {
		source = " ct state established,related"
	}
	return "nftables chain " + chain, []string{"nft insert rule " + chain + source + port(" %s dport %d") + " accept # also in nftables.conf"}
}

// admitsAll reports whether the commands should open the port for IPv6, too.
func (p packet) admitsAll() bool { return p.AnySource && p.Port != 0 && !p.Allow.IsValid() }
