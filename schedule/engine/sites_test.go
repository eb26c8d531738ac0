package engine_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
)

// siteFiles returns an application whose units are not tied. The arguments continue [X-Model].
func siteFiles(web, api string) string {
	return "-- web.service --\n[Service]\nExecStart=/web\n[X-Fleet]\nPorts=8080\nHost=shop.example\n[X-Model]\nStateless=yes\n" + web +
		"\n-- api.service --\n[Service]\nExecStart=/api\n[X-Model]\nStateless=yes\n" + api + "\n"
}

func deploySite(w *fakecluster.World, web, api string) {
	w.Sites = &fakecluster.ModelSites{World: w, Downloads: new(atomic.Int32)}
	w.FolderName = "shop"
	w.EnableServices(nil)
	w.Deploy(siteFiles(web, api))
	time.Sleep(time.Minute)
}

func TestARolloutFailsIfItBreaksASite(t *testing.T) {
	t.Parallel()
	const (
		passes  = "<nil>"
		inPlace = "\n[X-Fleet]\nMovable=no"
		next    = "\n[Service]\nEnvironment=V=2"
	)
	fails := func(name, fault string) string {
		return "(?s)rollout of " + name + " failed.* https://shop.example worked before, but has failed for 30s \\(HealthTimeout=.*\\): " + fault + ".*"
	}
	type version struct{ web, api string }
	for name, c := range map[string]struct {
		old, next version
		want      string
	}{
		"in place":                 {version{web: inPlace}, version{web: "Root=502" + inPlace}, fails("web.service", "GET / gets the status 502")},
		"on another machine":       {version{}, version{web: "Root=500"}, fails("web.service", "GET / gets the status 500")},
		"a version that hangs":     {version{}, version{web: "Root=hang"}, fails("web.service", "GET / gets no response: timeout")},
		"a unit behind the site":   {version{}, version{api: "Root=502"}, fails("api.service", "GET / gets the status 502")},
		"an API whose paths fail":  {version{"Root=404", "Visits=good"}, version{"Root=404", "Visits=bad"}, fails("api.service", "nearly all requests")},
		"visits after the switch":  {version{web: "Visits=good"}, version{web: "Visits=bad"}, fails("web.service", "nearly all requests")},
		"an API without a root":    {version{"Root=500", "Visits=good"}, version{"Root=500", "Visits=bad"}, fails("api.service", "nearly all requests")},
		"a good one without root":  {version{web: "Root=500\nVisits=good"}, version{web: "Root=500\nVisits=good" + next}, passes},
		"one broken page":          {version{api: "Visits=good"}, version{api: "Visits=page"}, passes},
		"a warm-up":                {version{}, version{web: "Root=503\nUntil=20s"}, passes},
		"a warm-up under visits":   {version{api: "Visits=good"}, version{api: "Visits=bad\nUntil=20s"}, passes},
		"a long warm-up":           {version{}, version{api: "Root=503\nUntil=45s\n[X-Fleet]\nHealthTimeout=50s"}, passes},
		"a site that was broken":   {version{api: "Root=502\nVisits=bad"}, version{web: next, api: "Root=502\nVisits=bad"}, passes},
		"a site that used to hang": {version{api: "Root=hang"}, version{web: next, api: "Root=hang"}, passes},
	} {
		t.Run(name, func(t *testing.T) {
			fakecluster.Run(t, func(w *fakecluster.World) {
				deploySite(w, c.old.web, c.old.api)
				_, err := w.Apply(fakecluster.Files(siteFiles(c.next.web, c.next.api)), deploy.PlanOptions{})
				w.Want(err, c.want)
				if err == nil {
					return
				}
				time.Sleep(time.Minute)
				if root := w.Sites.Setting("Root", w.Where("web.service")); root != "" && !strings.Contains(c.old.web, root) {
					w.Errorf("got Root=%s after the failure, want the old version", root)
				}
			})
		})
	}
}

func TestUnitsThatChangeTogetherLeaveASiteThatWorks(t *testing.T) {
	t.Parallel()
	const (
		inPlace = "\n[X-Fleet]\nMovable=no"
		inTurn  = "\n[X-Fleet]\nSpreadGroup=shop" // web.service waits until api.service has passed
		tied    = "\n[Unit]\nRequires=api.service"
		ownSite = "\n[X-Fleet]\nPorts=8081\nHost=api.example"
		broken  = "Root=502"
	)
	for name, c := range map[string]struct {
		webRest, apiRest string // in both versions
		web, api         string // in the new one
		want             string // the versions at the end
	}{
		"at once":                      {inPlace, "", "", broken, "web (old|new), api old"},
		"one after the other":          {inTurn, inTurn, "", broken, "web old, api old"},
		"in one group":                 {tied, "", "", broken, "web old, api old"},
		"the second one mends it":      {inTurn, inTurn, "Root=200", broken, "web new, api new"},
		"the second one crashes":       {inTurn, inTurn, "Fault=exit", broken, "web old, api old"},
		"only the second one is bad":   {inTurn, inTurn, broken, "", "web old, api old; only web.service has failed"},
		"a good unit beside a crash":   {inPlace, "", "Fault=exit", "", "web old, api old; only web.service has failed"},
		"a good site beside a bad one": {inPlace, ownSite + inPlace, broken, "", "web old, api old; only web.service has failed"},
	} {
		t.Run(name, func(t *testing.T) {
			fakecluster.Run(t, func(w *fakecluster.World) {
				const next = "\n[Service]\nEnvironment=V=new"
				deploySite(w, c.webRest, c.apiRest)
				begin := time.Now()
				_, err := w.Apply(fakecluster.Files(siteFiles(c.web+c.webRest+next, c.api+c.apiRest+next)), deploy.PlanOptions{})
				if isGood := !strings.Contains(c.want, "old"); isGood != (err == nil) || time.Since(begin) > 70*time.Second {
					w.Errorf("got %v after %v, want %s after one warm-up", err, time.Since(begin), c.want)
				}
				versionOf := func(name string) string {
					u, err := w.Registry.Unit(w.Context(), name)
					w.OK(err)
					return cmp.Or(strings.TrimPrefix(u.File.Value("Service", "Environment"), "V="), "old")
				}
				versions, culprit, hasOneCulprit := strings.Cut(c.want, "; only ")
				w.Want("web "+versionOf("web.service")+", api "+versionOf("api.service"), versions)
				if failure, ok := errors.AsType[*deploy.ReleaseError](err); hasOneCulprit {
					if !ok || len(failure.Release.Failures) != 1 || !strings.HasPrefix(culprit, failure.Release.Failures[0].Unit) {
						w.Errorf("got %+v, want that only %s", failure, culprit)
					}
				}
			})
		})
	}
}

// A proxy has the site. The program behind it changes together with its migration and with a worker.
func TestABrokenSiteIsBlamedOnTheChangedUnitNearestToIt(t *testing.T) {
	t.Parallel()
	folder := func(version, api string) string {
		service := "[Service]\nEnvironment=V=" + version + "\n[X-Fleet]\nMovable=no\n"
		job := "[Service]\nExecStart=/job\n[X-Model]\nStateless=yes\n" + service
		afterMigration := "[Unit]\nAfter=a-migration.service\n"
		return siteFiles("[Unit]\nAfter=api.service", api+"\n"+afterMigration+service) +
			"-- a-migration.service --\n" + job +
			"-- a-worker.service --\n" + afterMigration + job
	}
	fakecluster.Run(t, func(w *fakecluster.World) {
		deploySite(w, "", "")
		w.Deploy(folder("old", ""))
		time.Sleep(time.Minute)
		_, err := w.Apply(fakecluster.Files(folder("new", "Root=500")), deploy.PlanOptions{})
		w.Want(err, "(?s)rollout of api.service failed.* gets the status 500.*")
	})
}

func TestTheTrialOfASiteAddsNoTimeToAGoodRollout(t *testing.T) {
	t.Parallel()
	measure := func(hasTrial bool) (took time.Duration) {
		fakecluster.Run(t, func(w *fakecluster.World) {
			deploySite(w, "Visits=good\n[X-Fleet]\nMovable=no", "")
			if !hasTrial {
				w.Sites = nil
			}
			w.EnableServices(nil)
			time.Sleep(time.Minute)
			begin := time.Now()
			w.Deploy(siteFiles("Visits=good\nVersion=2\n[X-Fleet]\nMovable=no", "Version=2"))
			took = time.Since(begin)
		})
		return took
	}
	const jitter = 50 * time.Millisecond // the engine pauses after each look
	if with, without := measure(true), measure(false); with > without+jitter {
		t.Errorf("got %v with the trial of sites, want at most the %v without it", with, without)
	}
}

func TestANewLeaderContinuesTheTrialOfASite(t *testing.T) {
	t.Parallel()
	fakecluster.Run(t, func(w *fakecluster.World) {
		deploySite(w, "", "")
		time.AfterFunc(10*time.Second, func() {
			for _, id := range []string{"m1", "m2", "m3"} {
				w.PowerOn(id)
			}
		})
		_, err := w.Apply(fakecluster.Files(siteFiles("", "Root=502")), deploy.PlanOptions{})
		w.Want(err, "(?s)rollout of api.service failed.* gets the status 502.*")
	})
}

// siteFinding is a backend.FindingSource with one finding, which may end.
type siteFinding struct {
	record.Finding
	until time.Time
	// failsUntil ends a time in which the findings are unknown.
	failsUntil time.Time
}

func (f *siteFinding) Findings(context.Context) ([]record.Finding, error) {
	if time.Now().Before(f.failsUntil) {
		return nil, errors.New("no findings")
	}
	if f.Code == "" || time.Now().After(f.until) {
		return nil, nil
	}
	return []record.Finding{f.Finding}, nil
}

// serveFindings turns HTTPS on, and lets the client use a server with these findings.
func serveFindings(w *fakecluster.World, source backend.FindingSource) (stop func()) {
	return serveHTTPS(w, backend.Sources{Images: w, Findings: source})
}

// serveHTTPS turns HTTPS on, and lets the client use a server with these sources.
func serveHTTPS(w *fakecluster.World, sources backend.Sources) (stop func()) {
	w.EnableServices(nil)
	w.Deploy("-- ingress.service --\n[Service]\nExecStart=/proxy\n[X-Strake]\nCommand=https")
	server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(w.Registry), Backend: sources})
	w.OK(err)
	listener := fakecluster.NewPipes(w.Context())
	go server.Serve(w.Context(), listener)
	client, err := api.NewClient(api.ClientConfig{Endpoint: "http://pipe", Dial: listener.Dial})
	w.OK(err)
	w.Client = client
	return func() { client.Close() }
}

func TestEachApplyRepeatsTheFailedOrdersOfItsNames(t *testing.T) {
	t.Parallel()
	fakecluster.Run(t, func(w *fakecluster.World) {
		asked := make(chan []string, 2)
		defer serveHTTPS(w, backend.Sources{Images: w, RetryOrders: func(_ context.Context, hosts []string) error {
			asked <- slices.Sorted(slices.Values(hosts))
			return nil
		}})()
		const folder = "-- web.service --\n[Service]\nExecStart=/web\n[X-Fleet]\nPorts=8080\n" +
			"Host=shop.example shop.example/api www.example->shop.example\n[X-Model]\nStateless=yes"
		for range 2 { // the second plan has no change
			w.Deploy(folder)
			w.Want(<-asked, `\[shop.example www.example\]`)
		}
	})
}

func TestAFailedReleaseTellsWhetherItsSiteIsStillDown(t *testing.T) {
	t.Parallel()
	for lasts, want := range map[time.Duration]string{0: "", time.Hour: "it is down"} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			finding := &siteFinding{}
			defer serveFindings(w, finding)()
			w.FolderName = "shop"
			w.Deploy(siteFiles("", ""))
			*finding = siteFinding{
				Finding: record.Finding{Code: "site-failing", Subject: "https://shop.example", Text: "it is down", Problem: true},
				until:   time.Now().Add(lasts),
			}
			_, err := w.Apply(fakecluster.Files(siteFiles("", "Fault=exit")), deploy.PlanOptions{})
			if failure, ok := errors.AsType[*deploy.ReleaseError](err); !ok || failure.SiteProblem != want {
				w.Errorf("got %#v, want a failed release with the problem %q", err, want)
			}
		})
	}
}

// rareFindings fails each request but the third, so also the first and the last.
type rareFindings struct {
	record.Finding
	requests atomic.Int32
}

func (f *rareFindings) Findings(context.Context) ([]record.Finding, error) {
	switch {
	case f.Code == "":
		return nil, nil
	case f.requests.Add(1) != 3:
		return nil, errors.New("no findings")
	}
	return []record.Finding{f.Finding}, nil
}

func TestOneAnswerAmongFailuresTellsThatTheSiteIsStillDown(t *testing.T) {
	t.Parallel()
	fakecluster.Run(t, func(w *fakecluster.World) {
		finding := &rareFindings{}
		defer serveFindings(w, finding)()
		w.FolderName = "shop"
		w.Deploy(siteFiles("", ""))
		finding.Finding = record.Finding{Code: "site-failing", Subject: "https://shop.example", Text: "it is down", Problem: true}
		_, warnings, err := applySite(w, siteFiles("", "Fault=exit"))
		if failure, ok := errors.AsType[*deploy.ReleaseError](err); !ok || failure.SiteProblem != finding.Text {
			w.Errorf("got %#v, want a failed release with the problem %q", err, finding.Text)
		}
		w.Want(warnings, `\[\]`)
	})
}

func TestAFailedReleaseSaysThatItsSiteIsUnknown(t *testing.T) {
	t.Parallel()
	fakecluster.Run(t, func(w *fakecluster.World) {
		finding := &siteFinding{}
		defer serveFindings(w, finding)()
		w.FolderName = "shop"
		w.Deploy(siteFiles("", ""))
		finding.failsUntil = time.Now().Add(time.Hour)
		_, warnings, err := applySite(w, siteFiles("", "Fault=exit"))
		if _, hasFailed := errors.AsType[*deploy.ReleaseError](err); !hasFailed {
			w.Errorf("got %#v, want a failed release", err)
		}
		w.Want(warnings, `\[the state of the sites is unknown: .+\]`)
	})
}

func TestAFirstApplySucceedsOnlyWhenItsSiteAnswers(t *testing.T) {
	t.Parallel()
	const (
		site    = "https://shop.example"
		ever    = time.Hour
		grace   = 5 * time.Second
		success = `<nil> \[` + site + `\]`
		waits   = `\[it is down. Waiting up to \w+, because the site may still be starting. Look\]`
		quiet   = `\[\]`
		hurried = "[X-Fleet]\nHealthTimeout=20s"
	)
	timeout := func(limit string) string {
		return "timed out after " + limit + " .*: the units run, but it is down. Look .*"
	}
	for name, c := range map[string]struct {
		code           record.FindingCode
		subject        string // default: site
		lasts, takes   time.Duration
		web, api       string
		want, warnings string
	}{
		"it works":             {takes: grace, want: success, warnings: quiet},
		"a wrong backend":      {code: "site-failing", lasts: ever, takes: grace + 10*time.Minute, want: timeout("10m0s"), warnings: waits},
		"no backend":           {code: "service-no-backend", lasts: ever, takes: grace + 10*time.Minute, want: timeout("10m0s"), warnings: waits},
		"a limit of its own":   {code: "site-failing", lasts: ever, web: hurried, api: hurried, takes: grace + 20*time.Second, want: timeout("20s"), warnings: waits},
		"a long migration":     {code: "site-failing", lasts: 8 * time.Minute, web: hurried, takes: 8 * time.Minute, want: success, warnings: waits},
		"a slow first answer":  {code: "site-starting", lasts: 9 * time.Second, takes: 9 * time.Second, want: success, warnings: quiet},
		"a root with an error": {code: "site-root-error", lasts: ever, takes: grace + 10*time.Minute, want: timeout("10m0s"), warnings: waits},
		"no certificate yet":   {code: "certificate-missing", lasts: ever, takes: grace, want: success, warnings: quiet},
		"another site":         {code: "site-failing", subject: "https://other.example", lasts: ever, takes: grace, want: success, warnings: quiet},
	} {
		t.Run(name, func(t *testing.T) {
			fakecluster.Run(t, func(w *fakecluster.World) {
				finding := &siteFinding{Finding: record.Finding{Code: c.code, Subject: cmp.Or(c.subject, site), Text: "it is down", Advice: "Look"}}
				finding.Problem = c.code != "site-starting"
				defer serveFindings(w, finding)()
				begin := time.Now()
				finding.until = begin.Add(c.lasts)
				sites, warnings, err := applySite(w, siteFiles(c.web, c.api))
				w.Want(fmt.Sprint(err, " ", sites), c.want)
				w.Want(warnings, c.warnings)
				if took := time.Since(begin); took < c.takes || took > c.takes+max(c.takes/8, time.Second) {
					w.Errorf("got the result after %v, want %v", took, c.takes)
				}
			})
		})
	}
}

func applySite(w *fakecluster.World, text string) (sites, warnings []string, err error) {
	folder, err := deploy.Read(fakecluster.Files(text))
	w.OK(err)
	folder.Name = "shop"
	plan, err := deploy.NewPlan(w.Context(), w.Client, folder, deploy.PlanOptions{})
	w.OK(err)
	err = plan.Apply(w.Context(), w.Client, deploy.WaitOptions{Timeout: time.Minute, Report: func(e deploy.Event) {
		if e.Warning != nil {
			warnings = append(warnings, e.Warning.Text)
		}
	}})
	return plan.Sites(), warnings, err
}

func TestTheWaitForASiteIsShortIfNoUnitCanStillMendIt(t *testing.T) {
	t.Parallel()
	fakecluster.Run(t, func(w *fakecluster.World) {
		finding := record.Finding{Code: "site-failing", Subject: "https://shop.example", Text: "it is down", Problem: true}
		defer serveFindings(w, &siteFinding{Finding: finding, until: time.Now().Add(time.Hour)})()
		time.AfterFunc(time.Minute, func() { _ = w.Registry.DestroyUnit(w.Context(), "api.service") }) // the result shows it
		begin := time.Now()
		_, _, err := applySite(w, siteFiles("", ""))
		w.Want(err, "unit api.service was stopped, changed or destroyed in the meantime")
		if took := time.Since(begin); took > 90*time.Second {
			w.Errorf("got the failure of a unit after %v, want it soon after a minute", took)
		}
		unchanged, _, _ := strings.Cut(siteFiles("", ""), "-- api.service")
		_, _, err = applySite(w, strings.TrimSuffix(unchanged, "\n"))
		w.Want(err, "timed out after 1m0s.*it is down.*")
	})
}
