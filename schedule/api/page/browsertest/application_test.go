package browsertest

import (
	"context"
	"iter"
	"math"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/strakeproject/strake/schedule/api/page"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/internal/status/applications"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/schedule/usage"
	"github.com/strakeproject/strake/unit"
)

const shopURL = "https://shop.example.com"

func TestEachApplicationHasARowAndAPage(t *testing.T) {
	b, c := openBrowser(t), newShops(t)
	p := page.New(page.Config{
		Registry: (*registry.Registry)(c.reg), Status: c.status, Usage: c.usage, Requests: c.requests, Journal: c,
		Readers: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")},
	})
	server := serve(t, p)
	b.do(chromedp.Navigate(server.URL))
	b.read("Everything runs as desired. Applications .* photos 1 unit yes 10.0.0.3:2342 no photos.container cannot leave garage: .* none",
		"shop 2 units yes "+shopURL+" yes, loses last writes attic would go on with its copy .* 12m old 1 service, 1 volume",
		"wiki 1 unit yes https://wiki.example.com yes no data 1 service Machines")
	b.click("shop")
	b.read("Log in to read the journal")

	b.do(chromedp.Navigate("about:blank"), chromedp.Navigate(server.URL+"/login#"+p.NewCode()))
	b.click("Log in")
	b.read("Log out")
	b.checkLooks("overview-healthy")
	b.click("shop")
	b.read(`Requests .* \d+ requests 3 errors`, "Units .* db.container .* web.container",
		`Journal all machines cellar .*? db.container: ready .*? web.container: listening .*? db.container: checkpoint .*? web.container: GET /<b>bold</b> Images`,
		"docker.io/library/postgres:17 sha256:5a1f09c2e7b4 db.container",
		"Recovery points .* the copy on attic .* fleetctl volume failover rows attic .* the last backup, with the data from .* 12m old .*fleetctl volume restore rows --at",
		"Events .* the rollout of web.container is complete")
	b.checkLooks("application-healthy")

	// An admin sees a password only on request.
	b.click("db.container")
	b.read(`Environment=\(hidden\)`)
	await(b, "no password", `document.body.innerText`, func(text string) bool { return !strings.Contains(text, "hunter2") })
	b.unfold("Show the hidden values")
	b.read("POSTGRES_PASSWORD=hunter2")
	b.click("shop")

	c.isBroken.Store(true)
	must(0, c.reg.UpdateVolumeGroup(t.Context(), "g", func(g *record.VolumeGroup) error {
		g.Holders[0].Behind = true
		g.Holders[0].Time = time.Now().Add(-40 * time.Minute)
		return nil
	}))
	b.read("Works no "+shopURL+": site-failing", "Survives its machine by command, from an old copy .* fleetctl volume failover rows attic",
		"Problem: "+shopURL+" answers", `\d+ requests \d\d\d+ errors`)
	b.checkLooks("application-problem")
	b.click("Strake")
	b.read("Backup shop 2 units no .* photos")
	b.unfold("1 service, 1 volume")
	b.read("web.container on cellar:8080 .* rows on cellar db.container .*? copy on attic: behind")
	b.checkLooks("overview-problem")
}

// unfold opens the folded part whose summary begins with a text.
func (b browser) unfold(label string) {
	b.Helper()
	script := `[...document.querySelectorAll("summary")].find((e) => e.innerText.startsWith("` + label + `")).click() || true`
	await(b, "to unfold "+label, script, func(ok bool) bool { return ok })
}

// shops is a model with three applications.
type shops struct {
	*model
	begin    time.Time
	isBroken atomic.Bool
}

func newShops(t *testing.T) *shops {
	c, ctx := &shops{model: newModel(t, "attic", "cellar", "garage"), begin: time.Now()}, t.Context()
	add := func(application, name, machine, image, options string) {
		c.place(name, machine, options+"\n[Container]\nImage="+image)
		must(0, c.reg.SetApplication(ctx, name, application))
		hash := must(c.reg.Unit(ctx, name)).Hash.String()
		for _, m := range c.machines {
			must(0, c.reg.SetSupply(ctx, name, m.ID, stored.Supply{Hash: hash}))
		}
	}
	add("shop", "db.container", "cellar", "docker.io/library/postgres:17",
		"Memory=4G\nCopies=2\nFailover=1min\n[Container]\nVolume=rows:/data\nEnvironment=POSTGRES_PASSWORD=hunter2")
	add("shop", "web.container", "cellar", "registry.example.com/shop:42", "Memory=512M\nHost=shop.example.com\n[Container]\nPublishPort=8080:80")
	add("wiki", "wiki.container", "attic", "registry.example.com/wiki:3", "Host=wiki.example.com\n[Container]\nPublishPort=8081:80")
	add("photos", "photos.container", "garage", "registry.example.com/photos:1", "[Container]\nVolume=pictures:/data\nPublishPort=2342:80")
	must(0, c.reg.CreateUnit(ctx, "ingress.service", service("ExecStart=/bin/true\n[X-Strake]\nCommand=https\n[X-Fleet]\nGlobal=yes"), record.Launched))
	for _, m := range c.machines {
		c.publish("ingress.service", m.Name, unit.State{Active: "active", Sub: "running"})
		c.units[m.ID] = append(c.units[m.ID], "ingress.service")
	}
	must(0, c.reg.UpdateRepository(ctx, func(r *record.Repository) { *r = record.Repository{Address: "/backup", KeyFetched: true} }))
	must(0, c.reg.UpdateVolumeGroup(ctx, "g", func(g *record.VolumeGroup) error {
		saved := c.begin.Add(-12 * time.Minute)
		*g = record.VolumeGroup{
			ID: "g", Machine: c.id("cellar"), Epoch: "e", Volumes: []unit.Volume{{Name: "rows"}},
			GroupRules: record.GroupRules{Units: []string{"db.container"}, Copies: 2, Failover: time.Minute},
			Holders:    []record.Holder{{Machine: c.id("attic"), Snapshot: "g/snap-e-1-1", Time: c.begin}},
			Backup:     record.Backup{Time: saved, Data: saved, Tested: saved, Lacks: saved},
		}
		return nil
	}))
	must(0, c.reg.RecordEvent(ctx, record.Event{Time: c.begin.Add(-20 * time.Minute), Kind: record.EventRollout, Unit: "web.container", Text: "the rollout of web.container is complete"}))
	return c
}

func (c *shops) status(ctx context.Context) page.Status {
	s := c.model.status(ctx)
	isBroken := c.isBroken.Load()
	const certificate = "until 2027-03-30, by R11"
	s.Services = []page.Service{
		{Frontend: shopURL, Owner: "web", Holder: "ingress.service", Certificate: certificate, Backends: []string{"web.container on cellar:8080"}, OK: !isBroken},
		{Frontend: "https://wiki.example.com", Owner: "wiki", Holder: "ingress.service", Certificate: certificate, Backends: []string{"wiki.container on attic:8081"}, OK: true},
	}
	if isBroken {
		s.Findings = append(s.Findings, record.Finding{
			Code: "site-failing", Subject: shopURL, Problem: true,
			Text: shopURL + " answers nearly all requests with an error", Advice: "See: fleetctl journal web.container",
		})
	}
	s.Findings = append(s.Findings, slices.DeleteFunc(status.Of(s.Overview).Findings(), func(n record.Finding) bool { return n.Code != "copy-behind" })...)
	view := applications.View{Overview: status.Of(s.Overview), Findings: s.Findings}
	view.Volumes, _ = c.reg.Volumes(ctx) // it fails only if the browser has left
	for _, m := range c.machines {
		view.Voters = append(view.Voters, applications.Voter{MachineID: m.ID, IsHealthy: true})
	}
	s.Applications = view.Judge()
	return s
}

func (c *shops) requests(context.Context) map[string]usage.Requests {
	r := usage.Requests{Last: time.Now().Truncate(time.Minute), Errors: make([]int64, 60)}
	for minute := range 60 {
		r.Total = append(r.Total, int64(300+120*math.Sin(float64(minute)/7)+40*math.Sin(float64(minute))))
	}
	r.Errors[39] = 3
	if c.isBroken.Load() {
		copy(r.Errors[55:], r.Total[55:])
	}
	return map[string]usage.Requests{shopURL: r}
}

// Journal lets the database and the web server log in turn.
func (c *shops) Journal(ctx context.Context, _, name string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	return func(yield func(unit.JournalEntry, error) bool) {
		for i, message := range []string{"ready to accept connections", "listening on port 80", "checkpoint complete", "GET /<b>bold</b>"} {
			isOwn := name == []string{"db.container", "web.container"}[i%2]
			if isOwn && !yield(unit.JournalEntry{Time: c.begin.Add(time.Duration(i-4) * time.Minute), Identifier: "app", Message: message}, nil) {
				return
			}
		}
		if opts.Follow {
			<-ctx.Done()
		}
	}
}
