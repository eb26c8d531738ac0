package dns

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// private is what the name of a container gives in place of its machine, see [unit.State].
type private struct {
	Addr netip.Addr `json:"address"`
	// Ports are those that the machine does not have.
	Ports []unit.Port `json:"ports,omitempty"`
	// IsPublished is true if the container also has a port at the address of its machine.
	IsPublished bool `json:"published,omitempty"`
}

// privateOf returns nil if the name of a unit gives its machine. A container with a private address needs its
// machine only if it publishes all its ports, and the network of the machines is private.
func privateOf(u record.Unit, m record.Machine, s unit.State) *private {
	if !s.Private.IsValid() {
		return nil
	}
	p := &private{Addr: s.Private}
	hasPrivatePort := false
	for _, port := range u.Profile.Ports {
		if !port.Published.IsValid() {
			p.Ports = append(p.Ports, port.Port)
		}
		hasPrivatePort = hasPrivatePort || port.IsPrivate()
		p.IsPublished = p.IsPublished || !port.IsPrivate()
	}
	for _, route := range u.Options.Routes {
		target := unit.Port{Number: route.Target}
		if route.Private && !slices.Contains(u.Options.Ports, target) {
			p.Ports = append(p.Ports, target)
		}
		hasPrivatePort = hasPrivatePort || route.Private
	}
	if p.IsPublished && !hasPrivatePort && !sockets.IsPublic(m.PublicIP) {
		return nil
	}
	return p
}

func hasTunnel(m record.Machine) bool { return m.Facts[label.OverlayFact] != "" }

// label returns the first label of the target of an SRV record. The instances on one machine differ in it.
func (p *private) label() string { return strings.ReplaceAll(p.Addr.String(), ".", "-") }

// withoutPrivate returns the endpoints for a client that has no tunnel.
func withoutPrivate(all []endpoint) []endpoint {
	for i := range all {
		all[i].Private = nil
	}
	return all
}

// viewFor returns the zone for the sender of a query. Only this machine and its containers get private addresses.
func (z *zone) viewFor(w dns.ResponseWriter) *zone {
	from, _ := netip.ParseAddrPort(w.RemoteAddr().String())
	to, _ := netip.ParseAddrPort(w.LocalAddr().String())
	client := from.Addr().Unmap()
	if client.IsLoopback() || to.Addr().IsLoopback() || client == to.Addr().Unmap() {
		return z
	}
	if z.resolver != nil {
		if networks, _ := z.resolver.Client(client); networks != nil {
			return z
		}
	}
	return z.outside
}
