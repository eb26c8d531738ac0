//go:build linux

package node

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/dataplane"
	"github.com/strakeproject/strake/overlay/nat"
	"github.com/strakeproject/strake/overlay/underlay"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/reboot/host"
	"github.com/strakeproject/strake/schedule/api/page"
)

// Part is a part of a node that can fail alone. The values are for people, and stay the same in all versions.
type Part string

// The parts that a [Program] may report on.
const (
	PartAgent   Part = "agent"
	PartGateway Part = "local etcd API"
	PartUpgrade Part = "upgrade"
)

const (
	partStore    Part = "store"
	partNetwork  Part = "overlay network"
	partLeases   Part = "subnet cleanup"
	partDNS      Part = "DNS server"
	partResolver Part = "DNS routing"
	partReboot   Part = "reboot coordinator"
	partJoin     Part = "join"
	// partNetworkConfig is separate from partNetwork, so that a warning does not roll back an upgrade.
	partNetworkConfig Part = overlay.DefaultPrefix + "/config"
)

const subnetFile = "/run/flannel/subnet.env"

var overlayRules = nat.Config{Masquerade: true, Forward: true}

// startParts waits for the store, and starts the parts that need it.
func (n *Node) startParts(ctx context.Context, tasks *errgroup.Group) {
	start := func(p Part, run func(context.Context) error) {
		tasks.Go(func() error { n.retry(ctx, p, run); return nil })
	}
	n.watchHost(ctx, tasks)
	n.startHistory(ctx, tasks)
	if n.router != nil {
		tasks.Go(func() error { n.router.run(ctx, n.watchShutdown); return nil })
	}
	if kept := n.takeSockets(); n.cfg.DNS != nil {
		start(partDNS, func(ctx context.Context) error {
			defer func() { kept = dnsSockets{} }()
			return n.serveDNS(ctx, kept)
		})
	}
	if n.awaitStore(ctx) != nil {
		return
	}
	if n.cfg.Prepare != nil {
		n.cfg.Prepare(ctx, n.Client)
	}
	if n.cfg.Network != nil {
		// Units may need the subnet file, so give the network a head start.
		waiting, proceed := context.WithTimeout(ctx, 2*time.Second)
		start(partNetwork, func(ctx context.Context) error { return n.runNetwork(ctx, proceed) })
		start(partLeases, n.releaseLeases)
		<-waiting.Done()
	}
	tasks.Go(func() error { return n.units.Run(ctx) })
	select {
	case <-ctx.Done():
		return
	case <-n.units.Joined():
		n.setFailure(PartAgent, "")
	}
	if n.cfg.DeadAfter < n.cfg.TTL && !n.id.Self().Witness {
		tasks.Go(func() error { n.newLookout().Run(ctx); return nil })
	}
	if n.isNew && !n.id.Self().Witness { // an earlier HandOver may have drained a machine with this ID
		start(partJoin, n.endHandOver)
	}
	if n.cfg.Reboot != nil {
		start(partReboot, n.coordinateReboots)
	}
}

// retry runs a part until it succeeds or ctx ends. A part that keeps running clears its own failure.
func (n *Node) retry(ctx context.Context, p Part, run func(context.Context) error) {
	for {
		err := run(ctx)
		if err == nil || ctx.Err() != nil {
			n.setFailure(p, "")
			return
		}
		if n.setFailure(p, err.Error()) {
			n.cfg.Logger.Warn("part failed, retrying", "part", p, "err", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(3 * time.Second):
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

// runNetwork calls settled when the machine has its subnet, or the network has failed.
func (n *Node) runNetwork(ctx context.Context, settled func()) error {
	defer settled()
	_, err := n.Store().Create(ctx, overlay.DefaultPrefix+"/config", n.cfg.Network.encode(), kv.CreateOptions{})
	if err != nil && !errors.Is(err, kv.ErrKeyExists) {
		return err
	}
	host := dataplane.Config{
		Underlay: underlay.Options{PublicIP: n.id.Self().Addr}, Firewall: overlayRules,
		KeyFile: filepath.Join(n.cfg.Dir, "wireguard.key"), Probe: &n.probe, Logger: n.cfg.Logger,
	}
	network, err := overlay.New(overlay.Config{
		Store: n.Store(), Backend: host.Backend, MachineID: n.id.Self().ID, IPMasq: true,
		SubnetFile: subnetFile, StateFile: filepath.Join(n.cfg.Dir, lastSubnetFile), Logger: n.cfg.Logger,
		Notify: func(s overlay.Status) {
			n.setFailure(partNetworkConfig, s.ConfigWarning)
			switch s.Phase {
			case overlay.PhaseHeld:
				n.setFailure(partNetwork, s.BackendError)
				n.writeDockerOptions()
				settled()
			case overlay.PhaseLost:
				n.setFailure(partNetwork, string(s.Phase))
			}
		},
	})
	if err != nil {
		return err
	}
	defer time.AfterFunc(trialTime-3*time.Second, func() { // the first phases are a problem only if they last
		if phase := network.Status().Phase; phase != overlay.PhaseHeld {
			n.setFailure(partNetwork, string(phase))
		}
	}).Stop()
	return network.Run(ctx)
}

// releaseLeases disconnects removed machines from the overlay network: a lease contains a WireGuard key.
func (n *Node) releaseLeases(ctx context.Context) error {
	for store := n.Store(); ; {
		changed := n.id.Changed()
		leases, err := overlay.ReadLeases(ctx, store, "")
		if err == nil {
			err = n.id.Refresh(ctx, store) // after the leases, so that the owner of a new lease is known
		}
		if err != nil {
			return err
		}
		for _, l := range leases {
			isOwner := func(m trust.Machine) bool { return m.Addr == l.Attributes.PublicIP }
			if l.Attributes.BackendType == "" || slices.ContainsFunc(n.id.Machines(), isOwner) { // "": an unused reservation
				continue
			}
			if err := overlay.Release(ctx, store, l); err != nil && !errors.Is(err, kv.ErrKeyNotFound) {
				return err
			}
		}
		n.setFailure(partLeases, "")
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		}
	}
}

func (n *Node) coordinateReboots(ctx context.Context) error {
	strategy := reboot.StrategyLock
	if n.cfg.Reboot.Off {
		strategy = reboot.StrategyOff
	}
	windows, _ := reboot.ParseWindows(n.cfg.Reboot.Windows, time.Local) // Open has checked them
	var last host.Status
	return host.Run(ctx, host.Config{
		Store: n.Store(), MachineID: n.id.Self().ID, Strategy: strategy, Drainer: n.drainer(), Logger: n.cfg.Logger,
		Group: n.cfg.Reboot.Group, Windows: windows, HealthCommand: n.cfg.Reboot.HealthCommand,
		NeedRebootCommand: n.cfg.Reboot.NeedRebootCommand, HealthTimeout: n.cfg.Reboot.HealthTimeout, Workload: n.workload(),
		Notify: func(s host.Status) {
			status := ""
			if s.Err != nil {
				status = fmt.Sprintf("%s within 5 minutes: %v", s, s.Err)
			} else if s.Phase == reboot.PhaseUnhealthy {
				status = s.String()
			}
			n.setFailure(partReboot, status)
			n.recordReboot(last, s)
			last = s
		},
	})
}

func rebootGroups(ctx context.Context, store kv.Store) (all []page.RebootGroup, err error) {
	names, err := reboot.Groups(ctx, store)
	for _, name := range names {
		semaphore, err := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: store, Group: name})
		if err != nil {
			return nil, err
		}
		state, err := semaphore.Status(ctx)
		if err != nil {
			return nil, err
		}
		all = append(all, page.RebootGroup{Name: name, Slots: state.Max, Holders: state.Holders})
	}
	return all, err
}
