package proposal

import (
	"fmt"
	"slices"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/internal/text/usertext"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file gives each name of a site and each port of the cluster one owner. A stopped unit keeps what it has. The
// scheduler gives out the ports of single machines.

// checkFrontends refuses a value of Host= or Expose= that another unit has afterwards.
func checkFrontends(o *outcome) {
	listening := map[unit.Frontend][]record.Unit{}
	for _, u := range o.after {
		for _, f := range layout.BlockedFrontends(u) {
			listening[f] = addClaimant(listening[f], u)
		}
	}
	for _, u := range o.changed {
		for _, r := range u.Options.Routes {
			at := placeOf(u, r)
			impossible := at.Keys[0] + " is not possible: "
			had := func(old record.Unit) bool { return layout.HasFrontend(old, r.Frontend) }
			rival, isWanted := o.rivalOf(u, o.wanted[r.Frontend], had)
			listener, isBlocked := o.rivalOf(u, listening[r.Frontend], had)
			switch reason := layout.OwnAddress(r.Frontend, o.Machines); {
			case reason != "":
				o.refuse(at, "%s%s", impossible, reason)
			case isBlocked:
				reason := fmt.Sprintf("%s%s listens on port %d", impossible, describe(listener, u.Application), r.Port)
				o.refuseClaim(at, listener.Name, reason, "use another port here or there")
			case isWanted:
				o.claimFrontend(u, r, rival)
			}
		}
	}
}

// claimFrontend takes a frontend from a rival, or refuses that.
func (o *outcome) claimFrontend(u record.Unit, r unit.Route, rival record.Unit) {
	at := placeOf(u, r)
	reason := fmt.Sprintf("%s is not possible: %s belongs to %s", at.Keys[0], r.Frontend, describe(rival, u.Application))
	isRelease := o.Kind == Whole && u.Application != ""
	isOfOthers := rival.Application != u.Application && !o.isProposed[rival.Name]
	canTake := r.Host != "" && isRelease && isOfOthers
	switch {
	case canTake && o.TakeOver:
		o.hosts = distinct.Append(o.hosts, r.Frontend)
		o.note(at, "%s loses %s as soon as this unit serves it", describe(rival, u.Application), r.Frontend)
	case canTake:
		o.refuseClaim(at, rival.Name, reason, "use another name, or "+setTakeOver+" to move the site here")
	case r.Host != "" && o.Kind == WayBack && isOfOthers:
		o.refuseClaim(at, rival.Name, reason, "to take it back, apply a folder, and "+setTakeOver)
	default:
		o.refuseClaim(at, rival.Name, reason, "remove it from one of the two units")
	}
}

// checkPorts refuses a port of a machine that the cluster serves on all machines. The unit would end that service.
func checkPorts(o *outcome) {
	for _, u := range o.changed {
		launched := u
		launched.DesiredState = record.Launched // refuse a submitted file now, and not at its start
		for _, f := range layout.BlockedFrontends(launched) {
			had := func(old record.Unit) bool { return slices.Contains(layout.BlockedFrontends(old), f) }
			rival, isWanted := o.rivalOf(u, o.wanted[f], had)
			if !isWanted {
				continue
			}
			at := Place{Unit: u.Name, Keys: []string{"PublishPort", "Ports"}, Value: fmt.Sprint(f.Port)}
			if layout.IsProxy(rival) {
				reason := fmt.Sprintf("port %d belongs to the proxy that serves HTTPS for all sites", f.Port)
				o.refuseClaim(at, rival.Name, reason, "remove this port, and give the option Host to the service of the site")
				continue
			}
			reason := fmt.Sprintf("port %d of all machines belongs to %s", f.Port, describe(rival, u.Application))
			o.refuseClaim(at, rival.Name, reason, "use another port")
		}
	}
}

// byFrontend returns the units that want each frontend.
func byFrontend(units []record.Unit) map[unit.Frontend][]record.Unit {
	wanted := map[unit.Frontend][]record.Unit{}
	for _, u := range units {
		for _, r := range u.Options.Routes {
			wanted[r.Frontend] = addClaimant(wanted[r.Frontend], u)
		}
	}
	return wanted
}

// addClaimant keeps one of the instances of a service, so that the work is linear in their number.
func addClaimant(all []record.Unit, u record.Unit) []record.Unit {
	if slices.ContainsFunc(all, func(other record.Unit) bool { return areOneService(u, other) }) {
		return all
	}
	return append(all, u)
}

func areOneService(a, b record.Unit) bool {
	mayShare := a.Application == b.Application || a.Application == "" || b.Application == ""
	return mayShare && record.SiteOwner(a.Name) == record.SiteOwner(b.Name)
}

// rivalOf returns a claimant that a unit must give way to. A unit that has had its claim gives way only to an older
// one, so that a conflict does not block the deploys of the owner.
func (o *outcome) rivalOf(u record.Unit, claimants []record.Unit, had func(record.Unit) bool) (_ record.Unit, ok bool) {
	hasHad := slices.ContainsFunc(o.before[u.Name], had)
	for _, other := range claimants {
		stored, exists := o.Units[other.Name]
		isOlder := exists && stored.Created < o.Units[u.Name].Created
		if !areOneService(u, other) && (!hasHad || isOlder) {
			return other, true
		}
	}
	return record.Unit{}, false
}

func placeOf(u record.Unit, r unit.Route) Place {
	if r.Host != "" {
		return lineOf(u, "Host", r.Host)
	}
	return lineOf(u, "Expose", fmt.Sprint(r.Port))
}

// checkAllowFrom refuses the values that unit.ParseOptions tolerates for the sake of stored units. It also
// refuses a misspelled AllowFrom=, which would leave a port open.
func checkAllowFrom(o *outcome) {
	for _, u := range o.changed {
		if u.Options.Routes == nil && u.File.Values("X-Fleet", "AllowFrom") == nil {
			continue
		}
		_, warnings, _ := unit.ParseOptions(u.Name, u.File) // the unit has these options
		for _, w := range warnings {
			if w.Key == "AllowFrom" || u.Options.Routes != nil && usertext.Suggest(w.Key, []string{"AllowFrom"}) != "" {
				o.refuse(lineOf(u, w.Key, ""), "%s", w.Text)
				break
			}
		}
	}
}

// checkOpenedPorts refuses to open a port to the Internet only because its unit no longer serves a site. Clients could
// then pass by the unit that has got the site, such as one that asks for a password.
func checkOpenedPorts(o *outcome) {
	if !traffic.HasPublic(o.Machines) {
		return
	}
	for _, u := range o.changed {
		for _, p := range o.Units[u.Name].Options.PrivatePorts {
			if !slices.Contains(u.Options.PrivatePorts, p) && isPrivateAsSite(u, p) {
				const text = "port %s has been private because of Host, and would open to the Internet: %s; to open it, write 0.0.0.0: before it"
				o.refuse(lineOf(u, "PublishPort", p.OnMachine().String()), text, p.OnMachine(), traffic.PrivateAdvice(u))
			}
		}
	}
}

// isPrivateAsSite reports whether a unit publishes a port that would be private if it served a site.
func isPrivateAsSite(u record.Unit, p unit.ContainerPort) bool {
	f, err := withOption(u.File, "Host", fmt.Sprint("site.invalid:", p.Port.Number))
	if err == nil && f.Values("X-Fleet", "PrivatePorts") == nil {
		f, err = withOption(f, "PrivatePorts", "yes")
	}
	if err != nil {
		return false
	}
	options, _, _ := unit.ParseOptions(u.Name, f) // without that port, it has no private ones
	return slices.Contains(options.PrivatePorts, p)
}

// WithoutHosts returns a unit with LostHost= for each of some sites that it has. A file without their Host= would
// restart the unit, and open the ports that were private because of these sites.
func WithoutHosts(u record.Unit, hosts []unit.Frontend) (_ record.Unit, loses bool) {
	for _, f := range hosts {
		if layout.HasFrontend(u, f) {
			file, _ := withOption(u.File.WithImages(nil), lostHostKey, f.Host+f.Path) // a site is a valid value
			u, _ = u.WithFile(file.WithImages(u.File.Images()))                       // it has no new invalid option
			loses = true
		}
	}
	return u, loses
}

const lostHostKey = "LostHost"
