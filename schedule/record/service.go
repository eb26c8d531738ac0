package record

import (
	"net/netip"
	"time"

	"github.com/strakeproject/strake/unit"
)

// Routes returns the routes of the unit. A dynamic target is replaced by its port, and left out without one.
func (u Unit) Routes() (all []unit.Route) {
	for _, r := range u.Options.Routes {
		if r.Target == 0 && len(u.Ports) > 0 {
			r.Target = u.Ports[0]
		}
		if r.Target != 0 {
			all = append(all, r)
		}
	}
	return all
}

// SiteOwner returns [Service.Owner] for the services of a unit. The instances of a template have the same one.
func SiteOwner(unitName string) string { return unit.Name(unitName).Prefix() }

// Service is a frontend with the copies that serve it.
type Service struct {
	unit.Frontend
	// Owner is the name of its unit or template, without the instance and the suffix.
	Owner string `json:"owner"`
	// Global is true for a global unit: a machine prefers its own copy.
	Global       bool          `json:"global,omitempty"`
	DrainTimeout time.Duration `json:"drainTimeout"`
	Backends     []Backend     `json:"backends,omitempty"`
	// AllowFrom are the networks whose clients may reach a port. If it is empty, all may.
	AllowFrom []netip.Prefix `json:"allowFrom,omitempty"`
	// Inner is true if a machine with a public address closes the port to the Internet.
	Inner bool `json:"inner,omitempty"`
	// Redirect is the name to which the proxy sends the clients of a Host, or "".
	Redirect string `json:"redirect,omitempty"`
	// Stopped is true for a site whose units a user has stopped. It keeps its certificate, and answers with 503.
	Stopped bool `json:"stopped,omitempty"`
	// Conflict tells why the cluster does not serve the frontend, or is "".
	Conflict string `json:"conflict,omitempty"`
}

// Backend is a copy of a unit that serves a frontend.
type Backend struct {
	Unit    string         `json:"unit"`
	Machine string         `json:"machineID"`
	Addr    netip.AddrPort `json:"address"`
	// Private is true if Addr has the private address of a container, and not an address of its machine.
	Private bool `json:"private,omitempty"`
	// Since is the time of its start.
	Since time.Time `json:"since"`
	// Standby is true if it gets no new connections, because another copy is more willing.
	Standby bool `json:"standby,omitempty"`
}
