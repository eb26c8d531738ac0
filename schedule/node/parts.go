//go:build linux

package node

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/net/kernel"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/reboot/host"
	"github.com/strakeproject/strake/schedule/internal/machine/firewall"
	"github.com/strakeproject/strake/schedule/internal/sites/dns/resolved"
	"github.com/strakeproject/strake/schedule/internal/sites/router"
	"github.com/strakeproject/strake/schedule/internal/status/diagnosis"
)

// Part is a part of a node that can fail alone. The values are for people, and stay the same in all versions.
type Part string

// The parts that a [Program] may report on.
const (
	PartAgent   Part = diagnosis.PartAgent
	PartGateway Part = "local etcd API"
	PartUpgrade Part = "upgrade"
)

const (
	partStore       Part = diagnosis.PartStore
	partNetwork     Part = "overlay network"
	partLeases      Part = "subnet cleanup"
	partDNS         Part = "DNS server"
	partReboot      Part = "reboot coordinator"
	partJoin        Part = "join"
	partRemovals    Part = "removal of machines"
	partFirewall    Part = diagnosis.PartFirewall
	partPacketSize  Part = diagnosis.PartPacketSize
	partDocker      Part = "Docker's options"
	partPodmanRules Part = "Podman's firewall rules"
	partBridges     Part = "Podman's bridges beside Docker"
	partIsolation   Part = "isolation of projects"
	partDrill       Part = "confinement of the drill"
	partCloudConfig Part = "cloud-config"

	partPrivatePorts Part = "private ports"
	// partNetworkConfig is separate from partNetwork, so that a warning does not roll back an upgrade.
	partNetworkConfig Part = overlay.DefaultPrefix + "/config"
)

// part is a row of the table of parts.
type part struct {
	name Part
	on   bool
	// run begins at start if the part is on, and is retried after an error. It is nil if the part runs elsewhere.
	run   func(*Node, context.Context) error
	start stage
	// again makes run a regular check. It returns the timer for the next one.
	again func() <-chan time.Time
	// inTrial is true if a failure rolls an update back. It is false for all that other programs can break.
	inTrial bool
	// advice is the next step after a failure. Default: read the journal.
	advice string
	// remove deletes what the part leaves on the host. It accepts a host on which the part has never run.
	remove func(context.Context, Config) error
}

// stage is a moment in the start of a node.
type stage int

const (
	atOnce    stage = iota
	withStore       // the store has answered
	withAgent       // the machine is registered
)

const (
	configFile = diagnosis.ConfigFile
	// hostInterval is the time between two checks of the host.
	hostInterval = 5 * time.Second
)

// parts returns the table of all parts. Cleanup reads it from the bottom, so the units stop first.
func (c *Config) parts() []part {
	var route resolved.Keeper
	var podman firewall.PodmanRules
	bridges := firewall.PodmanBridges{Dir: podmanNetworks}
	hasNetwork, hasUnits, hasRoute := c.Network != nil, !c.Self.Witness, c.DNS != nil && c.DNS.Resolved
	beat := func(d time.Duration) func() <-chan time.Time {
		return func() <-chan time.Time { return wait.Beat(d) }
	}
	return []part{
		{name: "socket", on: c.Socket != "", remove: func(_ context.Context, c Config) error { return os.RemoveAll(c.Socket) }},
		{
			name: "outer address", on: c.isBehindNAT(), again: beat(hostInterval),
			run:    func(*Node, context.Context) error { return c.routeOuterAddress() },
			remove: func(context.Context, Config) error { return kernel.SetOuterAddress(netip.Addr{}) },
		},
		{name: PartGateway, inTrial: true, advice: "Correct " + configFile + ", and run: systemctl restart strake"},
		{
			name: partNetwork, on: hasNetwork, run: (*Node).runNetwork, start: withStore, inTrial: true, remove: removeNetwork,
			advice: "Containers cannot reach other machines. If you need no overlay, set network.enabled to false in " + configFile + ".",
		},
		{name: partLeases, on: hasNetwork, run: (*Node).releaseLeases, start: withStore, inTrial: true},
		{name: partFirewall, on: hasNetwork || c.ownsHost(), run: (*Node).checkFirewall, again: beat(time.Minute)}, // each report checks it, too
		{
			name: "overlay tunnel", on: hasNetwork, run: (*Node).checkTunnel,
			again:  func() <-chan time.Time { return time.After(hostInterval) }, // no beat: WireGuard handshakes that cross each other fail
			advice: "Containers cannot reach these machines. Open UDP port 51820 (vxlan: 8472) between them, also at your provider, and allow ping.",
		},
		{
			name: partPacketSize, on: hasNetwork, run: (*Node).checkPacketSize,
			again: func() <-chan time.Time { return time.After(time.Minute) }, // full packets cost traffic
		},
		{
			name: partDNS, on: c.DNS != nil, run: (*Node).serveDNS, inTrial: true,
			advice: "If another program has the port, change dns.listen in " + configFile + ".",
		},
		{
			name: "DNS routing", on: hasRoute, again: beat(hostInterval), inTrial: true,
			run:    func(_ *Node, ctx context.Context) error { return route.Route(ctx, c.DNS.Domain, c.DNS.Listen) },
			remove: func(context.Context, Config) error { return resolved.Remove() },
			advice: "Install and start systemd-resolved. With another resolver, set dns.resolved to false in " + configFile + ".",
		},
		{name: "earlier DNS routing", on: !hasRoute && c.ownsHost(), run: func(*Node, context.Context) error { return resolved.Remove() }},
		{
			name: partPrivatePorts, on: hasNetwork && c.ownsHost(), run: (*Node).forwardPrivatePorts,
			advice: "Only the published ports of its containers can be reached. On that machine, see: journalctl -u strake",
		},
		{
			name: partAdmission, on: hasNetwork && c.ownsHost(), run: (*Node).admitContainers,
			advice: "Its containers may reach the private ports of other applications, or miss their own. On that machine, see: journalctl -u strake",
		},
		{name: "services", on: c.Services, remove: func(context.Context, Config) error { return router.Remove() }},
		{
			name: partReboot, on: c.Reboot != nil, run: (*Node).coordinateReboots, start: withAgent, inTrial: true,
			remove: func(context.Context, Config) error { return host.RemoveCoordinatorFile("/") },
			advice: "See: locksmithctl status --all, and journalctl -u strake on that machine",
		},
		{
			name: partCloudConfig, on: c.ownsHost(), run: (*Node).watchCloudConfig,
			advice: "On that machine, see: systemctl --failed. Correct the cause, and restart this unit.",
		},
		{name: partPodmanRules, on: c.ownsHost(), run: func(n *Node, ctx context.Context) error {
			return podman.Keep(ctx, hostInterval, func() { n.setFailure(partPodmanRules, "") })
		}},
		{name: partIsolation, on: c.ownsHost() && hasUnits, run: (*Node).restoreIsolation, again: beat(hostInterval)},
		{
			name: partBridges, on: c.ownsHost() && hasUnits,
			run: func(n *Node, ctx context.Context) error {
				return bridges.Keep(ctx, time.Minute, func() { n.setFailure(partBridges, "") })
			},
			remove: func(context.Context, Config) error { return bridges.Remove() },
		},
		{
			name: partDrill, on: c.ownsHost(), run: (*Node).keepConfined, remove: removeConfinement,
			advice: "A drill needs nftables, cgroup v2, and Linux 5.13 or newer.",
		},
		{name: "unit states", on: true, run: func(n *Node, _ context.Context) error { return n.units.Err() }, again: beat(hostInterval)},
		{name: "disks", on: c.Systemd != nil, run: (*Node).lookAtDisks, again: beat(hostInterval)},
		{name: "kills for memory", on: c.ownsHost() && hasUnits, run: (*Node).lookForMemoryKills, again: beat(2 * hostInterval)},
		{name: "ports of databases", on: c.ownsHost() && hasUnits, run: (*Node).lookAtListeners, again: beat(2 * hostInterval)},
		{name: "copies and backups", on: c.hasPool(), run: (*Node).runPool, remove: removePool},
		{name: "check of the repository", on: c.hasPool(), run: (*Node).tryRepository, start: withAgent, again: beat(time.Minute)},
		{name: "alerts", on: true, run: func(n *Node, ctx context.Context) error { n.alerts.Run(ctx); return nil }},
		{name: "events of the start", on: true, run: (*Node).recordStart},
		{name: "events of the quorum", on: true, run: (*Node).recordOutages},
		{name: "events of the store's data", on: true, run: (*Node).recordDamage},
		{name: "events of reboots", on: c.Reboot != nil, run: (*Node).recordHalts, start: withStore},
		{name: "usage", on: true, run: func(n *Node, ctx context.Context) error { n.usage.Run(ctx, n.units); return nil }},
		{name: "timing", on: true, run: (*Node).followTiming},
		{name: "lookout", on: hasUnits, run: (*Node).runLookout, start: withAgent},
		{name: partJoin, on: true, run: (*Node).completeEntry, start: withAgent},
		{name: partRemovals, on: true, run: (*Node).followRemovals, start: withStore},
		{name: partStore, inTrial: true, advice: "Check that it reaches all other machines on TCP ports 2379 and 2380, and check its disk."},
		{name: PartAgent, on: c.Systemd != nil || c.Runner != nil, inTrial: true, remove: removeUnits},
	}
}

// runParts starts the parts, stage by stage.
func (n *Node) runParts(ctx context.Context, tasks *errgroup.Group) {
	all := n.cfg.parts()
	start := func(now stage) {
		for _, p := range all {
			if p.on && p.run != nil && p.start == now {
				tasks.Go(func() error { n.runPart(ctx, p); return nil })
			}
		}
	}
	start(atOnce)
	stopResuming := n.startResuming(ctx)
	defer stopResuming()
	if n.awaitStore(ctx) != nil || n.learnOfDrill(ctx) != nil {
		return
	}
	if n.cfg.beforeAgent != nil {
		n.cfg.beforeAgent()
	}
	start(withStore)
	n.awaitSubnet(ctx)
	stopResuming()
	tasks.Go(func() error { return n.units.Run(ctx) })
	select {
	case <-ctx.Done():
	case <-n.units.Joined():
		n.setFailure(PartAgent, "")
		start(withAgent)
	}
}

// startResuming renews the leases of the last process while the agent cannot run yet. The result ends that, and
// can be called again.
func (n *Node) startResuming(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { n.units.Agent.Resume(ctx) })
	return func() { cancel(); running.Wait() }
}

// runPart runs a part until it is done or ctx ends. A part that keeps running clears its own failure.
func (n *Node) runPart(ctx context.Context, p part) {
	for ctx.Err() == nil {
		var next <-chan time.Time
		if err := p.run(n, ctx); err != nil && ctx.Err() == nil {
			reason := err.Error()
			if errors.Is(err, kv.ErrInternal) { // the log has Raft's error
				reason = waitsForStore
			}
			if n.setFailure(p.name, reason) {
				n.cfg.Logger.Warn("part failed, retrying", "part", p.name, "err", err)
			}
			next = time.After(3 * time.Second)
		} else {
			n.setFailure(p.name, "")
			if p.again == nil {
				return
			}
			next = p.again()
		}
		select {
		case <-ctx.Done():
		case <-next:
		}
	}
}

// setFailure records why a part does not work, or "" if it works. It reports whether this is news.
func (n *Node) setFailure(p Part, reason string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	old := n.failures[p]
	if n.failures[p] = reason; reason == "" {
		delete(n.failures, p)
	}
	return old != reason
}
