package sitecheck_test

import (
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/internal/sites/sitecheck"
)

// visits are on many pages.
func visits(successes, errors int64) sitecheck.SiteReport {
	return sitecheck.SiteReport{Visits: sitecheck.Visits{
		Requests:  successes + errors,
		Answers:   successes,
		Successes: successes,
		Errors:    errors,
		HasWorked: successes > 0,
	}}
}

// repeats is one client whose requests for one page all fail.
func repeats(count int64, hasWorked bool) sitecheck.SiteReport {
	r := visits(0, count)
	r.Visits.Pages = map[uint64]sitecheck.PageVisits{7: {Requests: count, HasWorked: hasWorked}}
	return r
}

func waiting(count int64, spread time.Duration) sitecheck.SiteReport {
	return sitecheck.SiteReport{Visits: sitecheck.Visits{Requests: count, Spread: spread}}
}

func root(status int) sitecheck.SiteReport {
	return sitecheck.SiteReport{Instances: []sitecheck.Instance{{Result: sitecheck.Result{Status: status}}}}
}

func TestTheVerdictWeighsVisitsAgainstTheRoot(t *testing.T) {
	type reports = []sitecheck.SiteReport
	hadVisitors := sitecheck.SiteReport{Visits: sitecheck.Visits{HasWorked: true}}
	hadRoot := sitecheck.SiteReport{RootHasWorked: true}
	recovered := sitecheck.SiteReport{Instances: []sitecheck.Instance{{Result: sitecheck.Result{Status: 200}, IsNew: true}}}
	silent := sitecheck.SiteReport{Instances: []sitecheck.Instance{{Result: sitecheck.Result{Failure: "timeout"}}}}
	for name, c := range map[string]struct {
		reports reports
		want    sitecheck.Reason
	}{
		"machines of an earlier version":      {reports{{}, {}}, sitecheck.Answers},
		"an idle site":                        {reports{root(200)}, sitecheck.Answers},
		"an idle API":                         {reports{root(404)}, sitecheck.Answers},
		"a server that refuses GET":           {reports{root(501)}, sitecheck.Answers},
		"an idle gateway without a backend":   {reports{root(502), hadVisitors}, sitecheck.RootFails},
		"a gateway that has only its icon":    {reports{root(502), visits(2, 2)}, sitecheck.RootFails},
		"an idle site that hangs":             {reports{silent}, sitecheck.RootFails},
		"a site that has lost its database":   {reports{root(500), hadRoot, hadVisitors}, sitecheck.RootFails},
		"a site that has never answered":      {reports{root(500)}, sitecheck.RootErrs},
		"a site before its first probe":       {reports{root(0), hadVisitors}, sitecheck.Untried},
		"a busy site before its first probe":  {reports{root(0), visits(50, 0)}, sitecheck.Answers},
		"a new instance beside an old one":    {reports{root(0), root(200)}, sitecheck.Answers},
		"an idle API whose root fails":        {reports{root(500), hadVisitors}, sitecheck.RootErrs},
		"a busy site with a broken root":      {reports{root(503), hadRoot, visits(50, 2)}, sitecheck.RootFails},
		"a broken root and an uptime monitor": {reports{root(500), hadRoot, visits(6, 0)}, sitecheck.RootFails},
		"the same after a restart":            {reports{root(500), visits(6, 0)}, sitecheck.RootErrs},
		"a root that hangs, and a monitor":    {reports{silent, visits(6, 0)}, sitecheck.RootFails},
		"a busy API whose root is missing":    {reports{root(404), visits(50, 0)}, sitecheck.Answers},
		"a busy API that wants a login":       {reports{root(401), visits(50, 0)}, sitecheck.Answers},
		"an API without a root that fails":    {reports{root(500), hadVisitors, visits(0, 9)}, sitecheck.VisitsFail},
		"a static root before a dead server":  {reports{root(200), visits(1, 10), visits(1, 10)}, sitecheck.VisitsFail},
		"many errors among many answers":      {reports{root(200), visits(0, 40), visits(10, 0)}, sitecheck.Answers},
		"two errors":                          {reports{root(200), visits(0, 2)}, sitecheck.Answers},
		"errors from before a recovery":       {reports{recovered, visits(0, 50)}, sitecheck.Answers},
		"requests that hang":                  {reports{root(200), waiting(8, 20*time.Second)}, sitecheck.VisitsFail},
		"clients that begin a long poll":      {reports{root(200), waiting(80, 0)}, sitecheck.Answers},
		"one broken page":                     {reports{root(200), repeats(500, true), repeats(500, true)}, sitecheck.Answers},
		"one broken page of a busy API":       {reports{root(404), repeats(999, true), visits(1, 0)}, sitecheck.Answers},
		"one broken page of an idle API":      {reports{root(404), repeats(999, false), hadVisitors}, sitecheck.Answers},
		"the only page of an API breaks":      {reports{root(404), repeats(999, true), hadVisitors}, sitecheck.VisitsFail},
		"one client of a dead gateway":        {reports{root(502), repeats(9, false), hadVisitors}, sitecheck.RootFails},
		"one of two instances":                {reports{root(200), root(502), visits(50, 10)}, sitecheck.InstanceFails},
	} {
		if got := sitecheck.Judge(c.reports, false); got.Reason != c.want {
			t.Errorf("%s: got %+v, want the reason %d", name, got, c.want)
		}
	}
}

func TestAnUpdateExcusesOnlyTheVisitsBeforeIt(t *testing.T) {
	for status, want := range map[int]sitecheck.Reason{200: sitecheck.Answers, 502: sitecheck.RootFails} {
		if got := sitecheck.Judge([]sitecheck.SiteReport{root(status), visits(0, 50)}, true); got.Reason != want {
			t.Errorf("a root with the status %d: got %+v, want the reason %d", status, got, want)
		}
	}
}
