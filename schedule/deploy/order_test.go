package deploy_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/machine/activity"
	"github.com/strakeproject/strake/schedule/record"
)

const (
	webUnit    = "shop-web.container"
	webStandIn = "shop-web@stand-in.container"
)

// siteBesideData is a project whose site is tied to a database. The arguments continue the labels and the keys of web.
func siteBesideData(labels, keys string) string {
	return fmt.Sprintf(`
  db: {image: db, restart: always, volumes: [./rows:/rows]}
  web:
    image: web
    restart: always
    ports: ["8080:80"]
    labels: {model.Private: "yes", model.Check: "yes", %s}
    depends_on: [db]
    x-fleet: {Host: shop.example}
    %s
`, labels, keys)
}

// openSite deploys a project, and follows its site. The machines can look into their containers.
func (w *world) openSite(project string) *visitor {
	return w.serveVisitor(func() {
		configure := w.configure
		w.configure = func(cfg *agent.Config) {
			configure(cfg)
			m := cfg.Runner.(*model)
			cfg.Machine.Facts[label.OverlayFact] = cfg.Machine.PublicIP.String()
			cfg.Host.Activity = m.activity
			cfg.Host.Dial = m.dial
		}
		for _, id := range []string{"m1", "m2", "m3"} {
			w.powerOn(id)
		}
		w.want(w.up(project), "<nil>")
	})
}

func (m *model) activity(service string) (s activity.Sample, _ error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	u := m.units[strings.TrimSuffix(service, ".service")+".container"]
	if u == nil {
		return s, errors.New("no container")
	}
	busy, _ := time.ParseDuration(u.file.Value("X-Model", "Busy"))
	s.CPU = min(time.Since(u.Since), busy)
	for _, address := range u.get("Listens") {
		s.Listeners = append(s.Listeners, netip.MustParseAddrPort(address))
	}
	return s, nil
}

func (m *model) dial(_ context.Context, _, address string) (net.Conn, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, u := range m.units {
		isAsked := strings.HasPrefix(address, u.Private.String()+":") || u.Name == webUnit && strings.HasSuffix(address, ":8080")
		if isAsked && u.get("Listens") != nil {
			return nil, syscall.ECONNREFUSED
		}
	}
	conn, _ := net.Pipe()
	return conn, nil
}

// orderOfWeb returns what a plan says about the service web.
func (w *world) orderOfWeb(project string) string {
	w.Helper()
	plan, err := deploy.NewPlan(w.Context(), w.client, w.project(project), deploy.PlanOptions{})
	w.ok(err)
	for _, c := range plan.Changes {
		if c.Unit == webUnit {
			return c.Order.String()
		}
	}
	return "unchanged"
}

// wantVisits waits until all has settled.
func (w *world) wantVisits(v *visitor, outcomes string) {
	w.Helper()
	time.Sleep(5 * time.Minute)
	got, _ := v.take()
	w.want(got, outcomes)
	w.want(w.where(webUnit), "m.")
	states, err := w.reg.States(w.Context(), webStandIn)
	w.ok(err)
	w.want(len(states), "0")
}

func TestTheOrderOfAnUpdateFollowsFromItsFile(t *testing.T) {
	t.Parallel()
	const uploads = "volumes: [./uploads:/uploads]\n    "
	for keys, c := range map[string]struct{ order, outcomes string }{
		"":                    {"start-first, because it writes no volume", "served"},
		uploads:               {"stop-first, because it has the volume shop.compose/uploads", "served held served"},
		"container_name: www": {"stop-first, because its container has the fixed name www", "served held served"},
		"deploy: {update_config: {order: stop-first}}":                           {"stop-first, because its order is stop-first", "served held served"},
		uploads + "deploy: {update_config: {order: start-first}}":                {"start-first, because its file says so", "served"},
		"container_name: www\n    deploy: {update_config: {order: start-first}}": {"start-first, because its file says so", "served"},
	} {
		t.Run(keys, func(t *testing.T) {
			simulate(t, func(w *world) {
				v := w.openSite(siteBesideData("", keys))
				home := w.where(webUnit)
				for version := range 3 {
					next := siteBesideData(fmt.Sprint("v: ", version), keys)
					w.want(w.orderOfWeb(next), c.order)
					w.want(w.up(next), "<nil>")
				}
				w.wantVisits(v, "served"+strings.Repeat(strings.TrimPrefix(c.outcomes, "served"), 3))
				w.want(w.where(webUnit), home)
				w.want(w.startsOf("shop-db.container"), "1")
				w.want(w.startsOf(webStandIn) > 0, fmt.Sprint(c.outcomes == "served"))
			})
		})
	}
}

func TestTheChoiceOfAnOrderChangesNoOtherService(t *testing.T) {
	t.Parallel()
	simulate(t, func(w *world) {
		w.openSite(siteBesideData("", ""))
		starts := w.countStarts()
		w.want(w.up(siteBesideData("", "deploy: {update_config: {order: stop-first}}")), "<nil>")
		if got := w.countStarts(); got != starts {
			t.Errorf("got the starts %s, want %s", got, starts)
		}
	})
}

func TestABadVersionNeverMeetsAVisitor(t *testing.T) {
	t.Parallel()
	for labels, reason := range map[string]string{
		"model.Fault: exit":                "has failed",
		"model.Fault: loop":                "restart",
		"model.Fault: reject":              "cannot be loaded",
		"model.Fault: hang":                "not active after 2m0s",
		"model.WarmUp: 1h":                 "has not become healthy within 2m0s, and does no work",
		"model.Listens: '127.0.0.1:80'":    "listens on 127.0.0.1:80, but must listen on 0.0.0.0:80",
		"model.WarmUp: 1h, model.Busy: 9m": "does no work",
	} {
		t.Run(labels, func(t *testing.T) {
			simulate(t, func(w *world) {
				v := w.openSite(siteBesideData("", ""))
				stop := w.sendRequests()
				w.want(w.up(siteBesideData(labels, "")), "rollout of "+webUnit+" failed: .*"+reason+".*")
				stop()
				w.wantVisits(v, "served")
				w.want(w.startsOf(webUnit), "1")
			})
		})
	}
}

func TestAStartThatStillWorksIsNeverCut(t *testing.T) {
	t.Parallel()
	simulate(t, func(w *world) {
		v := w.openSite(siteBesideData("", ""))
		plan, err := deploy.NewPlan(w.Context(), w.client, w.project(siteBesideData("model.WarmUp: 10m, model.Busy: 10m", "")), deploy.PlanOptions{})
		w.ok(err)
		ctx, cancel := context.WithTimeout(w.Context(), time.Hour)
		defer cancel()
		w.ok(plan.Apply(ctx, w.client, deploy.WaitOptions{Timeout: time.Hour}))
		w.wantVisits(v, "served")
	})
}

func TestAVersionThatListensElsewhereGoesBackWithinTheHold(t *testing.T) {
	t.Parallel()
	simulate(t, func(w *world) {
		const stopFirst = "deploy: {update_config: {order: stop-first}}"
		v := w.openSite(siteBesideData("", stopFirst))
		w.want(w.up(siteBesideData("model.Listens: '0.0.0.0:81'", stopFirst)), "rollout of "+webUnit+" failed: unit listens on 0.0.0.0:81, .*")
		outcomes, longest := v.take()
		if w.want(outcomes, "served held served"); longest > 50*time.Second {
			t.Errorf("got a hold of %v", longest)
		}
	})
}

func TestAChangeOfHostRestartsNothing(t *testing.T) {
	t.Parallel()
	simulate(t, func(w *world) {
		project := siteBesideData("", "") + "  migrate: {image: web, labels: {model.RunTime: 2s}}\n"
		project = strings.Replace(project, "depends_on: [db]", "depends_on: {migrate: {condition: service_completed_successfully}}", 1)
		v := w.openSite(project)
		starts := w.countStarts()
		next := strings.Replace(project, "Host: shop.example", "Host: shop.example www.shop.example", 1)
		w.want(w.orderOfWeb(next), "no restart, .*")
		w.want(w.up(next), "<nil>")
		w.want(w.orderOfWeb(next), "unchanged")
		w.ok(w.rollBack(deploy.RollbackOptions{}))
		w.wantVisits(v, "served")
		if got := w.countStarts(); got != starts {
			t.Errorf("got the starts %s, want %s", got, starts)
		}
	})
}

func TestAStopWaitsForADownloadWhileTheSiteIsServed(t *testing.T) {
	t.Parallel()
	simulate(t, func(w *world) {
		w.sites = &modelSites{w, new(atomic.Int32)}
		v := w.serveOnlyInstance()
		w.sites.downloads.Store(1)
		time.AfterFunc(20*time.Second, func() {
			outcomes, _ := v.take()
			w.want(outcomes, "served")
			w.sites.downloads.Store(0)
		})
		begin := time.Now()
		w.deploy(onlyInstance("[Service]\nEnvironment=V=2", ""))
		outcomes, longest := v.take()
		if w.want(outcomes, "served held served"); longest > 5*time.Second || time.Since(begin) > 35*time.Second {
			t.Errorf("got a hold of %v, and an end after %v", longest, time.Since(begin))
		}
	})
}

func TestAFaultWhileBothVersionsRunLeavesOneWholeRelease(t *testing.T) {
	t.Parallel()
	faults := map[string]func(w *world, home string){
		"a power cut": func(w *world, home string) {
			w.powerOff(home)
			time.Sleep(time.Minute)
			w.powerOn(home)
		},
		"a short power cut": func(w *world, home string) {
			w.powerOff(home)
			w.powerOn(home)
		},
		"new daemons": func(w *world, _ string) {
			for _, id := range []string{"m1", "m2", "m3"} {
				w.powerOn(id)
			}
		},
	}
	for name, fault := range faults {
		for delay := time.Second; delay < 25*time.Second; delay += 3 * time.Second {
			t.Run(fmt.Sprint(name, " after ", delay), func(t *testing.T) {
				simulate(t, func(w *world) {
					v := w.openSite(siteBesideData("", ""))
					home := w.where(webUnit)
					ended := make(chan string, 1)
					go func() { ended <- w.up(siteBesideData("v: 2", "")) }()
					time.Sleep(delay)
					fault(w, home)
					<-ended
					outcomes := "served(.*served)?"
					if name == "new daemons" {
						outcomes = "served"
					}
					w.wantVisits(v, outcomes)
					all, err := w.client.Releases(w.Context(), "shop")
					w.ok(err)
					w.want(all.Present().State, string(record.ReleaseSucceeded))
					running := siteBesideData("v: 2", "")
					if all.Present().Cause == record.ByFailure {
						running = siteBesideData("", "")
					}
					w.want(w.orderOfWeb(running), "unchanged")
				})
			})
		}
	}
}

func TestARolloutNamesTheSlowStopThatItWaitsFor(t *testing.T) {
	t.Parallel()
	simulate(t, func(w *world) {
		project := func(version string) string {
			return siteBesideData(version, "deploy: {update_config: {order: stop-first}}") +
				"  worker: {image: web, restart: always, labels: {model.StopTime: 2m, " + version + "}}\n"
		}
		w.openSite(project("v: 1"))
		time.AfterFunc(time.Minute, func() {
			u, _ := w.reg.Unit(w.Context(), webUnit)
			w.want(u.Rollout.Message, "works, and waits for the stop of shop-worker.container")
		})
		w.want(w.up(project("v: 2")), "<nil>")
	})
}
