package engine_test

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/sweep"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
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
func openSite(w *fakecluster.World, project string) *visitor {
	return serveVisitor(w, func() {
		configure := w.Configure
		w.Configure = func(cfg *agent.Config) {
			configure(cfg)
			m := cfg.Runner.(*fakecluster.Model)
			cfg.Machine.Facts[label.OverlayFact] = cfg.Machine.PublicIP.String()
			cfg.Host.Activity = m.Activity
			cfg.Host.Dial = m.Dial
		}
		for _, id := range []string{"m1", "m2", "m3"} {
			w.PowerOn(id)
		}
		w.Want(w.Up(project), "<nil>")
	})
}

// orderOfWeb returns what a plan says about the service web.
func orderOfWeb(w *fakecluster.World, project string) string {
	w.Helper()
	plan, err := deploy.NewPlan(w.Context(), w.Client, w.Project(project), deploy.PlanOptions{})
	w.OK(err)
	for _, c := range plan.Changes {
		if c.Unit == fakecluster.WebUnit {
			return c.Order.String()
		}
	}
	return "unchanged"
}

// wantVisits waits until all has settled.
func wantVisits(w *fakecluster.World, v *visitor, outcomes string) {
	w.Helper()
	time.Sleep(5 * time.Minute)
	got, _ := v.take()
	w.Want(got, outcomes)
	w.Want(w.Where(fakecluster.WebUnit), "m.")
	states, err := w.Registry.States(w.Context(), fakecluster.WebStandIn)
	w.OK(err)
	w.Want(len(states), "0")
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
			fakecluster.Run(t, func(w *fakecluster.World) {
				v := openSite(w, siteBesideData("", keys))
				home := w.Where(fakecluster.WebUnit)
				for version := range 3 {
					next := siteBesideData(fmt.Sprint("v: ", version), keys)
					w.Want(orderOfWeb(w, next), c.order)
					w.Want(w.Up(next), "<nil>")
				}
				wantVisits(w, v, "served"+strings.Repeat(strings.TrimPrefix(c.outcomes, "served"), 3))
				w.Want(w.Where(fakecluster.WebUnit), home)
				w.Want(w.StartsOf("shop-db.container"), "1")
				w.Want(w.StartsOf(fakecluster.WebStandIn) > 0, fmt.Sprint(c.outcomes == "served"))
				w.Want(w.StartsOf(fakecluster.WebStandIn)+w.StartsOf(fakecluster.WebUnit), "4")
			})
		})
	}
}

// timeOfUpdate returns how long an apply takes, if each withdrawal is confirmed at once.
func timeOfUpdate(w *fakecluster.World, project string) time.Duration {
	configure := w.Configure
	w.Configure = func(cfg *agent.Config) {
		configure(cfg)
		cfg.Host.AwaitWithdrawal = func(context.Context, string, []netip.Addr) error { return nil }
	}
	for _, id := range []string{"m1", "m2", "m3"} {
		w.PowerOn(id)
	}
	time.Sleep(time.Minute)
	begin := time.Now()
	w.Want(w.Up(project), "<nil>")
	return time.Since(begin)
}

func TestAnUpdateHasOneTrial(t *testing.T) {
	t.Parallel()
	const grace = 20 * time.Second
	site := func(name, version, more string) string {
		const format = "  %[1]s: {image: web, restart: always, expose: [80], labels: {model.Private: 'yes', model.Stateless: 'yes', v: '%[2]s'}, " +
			"x-fleet: {Host: %[1]s.example, HealthGrace: %[3]v}%[4]s}\n"
		return fmt.Sprintf(format, name, version, grace, more)
	}
	const db = "\n  db: {image: db, restart: always, volumes: [./rows:/rows]}\n"
	for name, project := range map[string]func(version string) string{
		"beside its data": func(v string) string { return db + site("web", v, ", depends_on: [db]") },
		"two sites": func(v string) string {
			return db + site("web", v, ", depends_on: [db]") + site("api", v, ", depends_on: [db]")
		},
		"on another machine": func(v string) string { return "\n" + site("web", v, "") },
	} {
		t.Run(name, func(t *testing.T) {
			fakecluster.Run(t, func(w *fakecluster.World) {
				openSite(w, project("1"))
				if got := timeOfUpdate(w, project("2")); got < grace || got > grace+3*time.Second {
					t.Errorf("got an update of %v, want one trial of %v", got, grace)
				}
				w.Want(w.StartsOf(fakecluster.WebStandIn)+w.StartsOf(fakecluster.WebUnit), "2")
			})
		})
	}
}

func TestAMachineWithoutSlotsStartsTheNewVersionAgain(t *testing.T) {
	t.Parallel()
	fakecluster.Run(t, func(w *fakecluster.World) {
		v := openSite(w, siteBesideData("", ""))
		configure := w.Configure
		w.Configure = func(cfg *agent.Config) {
			configure(cfg)
			cfg.Host.Slots = nil
		}
		if got := timeOfUpdate(w, siteBesideData("v: 2", "")); got < 10*time.Second {
			t.Errorf("got an update of %v, want a trial for each run", got)
		}
		wantVisits(w, v, "served")
		w.Want(w.StartsOf(fakecluster.WebUnit), "2")
	})
}

func TestASiteGetsNoRequestBeforeItsFirstCheck(t *testing.T) {
	t.Parallel()
	fakecluster.Run(t, func(w *fakecluster.World) {
		v := openSite(w, siteBesideData("", ""))
		configure := w.Configure
		var opens time.Time
		w.Configure = func(cfg *agent.Config) {
			configure(cfg)
			dial := cfg.Host.Dial
			cfg.Host.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
				if time.Now().Before(opens) {
					time.Sleep(40 * time.Millisecond)
					return nil, syscall.ECONNREFUSED
				}
				return dial(ctx, network, address)
			}
		}
		home := w.Where(fakecluster.WebUnit)
		w.PowerOff(home)
		time.Sleep(time.Minute)
		opens = time.Now().Add(20 * time.Second)
		w.PowerOn(home)
		wantVisits(w, v, "served refused served")
	})
}

func TestTheChoiceOfAnOrderChangesNoOtherService(t *testing.T) {
	t.Parallel()
	fakecluster.Run(t, func(w *fakecluster.World) {
		openSite(w, siteBesideData("", ""))
		starts := w.CountStarts()
		w.Want(w.Up(siteBesideData("", "deploy: {update_config: {order: stop-first}}")), "<nil>")
		if got := w.CountStarts(); got != starts {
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
			fakecluster.Run(t, func(w *fakecluster.World) {
				v := openSite(w, siteBesideData("", ""))
				stop := sendRequests(w)
				w.Want(w.Up(siteBesideData(labels, "")), "rollout of "+fakecluster.WebUnit+" failed: .*"+reason+".*")
				stop()
				wantVisits(w, v, "served")
				w.Want(w.StartsOf(fakecluster.WebUnit), "1")
			})
		})
	}
}

func TestAStartThatStillWorksIsNeverCut(t *testing.T) {
	t.Parallel()
	fakecluster.Run(t, func(w *fakecluster.World) {
		v := openSite(w, siteBesideData("", ""))
		plan, err := deploy.NewPlan(w.Context(), w.Client, w.Project(siteBesideData("model.WarmUp: 10m, model.Busy: 10m", "")), deploy.PlanOptions{})
		w.OK(err)
		ctx, cancel := context.WithTimeout(w.Context(), time.Hour)
		defer cancel()
		w.OK(plan.Apply(ctx, w.Client, deploy.WaitOptions{Timeout: time.Hour}))
		wantVisits(w, v, "served")
	})
}

func TestAVersionThatListensElsewhereGoesBackWithinTheHold(t *testing.T) {
	t.Parallel()
	fakecluster.Run(t, func(w *fakecluster.World) {
		const stopFirst = "deploy: {update_config: {order: stop-first}}"
		v := openSite(w, siteBesideData("", stopFirst))
		w.Want(w.Up(siteBesideData("model.Listens: '0.0.0.0:81'", stopFirst)), "rollout of "+fakecluster.WebUnit+" failed: unit listens on 0.0.0.0:81, .*")
		outcomes, longest := v.take()
		if w.Want(outcomes, "served held served"); longest > 50*time.Second {
			t.Errorf("got a hold of %v", longest)
		}
	})
}

func TestAChangeOfHostRestartsNothing(t *testing.T) {
	t.Parallel()
	fakecluster.Run(t, func(w *fakecluster.World) {
		project := siteBesideData("", "") + "  migrate: {image: web, labels: {model.RunTime: 2s}}\n"
		project = strings.Replace(project, "depends_on: [db]", "depends_on: {migrate: {condition: service_completed_successfully}}", 1)
		v := openSite(w, project)
		starts := w.CountStarts()
		next := strings.Replace(project, "Host: shop.example", "Host: shop.example www.shop.example", 1)
		w.Want(orderOfWeb(w, next), "no restart, .*")
		w.Want(w.Up(next), "<nil>")
		w.Want(orderOfWeb(w, next), "unchanged")
		w.OK(w.RollBack(deploy.RollbackOptions{}))
		wantVisits(w, v, "served")
		if got := w.CountStarts(); got != starts {
			t.Errorf("got the starts %s, want %s", got, starts)
		}
	})
}

func TestAStopWaitsForADownloadWhileTheSiteIsServed(t *testing.T) {
	t.Parallel()
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Sites = &fakecluster.ModelSites{World: w, Downloads: new(atomic.Int32)}
		v := serveOnlyInstance(w)
		w.Sites.Downloads.Store(1)
		time.AfterFunc(20*time.Second, func() {
			outcomes, _ := v.take()
			w.Want(outcomes, "served")
			w.Sites.Downloads.Store(0)
		})
		begin := time.Now()
		w.Deploy(onlyInstance("[Service]\nEnvironment=V=2", ""))
		outcomes, longest := v.take()
		if w.Want(outcomes, "served held served"); longest > 5*time.Second || time.Since(begin) > 35*time.Second {
			t.Errorf("got a hold of %v, and an end after %v", longest, time.Since(begin))
		}
	})
}

func TestAFaultWhileBothVersionsRunLeavesOneWholeRelease(t *testing.T) {
	t.Parallel()
	faults := map[string]func(w *fakecluster.World, home string){
		"a power cut": func(w *fakecluster.World, home string) {
			w.PowerOff(home)
			time.Sleep(time.Minute)
			w.PowerOn(home)
		},
		"a short power cut": func(w *fakecluster.World, home string) {
			w.PowerOff(home)
			w.PowerOn(home)
		},
		"new daemons": func(w *fakecluster.World, _ string) {
			for _, id := range []string{"m1", "m2", "m3"} {
				w.PowerOn(id)
			}
		},
	}
	var delays []time.Duration
	for delay := time.Second; delay < 13*time.Second; delay += 300 * time.Millisecond {
		delays = append(delays, delay)
	}
	for name, delay := range sweep.Pairs(sweep.Names(faults), delays) {
		t.Run(fmt.Sprint(name, " after ", delay), func(t *testing.T) {
			fakecluster.Run(t, func(w *fakecluster.World) {
				v := openSite(w, siteBesideData("", ""))
				home := w.Where(fakecluster.WebUnit)
				ended := make(chan string, 1)
				go func() { ended <- w.Up(siteBesideData("v: 2", "")) }()
				time.Sleep(delay)
				faults[name](w, home)
				<-ended
				outcomes := "served(.*served)?"
				if name == "new daemons" {
					outcomes = "served"
				}
				wantVisits(w, v, outcomes)
				all, err := w.Client.Releases(w.Context(), "shop")
				w.OK(err)
				w.Want(all.Present().State, string(record.ReleaseSucceeded))
				running := siteBesideData("v: 2", "")
				if all.Present().Cause == record.ByFailure {
					running = siteBesideData("", "")
				}
				w.Want(orderOfWeb(w, running), "unchanged")
			})
		})
	}
}

func TestARolloutNamesTheSlowStopThatItWaitsFor(t *testing.T) {
	t.Parallel()
	fakecluster.Run(t, func(w *fakecluster.World) {
		project := func(version string) string {
			return siteBesideData(version, "deploy: {update_config: {order: stop-first}}") +
				"  worker: {image: web, restart: always, labels: {model.StopTime: 2m, " + version + "}}\n"
		}
		openSite(w, project("v: 1"))
		time.AfterFunc(time.Minute, func() {
			u, _ := w.Registry.Unit(w.Context(), fakecluster.WebUnit)
			w.Want(u.Rollout.Message, "works, and waits for the stop of shop-worker.container")
		})
		w.Want(w.Up(project("v: 2")), "<nil>")
	})
}
