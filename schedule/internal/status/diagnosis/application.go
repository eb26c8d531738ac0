//go:build linux

package diagnosis

import (
	"net/netip"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/internal/status/applications"
	"github.com/strakeproject/strake/schedule/record"
)

// Applications returns the row of each application. Call Judge first.
func (s Status) Applications() []record.Application {
	v := applications.View{Overview: s.Fleet, Volumes: s.Volumes, Findings: s.Findings(), AddressHolders: map[netip.Addr][]string{}}
	for _, m := range s.Store.Members {
		if !m.Learner {
			v.Voters = append(v.Voters, applications.Voter{MachineID: m.Machine.ID, IsHealthy: m.Healthy})
		}
	}
	for _, m := range s.Machines {
		if m.Err != nil {
			v.Silent = append(v.Silent, m.ID)
		}
	}
	for _, service := range s.Services {
		if service.Addr.IsValid() {
			v.AddressHolders[service.Addr] = s.possibleHolders(service.Addr)
		}
	}
	return v.Judge()
}

// possibleHolders returns the IDs of the machines in the subnet of an address that report no obstacle.
func (s Status) possibleHolders(addr netip.Addr) (ids []string) {
	for _, c := range traffic.Of(s.Fleet.Machines...).Candidates(addr) {
		isReady := slices.ContainsFunc(s.Machines, func(m MachineStatus) bool {
			return m.ID == c.ID && m.Traffic != nil && m.Traffic.Obstacles[addr] == ""
		})
		if isReady {
			ids = append(ids, c.ID)
		}
	}
	return ids
}
