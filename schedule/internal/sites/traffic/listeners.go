package traffic

import (
	"net/netip"
	"slices"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Listener is the process behind a TCP port of a machine.
type Listener struct {
	// Service has the process, or the monitor of its container.
	Service string
	// DockerImage is set for a process in a container of Docker, which is outside of the service that has started it.
	DockerImage string
	// IsFiltered is true if a firewall of the machine keeps strangers away from the process.
	IsFiltered bool
}

// PublicDatabases returns, by the name of the unit, the ports of databases at which the units of a machine listen on
// a public address. It leaves out the ports that PublicPortsOf finds in their files.
//
// The machine listens at the addresses. The function inspect is slow, so it is called only for a public port with the
// number of a database. It also gets the public address.
func PublicDatabases(
	machine record.Machine, units []record.Unit, addresses []netip.AddrPort, inspect func(at netip.AddrPort, public netip.Addr) Listener,
) map[string]PublicPorts {
	machines := []record.Machine{machine}
	publishers := map[uint16]string{} // by the port on the machine
	for _, u := range units {
		for _, p := range (unit.Unit{Name: u.Name, File: u.File}).CommandPorts() {
			if p.IsDatabase() && !p.Port.UDP && publicAddrOf(p, machines).IsValid() {
				publishers[p.Published.Port()] = u.Name
			}
		}
	}
	found := map[string]PublicPorts{}
	byPort := func(a, b netip.AddrPort) int { return int(a.Port()) - int(b.Port()) }
	for _, at := range slices.SortedStableFunc(slices.Values(addresses), byPort) {
		port := unit.ContainerPort{Port: unit.Port{Number: at.Port()}, Published: at}
		public := publicAddrOf(port, machines)
		if !public.IsValid() {
			continue
		}
		name := publishers[at.Port()]
		if name == "" && port.IsDatabase() {
			name = unitOf(inspect(at, public), port, units, machines)
		}
		if name == "" {
			continue
		}
		p := found[name]
		p.add(port, public)
		found[name] = p
	}
	return found
}

// unitOf returns "" for a listener that is closed to strangers, belongs to no unit, or is in the file of its unit.
func unitOf(l Listener, port unit.ContainerPort, units []record.Unit, machines []record.Machine) string {
	isSame := func(p unit.ContainerPort) bool { return p.OnMachine() == port.OnMachine() }
	for _, u := range units {
		isOwner := u.Profile.Service == l.Service
		if l.DockerImage != "" {
			isOwner = unit.Unit{Name: u.Name, File: u.File}.RunsOnHostNetwork(l.DockerImage)
		}
		if isOwner && !l.IsFiltered && !slices.ContainsFunc(PublicPortsOf(u, machines, false).Ports, isSame) {
			return u.Name
		}
	}
	return ""
}

// ListenerAdvice returns the step that closes a port of PublicDatabases.
func ListenerAdvice(u record.Unit) string {
	switch {
	case u.Profile.Compose.IsSet():
		return "Remove network_mode: host, let the program listen only on 127.0.0.1 or a private address, or close the port with a firewall."
	case unit.Unit{Name: u.Name, File: u.File}.CommandPorts() != nil:
		return "If only this machine needs it, write -p 127.0.0.1:PORT:PORT. If the cluster needs it, name a private address, or use a .container file."
	}
	return "Let the program listen only on 127.0.0.1 or a private address, or close the port with a firewall."
}
