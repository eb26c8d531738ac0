package page

import (
	"context"
	"maps"
	"net/netip"
	"slices"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/record"
)

// Status is the state of a cluster, in the words that the page shows.
type Status struct {
	// Findings are all problems and warnings. The page adds none from Overview. A reader without a login sees
	// only the texts of the codes in docs/findings.md.
	Findings []record.Finding
	// Machines lists the machines, also if they are down. The page adds each machine that only Overview has.
	Machines []Machine
	// StoreErr is set if the store does not answer. The fields below are then empty.
	StoreErr error
	// Overview is a result of [registry.Registry.Overview].
	Overview record.Overview
	Reboots  []RebootGroup
	Systems  []System
	Services []Service
	// Applications has the rows of the first table. Default: what follows from the other fields, which do not
	// tell whether the store survives a machine.
	Applications []record.Application
}

// Service is a frontend: an address with a port, a port of all machines, or a name for HTTPS.
type Service struct {
	Frontend, Owner string
	// Holder says where connections arrive. Certificate is empty unless the frontend is a name.
	Holder, Certificate string
	Backends            []string
	OK                  bool
}

// Machine is the state of one machine.
type Machine struct {
	ID, Name string
	Addr     netip.Addr
	// State is one word, such as "up". Role is the role in the store, or "" if the machine has no store.
	State, Role string
	Version     string
	// Witness is true if the machine only votes in the store.
	Witness bool
	// Down is true if the machine does not respond. The page then does not ask for its usage.
	Down bool
	// Problems has a finding for each part of the machine that has failed.
	Problems []record.Finding
}

// System is the operating system of a machine.
type System struct{ Machine, Version, Built, Channel, State string }

// RebootGroup is the state of one reboot semaphore.
type RebootGroup struct {
	Name    string // "" for the default group
	Slots   int
	Holders []string // machine IDs
}

// registryStatus is the default of Config.Status.
func (c Config) registryStatus(ctx context.Context) (s Status) {
	o, err := c.records().Overview(ctx)
	s.Overview = o.Overview
	if err == nil && c.Reboots != nil {
		s.Reboots, err = c.Reboots(ctx)
	}
	var expected []record.Machine
	if c.Expected != nil {
		expected = c.Expected()
	}
	if err != nil {
		s = Status{StoreErr: err}
		for _, m := range expected {
			s.Machines = append(s.Machines, Machine{ID: m.ID, Name: m.Name(), Addr: m.PublicIP, State: unknown})
		}
		return s
	}

	names := o.Layout.Names
	addDown := func(m record.Machine, isProblem bool) {
		if known, ok := names[m.ID]; (!ok || known.Down) && !s.has(m.ID) {
			s.Machines = append(s.Machines, Machine{ID: m.ID, Name: m.Name(), Addr: m.PublicIP, State: down, Down: true})
			s.Findings = append(s.Findings, record.Finding{
				Code:    code.MachineUnreachable,
				Subject: m.Name(),
				Machine: m.Name(),
				Text:    m.Name() + " is down.",
				Problem: isProblem,
			})
		}
	}
	for _, m := range expected {
		addDown(m, true)
	}
	for _, id := range slices.Sorted(maps.Keys(names)) { // such a machine may have left on purpose
		addDown(record.Machine{ID: id, Facts: map[string]string{"hostname": names[id].Name}}, false)
	}
	for _, m := range s.Overview.Machines {
		s.Findings = append(s.Findings, m.Conditions.Findings(m.Name())...)
	}
	s.Findings = append(s.Findings, o.Findings()...)
	return s
}

// addMachines adds the machines that are registered or have a unit.
func (s *Status) addMachines() {
	s.Machines = slices.Clone(s.Machines)
	for _, m := range s.Overview.Machines {
		if !s.has(m.ID) {
			s.Machines = append(s.Machines, Machine{ID: m.ID, Name: m.Name(), Addr: m.PublicIP, State: record.FormatMachineState(m.State)})
		}
	}
	for _, u := range s.Overview.Units {
		if u.Machine != "" && !s.has(u.Machine) {
			s.Machines = append(s.Machines, Machine{ID: u.Machine, Name: s.Overview.MachineName(u.Machine), State: down, Down: true})
		}
	}
}

func (s *Status) has(id string) bool {
	return slices.ContainsFunc(s.Machines, func(m Machine) bool { return m.ID == id })
}
