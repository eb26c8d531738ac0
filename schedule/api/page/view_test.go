package page_test

import (
	"context"
	"errors"
	"html"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/api/page"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/schedule/usage"
	"github.com/strakeproject/strake/unit"
)

// oneMachine returns the Config of a cluster in which web.service is placed on the machine attic.
func oneMachine(t *testing.T) page.Config {
	store := memory.New()
	t.Cleanup(func() { store.Close() })
	reg := recordstore.New(store, recordstore.Config{})
	file, _ := unit.Parse([]byte("[Service]\nExecStart=/bin/web\n[X-Fleet]\nMemory=512M\nCPU=250m\n"))
	_, err := reg.Join(t.Context(), record.Machine{ID: "m1", Facts: map[string]string{"hostname": "attic", label.ServicesFact: "yes"}}, "1", time.Hour)
	err = errors.Join(err, reg.CreateUnit(t.Context(), "web.service", file, record.Launched), reg.Schedule(t.Context(), "web.service", "m1"))
	if err != nil {
		t.Fatal(err)
	}
	return page.Config{Registry: (*registry.Registry)(reg), Readers: []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0")}}
}

// wantPage checks that the HTML of the start page has each text.
func wantPage(t *testing.T, p *page.Page, status int, texts ...string) string {
	t.Helper()
	w := httptest.NewRecorder()
	p.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/", nil))
	got := html.UnescapeString(w.Body.String())
	for _, text := range texts {
		if w.Code != status || !strings.Contains(got, text) {
			t.Fatalf("got status %d, want %d and %q in:\n%s", w.Code, status, text, got)
		}
	}
	return got
}

func TestTheCodeDecidesWhatAReaderSeesOfAFinding(t *testing.T) {
	cfg := oneMachine(t)
	cfg.Status = func(ctx context.Context) (s page.Status) {
		s.Overview, s.StoreErr = cfg.Registry.Overview(ctx)
		for _, code := range []record.FindingCode{"unit-no-standby", "rollout-failed", "unit-not-drained"} {
			s.Findings = append(s.Findings, record.Finding{Code: code, Subject: "web.service", Text: "in other words", Reason: "hunter2"})
		}
		for _, code := range []record.FindingCode{"", "of-a-later-version"} {
			s.Findings = append(s.Findings, record.Finding{Code: code, Text: "hunter2", Reason: "hunter2", Advice: "hunter2", Problem: true})
		}
		s.Findings = append(s.Findings, record.Finding{Code: "data-missing", Text: "waits", Reason: "/srv is missing", Problem: true})
		s.Findings = append(s.Findings, record.Finding{Code: "rollout-failed", Text: "from the API: hunter2", IsJoined: true})
		s.Machines = []page.Machine{{ID: "m1", Name: "attic", Problems: []record.Finding{{Code: "of-a-later-version", Text: "hunter2"}}}}
		return s
	}
	for _, kind := range []record.EventKind{record.EventMove, record.EventReboot, record.EventAlert} {
		if err := records(cfg).RecordEvent(t.Context(), record.Event{Kind: kind, Unit: "web.service", Text: "hunter2: hunter2", Problem: true}); err != nil {
			t.Fatal(err)
		}
	}
	if err := records(cfg).RecordEvent(t.Context(), record.Event{Kind: "of-a-later-version", Text: "hunter2"}); err != nil {
		t.Fatal(err)
	}
	got := wantPage(t, page.New(cfg), http.StatusOK, "in other words: log in", "Code: rollout-failed", "Code: of-a-later-version",
		"waits: /srv is missing", "failed move of web.service: log in", "event: log in")
	if strings.Contains(got, "hunter2") {
		t.Errorf("got\n%s", got)
	}
}

func TestAReaderSeesNoValueOfAFileThatCannotBeLoaded(t *testing.T) {
	cfg := oneMachine(t)
	u, err := records(cfg).Unit(t.Context(), "web.service")
	state := record.UnitState{Unit: u.Name, Machine: "m1", State: unit.State{Hash: u.Hash, Load: "error", Error: "invalid port hunter2"}}
	failure := record.Event{Kind: record.EventFailure, Unit: u.Name, Text: "web.service cannot be loaded on attic: invalid port hunter2"}
	if err := errors.Join(err, records(cfg).PublishState(t.Context(), state, time.Hour), records(cfg).RecordEvent(t.Context(), failure)); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{"/", "/units/web.service"} {
		w := httptest.NewRecorder()
		page.New(cfg).ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
		if got := w.Body.String(); strings.Contains(got, "hunter2") || !strings.Contains(got, "attic cannot load it: log in to read the reason") {
			t.Errorf("%s: got\n%s", path, got)
		}
	}
}

func TestFiguresThatAreMissingOrOldAreUnknown(t *testing.T) {
	history := func(age time.Duration, cpu ...int64) usage.History {
		return usage.History{
			Ages: []time.Duration{age + 2*time.Minute, age + time.Minute, age},
			Used: usage.Amounts{CPU: 1500, Memory: 1 << 30, Disk: usage.Unknown}, Total: usage.Amounts{CPU: 4000, Memory: 8 << 30, Disk: usage.Unknown},
			Units: map[string]usage.Series{"web.service": {CPU: cpu, Memory: []int64{1 << 20, 3 << 20, 2 << 20}}},
		}
	}
	nothing := []string{"CPU used: unknown, 0.25 reserved", "Memory used: unknown, 512M reserved", "CPU: unknown, peak of the last hour: unknown"}
	for name, fetch := range map[string]struct {
		history usage.History
		err     error
		want    []string
	}{
		"fresh": {history: history(time.Second, 50, 1200, 0), want: []string{
			"CPU used: 1.5 of 4 cores, 0.25 reserved", "Memory used: 1G of 8G, 512M reserved", "Disk used: unknown, none reserved",
			"CPU: 0%, peak of the last hour: 120%", "Memory: 2M, peak of the last hour: 3M",
		}},
		"gap":           {history: history(0, 100, usage.Unknown, 0), want: []string{`d="M58 5 58 5M60 60 60 60"`}},
		"stopped":       {history: history(0, 50, 50, usage.Unknown), want: []string{"CPU: unknown, peak of the last hour: 5%"}},
		"old":           {history: history(3*time.Minute, 50, 50, 50), want: []string{"CPU used: unknown", "Memory: unknown, peak of the last hour: 3M"}},
		"too old":       {history: history(2*time.Hour, 50, 50, 50), want: nothing},
		"wrong length":  {history: history(0, 50), want: nothing[2:]},
		"no sample":     {want: nothing},
		"older version": {history: history(0, 1, 1, 1), err: errors.New("404 page not found"), want: nothing},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := oneMachine(t)
			cfg.Usage = func(context.Context, string) (usage.History, error) { return fetch.history, fetch.err }
			wantPage(t, page.New(cfg), http.StatusOK, fetch.want...)
		})
	}
}

func TestFiguresOutliveAFailedRequestUntilTheyAreOld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, start := oneMachine(t), time.Now()
		cfg.Usage = func(context.Context, string) (usage.History, error) {
			if time.Since(start) > 0 {
				return usage.History{}, errors.New("timeout")
			}
			return usage.History{Ages: []time.Duration{0}, Used: usage.Amounts{CPU: 500}, Total: usage.Amounts{CPU: 1000}}, nil
		}
		p := page.New(cfg)
		for range 5 {
			wantPage(t, p, http.StatusOK, "CPU used: 0.5 of 1 core,")
			time.Sleep(30 * time.Second)
		}
		wantPage(t, p, http.StatusOK, "CPU used: unknown")
	})
}

func TestViewersShareOneEvaluationAndNoneRunsWithoutThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var evaluations, fetches atomic.Int32
		cfg := oneMachine(t)
		cfg.Status = func(context.Context) page.Status {
			evaluations.Add(1)
			time.Sleep(12 * time.Second)
			return page.Status{Machines: []page.Machine{{ID: "m1", Name: "attic", State: "up"}, {ID: "m2", State: "unreachable", Down: true}}}
		}
		cfg.Usage = func(ctx context.Context, _ string) (usage.History, error) {
			fetches.Add(1)
			<-ctx.Done() // the machine hangs
			return usage.History{}, ctx.Err()
		}
		p := page.New(cfg)
		ctx, cancel := context.WithTimeout(t.Context(), 19*time.Second)
		defer cancel()
		var viewers sync.WaitGroup
		for range 10 {
			viewers.Go(func() {
				r, w := httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil), httptest.NewRecorder()
				r.Header.Set("Accept", "text/event-stream")
				if p.ServeHTTP(w, r); !regexp.MustCompile(`(?s)^(data: \n\n){2}.*attic`).MatchString(w.Body.String()) {
					t.Errorf("want two heartbeats and then the page, got %q", w.Body)
				}
			})
		}
		viewers.Wait()
		time.Sleep(time.Hour)
		if got := []int32{evaluations.Load(), fetches.Load()}; !slices.Equal(got, []int32{1, 1}) {
			t.Errorf("got %v evaluations and requests for usage, want one of each", got)
		}
	})
}

func TestWithoutTheStoreThePageKeepsItsCardsAndClaimsNothing(t *testing.T) {
	store := memory.New()
	store.Close()
	cfg := oneMachine(t)
	cfg.Registry = registry.New(store, registry.Config{})
	cfg.Expected = func() []record.Machine {
		return []record.Machine{{ID: "m1", Facts: map[string]string{"hostname": "attic"}}}
	}
	got := wantPage(t, page.New(cfg), http.StatusServiceUnavailable, "The store is unavailable", "<h3>attic</h3>", "reserved: unknown", "Its units are unknown")
	if claim := regexp.MustCompile("Everything runs|No units|No events|No volumes|0 of").FindString(got); claim != "" {
		t.Errorf("the page says %q", claim)
	}
}

func TestWithoutAQuorumEachPageHasTheAdviceAndNoErrorOfRaft(t *testing.T) {
	cfg := oneMachine(t)
	cfg.Grants = roleGate{}
	cfg.Status = func(context.Context) page.Status {
		return page.Status{
			StoreErr: kv.ErrInternal,
			Findings: []record.Finding{{Code: "no-quorum", Text: "no quorum", Advice: "Bring back a majority.", Problem: true}},
			Machines: []page.Machine{{ID: "m1", Name: "attic", State: "up"}},
		}
	}
	s := site{t, records(cfg), page.New(cfg)}
	texts := []string{"The store is unavailable", "Bring back a majority.", "<h3>attic</h3>", "!Raft", "!<b>shop"}
	for _, role := range []api.Role{"", api.RoleAdmin} {
		s.want(role, "GET", "/", "", 503, texts...)
		s.want(role, "GET", "/units/web.service", "", 503, texts...)
		s.want(role, "GET", "/applications/%3Cb%3Eshop", "", 503, append(texts, "The page of &lt;b&gt;shop returns")...)
	}
	s.want(api.RoleAdmin, "GET", "/units/web.service?ask=loaded", "", 409, texts...)
}

func TestAFailedReadShowsNoError(t *testing.T) {
	store := memory.New()
	store.Close()
	cfg := oneMachine(t)
	before := cfg.Registry
	cfg.Registry = registry.New(store, registry.Config{})
	cfg.Status = func(ctx context.Context) (s page.Status) { // the store fails after this read
		s.Overview, s.StoreErr = before.Overview(ctx)
		return s
	}
	const reason = " are unknown: the read from the store has failed.</p>"
	wantPage(t, page.New(cfg), http.StatusOK, "The volumes"+reason, "The events"+reason)
}

func TestAReaderDoesNotGetTheReasonOfARolloutFromAnEvent(t *testing.T) {
	cfg := oneMachine(t)
	if err := records(cfg).RecordEvent(t.Context(), record.Event{Kind: record.EventRollout, Text: "it has failed: confidential", Problem: true}); err != nil {
		t.Fatal(err)
	}
	if got := wantPage(t, page.New(cfg), http.StatusOK, "failed rollout: log in"); strings.Contains(got, "confidential") {
		t.Errorf("a reader gets:\n%s", got)
	}
}

func TestAVolumeShowsTheAgeOfItsCopiesAndItsBackup(t *testing.T) {
	cfg, ctx := oneMachine(t), t.Context()
	file, _ := unit.Parse([]byte("[Container]\nImage=db\nVolume=rows:/rows\n"))
	errUnit := records(cfg).CreateUnit(ctx, "db.container", file, record.Launched)
	layout, err := records(cfg).Layout(ctx)
	err = errors.Join(errUnit, err, records(cfg).RecordVolumes(ctx, layout, "db.container", "m1"))
	err = errors.Join(err, records(cfg).UpdateVolumeGroup(ctx, "g", func(g *record.VolumeGroup) error {
		g.ID, g.Machine, g.Volumes, g.Backup.Time = "g", "m1", []unit.Volume{{Name: "rows"}}, time.Now().Add(-2*time.Hour)
		g.Backup.Data = time.Now().Add(-5 * time.Hour)
		g.Holders = []record.Holder{{Machine: "m2", Snapshot: "g/snap-e-1-1", Time: time.Now().Add(-time.Hour), Behind: true}}
		g.Epoch = "e"
		g.Kept = []record.KeptData{{Name: "k", Machine: "m1", Time: time.Now().Add(-time.Minute), Update: &record.Update{}}}
		return nil
	}))
	if err != nil {
		t.Fatal(err)
	}
	wantPage(t, page.New(cfg), http.StatusOK, "before an update, on attic as k: 1m", "copy on m2: behind, 1h0m", "backup: 2h old, untested", "the copy of volume rows on m2 is behind")
	site{t, records(cfg), page.New(cfg)}.want("", "GET", "/applications/-", "", 200, // one backup has one age
		">2h old, turned off", "backup: 2h old", `data-label="Age">2h old`, "rows: the last backup, with the data from ", "!5h0m", "!5h old")
}

func TestOnlyAVisitorWithALoginLetsTheMachinesCountTheirData(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg, ctx := oneMachine(t), t.Context()
		var counts atomic.Int32
		cfg.Grants = roleGate{}
		cfg.Sizes = func(_ context.Context, places []record.DataPlace) (record.Sizes, error) {
			counts.Add(1)
			time.Sleep(5 * time.Second)
			sizes := record.Sizes{}
			for i, place := range places {
				sizes[place] = int64(37+i) << 20
			}
			return sizes, nil
		}
		s := site{t, records(cfg), page.New(cfg)}
		s.run("db.container", "[Container]\nImage=db\nVolume=rows:/rows\n")
		layout, err := s.reg.Layout(ctx)
		s.ok(err)
		s.ok(s.reg.RecordVolumes(ctx, layout, "db.container", "m1"), s.reg.UpdateVolumeGroup(ctx, "g", func(g *record.VolumeGroup) error {
			*g = record.VolumeGroup{ID: "g", Machine: "m1", Epoch: "e", Volumes: []unit.Volume{{Name: "rows"}}}
			g.Holders = []record.Holder{{Machine: "m2", Snapshot: "g/snap-e-1-1", Time: time.Now()}}
			return nil
		}))
		const path = "/applications/-"
		s.want("", "GET", path, "", 200)
		if synctest.Wait(); counts.Load() != 0 {
			t.Error("a reader has caused a count")
		}
		s.want(api.RoleRead, "GET", path, "", 200, "!37M")
		for range 5 {
			time.Sleep(30 * time.Second)
			s.want(api.RoleRead, "GET", path, "", 200, "<b>rows</b> 37M", `data-label="Size">38M`)
			s.want("", "GET", path, "", 200, "!37M", "!38M")
		}
		if got := counts.Load(); got != 1 {
			t.Errorf("got %d counts, want 1", got)
		}
	})
}

func TestAReaderSeesTheRowOfAnApplicationButNoValueOfItsFiles(t *testing.T) {
	cfg := oneMachine(t)
	cfg.Status = func(ctx context.Context) (s page.Status) {
		s.Overview, s.StoreErr = cfg.Registry.Overview(ctx)
		s.Applications = []record.Application{{
			Name:     "a/<b>",
			Units:    []string{"web.service"},
			URLs:     []string{"https://shop.example.com", "https://*.example.com"},
			Survival: record.Survival{Outcome: record.SurvivesNo, Caveats: []record.Caveat{{Text: "no place", Detail: "hunter2"}}},
		}}
		return s
	}
	p := page.New(cfg)
	got := wantPage(t, p, http.StatusOK, `href="/applications/a%2F%3Cb%3E"`, `href="https://shop.example.com"`, "log in to read the reason")
	w := httptest.NewRecorder()
	p.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/applications/a%2F%3Cb%3E", nil))
	if !strings.Contains(w.Body.String(), "<h1>a/&lt;b&gt;</h1>") || regexp.MustCompile(`hunter2|href="https://\*`).MatchString(got+w.Body.String()) {
		t.Errorf("got\n%s\nand\n%s", got, w.Body)
	}
}

func TestThePlotOfRequestsNamesTheMachinesAndTimesThatItLacks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		restart := time.Now().Add(-20 * time.Minute)
		gaps := []usage.Gap{{Machine: "attic", Until: restart}, {Machine: "garage", Until: restart.Add(-time.Hour)}}
		cfg := oneMachine(t)
		cfg.Requests = func(context.Context) map[string]usage.Requests {
			return map[string]usage.Requests{"https://shop.example.com": {Last: time.Now(), Total: []int64{47}}, usage.AllSites: {Gaps: gaps}}
		}
		s := site{t, records(cfg), page.New(cfg)}
		s.run("shop.service", "[Service]\nExecStart=/bin/shop\n[X-Fleet]\nHost=shop.example.com:8080\n")
		const path = "/applications/-"
		s.want("", "GET", path, "", 200, "<b>47</b> requests", `class="incomplete" width="40"`,
			"lack the requests at attic before "+restart.Local().Format(time.TimeOnly), "!garage")
		gaps = []usage.Gap{{Machine: "cellar"}}
		time.Sleep(time.Minute)
		s.want("", "GET", path, "", 200, `class="incomplete" width="60"`, "lack all requests at cellar, which does not answer")
		gaps = nil
		time.Sleep(time.Minute)
		s.want("", "GET", path, "", 200, "<b>47</b> requests", "!shaded")
	})
}

func records(cfg page.Config) *recordstore.Registry { return (*recordstore.Registry)(cfg.Registry) }

func TestAJobShowsItsLastAndItsNextRun(t *testing.T) {
	cfg := oneMachine(t)
	reg, ctx := records(cfg), t.Context()
	last, next := time.Now().Add(-time.Hour), time.Now().Add(time.Hour)
	timer, _ := unit.Parse([]byte("[Timer]\nOnCalendar=daily\n"))
	state := record.UnitState{Unit: "web.timer", Machine: "m1"}
	state.State = unit.State{Hash: timer.Hash(), Load: "loaded", Active: "active", Sub: "waiting", NextRun: next}
	job, err := reg.Unit(ctx, "web.service")
	run := record.JobRun{Machine: "m1", Hash: job.Hash.String(), Result: record.JobSucceeded, Started: last}
	err = errors.Join(err, reg.SetRun(ctx, job, run), reg.CreateUnit(ctx, state.Unit, timer, record.Launched), reg.Schedule(ctx, state.Unit, "m1"))
	if err := errors.Join(err, reg.PublishState(ctx, state, time.Hour)); err != nil {
		t.Fatal(err)
	}
	w := httptest.NewRecorder()
	page.New(cfg).ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/units/web.service", nil))
	const format = "Mon 2006-01-02 15:04:05 MST"
	for _, want := range []string{"Last run: success on attic at " + last.Format(format), "Next run: " + next.Format(format)} {
		if got := html.UnescapeString(w.Body.String()); !strings.Contains(got, want) {
			t.Errorf("want %q in\n%s", want, got)
		}
	}
}
