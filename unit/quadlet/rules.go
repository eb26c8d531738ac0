package quadlet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/lazy"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/unit/internal/bridge"
	"github.com/strakeproject/strake/unit/internal/bundlefile"
	"github.com/strakeproject/strake/unit/internal/podman"
)

// This file has the rules of nftables that make Podman's networks behave as Docker's. Each start of a service of
// Compose loads them, also without the Runner.
//
// On the machine, a network has one table. It isolates the network. Podman's option isolate would also cut a container
// off from the ports that other networks publish, and it protects only against networks that have the option, too.
//
// In the container, an OCI hook sends queries for 127.0.0.11 to the DNS server of the network, before the first
// instruction. On the overlay that server lacks the short names, so the machine passes these queries on:
//
//	127.0.0.11:53 ── container ─▶ gateway:53, from a port in resolverPorts ── machine, only overlay ─▶ Overlay.DNS

// resolverPorts lie above the ports that Linux gives to sockets.
const resolverPorts = "61000-65535"

// isolationRules take the name of the bridge. The status dnat marks a connection to a published port.
const isolationRules = `	chain isolation {
		type filter hook forward priority -1; policy accept;
		oifname != "%[1]s" accept
		iifname "%[1]s" accept
		ct state established,related accept
		ct status dnat accept
		drop
	}
`

// overlayRules take the name of the bridge, its gateway, the addresses of the services, and the cluster's DNS server.
// That server is on the loopback device, so the bridge has route_localnet, and a guard against its other effects.
const overlayRules = `	chain resolver {
		type nat hook prerouting priority -101; policy accept;
		iifname "%[1]s" ip daddr %[2]s ip saddr { %[3]s } meta l4proto { tcp, udp } th sport ` + resolverPorts + ` th dport 53 dnat ip to %[4]s
	}
	chain guard {
		type filter hook prerouting priority -300; policy accept;
		iifname "%[1]s" ip daddr 127.0.0.0/8 drop
		iifname "%[1]s" ip saddr 127.0.0.0/8 drop
	}
`

// The annotations of a container are the arguments of resolverHook.
const (
	serverAnnotation = "strake.resolver"
	bridgeAnnotation = "strake.resolver.bridge"
	// hairpinAnnotation names the bridges of a container with published ports, with + between them. If the machine has
	// br_netfilter, a connection to the container's own port must leave the bridge where it came in.
	hairpinAnnotation = "strake.hairpin"
)

// resolverHook reads the state of the container, see the OCI runtime specification. $0 is the program nft.
const resolverHook = `set -e
state=$(tr -d ' \t\n')
field() { printf %s "$state" | sed -n "s/.*[{,]\"$1\":\"\{0,1\}\([0-9A-Za-z._+-]*\).*/\1/p"; }
pid=$(field pid) server=$(field ` + serverAnnotation + `) bridge=$(field ` + bridgeAnnotation + `)
nsenter --net="/proc/$pid/ns/net" "$0" -f - <<END
table ip strake-resolver
delete table ip strake-resolver
table ip strake-resolver {
	chain output {
		type nat hook output priority -101; policy accept;
		ip daddr 127.0.0.11 meta l4proto { tcp, udp } th dport 53 dnat to $server
	}
	chain postrouting {
		type nat hook postrouting priority 99; policy accept;
		ip saddr 127.0.0.0/8 ip daddr $server meta l4proto { tcp, udp } masquerade to :` + resolverPorts + `
	}
	chain guard {
		type filter hook prerouting priority -300; policy accept;
		iifname != "lo" ip daddr 127.0.0.0/8 drop
		iifname != "lo" ip saddr 127.0.0.0/8 drop
	}
}
END
nsenter --net="/proc/$pid/ns/net" sh -c 'echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet'
setting=/proc/sys/net/ipv4/conf/$bridge/route_localnet
if [ -n "$bridge" ] && [ -e "$setting" ]; then echo 1 >"$setting"; fi
for bridge in $(field ` + hairpinAnnotation + ` | tr + ' '); do
	for setting in /sys/class/net/"$bridge"/brif/veth*/hairpin_mode; do echo 1 >"$setting" || true; done
done
`

const systemPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// nftProgram returns the path of nft, or "".
func nftProgram() string {
	for _, dir := range filepath.SplitList(systemPath) {
		if path, err := exec.LookPath(filepath.Join(dir, "nft")); err == nil {
			return path
		}
	}
	return ""
}

func (r *Runner) hooksDir() string { return filepath.Join(r.cfg.Dir, ".hooks") }

const rulesSuffix = ".nft"

func rulesDir(dir string) string { return filepath.Join(dir, ".rules") }

func rulesFile(dir, network string) string { return filepath.Join(rulesDir(dir), network+rulesSuffix) }

func tableOf(network string) string { return "inet strake-network-" + bridge.Tag(network) }

// tableText returns the input for nft that replaces the table of a network.
func tableText(network, chains string) string {
	return fmt.Sprintf("table %[1]s\ndelete table %[1]s\ntable %[1]s {\n%s}\n", tableOf(network), chains)
}

// installRules writes the files for the rules of a service. It returns the options that load them.
func (r *Runner) installRules(q *quadlet, b podman.Bundle, members []member) (options []podman.Option, _ error) {
	nft := nftProgram()
	if nft == "" {
		q.LacksNft = len(members) > 0
		return nil, nil
	}
	for _, m := range members {
		chains, err := r.chainsOf(m)
		if err != nil {
			return nil, err
		}
		if err := writeRuntimeFile(rulesFile(r.cfg.Dir, m.Name), []byte(tableText(m.Name, chains))); err != nil {
			return nil, err
		}
		load := escapeSpecifiers(podman.Quote(nft, "-f", rulesFile(r.cfg.Dir, m.Name)))
		options = append(options, podman.Option{Section: "Service", Name: "ExecStartPre", Value: load})
	}
	resolver, err := r.installResolver(nft, b, members)
	return append(options, resolver...), err
}

var deviceName = lazy.Regexp(`^[\w.-]{1,15}$`)

func (r *Runner) chainsOf(m member) (string, error) {
	if !deviceName().MatchString(m.Device) {
		return "", fmt.Errorf("the network %s has the invalid name %q for its bridge", m.Name, m.Device)
	}
	if podman.IsTrue(m.file.Value(composefile.Section, composefile.IsolateKey)) {
		return fmt.Sprintf(isolationRules, m.Device), nil
	}
	server := r.shortNameServer(m)
	if !server.IsValid() {
		return "", nil
	}
	var clients []string
	for _, addr := range m.Kept() {
		if addr.Is4() {
			clients = append(clients, addr.String())
		}
	}
	return fmt.Sprintf(overlayRules, m.Device, m.resolver(), strings.Join(clients, ", "), server), nil
}

// shortNameServer returns the address of the cluster's DNS server if the network needs it, or the zero value.
func (r *Runner) shortNameServer(m member) netip.AddrPort {
	if m.ref != podman.OverlayNetwork || !m.resolver().IsValid() || !r.cfg.Overlay.DNS.Addr().Is4() {
		return netip.AddrPort{}
	}
	return r.cfg.Overlay.DNS
}

// resolver returns the IPv4 address of the network's DNS server, or the zero value.
func (m member) resolver() netip.Addr {
	for _, s := range m.Subnets {
		if m.HasDNS && s.Gateway.Is4() {
			return s.Gateway
		}
	}
	return netip.Addr{}
}

// installResolver returns the options that make 127.0.0.11 answer.
func (r *Runner) installResolver(nft string, b podman.Bundle, members []member) ([]podman.Option, error) {
	members = slices.DeleteFunc(slices.Clone(members), func(m member) bool { return !m.resolver().IsValid() })
	if len(members) == 0 {
		return nil, nil
	}
	// Each server knows all networks of a container, but that of an internal network may refuse public names.
	best := members[max(0, slices.IndexFunc(members, func(m member) bool { return !m.Internal }))]
	var options []podman.Option
	if i := slices.IndexFunc(members, func(m member) bool { return r.shortNameServer(m).IsValid() }); i >= 0 {
		best = members[i]
		if err := r.saveClient(b, best, members); err != nil {
			return nil, err
		}
		// In a user namespace, the first container gets its bridge only after the hook.
		again := shellCommand(`echo 1 >"$$0"`, "/proc/sys/net/ipv4/conf/"+best.Device+"/route_localnet")
		options = append(options,
			podman.Option{Section: "Container", Name: "Annotation", Value: bridgeAnnotation + "=" + best.Device},
			podman.Option{Section: "Service", Name: "ExecStartPost", Value: again})
	}
	options = append(options, podman.Option{Section: "Container", Name: "Annotation", Value: serverAnnotation + "=" + best.resolver().String()})
	if b.Parts[0].Get("PublishPort") != "" {
		var bridges []string
		for _, m := range members {
			bridges = append(bridges, m.Device)
		}
		options = append(options, podman.Option{Section: "Container", Name: "Annotation", Value: hairpinAnnotation + "=" + strings.Join(bridges, "+")})
	}
	type object = map[string]any
	hook, err := json.Marshal(object{ // see oci-hooks(5)
		"version": "1.0.0",
		"stages":  []string{"createRuntime"},
		"when":    object{"annotations": object{"^" + regexp.QuoteMeta(serverAnnotation) + "$": "."}},
		"hook": object{
			"path":    "/bin/sh",
			"args":    []string{"sh", "-c", resolverHook, nft},
			"env":     []string{"PATH=" + systemPath},
			"timeout": int(podmanhost.Timeout.Seconds()),
		},
	})
	if err != nil {
		return nil, err
	}
	return options, writeRuntimeFile(filepath.Join(r.hooksDir(), "strake-resolver.json"), hook)
}

// client is a service on the overlay, as ResolverClient returns it.
type client struct {
	Networks []string
	Servers  []netip.Addr
}

func clientFile(dir string, addr netip.Addr) string {
	return filepath.Join(dir, ".clients", addr.String())
}

func (r *Runner) saveClient(b podman.Bundle, overlay member, members []member) error {
	var c client
	for _, a := range b.Attachments(b.Parts[0]) {
		if a.Reach == podman.Overlay {
			c.Networks = append(c.Networks, a.Name)
		}
	}
	for _, m := range members {
		if m.Name != overlay.Name {
			c.Servers = append(c.Servers, m.resolver())
		}
	}
	c.Servers = append(c.Servers, overlay.resolver())
	text, err := json.Marshal(c)
	for _, addr := range overlay.addresses {
		err = errors.Join(err, writeRuntimeFile(clientFile(r.cfg.Dir, addr), text))
	}
	return err
}

// ResolverClient describes the service of Compose with an address on the overlay, for the DNS server of a node. It
// returns the service's networks with Driver=overlay, and the DNS servers for all other names. For another address it
// returns nothing. The directory is the Config.Dir of the Runner.
func ResolverClient(dir string, addr netip.Addr) (networks []string, servers []netip.Addr) {
	var c client
	if text, err := os.ReadFile(clientFile(dir, addr)); err != nil || json.Unmarshal(text, &c) != nil {
		return nil, nil
	}
	return c.Networks, c.Servers
}

// leaveNetworks cleans up after a unit that is no longer loaded. The caller must hold r.files.
func (r *Runner) leaveNetworks(ctx context.Context, q *quadlet) {
	for _, addr := range q.Addresses[podman.OverlayNetwork] {
		_ = os.Remove(clientFile(r.cfg.Dir, addr)) // the next service with the address replaces the file
	}
	if _, run := r.privateOf(q); len(q.Addresses) > 0 || run.addr.IsValid() {
		r.sweepNetworks(ctx)
	}
	r.mu.Lock()
	hasUnits := len(r.units) > 0
	r.mu.Unlock()
	if !hasUnits {
		_ = os.Remove(r.savedOverlayFile()) // a copy that remains has no effect
	}
}

// removeRules deletes the table of a network without services.
func (r *Runner) removeRules(ctx context.Context, network string) {
	if os.Remove(rulesFile(r.cfg.Dir, network)) == nil {
		// The table is missing if no service has started.
		_, _ = command.Output(ctx, podmanhost.Timeout, nftProgram(), "delete table "+tableOf(network))
	}
}

func writeRuntimeFile(name string, text []byte) error {
	if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		return err
	}
	return replaceFile(name, text, bundlefile.DefaultMode(false))
}
