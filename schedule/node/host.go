//go:build linux

package node

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/machine/firewall"
	"github.com/strakeproject/strake/schedule/record"
)

// Stalled returns an error while the node hangs, see [agent.Agent.Stalled]. Use it for a watchdog.
func (n *Node) Stalled() error { return n.units.Agent.Stalled() }

// watchCloudConfig reports the failure of a cloud-config, until its units have succeeded in this boot.
func (n *Node) watchCloudConfig(ctx context.Context) error {
	const list = "systemctl list-units --plain --no-legend --state=failed,activating user-cloudinit* system-cloudinit* user-configdrive.service"
	for {
		out, err := command.Output(ctx, time.Minute, strings.Fields(list)...)
		if err == nil {
			reason := ""
			for line := range strings.Lines(string(out)) {
				if words := strings.Fields(line); len(words) > 2 && words[2] == "failed" {
					reason = words[0] + " has failed"
				}
			}
			if n.setFailure(partCloudConfig, reason); len(out) == 0 {
				return nil
			}
		} else if ctx.Err() == nil {
			n.cfg.Logger.Warn("failed to check the units of the cloud-config, retrying", "err", err)
		}
		if wait.Sleep(ctx, 3*hostInterval) != nil {
			return nil
		}
	}
}

func (n *Node) checkFirewall(context.Context) error { return n.cfg.checkFirewall(n.flows()) }

// flows returns the traffic that the firewall of this machine must let pass.
func (n *Node) flows() (all []firewall.Flow) {
	self := n.id.Self()
	for _, m := range n.id.Machines() {
		if m != self {
			all = append(all, n.cfg.flowsBetween(m.Addr, self.Addr)...)
		}
	}
	all = slices.Concat(all, n.probe.Flows(), n.router.BlockedFlows(), firewall.PodmanBridges{Dir: podmanNetworks}.Flows())
	for i, f := range all {
		if f.To == self.Addr {
			all[i].To = n.cfg.localAddr()
		}
	}
	return all
}

func (c *Config) flowsBetween(peer, self netip.Addr) (all []firewall.Flow) {
	for _, port := range c.Ports.all() {
		all = append(all, firewall.Flow{From: peer, To: self, Port: port})
	}
	return all
}

// checkFirewall returns an error with the advice after its first line. Unreadable rules prove no fault.
func (c *Config) checkFirewall(flows []firewall.Flow) error {
	err := firewall.Check(flows...)
	if blocked, ok := errors.AsType[*firewall.BlockedError](err); ok {
		return fmt.Errorf("%w\nTo open it, run on that machine:\n    %s", err, strings.Join(blocked.Commands, "\n    "))
	} else if err != nil {
		c.Logger.Debug("failed to read the firewall", "err", err)
	}
	return nil
}

// stranger stands for a client on the Internet when the rules of a firewall are read. No packet goes there.
var stranger = netip.AddrFrom4([4]byte{198, 51, 100, 1})

// bypassWarnings finds the exposed ports that the firewall of this host seems to close. The kernel forwards their
// connections, so the rules for the host's own ports do not see them.
func (n *Node) bypassWarnings() (all []record.Finding) {
	self := n.id.Self()
	local := n.cfg.localAddr()
	neighbor := local.Next() // a host may have no default route
	for _, s := range n.router.OpenPorts() {
		err := firewall.Check(firewall.Flow{From: stranger, To: local, Port: s.Port}, firewall.Flow{From: neighbor, To: local, Port: s.Port})
		if blocked, ok := errors.AsType[*firewall.BlockedError](err); ok {
			all = append(all, record.Finding{
				Code:    code.ServiceOpen,
				Subject: s.Frontend.String(),
				Machine: self.Name,
				Text:    fmt.Sprintf("%s of %s is open to all clients: on %s, %v, but Expose= passes that firewall", s.Frontend, s.Owner, self.Name, blocked),
				Advice:  "Name the clients with AllowFrom= in [X-Fleet], or say AllowFrom=all.",
			})
		}
	}
	return all
}

func (n *Node) checkTunnel(ctx context.Context) error {
	var names []string
	silent := n.probe.Unreachable(ctx, n.cfg.Ports.API)
	for _, m := range n.id.Machines() {
		if slices.Contains(silent, m.Addr) {
			names = append(names, m.Name)
		}
	}
	if names == nil {
		return nil
	}
	return fmt.Errorf("no answer from %s", strings.Join(names, ", "))
}
