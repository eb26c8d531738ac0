//go:build linux

package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/net/localclient"
	"github.com/strakeproject/strake/internal/net/netns"
	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/schedule/internal/machine/firewall"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/record"
)

// addPortFacts adds what decides who reaches the ports of a container.
func (n *Node) addPortFacts(facts map[string]string) {
	switch {
	case n.cfg.Network == nil:
		facts[traffic.NoPrivatePortsFact] = "network.enabled"
	case n.cfg.DNS == nil:
		facts[traffic.NoPrivatePortsFact] = "dns.enabled"
	case n.cfg.Network.Backend == "host-gw":
		facts[traffic.NoPrivatePortsFact] = "network.backend"
	}
	self := n.id.Self().Addr
	if self.IsLoopback() || sockets.IsPublic(self) {
		return
	}
	addrs, _ := net.InterfaceAddrs() // without them, the status lacks a hint
	for _, a := range addrs {
		if link, _ := netip.ParsePrefix(a.String()); link.Addr().Is4() && sockets.IsPublic(link.Addr()) {
			facts[traffic.PublicFact] = link.Addr().String()
			return
		}
	}
}

// lookAtListeners finds the units of this machine that listen at the port of a database on a public address.
// The cluster cannot close such a port, because the program or the command of the unit opens it.
func (n *Node) lookAtListeners(ctx context.Context) error {
	self := n.id.Self()
	machine := record.Machine{PublicIP: self.Addr, Facts: map[string]string{}}
	n.addPortFacts(machine.Facts)
	var addresses []netip.AddrPort
	inodes := map[netip.AddrPort]uint32{}
	listening, err := netns.Host.Sockets(ctx)
	if err != nil {
		return err
	}
	for _, s := range listening {
		if !slices.Contains(n.cfg.Ports.all(), s.Addr.Port()) {
			addresses = append(addresses, s.Addr)
			inodes[s.Addr] = s.Inode
		}
	}
	units, _ := n.units.Agent.ActiveUnits(ctx) // the part "unit states" reports the error
	found := traffic.PublicDatabases(machine, units, addresses, func(at netip.AddrPort, public netip.Addr) traffic.Listener {
		if public == self.Addr {
			public = n.cfg.localAddr()
		}
		return n.inspectListener(ctx, inodes[at], netip.AddrPortFrom(public, at.Port()))
	})
	var all []record.Finding
	for _, u := range units {
		if p, isPublic := found[u.Name]; isPublic {
			all = append(all, record.Finding{
				Code:    code.PortPublic,
				Subject: u.Name,
				Machine: self.Name,
				Text:    fmt.Sprintf("%s listens at the database %s on the public address %s", u.Name, p, p.Addr),
				Advice:  traffic.ListenerAdvice(u),
			})
		}
	}
	n.publicDatabases.Store(&all)
	return nil
}

// publicDatabaseWarnings returns the result of the last look. A report must not wait for systemd or Docker.
func (n *Node) publicDatabaseWarnings() []record.Finding {
	if all := n.publicDatabases.Load(); all != nil {
		return *all
	}
	return nil
}

// inspectListener returns the zero value for a process that it cannot find.
func (n *Node) inspectListener(ctx context.Context, inode uint32, at netip.AddrPort) (l traffic.Listener) {
	server, err := localclient.ServerOf(inode)
	if err == nil && server.DockerID != "" {
		var image []byte
		image, err = command.Output(ctx, time.Minute, "docker", "container", "inspect", "--format={{.Config.Image}}", server.DockerID)
		l.DockerImage = strings.TrimSpace(string(image))
	}
	if err != nil {
		n.cfg.Logger.Debug("failed to find the program behind a port", "port", at.Port(), "err", err)
		return traffic.Listener{}
	}
	l.Service = server.Service
	if server.Program != "conmon" { // it only reserves a port, whose connections the kernel forwards
		err := firewall.Check(firewall.Flow{From: stranger, To: at.Addr(), Port: at.Port()})
		_, l.IsFiltered = errors.AsType[*firewall.BlockedError](err)
	}
	return l
}
