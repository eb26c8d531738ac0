// Package admission carries out Admit= on one machine: it decides which of its containers reach which private ports.
package admission

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// policy is all that a machine needs from the store. Later versions read its JSON.
//
// A circle is an application or a network. A container reaches a server if they share a circle. The units without
// an application are one circle.
type policy struct {
	// Servers are those of all machines, sorted by address.
	Servers []server `json:"servers,omitempty"`
	// Clients has the circles of each service of systemd on this machine.
	Clients map[string][]string `json:"clients,omitempty"`
}

// server is an address of a container whose unit admits only some circles.
type server struct {
	Addr    netip.Addr `json:"address"`
	Unit    string     `json:"unit"`
	Machine string     `json:"machineID"`
	// IsFixed is true if the unit keeps the address on its machine.
	IsFixed bool     `json:"fixed,omitempty"`
	Circles []string `json:"circles"`
	// Open are the published ports, which admit all containers.
	Open []unit.Port `json:"open,omitempty"`
}

// newPolicy returns the policy of a machine.
//
// A fixed address stays closed while its unit restarts or gets a new file. Otherwise it would be open from each start of
// the container until the state has reached all machines.
func newPolicy(self string, units []record.Unit, states func(unit string) []record.UnitState, earlier policy) policy {
	fixed := map[string][]server{}
	for _, s := range earlier.Servers {
		if s.IsFixed {
			fixed[s.Unit] = append(fixed[s.Unit], s)
		}
	}
	p := policy{Clients: map[string][]string{}}
	servers := map[netip.Addr]server{}
	inUse := map[netip.Addr]bool{}
	for _, u := range units {
		own := circlesOf(u)
		all := states(u.Name)
		mayHaveStandIn := u.Options.Routes != nil && unit.Name(u.Name).Suffix() == ".container"
		if mayHaveStandIn {
			all = slices.Concat(all, states(twin.StandIn(u.Name)))
		}
		isOn := func(machine string) bool {
			return u.Global() || u.Machine == machine || slices.ContainsFunc(all, func(s record.UnitState) bool { return s.Machine == machine })
		}
		if isOn(self) && unit.Name(u.Name).RunsProcesses() && !unit.Name(u.Name).IsTemplate() {
			p.addClient(u, own)
		}
		for _, s := range fixed[u.Name] {
			if isOn(s.Machine) && !inUse[s.Addr] && !admitsAll(u.Options) {
				s.Circles = admitted(u, own)
				servers[s.Addr] = s
			}
		}
		for _, s := range all {
			for _, addr := range []netip.Addr{s.State.Private, s.State.Address} {
				inUse[addr] = true
				delete(servers, addr)
				isPrivate := addr == s.State.Private
				isShared := !isPrivate && isOnFlannel(u)
				if !addr.IsValid() || isShared || admitsAll(u.Options) {
					continue
				}
				servers[addr] = server{
					Addr:    addr,
					Unit:    u.Name,
					Machine: s.Machine,
					IsFixed: isPrivate || u.Profile.Compose.IsSet(),
					Circles: admitted(u, own),
					Open:    openPorts(u, s.State),
				}
			}
		}
	}
	p.Servers = slices.SortedFunc(maps.Values(servers), func(a, b server) int { return a.Addr.Compare(b.Addr) })
	return p
}

// addClient adds the services of a unit. A pod has one for each container.
func (p policy) addClient(u record.Unit, circles []string) {
	for _, name := range u.Profile.Names {
		if strings.HasSuffix(name, ".service") {
			p.Clients[name] = circles
		}
	}
}

// isOnFlannel reports whether a unit has joined the overlay under its own name. Each container of the overlay is on that network.
func isOnFlannel(u record.Unit) bool {
	return slices.ContainsFunc(u.Profile.Networks, func(n unit.Network) bool { return !n.Overlay })
}

func applicationCircle(name string) string { return "application " + name }

// circlesOf returns the application and the networks of a unit.
func circlesOf(u record.Unit) []string {
	all := []string{applicationCircle(string(u.Application))}
	for _, n := range u.Profile.Networks {
		all = append(all, "network "+n.Name)
	}
	for _, link := range u.Profile.Shares {
		if link.Key == "Network" {
			all = append(all, "network "+link.Name)
		}
	}
	return all
}

// admitted returns the own circles of a unit, and the applications of its Admit=.
func admitted(u record.Unit, own []string) []string {
	all := slices.Clone(own)
	for _, name := range u.Options.Admit {
		if name != unit.AdmitOwn {
			all = append(all, applicationCircle(name))
		}
	}
	return all
}

// openPorts returns both numbers of each port that a unit has published for all clients.
func openPorts(u record.Unit, s unit.State) (open []unit.Port) {
	var closed []unit.Port
	for _, p := range u.Profile.Ports {
		isKept := s.KeepsPortsPrivate && slices.Contains(u.Options.PrivatePorts, p)
		if p.IsPrivate() || isKept {
			closed = append(closed, p.OnMachine())
		} else {
			open = append(open, p.OnMachine(), p.Port)
		}
	}
	// At the private address, the number of the machine wins if two ports have the same.
	return slices.DeleteFunc(slices.Compact(open), func(p unit.Port) bool { return p.Number == 0 || slices.Contains(closed, p) })
}

// clientAddresses has the addresses of the containers of this machine, by service.
type clientAddresses map[string][]netip.Addr

// update takes the addresses of the running containers. A service keeps its last ones until another container has one of them.
// So a container that keeps its address is admitted from the first packet of its next run.
func (c clientAddresses) update(running map[string][]netip.Addr, p policy) {
	inUse := map[netip.Addr]bool{}
	for _, addresses := range running {
		for _, addr := range addresses {
			inUse[addr] = true
		}
	}
	maps.DeleteFunc(c, func(service string, addresses []netip.Addr) bool {
		return p.Clients[twin.Original(service)] == nil || slices.ContainsFunc(addresses, func(addr netip.Addr) bool { return inUse[addr] })
	})
	maps.Copy(c, running)
}

// admitsAll reports whether each container of the cluster may reach the private ports of the unit.
func admitsAll(o unit.Options) bool {
	return len(o.Admit) == 0 || slices.Contains(o.Admit, unit.AdmitAll)
}
