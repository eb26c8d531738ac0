//go:build linux

package diagnosis

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/sites/router"
	"github.com/strakeproject/strake/schedule/internal/sites/sitecheck"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// judgeSite adds the problem of a site that has a backend, and does not answer. Planned work excuses a site only
// while the proxies hold its requests: otherwise the visitors get the errors.
func (s Status) judgeSite(service *ServiceStatus, now time.Time) {
	if service.Redirect != "" || service.Backends == nil {
		return
	}
	if service.isHeld {
		service.noteStart()
		return
	}
	units := s.unitsBehind(service.Backends[0])
	var reports []sitecheck.SiteReport
	for _, m := range s.Machines {
		reports = append(reports, m.Sites.Sites[service.String()])
	}
	isUpdated := slices.ContainsFunc(units, func(u record.UnitSummary) bool { return isFreshFromRollout(u, now) })
	isUpdating := slices.ContainsFunc(units, record.UnitSummary.RollingOut) // a long rollout always has a fresh unit
	v := sitecheck.Judge(reports, isUpdated && !isUpdating)
	isWildcard := strings.HasPrefix(service.Host, "*")
	if isWildcard && v.Reason == sitecheck.RootErrs && v.Visits.HasWorked { // it may only lack the name of the probe
		return
	}
	root := "GET " + sitecheck.Root(service.Frontend)
	name := service.Backends[0].Unit
	if v.Failed != nil {
		name = v.Failed[0].Unit
	}
	advice := siteAdvice(name, units)
	kind := record.FindingCode(code.SiteFailing)
	var text string
	switch v.Reason {
	case sitecheck.Answers:
		return
	case sitecheck.Untried:
		service.noteStart()
		return
	case sitecheck.VisitsFail:
		const format = "%s does not answer: %d of its last %d requests have ended with a status 5xx, or still wait"
		text = fmt.Sprintf(format, service.Frontend, v.Visits.Requests-v.Visits.Answers, v.Visits.Requests)
		advice += "\n  The requests are in: fleetctl journal " + router.ProxyUnit
	case sitecheck.RootFails, sitecheck.RootErrs:
		text = fmt.Sprint(service.Frontend, " does not answer: ", root, " ", v.Failed[0].Result)
		if v.Reason == sitecheck.RootErrs {
			kind = code.SiteRootError
			advice += "\n  If the site has no such page, let it answer with 404."
		}
	case sitecheck.InstanceFails:
		const format = "%s does not answer from %s on %s: %s %s"
		text = fmt.Sprintf(format, service.Frontend, name, s.Fleet.MachineName(v.Failed[0].Machine), root, v.Failed[0].Result)
	}
	service.fail(kind, text, advice)
}

// noteStart adds the notice for a site that is not known to answer or to fail. A deploy waits for its end.
func (s *ServiceStatus) noteStart() {
	s.warnings = append(s.warnings, record.Finding{
		Code:    code.SiteStarting,
		Subject: s.String(),
		Text:    s.String() + " has not answered yet",
		Advice:  "Wait. If that lasts, see: fleetctl journal " + s.Backends[0].Unit,
	})
}

// siteAdvice returns the next step for a site that the named unit serves. A unit behind it that is down comes first.
func siteAdvice(name string, behind []record.UnitSummary) string {
	for _, u := range behind {
		isNoCause := u.Profile.Job || unit.Name(u.Name).Prefix() == unit.Name(name).Prefix()
		switch {
		case isNoCause:
		case u.Verdict.Kind == record.Stopped:
			return fmt.Sprintf("The unit %[1]s is stopped. If the site needs it, run: fleetctl start %[1]s\n  Or see: fleetctl journal %s", u.Name, name)
		case u.Problem != "":
			return fmt.Sprintf("The unit %[1]s does not work. See: fleetctl journal %[1]s, and fleetctl journal %s", u.Name, name)
		}
	}
	return "See: fleetctl journal " + name + ", and the journals of the units behind it"
}

// unitsBehind returns the unit of a backend, and the others of its group and its application.
func (s Status) unitsBehind(b record.Backend) (all []record.UnitSummary) {
	i := slices.IndexFunc(s.Fleet.Units, func(u record.UnitSummary) bool { return u.Name == b.Unit })
	if i < 0 {
		return nil
	}
	application := s.Fleet.Units[i].Application
	group := s.Fleet.Layout.Group(b.Unit)
	for _, u := range s.Fleet.Units {
		isInApplication := application != "" && u.Application == application
		if u.Name == b.Unit || isInApplication || slices.Contains(group, u.Name) {
			all = append(all, u)
		}
	}
	return all
}

// isFreshFromRollout reports whether a service has just started, and a rollout or its rollback may be the reason.
func isFreshFromRollout(u record.UnitSummary, now time.Time) bool {
	isFirstRun := u.Verdict.Kind == record.Working && u.Verdict.Restarts == 0 && !u.Profile.Job
	return u.Rollout != nil && isFirstRun && now.Sub(u.Verdict.Since).Abs() < sitecheck.Window
}

// wayFault is a way on which clients do not reach the sites.
type wayFault struct {
	sitecheck.WayReport
	from string // the name of the machine that has tried it
}

// wayFaults returns the ways that fail for all machines that try them, unless another finding has the cause.
func (s Status) wayFaults() (all []wayFault) {
	var working []sitecheck.Way
	for _, m := range s.Machines {
		for _, w := range m.Sites.Ways {
			isKnown := slices.ContainsFunc(all, func(f wayFault) bool { return f.Way == w.Way })
			if w.Fault == "" {
				working = append(working, w.Way)
			} else if !isKnown {
				all = append(all, wayFault{w, m.Name})
			}
		}
	}
	isBehindProxy := s.HTTPS != nil && len(s.HTTPS.Behind) > 0
	return slices.DeleteFunc(all, func(f wayFault) bool {
		mayBeMeant := isBehindProxy && f.Fault == sitecheck.NoConnection // a firewall may admit only the balancer
		return mayBeMeant || slices.Contains(working, f.Way) || !s.shouldServe(f.Way)
	})
}

// shouldServe reports whether a machine has the address of a way, and knows of nothing that closes it.
func (s Status) shouldServe(w sitecheck.Way) bool {
	i := slices.IndexFunc(s.Machines, func(m MachineStatus) bool {
		return m.Traffic != nil && (m.ID == w.Machine || slices.Contains(m.Traffic.Held, w.Addr.Addr()))
	})
	if i < 0 {
		return false
	}
	m := s.Machines[i]
	port := unit.Frontend{Port: w.Addr.Port()}
	if w.Machine == "" {
		port.Addr = w.Addr.Addr()
	}
	return m.Traffic.Proxy == "" && m.Traffic.Problems[port.String()] == "" && m.Failures[PartFirewall] == ""
}

// judgeWays adds the problems of the ways to a site. All sites share those that do not depend on the name.
func (s Status) judgeWays(service *ServiceStatus, faults []wayFault) {
	for _, f := range faults {
		n := record.Finding{Code: code.SiteUnreachable, Subject: f.Addr.String(), Problem: true}
		way := "the floating address " + f.Addr.String()
		if f.Machine != "" {
			n.Machine = s.Fleet.MachineName(f.Machine)
			way = fmt.Sprintf("%s on %s", f.Addr, n.Machine)
		}
		n.Text = fmt.Sprintf("%s does not reach the sites at %s: ", f.from, way)
		n.Advice = "Check what else has this address, and the NAT in front of it."
		switch f.Fault {
		case sitecheck.UnknownSite:
			if f.Site != service.String() {
				continue
			}
			n.Text = fmt.Sprintf("%s does not reach %s at %s: the proxy there lacks this site", f.from, f.Site, way)
		case sitecheck.OtherServer:
			n.Text += "another server answers with " + f.Detail
		default:
			n.Text += f.Detail
			n.Advice = "Open TCP port 443 there, also for the other machines, and also at your provider." +
				"\n  If only a balancer may connect, name it: strake https --behind"
		}
		service.problems = append(service.problems, n)
	}
}
