package registry

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/unit"
)

// Serving tells how willing a served unit is to take new connections. It is empty if the unit is down, or
// unhealthy for another reason than a slow answer. Only the most willing instances get connections, so the last
// instance serves until its end.
type Serving string

// The values of Serving, the most willing one first.
const (
	ServingReady     Serving = "ready"
	ServingTrial     Serving = "trial"     // healthy, but a move or a rollout has not confirmed it yet
	ServingWithdrawn Serving = "withdrawn" // about to stop
	ServingUnchecked Serving = "unchecked" // active, but no health check has ended yet, or its web server is slow to answer
)

// Keys of Machine.Facts.
const (
	// ServicesFact is set if the machine carries out Expose= and Host=.
	ServicesFact = "services"
	// OverlayFact has the address of the machine in the overlay network.
	OverlayFact = "overlay"
	// OpenStoreFact is set if root can use the store without a certificate.
	OpenStoreFact = "open-store"
)

// ServiceAddr returns the address at which other machines reach the served units of this one.
func (m Machine) ServiceAddr() netip.Addr {
	overlay, _ := netip.ParseAddr(m.Facts[OverlayFact])
	return cmp.Or(overlay, m.PublicIP)
}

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

// privateSuffix marks a route with a private target in Run.Routes.
const privateSuffix = "/private"

// FormatRoutes returns a value for Run.Routes.
func FormatRoutes(routes []unit.Route) string {
	var words []string
	for _, r := range routes {
		word := fmt.Sprint(r.Frontend, "=", r.Target)
		if r.Private {
			word += privateSuffix
		}
		words = append(words, word)
	}
	return strings.Join(words, " ")
}

// Endpoint is a copy of a unit that can take connections.
type Endpoint struct {
	// Unit has the dynamic ports of this copy.
	Unit    Unit
	Machine Machine
	State   UnitState
}

// target returns the address at which a copy serves a frontend, or the zero value.
func (e Endpoint) target(f unit.Frontend) (_ netip.AddrPort, isPrivate bool) {
	for word := range strings.FieldsSeq(e.State.Run.Routes) {
		text, isRoute := strings.CutPrefix(word, f.String()+"=")
		text, isPrivate := strings.CutSuffix(text, privateSuffix)
		port, err := strconv.ParseUint(text, 10, 16)
		if !isRoute || err != nil {
			continue
		}
		if isPrivate {
			return netip.AddrPortFrom(e.State.State.Private, uint16(port)), true
		}
		return netip.AddrPortFrom(e.Machine.ServiceAddr(), uint16(port)), false
	}
	return netip.AddrPort{}, false
}

// reluctance is 0 for the copies that should get connections first.
func (e Endpoint) reluctance() int {
	u, serving := e.Unit, e.State.Run.Serving
	if serving != ServingUnchecked && (u.DesiredState != Launched || !u.Global() && !u.RunsOn(e.Machine.ID)) {
		serving = ServingWithdrawn // its agent may not know yet
	}
	if serving == ServingReady && e.Machine.State != schedule.Draining {
		return 0
	}
	return 1 + slices.Index([]Serving{ServingReady, ServingTrial, ServingWithdrawn, ServingUnchecked}, serving)
}

func leastReluctance(all []Endpoint) int {
	return slices.MinFunc(all, func(a, b Endpoint) int { return a.reluctance() - b.reluctance() }).reluctance()
}

// ownerOf returns the name that the instances of a template share.
func ownerOf(u Unit) string { return unit.Name(u.Name).Prefix() }

// copiesOf returns the active copies of a unit on registered machines.
func copiesOf(u Unit, states []UnitState, machines map[string]Machine) (all []Endpoint) {
	for _, s := range states {
		if m := machines[s.Machine]; m.PublicIP.IsValid() && s.State.IsActive() {
			e := Endpoint{u, m, s}
			if u.Guest.isOn(m.ID) {
				e.Unit.Ports = u.Guest.Ports
			}
			all = append(all, e)
		}
	}
	return all
}

// Endpoints returns the copies that clients should use now. The cache needs Scope.States.
//
// A unit that is not served counts while it is active and works, until the cluster decides to stop or to
// move it. For the instances of a served unit, see [Serving].
func (c *Cache) Endpoints() (all []Endpoint) {
	c.mu.Lock()
	defer c.mu.Unlock()
	served := map[string][]Endpoint{}
	for _, u := range c.allUnits(func(string, error) {}) {
		for _, e := range copiesOf(u, c.states(u.Name), c.machines) {
			isWanted := u.DesiredState == Launched && (u.Global() || u.Machine == e.Machine.ID)
			if e.State.Run.Serving != "" {
				all, served[ownerOf(u)] = append(all, e), append(served[ownerOf(u)], e)
			} else if isWanted && Judge(u, e.State, "").OK {
				all = append(all, e)
			}
		}
	}
	least := map[string]int{}
	for owner, copies := range served {
		least[owner] = leastReluctance(copies)
	}
	return slices.DeleteFunc(all, func(e Endpoint) bool {
		return e.State.Run.Serving != "" && e.reluctance() > least[ownerOf(e.Unit)]
	})
}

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

// Services returns the frontends of the units that are launched or still stopping, sorted. The cache needs Scope.States.
func (c *Cache) Services() []Service {
	c.mu.Lock()
	defer c.mu.Unlock()
	return services(c.allUnits(func(string, error) {}), c.machines, c.states)
}

func services(units []Unit, machines map[string]Machine, states func(unit string) []UnitState) (all []Service) {
	served := slices.DeleteFunc(slices.Clone(units), func(u Unit) bool { return u.Options.Routes == nil })
	slices.SortStableFunc(served, func(a, b Unit) int { return cmp.Compare(a.Created, b.Created) })
	for _, u := range served {
		isServing := slices.ContainsFunc(states(u.Name), func(s UnitState) bool { return s.Run.Serving != "" })
		for _, r := range u.Options.Routes {
			isSame := func(s Service) bool { return s.Frontend == r.Frontend && s.Owner == ownerOf(u) }
			if u.DesiredState != Launched && !isServing {
				continue
			}
			i := slices.IndexFunc(all, isSame)
			if i < 0 {
				s := Service{Frontend: r.Frontend, Owner: ownerOf(u), Global: u.Global(), DrainTimeout: u.Options.DrainTimeout}
				s.Redirect = r.Redirect
				s.Conflict = conflict(u, r.Frontend, units, machines, func(other Unit) bool { return other.DesiredState == Launched && other.Created < u.Created })
				i, all = len(all), append(all, s)
			}
			if r.Host == "" {
				all[i].AllowFrom = mergeSources(all[i].AllowFrom, u.Options.AllowFrom)
				all[i].Inner = all[i].Inner || r.Inner
			}
		}
	}
	for i, s := range all {
		var copies []Endpoint
		for _, u := range served {
			if ownerOf(u) == s.Owner && s.Conflict == "" {
				copies = append(copies, copiesOf(u, states(u.Name), machines)...)
			}
		}
		copies = slices.DeleteFunc(copies, func(e Endpoint) bool {
			addr, _ := e.target(s.Frontend)
			return e.State.Run.Serving == "" || !addr.IsValid()
		})
		for _, e := range copies {
			addr, isPrivate := e.target(s.Frontend)
			all[i].Backends = append(all[i].Backends, Backend{
				Unit: e.Unit.Name, Machine: e.Machine.ID, Addr: addr, Private: isPrivate,
				Since: e.State.State.Since, Standby: e.reluctance() > leastReluctance(copies),
			})
		}
	}
	slices.SortStableFunc(all, func(a, b Service) int {
		return cmp.Or(cmp.Compare(a.Host, b.Host), cmp.Compare(a.Path, b.Path), a.Addr.Compare(b.Addr), cmp.Compare(a.Port, b.Port))
	})
	return all
}

// mergeSources combines the values of AllowFrom= of two instances. A restriction wins over none, and over
// "all". Two restrictions add up, so a rollout admits the old and the new clients until it ends.
func mergeSources(a, b []netip.Prefix) []netip.Prefix {
	isOpen := func(list []netip.Prefix) bool {
		return list == nil || slices.Contains(list, netip.PrefixFrom(netip.IPv4Unspecified(), 0)) && slices.Contains(list, netip.PrefixFrom(netip.IPv6Unspecified(), 0))
	}
	lists := [][]netip.Prefix{a, b}
	if isOpen(a) != isOpen(b) {
		lists = slices.DeleteFunc(lists, isOpen)
	}
	all := slices.Concat(lists...)
	slices.SortFunc(all, netip.Prefix.Compare)
	return slices.Compact(all)
}

// conflict returns why a unit cannot have a frontend, or "". Of two units that want it, the one that
// isFirst selects keeps it.
func conflict(u Unit, f unit.Frontend, units []Unit, machines map[string]Machine, isFirst func(Unit) bool) string {
	for _, m := range machines {
		if f.Addr.IsValid() && m.PublicIP == f.Addr {
			return fmt.Sprintf("%s is the own address of %s", f.Addr, m.Name())
		}
	}
	for _, other := range units {
		wants := slices.ContainsFunc(other.Options.Routes, func(r unit.Route) bool { return r.Frontend == f })
		switch isEverywhere := f.Host == "" && !f.Addr.IsValid(); {
		case ownerOf(other) == ownerOf(u):
		case wants && isFirst(other):
			return fmt.Sprintf("%s belongs to %s", f, other.Name)
		case isEverywhere && other.DesiredState != Inactive && slices.Contains(other.Options.Ports, unit.Port{Number: f.Port}):
			return fmt.Sprintf("%s listens on port %d", other.Name, f.Port)
		}
	}
	return ""
}

// CheckServices returns a [*unit.OptionError] if a unit with this file would take a frontend or a port
// from one of the given units, if the machines do not serve frontends, or if AllowFrom= is invalid.
func CheckServices(name string, f *unit.File, units []Unit, machines []Machine) error {
	u, err := Unit{Name: name}.WithFile(f)
	if err != nil {
		return err
	}
	if err := checkAllowFrom(name, f); err != nil {
		return err
	}
	byID := map[string]Machine{}
	for _, m := range machines {
		byID[m.ID] = m
	}
	unable := slices.IndexFunc(machines, func(m Machine) bool { return m.Facts[ServicesFact] == "" })
	for _, r := range u.Options.Routes {
		key, reason := "Expose", conflict(u, r.Frontend, units, byID, func(Unit) bool { return true })
		if r.Host != "" {
			key = "Host"
		}
		if unable >= 0 {
			reason = machines[unable].Name() + " serves no addresses: all machines must run the program strake"
		}
		if reason != "" {
			return &unit.OptionError{Key: key, Line: r.Line, Reason: key + " is not possible: " + reason}
		}
	}
	return nil
}

// checkAllowFrom refuses the values that unit.ParseOptions tolerates for the sake of stored units. It also
// refuses a misspelled AllowFrom=, which would leave a port open.
func checkAllowFrom(name string, f *unit.File) error {
	o, warnings, _ := unit.ParseOptions(name, f) // the caller has checked the file
	for _, w := range warnings {
		if w.Key == "AllowFrom" || o.Routes != nil && unit.Suggest(w.Key, []string{"AllowFrom"}) != "" {
			return &unit.OptionError{Key: w.Key, Line: w.Line, Reason: w.Text}
		}
	}
	return nil
}

// checkServices is CheckServices with the content of the registry. It returns an [*InvalidError].
func (r *Registry) checkServices(ctx context.Context, name string, f *unit.File) error {
	o, _, _ := unit.ParseOptions(name, f) // the caller has checked the file
	if o.Routes == nil && checkAllowFrom(name, f) == nil {
		return nil
	}
	if err := r.checkLevelWith(ctx, o.CheckLevel); err != nil {
		return err
	}
	c, err := r.snapshot(ctx)
	if err != nil {
		return err
	}
	if err := CheckServices(name, f, c.Units(), c.Machines()); err != nil {
		return &InvalidError{Err: err}
	}
	return nil
}
