package traffic

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const (
	// PublicFact has a public IPv4 address of a machine whose address in the cluster is private.
	PublicFact = "public-address"
	// NoPrivatePortsFact has the setting that keeps a machine from serving a route with a private target.
	NoPrivatePortsFact = "no-private-ports"
)

// PublicPorts are the ports that a unit publishes at a public address.
type PublicPorts struct {
	// Addr is the first such address.
	Addr  netip.Addr
	Ports []unit.ContainerPort
}

// PublicPortsOf returns the ports of a unit that the Internet reaches if the unit runs on one of the machines.
// It leaves out the PrivatePorts of the unit if areKept is true.
func PublicPortsOf(u record.Unit, machines []record.Machine, areKept bool) (p PublicPorts) {
	for _, port := range u.Profile.Ports {
		isKept := areKept && slices.Contains(u.Options.PrivatePorts, port)
		if addr := publicAddrOf(port, machines); addr.IsValid() && !isKept {
			p.add(port, addr)
		}
	}
	return p
}

func (p *PublicPorts) add(port unit.ContainerPort, addr netip.Addr) {
	if p.Ports == nil {
		p.Addr = addr
	}
	p.Ports = append(p.Ports, port)
}

// publicAddrOf returns the public address at which one of the machines would have a port, or the zero value.
func publicAddrOf(port unit.ContainerPort, machines []record.Machine) netip.Addr {
	switch addr := port.Published.Addr(); {
	case addr.IsUnspecified():
		return publicAddr(machines)
	case sockets.IsPublic(addr):
		return addr
	}
	return netip.Addr{}
}

// HasPublic reports whether one of the machines has a public address.
func HasPublic(machines []record.Machine) bool { return publicAddr(machines).IsValid() }

// Clients returns the networks from which a machine accepts the connections of a service, or nil for all. On a
// machine with a public address, an inner port admits the machines and all private addresses.
func (t Table) Clients(s record.Service, machine string) (all []netip.Prefix) {
	isPublic := slices.ContainsFunc(t.Machines, func(m Machine) bool { return m.ID == machine && m.Public.IsValid() })
	if !s.Inner || !isPublic || s.AllowFrom != nil {
		return s.AllowFrom
	}
	all = slices.Clone(privateNetworks)
	for _, m := range t.Machines {
		if m.Public.IsValid() {
			all = append(all, netip.PrefixFrom(m.Public, m.Public.BitLen()))
		}
	}
	return all
}

// privateNetworks are the IPv4 addresses that the Internet does not route. A port of all machines has only IPv4.
var privateNetworks = []netip.Prefix{
	netip.MustParsePrefix("10.0.0.0/8"),
	netip.MustParsePrefix("100.64.0.0/10"),
	netip.MustParsePrefix("172.16.0.0/12"),
	netip.MustParsePrefix("192.168.0.0/16"),
}

func publicAddr(machines []record.Machine) netip.Addr {
	for _, m := range machines {
		if sockets.IsPublic(m.PublicIP) {
			return m.PublicIP
		}
		if addr, err := netip.ParseAddr(m.Facts[PublicFact]); err == nil {
			return addr
		}
	}
	return netip.Addr{}
}

// String returns "port 5432", or "ports 53/udp, 80 and more".
func (p PublicPorts) String() string {
	const most = 4
	var names []string
	for _, port := range p.Ports {
		name := port.OnMachine().String()
		if port.Published.Port() == 0 {
			name = port.Port.String() + " (under a random number)"
		}
		names = append(names, name)
	}
	switch names = slices.Compact(names); {
	case len(names) == 1:
		return "port " + names[0]
	case len(names) > most:
		return "ports " + strings.Join(names[:most], ", ") + " and more"
	}
	return "ports " + strings.Join(names, ", ")
}

// PrivateAdvice returns the step that makes a port of a unit private.
func PrivateAdvice(u record.Unit) string {
	if u.Profile.Compose.IsSet() {
		return "if only the cluster needs it, move it from ports to expose"
	}
	return "if only the cluster needs it, publish it on 127.0.0.1, or not at all"
}
