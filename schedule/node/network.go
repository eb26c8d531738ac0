//go:build linux

package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/net/subnetenv"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/daemon"
	"github.com/strakeproject/strake/overlay/dataplane"
	"github.com/strakeproject/strake/overlay/floating"
	"github.com/strakeproject/strake/overlay/nat"
	"github.com/strakeproject/strake/overlay/underlay"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/machine/netcheck"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
)

const (
	subnetFile = netcheck.SubnetFile
	dockerFile = "/run/flannel/flannel_docker_opts.env"
)

var overlayRules = nat.Config{Masquerade: true, Forward: true}

// awaitSubnet gives the network a head start, because units may need the subnet file.
func (n *Node) awaitSubnet(ctx context.Context) {
	if n.cfg.Network == nil {
		return
	}
	select {
	case <-ctx.Done():
	case <-n.networkSettled:
	case <-time.After(2 * time.Second):
	}
}

// networkConfig returns the config that this machine stores if the cluster has none.
func (c *Config) networkConfig() string {
	network := *c.Network
	if network.Range == netcheck.DefaultRange {
		network.Range = cmp.Or(c.found.Range, network.Range)
	}
	return network.encode()
}

func (n *Node) runNetwork(ctx context.Context) error {
	defer wait.Notify(n.networkSettled)
	self := n.id.Self().Addr
	if !self.Is4() {
		return fmt.Errorf("it needs IPv4, and the address of this machine is %s", self)
	}
	_, err := n.Store().Create(ctx, netcheck.ConfigKey, n.cfg.networkConfig(), kv.CreateOptions{})
	if err != nil && !errors.Is(err, kv.ErrKeyExists) {
		return err
	}
	host := dataplane.Config{
		// With the name, no other interface stands in while that of a VPN restarts.
		Underlay: underlay.Options{Names: []string{n.cfg.localAddr().String()}, PublicIP: self}, Firewall: overlayRules,
		KeyFile: filepath.Join(n.cfg.Dir, "wireguard.key"), Logger: n.cfg.Logger,
	}
	newBackend := func(network overlay.NetworkConfig) (overlay.Backend, error) {
		backend, err := host.Backend(network)
		if err != nil {
			return nil, err
		}
		return n.probe.Observe(network, backend), nil
	}
	network, err := overlay.New(overlay.Config{
		Store: n.Store(), Backend: newBackend, MachineID: n.id.Self().ID, IPMasq: true,
		SubnetFile: subnetFile, StateFile: filepath.Join(n.cfg.Dir, lastSubnetFile), Logger: n.cfg.Logger,
		Notify: func(s overlay.Status) {
			n.setFailure(partNetworkConfig, s.ConfigWarning)
			switch s.Phase {
			case overlay.PhaseHeld:
				n.setFailure(partNetwork, s.BackendError)
				n.writeDockerOptions()
				wait.Notify(n.networkSettled)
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

func (n *Node) writeDockerOptions() {
	reason := ""
	if err := daemon.WriteDockerOptions(subnetFile, dockerFile, daemon.DockerOptions{Individual: true}); err != nil {
		reason = err.Error()
	}
	n.setFailure(partDocker, reason)
}

// addFacts returns a copy of facts with the addresses of this machine. It leaves out what it cannot read.
func (n *Node) addFacts(facts map[string]string) map[string]string {
	facts = maps.Clone(facts)
	facts[label.ServicesFact] = "yes"
	subnets, _ := floating.Subnets()
	text, _ := os.ReadFile(subnetFile)
	env, _ := subnetenv.Parse(text)
	addrs, _ := net.InterfaceAddrs()
	var links []string
	for _, a := range addrs {
		switch link, _ := netip.ParsePrefix(a.String()); {
		case n.cfg.Network != nil && link.IsValid() && link.Addr() == env.Subnet.Masked().Addr():
			facts[label.OverlayFact] = link.Addr().String()
		case slices.Contains(subnets, link.Masked()) && !link.IsSingleIP():
			links = append(links, link.String())
		}
	}
	n.addPortFacts(facts)
	if slices.Sort(links); links != nil {
		facts[traffic.SubnetsFact] = strings.Join(links, ",")
	}
	return facts
}

// removeNetwork spares the running network of another program.
func removeNetwork(_ context.Context, cfg Config) error {
	err := dataplane.RemoveAll()
	if errors.Is(err, dataplane.ErrRunning) && cfg.Network == nil {
		return nil
	}
	err = errors.Join(err, os.RemoveAll(subnetFile), os.RemoveAll(dockerFile), daemon.RemovePodmanNetworks(podmanNetworks))
	atomicfile.RemoveEmpty(filepath.Dir(subnetFile))
	return err
}
