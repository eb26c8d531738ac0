//go:build linux

package node

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"regexp"

	"github.com/strakeproject/strake/overlay"
	"github.com/strakeproject/strake/overlay/daemon"
	"github.com/strakeproject/strake/unit/quadlet"
)

// podmanNetworks is Podman's directory for the networks of root.
const podmanNetworks = "/etc/containers/networks"

// usesResolved matches a resolv.conf that leads to systemd-resolved. Podman's DNS server reads that file.
var usesResolved = regexp.MustCompile(`(?m)^nameserver\s+127\.0\.0\.5[34]\s*$`)

// containerOverlay returns what networks with Driver=overlay need, or nil if a part is off.
func (c *Config) containerOverlay() *quadlet.Overlay {
	if c.Network == nil || c.DNS == nil {
		return nil
	}
	return &quadlet.Overlay{Domain: c.DNS.Domain, DNS: c.DNS.Listen, Range: overlayRange, Define: func(network string) error {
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

func overlayRange() (netip.Prefix, error) {
	text, err := os.ReadFile(subnetFile)
	if err != nil {
		return netip.Prefix{}, fmt.Errorf("this machine has no subnet of the overlay network yet: %w", err)
	}
	env, err := overlay.ParseSubnetEnv(text)
	return env.Network, err
}
