//go:build linux

package diagnosis

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/sites/router"
	"github.com/strakeproject/strake/schedule/internal/sites/sitecheck"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func TestAWayIsAProblemUnlessSomethingElseExplainsIt(t *testing.T) {
	floating := sitecheck.Way{Addr: netip.MustParseAddrPort("192.0.2.10:443")}
	ofMachine := sitecheck.Way{Addr: netip.MustParseAddrPort("192.0.2.3:443"), Machine: "m3"}
	closed := sitecheck.WayResult{Fault: sitecheck.NoConnection, Detail: "timeout"}
	stranger := sitecheck.WayResult{Fault: sitecheck.OtherServer, Detail: "status 404"}
	behind := func(s *Status) {
		s.HTTPS = &router.Settings{Behind: []netip.Prefix{netip.MustParsePrefix("198.51.100.0/24")}}
	}
	for name, c := range map[string]struct {
		seen   sitecheck.WayReport // by m1
		change func(*Status)
		want   string
	}{
		"a floating address": {
			seen: sitecheck.WayReport{Way: floating, WayResult: closed},
			want: "[m1 does not reach the sites at the floating address 192.0.2.10:443: timeout]",
		},
		"another machine reaches it": {
			seen:   sitecheck.WayReport{Way: floating, WayResult: closed},
			change: func(s *Status) { s.Machines[1].Sites.Ways = []sitecheck.WayReport{{Way: floating}} },
			want:   "[]",
		},
		"a machine that is down": {
			seen: sitecheck.WayReport{Way: ofMachine, WayResult: closed},
			change: func(s *Status) {
				s.Machines[2] = MachineStatus{Machine: s.Machines[2].Machine, Err: errors.New("timeout")}
			},
			want: "[]",
		},
		"a port that another program has": {
			seen:   sitecheck.WayReport{Way: ofMachine, WayResult: stranger},
			change: func(s *Status) { s.Machines[2].Traffic.Problems = map[string]string{"*:443": "taken"} },
			want:   "[]",
		},
		"a firewall for the balancer": {seen: sitecheck.WayReport{Way: ofMachine, WayResult: closed}, change: behind, want: "[]"},
		"another server behind the balancer": {
			seen:   sitecheck.WayReport{Way: ofMachine, WayResult: stranger},
			change: behind,
			want:   "[m1 does not reach the sites at 192.0.2.3:443 on m3: another server answers with status 404]",
		},
		"a proxy without the site": {
			seen: sitecheck.WayReport{Way: ofMachine, WayResult: sitecheck.WayResult{Fault: sitecheck.UnknownSite}, Site: "https://shop.test"},
			want: "[m1 does not reach https://shop.test at 192.0.2.3:443 on m3: the proxy there lacks this site]",
		},
		"a proxy without another site": {
			seen: sitecheck.WayReport{Way: ofMachine, WayResult: sitecheck.WayResult{Fault: sitecheck.UnknownSite}, Site: "https://other.test"},
			want: "[]",
		},
	} {
		var s Status
		for _, id := range []string{"m1", "m2", "m3"} {
			s.Machines = append(s.Machines, MachineStatus{Machine: trust.Machine{ID: id, Name: id}, Details: Details{Traffic: &router.Report{}}})
		}
		s.Machines[0].Sites.Ways = []sitecheck.WayReport{c.seen}
		s.Machines[2].Traffic.Held = []netip.Addr{floating.Addr.Addr()}
		if c.change != nil {
			c.change(&s)
		}
		service := ServiceStatus{Service: record.Service{Frontend: unit.Frontend{Host: "shop.test"}, Backends: []record.Backend{{}}}}
		s.judgeWays(&service, s.wayFaults())
		var texts []string
		for _, n := range service.problems {
			texts = append(texts, n.Text)
		}
		if got := fmt.Sprint(texts); got != c.want || service.Answers() != (texts == nil) {
			t.Errorf("%s: got %s, and answers is %v, want %s", name, got, service.Answers(), c.want)
		}
	}
}

func TestAFailingSiteNamesTheUnitBehindItUnlessThatWasJustUpdated(t *testing.T) {
	now := time.Now()
	const text = "https://shop.test does not answer: 9 of its last 9 requests have ended with a status 5xx, or still wait. "
	for name, c := range map[string]struct {
		db   record.UnitSummary
		want string
	}{
		"it works": {
			record.UnitSummary{Verdict: record.Verdict{Kind: record.Working, Since: now}},
			text + "See: fleetctl journal web.service, and",
		},
		"it is stopped": {
			record.UnitSummary{Verdict: record.Verdict{Kind: record.Stopped}},
			text + "The unit db.service is stopped. If the site needs it, run: fleetctl start db.service\n  Or see: fleetctl journal web.service\n",
		},
		"it fails": {
			record.UnitSummary{Problem: "has failed"},
			text + "The unit db.service does not work. See: fleetctl journal db.service, and fleetctl journal web.service\n",
		},
		"it is back from a failed rollout": {
			record.UnitSummary{
				Unit:    record.Unit{Rollout: &record.Rollout{State: record.RolloutFailed, New: unit.Hash{1}}},
				Verdict: record.Verdict{Kind: record.Working, Since: now.Add(-10 * time.Second)},
			},
			"",
		},
	} {
		c.db.Name = "db.service"
		c.db.Application = "shop"
		web := record.UnitSummary{Unit: record.Unit{Name: "web.service", Application: "shop"}}
		seen := map[string]sitecheck.SiteReport{"https://shop.test": {Visits: sitecheck.Visits{Requests: 9, Errors: 9}}}
		s := Status{
			Fleet:    status.Overview{Overview: record.Overview{Units: []record.UnitSummary{c.db, web}}, Layout: new(layout.Layout)},
			Machines: []MachineStatus{{Details: Details{Sites: sitecheck.Report{Sites: seen}}}},
		}
		backends := []record.Backend{{Unit: web.Name}}
		service := ServiceStatus{Service: record.Service{Frontend: unit.Frontend{Host: "shop.test"}, Backends: backends}}
		s.judgeSite(&service, now)
		got := ""
		for _, n := range service.problems {
			got += n.Text + ". " + n.Advice
		}
		if !strings.HasPrefix(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

// siteFindings returns the codes for a site of web.service, whose application has one more unit.
func siteFindings(other record.UnitSummary, seen sitecheck.SiteReport, isHeld bool) string {
	other.Application = "shop"
	web := record.UnitSummary{Unit: record.Unit{Name: "web.service", Application: "shop"}}
	report := sitecheck.Report{Sites: map[string]sitecheck.SiteReport{"https://shop.test": seen}}
	s := Status{
		Fleet:    status.Overview{Overview: record.Overview{Units: []record.UnitSummary{other, web}}, Layout: new(layout.Layout)},
		Machines: []MachineStatus{{Details: Details{Sites: report}}},
	}
	site := record.Service{Frontend: unit.Frontend{Host: "shop.test"}, Backends: []record.Backend{{Unit: web.Name}}}
	service := ServiceStatus{Service: site, isHeld: isHeld}
	s.judgeSite(&service, time.Now())
	var found []string
	for _, n := range append(service.problems, service.warnings...) {
		found = append(found, fmt.Sprint(n.Code, " ", n.Subject, " ", n.Problem))
	}
	return strings.Join(found, ", ")
}

func rootWith(status int) sitecheck.SiteReport {
	return sitecheck.SiteReport{Instances: []sitecheck.Instance{{Unit: "web.service", Result: sitecheck.Result{Status: status}}}}
}

func withVisitors(r sitecheck.SiteReport) sitecheck.SiteReport {
	r.Visits = sitecheck.Visits{Requests: 6, Answers: 6, Successes: 6, HasWorked: true}
	return r
}

func TestAWildcardMayRefuseTheNameOfTheProbe(t *testing.T) {
	for _, rootHasWorked := range []bool{false, true} {
		seen := withVisitors(rootWith(500))
		seen.RootHasWorked = rootHasWorked
		report := sitecheck.Report{Sites: map[string]sitecheck.SiteReport{"https://*.shop.test": seen}}
		s := Status{Machines: []MachineStatus{{Details: Details{Sites: report}}}}
		service := ServiceStatus{Service: record.Service{Frontend: unit.Frontend{Host: "*.shop.test"}, Backends: []record.Backend{{}}}}
		s.judgeSite(&service, time.Now())
		if service.Answers() == rootHasWorked {
			t.Errorf("the probe has worked before: %v; got the problems %v, want one only then", rootHasWorked, service.problems)
		}
	}
}

func TestASiteHasAFindingUntilItHasAnswered(t *testing.T) {
	for name, c := range map[string]struct {
		seen   sitecheck.SiteReport
		isHeld bool
		want   string
	}{
		"the first probe is open": {seen: rootWith(0), want: "site-starting https://shop.test false"},
		"its requests wait":       {seen: rootWith(502), isHeld: true, want: "site-starting https://shop.test false"},
		"a wrong backend":         {seen: rootWith(502), want: "site-failing https://shop.test true"},
		"perhaps an API":          {seen: rootWith(500), want: "site-root-error https://shop.test true"},
		"another path works":      {seen: withVisitors(rootWith(500)), want: "site-root-error https://shop.test true"},
		"an API with visitors":    {seen: withVisitors(rootWith(404))},
		"an API":                  {seen: rootWith(401)},
		"an earlier version":      {},
	} {
		if got := siteFindings(record.UnitSummary{}, c.seen, c.isHeld); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestPlannedWorkOnAnotherUnitHidesNoFailingSite(t *testing.T) {
	const want = "site-failing https://shop.test true"
	fresh := record.Verdict{Kind: record.Working, Since: time.Now()}
	failingVisits := rootWith(404)
	failingVisits.Visits = sitecheck.Visits{Requests: 9, Errors: 9}
	for work, worker := range map[string]record.Unit{
		"rollout": {Name: "worker.service", Rollout: &record.Rollout{State: record.RolloutUpdating}},
		"move":    {Name: "worker.service", Move: &record.Move{Phase: record.MoveStarting}},
	} {
		for source, seen := range map[string]sitecheck.SiteReport{"root": rootWith(502), "visits": failingVisits} {
			if got := siteFindings(record.UnitSummary{Unit: worker, Verdict: fresh}, seen, false); got != want {
				t.Errorf("failing %s during a %s: got %q, want %q", source, work, got, want)
			}
		}
	}
}
