package deploy_test

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// onlyInstance is a site that cannot run twice, with its database.
func onlyInstance(web, db string) string {
	return "-- web.service --\n[Unit]\nRequires=db.service\nAfter=db.service\n[Service]\nExecStart=/web\nStateDirectory=web\n" +
		"[X-Fleet]\nPrefer=hostname=m1\nPorts=8080\nHost=shop.example\n[X-Model]\nCheck=yes\nWarmUp=3s\nNeeds=db.service\n" + web +
		"\n-- db.service --\n[Service]\nExecStart=/db\n" + db + "\n"
}

// visitor acts as a proxy with a request in each moment.
type visitor struct {
	mu       sync.Mutex
	isHeld   bool
	outcomes []string // "served", "held" or "refused", without repeats
	longest  time.Duration
}

// visit follows the site until the test ends. Agents then wait for the hold, and not for 5 seconds.
func (w *world) visit(v *visitor) {
	ctx, cancel := context.WithCancel(w.Context())
	cache, err := w.reg.Follow(ctx, recordstore.Scope{States: true})
	w.ok(err)
	var visiting sync.WaitGroup
	w.Cleanup(func() { cancel(); visiting.Wait(); cache.Close() })
	visiting.Go(func() {
		var holds traffic.Holds
		for ; ctx.Err() == nil; time.Sleep(30 * time.Millisecond) {
			holds.Update(time.Now(), "m1", cache.Services(), cache, true)
			for _, site := range holds.Unconfirmed() {
				holds.Confirm(site)
			}
			v.note(holds.Of(unit.Frontend{Host: "shop.example"}))
		}
	})
	time.Sleep(time.Second)
}

func (v *visitor) note(t traffic.Targets) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.isHeld = !t.HeldSince.IsZero()
	outcome := "served"
	if v.isHeld {
		outcome = "held"
		v.longest = max(v.longest, time.Since(t.HeldSince))
	} else if t.Backends == nil {
		outcome = "refused"
	}
	v.outcomes = slices.Compact(append(v.outcomes, outcome))
}

// take returns the outcomes since the last call, and the longest hold.
func (v *visitor) take() (string, time.Duration) {
	v.mu.Lock()
	defer v.mu.Unlock()
	outcomes, longest := strings.Join(v.outcomes, " "), v.longest
	v.outcomes = nil
	v.longest = 0
	return outcomes, longest
}

func (v *visitor) awaitHold(ctx context.Context, _ string, _ []unit.Route) error {
	for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
		v.mu.Lock()
		isHeld := v.isHeld
		v.mu.Unlock()
		if isHeld {
			return nil
		}
	}
	return ctx.Err()
}

func (w *world) serveOnlyInstance() *visitor {
	return w.serveVisitor(func() { w.deploy(onlyInstance("", "")) })
}

func (w *world) serveVisitor(deploy func()) *visitor {
	v := &visitor{}
	w.enableServices(nil)
	configure := w.configure
	w.configure = func(cfg *agent.Config) {
		configure(cfg)
		cfg.Host.AwaitLastInstance = v.awaitHold
	}
	for _, id := range []string{"m1", "m2", "m3"} {
		w.powerOn(id)
	}
	deploy()
	w.visit(v)
	return v
}

func TestTheOnlyInstanceIsHeldThroughPlannedWork(t *testing.T) {
	t.Parallel()
	apply := func(web, db, result string) func(*world) {
		return func(w *world) {
			_, err := w.apply(files(onlyInstance(web, db)), deploy.PlanOptions{})
			w.want(err, result)
		}
	}
	for name, c := range map[string]struct {
		work  func(*world)
		limit time.Duration
	}{
		"an update":                 {apply("[Service]\nEnvironment=V=2", "", "<nil>"), 5 * time.Second},
		"an update of the database": {apply("", "Environment=V=2", "<nil>"), 5 * time.Second},
		"a version that exits":      {apply("Fault=exit", "", "rollout of web.service failed: .*"), 25 * time.Second},
		"a version that crashes":    {apply("Fault=loop", "", "rollout of web.service failed: .*"), 25 * time.Second},
		"a version that is refused": {apply("Fault=reject", "", "rollout of web.service failed: .*"), 25 * time.Second},
		"a database that exits":     {apply("", "[X-Model]\nFault=exit", "rollout of db.service failed: .*"), 25 * time.Second},
		"a restart":                 {func(w *world) { w.ok(w.client.Restart(w.Context(), []string{"web.service"}, nil)) }, 5 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				v := w.serveOnlyInstance()
				c.work(w)
				time.Sleep(2 * time.Minute)
				outcomes, longest := v.take()
				w.want(outcomes, "served( held served)+")
				if longest > c.limit {
					w.Errorf("got a hold of %v, want at most %v", longest, c.limit)
				}
			})
		})
	}
}

func TestASiteIsHeldOnlyForTheServicesThatItDependsOn(t *testing.T) {
	t.Parallel()
	const project = `
  web: {image: web, restart: always, ports: ["8080:80"], depends_on: [app], x-fleet: {Host: shop.example}}
  app:
    image: app
    restart: always
    labels: {model.Revision: app1}
    depends_on: {db: {condition: service_started}, migrate: {condition: service_completed_successfully}}
  db: {image: db, restart: always, labels: {model.Revision: db1}}
  migrate: {image: app, labels: {model.Revision: migrate1}}
  worker: {image: app, restart: always, depends_on: [db], labels: {model.Revision: worker1}}
`
	for _, c := range []struct{ old, next, result, outcomes string }{
		{"app1", "app2", "<nil>", "served held served"},
		{"db1", "db2", "<nil>", "served held served"},
		{"Revision: app1", "Fault: exit", "rollout of shop-app.container failed: .*", "served( held served)+"},
		{"migrate1", "migrate2", "<nil>", "served"},
		{"worker1", "worker2", "<nil>", "served"},
	} {
		simulate(t, func(w *world) {
			w.Log(c)
			v := w.serveVisitor(func() { w.want(w.up(project), "<nil>") })
			w.want(w.up(strings.Replace(project, c.old, c.next, 1)), c.result)
			time.Sleep(2 * time.Minute)
			outcomes, _ := v.take()
			w.want(outcomes, c.outcomes)
		})
	}
}

func TestASiteThatIsSimplyDownIsNotHeld(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(*world){
		"a crash":        func(w *world) { w.setBroken("m1", true) },
		"a dead machine": func(w *world) { w.powerOff("m1") },
		"a stop":         func(w *world) { w.ok(w.reg.SetDesiredState(w.Context(), "web.service", record.Loaded)) },
		"a restart of a site that is down": func(w *world) {
			w.setBroken("m1", true)
			time.Sleep(time.Minute)
			w.ok(w.client.Restart(w.Context(), []string{"web.service"}, nil))
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				v := w.serveOnlyInstance()
				_, err := w.apply(files(onlyInstance("Fault=reject", "")), deploy.PlanOptions{}) // its record stays
				w.want(err, "rollout of web.service failed: .*")
				time.Sleep(time.Minute)
				v.take()
				fault(w)
				time.Sleep(3 * time.Minute)
				outcomes, _ := v.take()
				w.want(outcomes, "(served )?refused( served refused)*( served)?")
			})
		})
	}
}
