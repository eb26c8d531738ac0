package layout

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/releases/standin"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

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
	Unit    record.Unit
	Machine record.Machine
	State   record.UnitState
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

// serving is the value of Run.Serving, with what the agent may not know yet.
func (e Endpoint) serving() stored.Serving {
	u, serving := e.Unit, e.State.Run.Serving
	if serving != stored.ServingUnchecked && (u.DesiredState != record.Launched || !u.Global() && !u.RunsOn(e.Machine.ID)) {
		return stored.ServingWithdrawn
	}
	return serving
}

// Reluctance is 0 for the copies that should get connections first.
func (e Endpoint) Reluctance() int {
	serving := e.serving()
	if serving == stored.ServingReady && e.Machine.State != schedule.Draining {
		return 0
	}
	return 1 + slices.Index([]stored.Serving{stored.ServingReady, stored.ServingTrial, stored.ServingWithdrawn, stored.ServingUnchecked}, serving)
}

func LeastReluctance(all []Endpoint) int {
	return slices.MinFunc(all, func(a, b Endpoint) int { return a.Reluctance() - b.Reluctance() }).Reluctance()
}

// CopiesOf returns the active copies of a unit on registered machines.
func CopiesOf(u record.Unit, states []record.UnitState, machines map[string]record.Machine) (all []Endpoint) {
	for _, s := range states {
		if m := machines[s.Machine]; m.PublicIP.IsValid() && s.State.IsActive() {
			e := Endpoint{u, m, s}
			if u.Stored.SecondRun.IsOn(m.ID) {
				e.Unit.Ports = u.Stored.SecondRun.Ports
			}
			all = append(all, e)
		}
	}
	return all
}

// Services returns the frontends of some units, sorted. A stopped unit keeps its sites, and gives up its ports.
//
// Two services want one frontend while it passes from one to the other. The one that can take requests has it then, or
// else a launched one, or else the older one. So the frontend passes when its first owner gives it up, and loses no request.
func Services(units []record.Unit, machines map[string]record.Machine, states func(unit string) []record.UnitState) []record.Service {
	served := slices.DeleteFunc(slices.Clone(units), func(u record.Unit) bool { return u.Options.Routes == nil })
	slices.SortStableFunc(served, func(a, b record.Unit) int { return cmp.Compare(a.Created, b.Created) })
	claims := claimsOf(served, states)
	copies := map[string][]Endpoint{}
	for _, u := range standin.With(served) {
		copies[record.SiteOwner(u.Name)] = append(copies[record.SiteOwner(u.Name)], CopiesOf(u, states(u.Name), machines)...)
	}
	winners := map[unit.Frontend]*claim{}
	for _, c := range claims {
		c.copies = serving(copies[c.Owner], c.Frontend)
		if winner := winners[c.Frontend]; winner == nil || c.handicap() < winner.handicap() {
			winners[c.Frontend] = c
		}
	}
	registered := slices.Collect(maps.Values(machines))
	var all []record.Service
	for _, c := range claims {
		c.Conflict = cmp.Or(OwnAddress(c.Frontend, registered), c.findListener(units))
		switch winner := winners[c.Frontend]; {
		case c.Conflict != "":
		case winner != c && c.Stopped:
			continue
		case winner != c:
			c.Conflict = fmt.Sprintf("%s belongs to %s", c.Frontend, winner.unit)
		default:
			c.addBackends()
		}
		all = append(all, c.Service)
	}
	slices.SortStableFunc(all, func(a, b record.Service) int {
		return cmp.Or(cmp.Compare(a.Host, b.Host), cmp.Compare(a.Path, b.Path), a.Addr.Compare(b.Addr), cmp.Compare(a.Port, b.Port))
	})
	return all
}

// claim is a service that wants a frontend.
type claim struct {
	record.Service
	unit   string     // the oldest of its units
	copies []Endpoint // those that serve the frontend
}

// claimsOf returns the claims of some units in their order. The instances of a template share one.
func claimsOf(units []record.Unit, states func(unit string) []record.UnitState) (all []*claim) {
	type key struct {
		unit.Frontend
		owner string
	}
	byKey := map[key]*claim{}
	for _, u := range units {
		isServing := slices.ContainsFunc(states(u.Name), func(s record.UnitState) bool { return s.Run.Serving != "" })
		isStopped := u.DesiredState != record.Launched && !isServing
		for _, r := range u.Options.Routes {
			if isStopped && r.Host == "" {
				continue
			}
			k := key{r.Frontend, record.SiteOwner(u.Name)}
			c := byKey[k]
			if c == nil {
				c = &claim{Service: record.Service{Stopped: true}}
				byKey[k] = c
				all = append(all, c)
			}
			if c.Stopped { // a unit that runs decides
				c.unit = u.Name
				c.Service = record.Service{Frontend: r.Frontend, Owner: k.owner, Global: u.Global(), DrainTimeout: u.Options.DrainTimeout, Redirect: r.Redirect, Stopped: isStopped}
			}
			if r.Host == "" {
				c.AllowFrom = mergeSources(c.AllowFrom, u.Options.AllowFrom)
				c.Inner = c.Inner || r.Inner
			}
		}
	}
	return all
}

// handicap is lowest for the claim that gets a frontend.
func (c *claim) handicap() int {
	switch {
	case takesRequests(c.copies):
		return 0
	case !c.Stopped:
		return 1
	}
	return 2
}

func (c *claim) addBackends() {
	if len(c.copies) == 0 {
		return
	}
	least := LeastReluctance(c.copies)
	for _, e := range c.copies {
		addr, isPrivate := e.target(c.Frontend)
		c.Backends = append(c.Backends, record.Backend{
			Unit: e.Unit.Name, Machine: e.Machine.ID, Addr: addr, Private: isPrivate,
			Since: e.State.State.Since, Standby: e.Reluctance() > least,
		})
	}
}

// findListener says which unit of another service has the port of a claim on its own machine, or returns "".
func (c *claim) findListener(units []record.Unit) string {
	if c.Port == 0 {
		return ""
	}
	for _, u := range units {
		if slices.Contains(BlockedFrontends(u), c.Frontend) && record.SiteOwner(u.Name) != c.Owner {
			return fmt.Sprintf("%s listens on port %d", u.Name, c.Port)
		}
	}
	return ""
}

// serving returns the copies that serve a frontend.
func serving(copies []Endpoint, f unit.Frontend) []Endpoint {
	return slices.DeleteFunc(slices.Clone(copies), func(e Endpoint) bool {
		addr, _ := e.target(f)
		return e.State.Run.Serving == "" || !addr.IsValid()
	})
}

// takesRequests reports whether one of some copies is healthy, and is not about to stop.
func takesRequests(copies []Endpoint) bool {
	return slices.ContainsFunc(copies, func(e Endpoint) bool { return e.serving() == stored.ServingReady || e.serving() == stored.ServingTrial })
}

// TakesRequests reports whether a unit could take the requests of a frontend now.
func (l *Layout) TakesRequests(u record.Unit, states []record.UnitState, f unit.Frontend) bool {
	return takesRequests(serving(CopiesOf(u, states, l.Machines), f))
}

// HasFrontend reports whether a unit wants a frontend.
func HasFrontend(u record.Unit, f unit.Frontend) bool {
	return slices.ContainsFunc(u.Options.Routes, func(r unit.Route) bool { return r.Frontend == f })
}

// BlockedFrontends returns the ports that the cluster cannot serve on all machines, because a unit has them on its own.
func BlockedFrontends(u record.Unit) (all []unit.Frontend) {
	for _, p := range u.Options.Ports {
		if !p.UDP && u.DesiredState != record.Inactive {
			all = append(all, unit.Frontend{Port: p.Number})
		}
	}
	return all
}

// OwnAddress says which machine has the address of a frontend as its own, or returns "".
func OwnAddress(f unit.Frontend, machines []record.Machine) string {
	for _, m := range machines {
		if f.Addr.IsValid() && m.PublicIP == f.Addr {
			return fmt.Sprintf("%s is the own address of %s", f.Addr, m.Name())
		}
	}
	return ""
}

// IsProxy reports whether a unit is the one of "strake https".
func IsProxy(u record.Unit) bool { return u.File.Value("X-Strake", "Command") == "https" }

// UsesHostNetwork reports whether a container or pod is on the network of its machine.
func UsesHostNetwork(u record.Unit) bool {
	return u.File.Value(unit.Name(u.Name).QuadletSection(), "Network") == "host"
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
