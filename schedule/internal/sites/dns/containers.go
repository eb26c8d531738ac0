package dns

import (
	"net/netip"
	"slices"

	"github.com/miekg/dns"

	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// container is a running container or pod on networks that span the machines.
type container struct {
	Addr     netip.Addr          `json:"address"`
	Networks map[string][]string `json:"networks"` // names by network
	Healthy  bool                `json:"healthy,omitempty"`
}

// containerOf returns the endpoint for the container of a unit, if it has an address.
func containerOf(u record.Unit, machine string, s unit.State, isHealthy bool) []endpoint {
	if !s.Address.Is4() || len(u.Profile.Networks) == 0 {
		return nil
	}
	c := &container{Addr: s.Address, Networks: map[string][]string{}, Healthy: isHealthy}
	for _, n := range u.Profile.Networks {
		c.Networks[n.Name] = append(c.Networks[n.Name], n.Names...)
	}
	return []endpoint{{Unit: unit.Name(u.Name), Machine: machine, Container: c}}
}

// withContainers adds the running containers to the endpoints of the healthy units.
func withContainers(cache *recordstore.Cache, all []endpoint) []endpoint {
	isHealthy := make(map[[2]string]bool, len(all))
	for _, e := range all {
		isHealthy[[2]string{string(e.Unit), e.Machine}] = true
	}
	for _, u := range cache.Units() {
		if len(u.Profile.Networks) == 0 {
			continue
		}
		for _, s := range cache.States(u.Name) {
			if _, isUp := cache.Machine(s.Machine); isUp {
				all = append(all, containerOf(u, s.Machine, s.State, isHealthy[[2]string{u.Name, s.Machine}])...)
			}
		}
	}
	return all
}

// containers returns the containers of the active units on this machine, and the saved ones of other units.
func (f *Fallback) containers(units []record.Unit, states map[string]unit.State, saved []endpoint) (all []endpoint) {
	for _, u := range units {
		all = append(all, containerOf(u, f.Machine.ID, states[u.Name], true)...)
	}
	for _, e := range saved {
		if e.Container != nil && e.Container.Addr.Is4() && !slices.ContainsFunc(units, func(u record.Unit) bool { return u.Name == string(e.Unit) }) {
			all = append(all, e)
		}
	}
	return all
}

// addContainers adds the names of containers, and returns the other endpoints. A name without a healthy
// container gives all running ones, as on one host: a health check may need the name.
func (z *zone) addContainers(all []endpoint) (others []endpoint) {
	byName := map[string][]*container{}
	for _, e := range all {
		if e.Container == nil {
			others = append(others, e)
			continue
		}
		for network, names := range e.Container.Networks {
			for _, name := range names {
				name += "." + unit.Network{Name: network}.Domain(z.origin)
				byName[name] = append(byName[name], e.Container)
			}
		}
	}
	for name, containers := range byName {
		hasHealthy := slices.ContainsFunc(containers, func(c *container) bool { return c.Healthy })
		for _, c := range containers {
			if c.Healthy || !hasHealthy {
				z.add(name, dns.TypeA, &dns.A{A: c.Addr.AsSlice()})
			}
		}
	}
	return others
}
