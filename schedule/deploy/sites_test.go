package deploy_test

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/sites/sitecheck"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// modelSites is the network of the engines, and counts the visits of shop.example. Its units have these keys in [X-Model]:
//
//	Root=STATUS  the answer for /, or "hang"; default: that of api.service, or else 200
//	Until=TIME   from then on after its start, the unit is as without Root= and Visits=
//	Visits=KIND  "good", "bad", or "page" for one client that asks for a broken page; default: none
type modelSites struct {
	*world
	downloads *atomic.Int32 // the long requests
}

func (modelSites) Listen(string, string) (net.Listener, error) { return nil, syscall.ENOTSUP }

func (s modelSites) Dial(_ context.Context, _, address string) (net.Conn, error) {
	backend := netip.MustParseAddrPort(address)
	status := ""
	if backend.Port() == 8080 { // other sites work
		status = s.setting("Root", fmt.Sprint("m", backend.Addr().As4()[3]))
	}
	client, server := net.Pipe()
	go func() {
		defer server.Close()
		if _, err := http.ReadRequest(bufio.NewReader(server)); err != nil {
			return
		}
		switch status {
		case "hang":
			_, _ = io.Copy(io.Discard, server)
		case "":
			fmt.Fprint(server, "HTTP/1.0 200 OK\r\n\r\n")
		default:
			fmt.Fprintf(server, "HTTP/1.0 %s Other\r\n\r\n", status)
		}
	}()
	return client, nil
}

func (s modelSites) ProbeFrom(ctx context.Context, _ string, p sitecheck.Probe) (sitecheck.Result, error) {
	return p.Run(ctx), nil
}

func (s modelSites) Visits(context.Context, time.Duration) map[string]sitecheck.Visits {
	machine, _, _ := strings.Cut(s.where("web.service"), " ")
	kinds := map[string]sitecheck.Visits{
		"good": {Requests: 50, Answers: 50, Successes: 50, HasWorked: true},
		"bad":  {Requests: 50, Errors: 50, HasWorked: true},
		"page": {Requests: 50, Errors: 50, HasWorked: true, Pages: map[uint64]sitecheck.PageVisits{1: {Requests: 50}}},
	}
	return map[string]sitecheck.Visits{"https://shop.example": kinds[s.setting("Visits", machine)]}
}

func (s modelSites) LongRequests(context.Context, []unit.Frontend) int {
	return int(s.downloads.Load())
}

// setting returns a key of web.service on a machine, or else of api.service on any.
func (s modelSites) setting(key, machine string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var units []*modelUnit
	if m := s.machines[machine]; m != nil {
		units = append(units, m.units["web.service"])
	}
	for _, m := range s.machines {
		units = append(units, m.units["api.service"])
	}
	for _, u := range units {
		if u == nil || u.get(key) == nil {
			continue
		}
		if until, err := time.ParseDuration(u.file.Value("X-Model", "Until")); err != nil || time.Since(u.Since) < until {
			return u.get(key)[0]
		}
	}
	return ""
}

// siteFiles returns an application whose units are not tied. The arguments continue [X-Model].
func siteFiles(web, api string) string {
	return "-- web.service --\n[Service]\nExecStart=/web\n[X-Fleet]\nPorts=8080\nHost=shop.example\n[X-Model]\nStateless=yes\n" + web +
		"\n-- api.service --\n[Service]\nExecStart=/api\n[X-Model]\nStateless=yes\n" + api + "\n"
}

func (w *world) deploySite(web, api string) {
	w.sites = &modelSites{w, new(atomic.Int32)}
	w.folderName = "shop"
	w.enableServices(nil)
	w.deploy(siteFiles(web, api))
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
			simulate(t, func(w *world) {
				w.deploySite(c.old.web, c.old.api)
				_, err := w.apply(files(siteFiles(c.next.web, c.next.api)), deploy.PlanOptions{})
				w.want(err, c.want)
				if err == nil {
					return
				}
				time.Sleep(time.Minute)
				if root := w.sites.setting("Root", w.where("web.service")); root != "" && !strings.Contains(c.old.web, root) {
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
			simulate(t, func(w *world) {
				const next = "\n[Service]\nEnvironment=V=new"
				w.deploySite(c.webRest, c.apiRest)
				begin := time.Now()
				_, err := w.apply(files(siteFiles(c.web+c.webRest+next, c.api+c.apiRest+next)), deploy.PlanOptions{})
				if isGood := !strings.Contains(c.want, "old"); isGood != (err == nil) || time.Since(begin) > 70*time.Second {
					w.Errorf("got %v after %v, want %s after one warm-up", err, time.Since(begin), c.want)
				}
				versionOf := func(name string) string {
					u, err := w.reg.Unit(w.Context(), name)
					w.ok(err)
					return cmp.Or(strings.TrimPrefix(u.File.Value("Service", "Environment"), "V="), "old")
				}
				versions, culprit, hasOneCulprit := strings.Cut(c.want, "; only ")
				w.want("web "+versionOf("web.service")+", api "+versionOf("api.service"), versions)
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
	simulate(t, func(w *world) {
		w.deploySite("", "")
		w.deploy(folder("old", ""))
		time.Sleep(time.Minute)
		_, err := w.apply(files(folder("new", "Root=500")), deploy.PlanOptions{})
		w.want(err, "(?s)rollout of api.service failed.* gets the status 500.*")
	})
}

func TestTheTrialOfASiteAddsNoTimeToAGoodRollout(t *testing.T) {
	t.Parallel()
	measure := func(hasTrial bool) (took time.Duration) {
		simulate(t, func(w *world) {
			w.deploySite("Visits=good\n[X-Fleet]\nMovable=no", "")
			if !hasTrial {
				w.sites = nil
			}
			w.enableServices(nil)
			time.Sleep(time.Minute)
			begin := time.Now()
			w.deploy(siteFiles("Visits=good\nVersion=2\n[X-Fleet]\nMovable=no", "Version=2"))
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
	simulate(t, func(w *world) {
		w.deploySite("", "")
		time.AfterFunc(10*time.Second, func() {
			for _, id := range []string{"m1", "m2", "m3"} {
				w.powerOn(id)
			}
		})
		_, err := w.apply(files(siteFiles("", "Root=502")), deploy.PlanOptions{})
		w.want(err, "(?s)rollout of api.service failed.* gets the status 502.*")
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
func (w *world) serveFindings(source backend.FindingSource) (stop func()) {
	return w.serveHTTPS(backend.Sources{Images: w, Findings: source})
}

// serveHTTPS turns HTTPS on, and lets the client use a server with these sources.
func (w *world) serveHTTPS(sources backend.Sources) (stop func()) {
	w.enableServices(nil)
	w.deploy("-- ingress.service --\n[Service]\nExecStart=/proxy\n[X-Strake]\nCommand=https")
	server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(w.reg), Backend: sources})
	w.ok(err)
	listener := newPipes(w.Context())
	go server.Serve(w.Context(), listener)
	client, err := api.NewClient(api.ClientConfig{Endpoint: "http://pipe", Dial: listener.dial})
	w.ok(err)
	w.client = client
	return func() { client.Close() }
}

func TestEachApplyRepeatsTheFailedOrdersOfItsNames(t *testing.T) {
	t.Parallel()
	simulate(t, func(w *world) {
		asked := make(chan []string, 2)
		defer w.serveHTTPS(backend.Sources{Images: w, RetryOrders: func(_ context.Context, hosts []string) error {
			asked <- slices.Sorted(slices.Values(hosts))
			return nil
		}})()
		const folder = "-- web.service --\n[Service]\nExecStart=/web\n[X-Fleet]\nPorts=8080\n" +
			"Host=shop.example shop.example/api www.example->shop.example\n[X-Model]\nStateless=yes"
		for range 2 { // the second plan has no change
			w.deploy(folder)
			w.want(<-asked, `\[shop.example www.example\]`)
		}
	})
}

func TestAFailedReleaseTellsWhetherItsSiteIsStillDown(t *testing.T) {
	t.Parallel()
	for lasts, want := range map[time.Duration]string{0: "", time.Hour: "it is down"} {
		simulate(t, func(w *world) {
			finding := &siteFinding{}
			defer w.serveFindings(finding)()
			w.folderName = "shop"
			w.deploy(siteFiles("", ""))
			*finding = siteFinding{
				Finding: record.Finding{Code: "site-failing", Subject: "https://shop.example", Text: "it is down", Problem: true},
				until:   time.Now().Add(lasts),
			}
			_, err := w.apply(files(siteFiles("", "Fault=exit")), deploy.PlanOptions{})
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
	simulate(t, func(w *world) {
		finding := &rareFindings{}
		defer w.serveFindings(finding)()
		w.folderName = "shop"
		w.deploy(siteFiles("", ""))
		finding.Finding = record.Finding{Code: "site-failing", Subject: "https://shop.example", Text: "it is down", Problem: true}
		_, warnings, err := w.applySite(siteFiles("", "Fault=exit"))
		if failure, ok := errors.AsType[*deploy.ReleaseError](err); !ok || failure.SiteProblem != finding.Text {
			w.Errorf("got %#v, want a failed release with the problem %q", err, finding.Text)
		}
		w.want(warnings, `\[\]`)
	})
}

func TestAFailedReleaseSaysThatItsSiteIsUnknown(t *testing.T) {
	t.Parallel()
	simulate(t, func(w *world) {
		finding := &siteFinding{}
		defer w.serveFindings(finding)()
		w.folderName = "shop"
		w.deploy(siteFiles("", ""))
		finding.failsUntil = time.Now().Add(time.Hour)
		_, warnings, err := w.applySite(siteFiles("", "Fault=exit"))
		if _, hasFailed := errors.AsType[*deploy.ReleaseError](err); !hasFailed {
			w.Errorf("got %#v, want a failed release", err)
		}
		w.want(warnings, `\[the state of the sites is unknown: .+\]`)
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
			simulate(t, func(w *world) {
				finding := &siteFinding{Finding: record.Finding{Code: c.code, Subject: cmp.Or(c.subject, site), Text: "it is down", Advice: "Look"}}
				finding.Problem = c.code != "site-starting"
				defer w.serveFindings(finding)()
				begin := time.Now()
				finding.until = begin.Add(c.lasts)
				sites, warnings, err := w.applySite(siteFiles(c.web, c.api))
				w.want(fmt.Sprint(err, " ", sites), c.want)
				w.want(warnings, c.warnings)
				if took := time.Since(begin); took < c.takes || took > c.takes+max(c.takes/8, time.Second) {
					w.Errorf("got the result after %v, want %v", took, c.takes)
				}
			})
		})
	}
}

func (w *world) applySite(text string) (sites, warnings []string, err error) {
	folder, err := deploy.Read(files(text))
	w.ok(err)
	folder.Name = "shop"
	plan, err := deploy.NewPlan(w.Context(), w.client, folder, deploy.PlanOptions{})
	w.ok(err)
	err = plan.Apply(w.Context(), w.client, deploy.WaitOptions{Timeout: time.Minute, Report: func(e deploy.Event) {
		if e.Warning != nil {
			warnings = append(warnings, e.Warning.Text)
		}
	}})
	return plan.Sites(), warnings, err
}

func TestTheWaitForASiteIsShortIfNoUnitCanStillMendIt(t *testing.T) {
	t.Parallel()
	simulate(t, func(w *world) {
		finding := record.Finding{Code: "site-failing", Subject: "https://shop.example", Text: "it is down", Problem: true}
		defer w.serveFindings(&siteFinding{Finding: finding, until: time.Now().Add(time.Hour)})()
		time.AfterFunc(time.Minute, func() { _ = w.reg.DestroyUnit(w.Context(), "api.service") }) // the result shows it
		begin := time.Now()
		_, _, err := w.applySite(siteFiles("", ""))
		w.want(err, "unit api.service was stopped, changed or destroyed in the meantime")
		if took := time.Since(begin); took > 90*time.Second {
			w.Errorf("got the failure of a unit after %v, want it soon after a minute", took)
		}
		unchanged, _, _ := strings.Cut(siteFiles("", ""), "-- api.service")
		_, _, err = w.applySite(strings.TrimSuffix(unchanged, "\n"))
		w.want(err, "timed out after 1m0s.*it is down.*")
	})
}
