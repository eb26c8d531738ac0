//go:build linux

package node

import (
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/sockets"
	"github.com/strakeproject/strake/schedule/internal/traffic"
	"github.com/strakeproject/strake/schedule/registry"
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

// publicPortWarnings names the published ports that the Internet reaches.
func (s Status) publicPortWarnings() (all []registry.Notice) {
	for _, u := range s.Fleet.Units {
		if u.DesiredState != registry.Launched || u.Profile.Ports == nil {
			continue
		}
		machines := slices.DeleteFunc(slices.Clone(s.Fleet.Machines), func(m registry.Machine) bool {
			return !slices.ContainsFunc(u.States, func(state registry.UnitState) bool { return state.Machine == m.ID })
		})
		// A machine may have got its public address after the start of the unit.
		areKept := !slices.ContainsFunc(machines, func(m registry.Machine) bool {
			isOpen := func(state registry.UnitState) bool { return state.Machine == m.ID && !state.State.KeepsPortsPrivate }
			return traffic.HasPublic([]registry.Machine{m}) && slices.ContainsFunc(u.States, isOpen)
		})
		if p := traffic.PublicPortsOf(u.Unit, machines, areKept); p.Ports != nil {
			all = append(all, registry.Notice{
				Code:    code.PortPublic,
				Subject: u.Name,
				Text:    fmt.Sprintf("%s publishes %s on the public address %s", u.Name, p, p.Addr),
				Advice:  "Only a firewall keeps strangers out; " + traffic.PrivateAdvice(u.Unit) + ".",
			})
		}
	}
	return all
}
