//go:build linux

package node

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"

	"github.com/strakeproject/strake/internal/container/podmanhost"
	"github.com/strakeproject/strake/internal/net/privatenet"
	"github.com/strakeproject/strake/internal/net/subnetenv"
	"github.com/strakeproject/strake/overlay/daemon"
	"github.com/strakeproject/strake/schedule/internal/sites/admission"
	"github.com/strakeproject/strake/unit/quadlet"
)

// podmanNetworks is Podman's directory for the networks of root.
const podmanNetworks = "/etc/containers/networks"

// usesResolved matches a resolv.conf that leads to systemd-resolved. Podman's DNS server reads that file.
var usesResolved = regexp.MustCompile(`(?m)^nameserver\s+127\.0\.0\.5[34]\s*$`)

// containerOverlay returns what networks with Driver=overlay need, or nil if a part is off.
func (c *Config) containerOverlay() *podmanhost.Overlay {
	if c.Network == nil || c.DNS == nil {
		return nil
	}
	return &podmanhost.Overlay{Domain: c.DNS.Domain, DNS: c.DNS.Listen, Range: overlayRange, Subnet: overlaySubnet, Define: func(network string) error {
		if text, _ := os.ReadFile("/etc/resolv.conf"); c.DNS.Resolved && !usesResolved.Match(text) {
			return errors.New("the names of containers need systemd-resolved: install it, and link /etc/resolv.conf to /run/systemd/resolve/stub-resolv.conf")
		}
		if _, err := overlayRange(); err != nil {
			return err
		}
		return daemon.WritePodmanNetwork(subnetFile, podmanNetworks, network)
	}}
}

func resolverClient(addr netip.Addr) (networks []string, servers []netip.Addr) {
	return quadlet.ResolverClient(quadlet.DefaultDir, addr)
}

func (*Node) restoreIsolation(ctx context.Context) error {
	return quadlet.RestoreRules(ctx, quadlet.DefaultDir)
}

func overlayRange() (netip.Prefix, error) {
	env, err := readSubnetFile()
	return env.Network, err
}

func overlaySubnet() (netip.Prefix, error) {
	env, err := readSubnetFile()
	return env.Subnet.Masked(), err
}

func readSubnetFile() (subnetenv.File, error) {
	text, err := os.ReadFile(subnetFile)
	if err != nil {
		return subnetenv.File{}, fmt.Errorf("this machine has no subnet of the overlay network yet: %w", err)
	}
	return subnetenv.Parse(text)
}

// forwardPrivatePorts keeps the private addresses of the containers in the kernel.
func (n *Node) forwardPrivatePorts(ctx context.Context) error {
	keeper, err := privatenet.NewKeeper(privatenet.ApplyPrivate)
	if err != nil {
		return err
	}
	defer keeper.Close()
	for own := range n.units.Forwards(ctx) {
		active, err := n.units.Agent.ActiveUnits(ctx)
		if err != nil {
			continue // the part "unit states" reports it
		}
		subnet, _ := overlaySubnet() // the overlay reports it
		private, err := n.router.Private(ctx, own, active, subnet.Addr())
		if err == nil {
			err = keeper.Keep(private)
		}
		if err != nil {
			return err
		}
		n.setFailure(partPrivatePorts, "")
	}
	return nil
}

// partAdmission carries out Admit=.
const partAdmission Part = "clients of private ports"

// admissionFile is in Config.Dir.
const admissionFile = "admission.json"

func (n *Node) admitContainers(ctx context.Context) error {
	return admission.Run(ctx, admission.Config{
		Machine:  n.id.Self().ID,
		Registry: n.registry,
		File:     filepath.Join(n.cfg.Dir, admissionFile),
		Works:    func() { n.setFailure(partAdmission, "") },
	})
}
