//go:build linux

package diagnosis

import (
	"fmt"
	"slices"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// publicPortWarnings names the published ports that the Internet reaches.
func (s Status) publicPortWarnings() (all []record.Finding) {
	for _, u := range s.Fleet.Units {
		if u.DesiredState != record.Launched || u.Profile.Ports == nil {
			continue
		}
		machines := slices.DeleteFunc(slices.Clone(s.Fleet.Machines), func(m record.Machine) bool {
			return !slices.ContainsFunc(u.States, func(state record.UnitState) bool { return state.Machine == m.ID })
		})
		// A machine may have got its public address after the start of the unit.
		areKept := !slices.ContainsFunc(machines, func(m record.Machine) bool {
			isOpen := func(state record.UnitState) bool {
				return state.Machine == m.ID && state.State.Active == "active" && !state.State.KeepsPortsPrivate
			}
			return traffic.HasPublic([]record.Machine{m}) && slices.ContainsFunc(u.States, isOpen)
		})
		if p := traffic.PublicPortsOf(u.Unit, machines, areKept); p.Ports != nil {
			all = append(all, record.Finding{
				Code:    code.PortPublic,
				Subject: u.Name,
				Text:    fmt.Sprintf("%s publishes %s on the public address %s", u.Name, p, p.Addr),
				Advice:  "Only a firewall keeps strangers out; " + traffic.PrivateAdvice(u.Unit) + ".",
			})
		}
	}
	return all
}

// storeAccessWarnings names the units that have the store only because their files are older than Store=.
func (s Status) storeAccessWarnings() (all []record.Finding) {
	isOpen := slices.ContainsFunc(s.Fleet.Machines, func(m record.Machine) bool { return m.Facts[label.OpenStoreFact] != "" })
	for _, u := range s.Fleet.Units {
		if isOpen && u.Options.Store == unit.StoreUnstated && u.DesiredState != record.Inactive {
			all = append(all, record.Finding{
				Code:    code.UnitHasStore,
				Subject: u.Name,
				Text:    u.Name + " has no option Store, so root in a container on the network of the host can control all machines",
				Advice:  "When all machines have this version, apply its folder again. If the unit needs the store, set Store=yes first.",
			})
		}
	}
	return all
}

// leaseWarnings warns if the loss of any machine stops the units with AtMostOnce=.
func (s Status) leaseWarnings() (all []record.Finding) {
	for _, u := range s.Fleet.Units {
		if u.Options.AtMostOnce > 0 && u.DesiredState == record.Launched && len(s.Machines) > 1 && len(s.Store.Members) < 3 {
			all = append(all, record.Finding{
				Code:    code.LeaseFragile,
				Subject: u.Name,
				Text:    u.Name + " has AtMostOnce=, so it stops when the store loses a member",
				Advice:  "Add a third machine. It can be a witness: strake join --witness",
			})
		}
	}
	return all
}
