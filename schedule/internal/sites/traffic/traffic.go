// Package traffic decides which machine holds a floating address, and where a machine sends the
// connections of a frontend. It does no I/O. Machines with the same Table come to the same result.
package traffic

import (
	"cmp"
	"crypto/sha256"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// SubnetsFact is the fact that has Machine.Links, separated by commas.
const SubnetsFact = "subnets"

// Table is all that a machine needs to carry traffic without the store. Later versions read its JSON.
type Table struct {
	Services []record.Service `json:"services,omitempty"`
	Machines []Machine        `json:"machines,omitempty"` // sorted by ID
	// RealPorts are the ports without an address on which the proxy of this machine listens itself. They are the
	// only part that differs between machines.
	RealPorts []RealPort `json:"realPorts,omitempty"`
}

// RealPort is a port on which the proxy listens itself. Its clients never go to another machine.
type RealPort struct {
	Port uint16 `json:"port"`
	// Translated is true if the kernel still sends the connections of IPv4 to the target of the port.
	Translated bool `json:"translated,omitempty"`
}

// RealPort finds an element of RealPorts.
func (t Table) RealPort(port uint16) (RealPort, bool) {
	i := slices.IndexFunc(t.RealPorts, func(p RealPort) bool { return p.Port == port })
	if i < 0 {
		return RealPort{}, false
	}
	return t.RealPorts[i], true
}

// Backends returns the backends to which the kernel of a machine sends the connections of the port: its own, or none.
func (p RealPort) Backends(s record.Service, machine string) []record.Backend {
	return slices.DeleteFunc(slices.Clone(s.Backends), func(b record.Backend) bool { return !p.Translated || b.Machine != machine })
}

// Machine is a machine that may hold addresses.
type Machine struct {
	ID string `json:"id"`
	// Links are its own addresses, each with the length of its subnet.
	Links []netip.Prefix        `json:"links,omitempty"`
	State schedule.MachineState `json:"state,omitempty"`
	// Public is its address in the Internet. It is zero if it has none.
	Public netip.Addr `json:"public,omitzero"`
	// Gone is true if it is no longer registered. Its kernel may still answer for an address.
	Gone bool `json:"gone,omitempty"`
	// Unfit is true if it has a record.Condition, and CannotServe if it has that one.
	Unfit       bool `json:"unfit,omitempty"`
	CannotServe bool `json:"cannotServe,omitempty"`
}

// New returns the table of a cluster. It keeps the given earlier machines as gone ones.
func New(services []record.Service, machines []record.Machine, earlier []Machine) (t Table) {
	t.Services = slices.DeleteFunc(slices.Clone(services), func(s record.Service) bool { return s.Conflict != "" })
	if len(t.Services) == 0 {
		return Table{}
	}
	t.Machines = Of(machines...).Machines
	for _, m := range earlier {
		if m.Gone = true; !slices.ContainsFunc(machines, func(now record.Machine) bool { return now.ID == m.ID }) {
			t.Machines = append(t.Machines, m)
		}
	}
	slices.SortFunc(t.Machines, func(a, b Machine) int { return strings.Compare(a.ID, b.ID) })
	return t
}

// Of returns a table with machines and no services.
func Of(machines ...record.Machine) (t Table) {
	for _, m := range machines {
		next := Machine{ID: m.ID, State: m.State, Unfit: len(m.Conditions) > 0, CannotServe: m.Conditions[record.CannotServe] != ""}
		next.Public = publicAddr([]record.Machine{m})
		for text := range strings.SplitSeq(m.Facts[SubnetsFact], ",") {
			if link, err := netip.ParsePrefix(text); err == nil {
				next.Links = append(next.Links, link)
			}
		}
		t.Machines = append(t.Machines, next)
	}
	return t
}

// Addresses returns the floating addresses.
func (t Table) Addresses() (all []netip.Addr) {
	for _, s := range t.Services {
		if s.Addr.IsValid() && !slices.Contains(all, s.Addr) {
			all = append(all, s.Addr)
		}
	}
	return all
}

// DrainTimeout returns the longest DrainTimeout of the frontends on an address.
func (t Table) DrainTimeout(addr netip.Addr) (d time.Duration) {
	for _, s := range t.Services {
		if s.Addr == addr {
			d = max(d, s.DrainTimeout)
		}
	}
	return d
}

// Backends returns the backends to which a machine sends new connections. For a global unit that is its
// own copy, if it has a willing one.
func Backends(s record.Service, machine string) []record.Backend {
	all := slices.DeleteFunc(slices.Clone(s.Backends), func(b record.Backend) bool { return b.Standby })
	if i := slices.IndexFunc(all, func(b record.Backend) bool { return b.Machine == machine }); s.Global && s.Host == "" && i >= 0 {
		return all[i : i+1]
	}
	return all
}

// IsOnlyBackend reports whether the copy of a unit on a machine serves all these routes, and no other copy does.
// It is false for a copy that has left the table, as after a destroy: other instances may have its clients.
func (t Table) IsOnlyBackend(name, machine string, routes []unit.Route) bool {
	for _, route := range routes {
		i := slices.IndexFunc(t.Services, func(s record.Service) bool { return s.Frontend == route.Frontend })
		if i < 0 || len(t.Services[i].Backends) != 1 {
			return false
		}
		if b := t.Services[i].Backends[0]; b.Unit != name || b.Machine != machine {
			return false
		}
	}
	return true
}

// Copy is the run of a unit on a machine.
type Copy struct{ Unit, Machine string }

// Standbys returns the copies that get no new connection through any of their frontends.
func (t Table) Standbys() (all []Copy) {
	isUsed := map[Copy]bool{}
	for _, s := range t.Services {
		for _, b := range s.Backends {
			c := Copy{b.Unit, b.Machine}
			isUsed[c] = isUsed[c] || !b.Standby
			if b.Standby && !slices.Contains(all, c) {
				all = append(all, c)
			}
		}
	}
	return slices.DeleteFunc(all, func(c Copy) bool { return isUsed[c] })
}

// StillServed leaves out the sites that the next file of their unit has given up. No proxy holds their requests. If
// that leaves none, it returns all.
func (t Table) StillServed(routes []unit.Route) []unit.Route {
	served := slices.DeleteFunc(slices.Clone(routes), func(r unit.Route) bool {
		return r.Host != "" && !slices.ContainsFunc(t.Services, func(s record.Service) bool { return s.Frontend == r.Frontend })
	})
	if len(served) == 0 {
		return routes
	}
	return served
}

// Candidate is a machine in the subnet of an address.
type Candidate struct {
	Machine
	// Addr is its own address in this subnet.
	Addr netip.Addr
	// Fit is false if it should pass the address on: it drains, or lacks the copy of a global unit.
	Fit bool

	isRemote bool   // it has no instance
	lot      string // spreads the addresses over the machines
}

// Probers is the number of candidates that watch an address, and take it when its holder fails.
const Probers = 3

// Candidates returns the machines in the subnet of an address, the best one first.
func (t Table) Candidates(addr netip.Addr) (all []Candidate) {
	for _, m := range t.Machines {
		i := slices.IndexFunc(m.Links, func(link netip.Prefix) bool { return link.Contains(addr) })
		if i < 0 {
			continue
		}
		lot := sha256.Sum256([]byte(addr.String() + m.ID))
		c := Candidate{Machine: m, Addr: m.Links[i].Addr(), Fit: !m.Gone && m.State != schedule.Draining, isRemote: true, lot: string(lot[:])}
		for _, s := range t.Services {
			if s.Addr == addr {
				isLocal := slices.ContainsFunc(Backends(s, m.ID), func(b record.Backend) bool { return b.Machine == m.ID })
				c.Fit, c.isRemote = c.Fit && (isLocal || !s.Global), c.isRemote && !isLocal
			}
		}
		all = append(all, c)
	}
	slices.SortFunc(all, func(a, b Candidate) int {
		return cmp.Or(cmp.Compare(a.handicap(), b.handicap()), strings.Compare(a.lot, b.lot))
	})
	return all
}

func (c Candidate) handicap() (n int) {
	for _, isWorse := range []bool{c.Gone, !c.Fit, c.CannotServe, c.Unfit, c.State != schedule.Open, c.isRemote} {
		if n *= 2; isWorse {
			n++
		}
	}
	return n
}

// HasSubnet reports whether one of the machines could hold an address.
func HasSubnet(machines []record.Machine, addr netip.Addr) bool {
	return len(Of(machines...).Candidates(addr)) > 0
}

// Reach returns the address of a backend for the clients of a floating address. A DNAT cannot change the
// family, so for the other family it uses the own address of the backend's machine.
func (t Table) Reach(b record.Backend, addr netip.Addr) netip.AddrPort {
	i := slices.IndexFunc(t.Machines, func(m Machine) bool { return m.ID == b.Machine })
	if i < 0 || !addr.IsValid() || addr.Is4() == b.Addr.Addr().Is4() {
		return b.Addr
	}
	for _, link := range t.Machines[i].Links {
		if link.Contains(addr) {
			return netip.AddrPortFrom(link.Addr(), b.Addr.Port())
		}
	}
	return b.Addr
}
