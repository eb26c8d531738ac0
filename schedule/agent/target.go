package agent

import (
	"slices"

	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// asServed returns a unit with the targets that its routes have on this machine. The tunnel does not reach a port
// that the Runner keeps private, so such a route ends at the private address of the container.
func (h *healthChecks) asServed(u record.Unit, s unit.State) record.Unit {
	if !s.KeepsPortsPrivate || !s.Private.IsValid() || h.machine.Load().Facts[traffic.NoPrivatePortsFact] != "" {
		return u
	}
	u.Options.Routes = slices.Clone(u.Options.Routes)
	for i, r := range u.Options.Routes {
		isTarget := func(p unit.ContainerPort) bool { return p.OnMachine() == unit.Port{Number: r.Target} }
		u.Options.Routes[i].Private = r.Private || slices.ContainsFunc(u.Options.PrivatePorts, isTarget)
	}
	return u
}
