package engine_test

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
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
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
func visit(w *fakecluster.World, v *visitor) {
	ctx, cancel := context.WithCancel(w.Context())
	cache, err := w.Registry.Follow(ctx, recordstore.Scope{States: true})
	w.OK(err)
	var visiting sync.WaitGroup
	w.Cleanup(func() { cancel(); visiting.Wait(); cache.Close() })
	visiting.Go(func() {
		var holds traffic.Holds
		for ; ctx.Err() == nil; time.Sleep(30 * time.Millisecond) {
			cache.TakeChanges()
			holds.Update(time.Now(), "m1", cache.Services(), cache, true)
			for _, site := range holds.Unconfirmed() {
				holds.Confirm(site)
			}
			v.note(holds.Of(unit.Frontend{Host: "shop.example"}))
			if holds.IsHolding() {
				continue
			}
			select { // as the router does
			case <-cache.Changed():
			case <-ctx.Done():
			}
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
	v.outcomes = v.outcomes[len(v.outcomes)-1:] // the last one lasts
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

func serveOnlyInstance(w *fakecluster.World) *visitor {
	return serveVisitor(w, func() { w.Deploy(onlyInstance("", "")) })
}

func serveVisitor(w *fakecluster.World, deploy func()) *visitor {
	v := &visitor{}
	w.EnableServices(nil)
	configure := w.Configure
	w.Configure = func(cfg *agent.Config) {
		configure(cfg)
		cfg.Host.AwaitLastInstance = v.awaitHold
	}
	for _, id := range []string{"m1", "m2", "m3"} {
		w.PowerOn(id)
	}
	deploy()
	visit(w, v)
	return v
}

func TestTheOnlyInstanceIsHeldThroughPlannedWork(t *testing.T) {
	t.Parallel()
	apply := func(web, db, result string) func(*fakecluster.World) {
		return func(w *fakecluster.World) {
			_, err := w.Apply(fakecluster.Files(onlyInstance(web, db)), deploy.PlanOptions{})
			w.Want(err, result)
		}
	}
	for name, c := range map[string]struct {
		work  func(*fakecluster.World)
		limit time.Duration
	}{
		"an update":                 {apply("[Service]\nEnvironment=V=2", "", "<nil>"), 5 * time.Second},
		"an update of the database": {apply("", "Environment=V=2", "<nil>"), 5 * time.Second},
		"a version that exits":      {apply("Fault=exit", "", "rollout of web.service failed: .*"), 25 * time.Second},
		"a version that crashes":    {apply("Fault=loop", "", "rollout of web.service failed: .*"), 25 * time.Second},
		"a version that is refused": {apply("Fault=reject", "", "rollout of web.service failed: .*"), 25 * time.Second},
		"a database that exits":     {apply("", "[X-Model]\nFault=exit", "rollout of db.service failed: .*"), 25 * time.Second},
		"a restart":                 {func(w *fakecluster.World) { w.OK(w.Client.Restart(w.Context(), []string{"web.service"}, nil)) }, 5 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			fakecluster.Run(t, func(w *fakecluster.World) {
				v := serveOnlyInstance(w)
				c.work(w)
				time.Sleep(2 * time.Minute)
				outcomes, longest := v.take()
				w.Want(outcomes, "served( held served)+")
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
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.Log(c)
			v := serveVisitor(w, func() { w.Want(w.Up(project), "<nil>") })
			w.Want(w.Up(strings.Replace(project, c.old, c.next, 1)), c.result)
			time.Sleep(2 * time.Minute)
			outcomes, _ := v.take()
			w.Want(outcomes, c.outcomes)
		})
	}
}

func TestASiteThatIsSimplyDownIsNotHeld(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(*fakecluster.World){
		"a crash":        func(w *fakecluster.World) { w.SetBroken("m1", true) },
		"a dead machine": func(w *fakecluster.World) { w.PowerOff("m1") },
		"a stop": func(w *fakecluster.World) {
			w.OK(w.Registry.SetDesiredState(w.Context(), "web.service", record.Loaded))
		},
		"a restart of a site that is down": func(w *fakecluster.World) {
			w.SetBroken("m1", true)
			time.Sleep(time.Minute)
			w.OK(w.Client.Restart(w.Context(), []string{"web.service"}, nil))
		},
	} {
		t.Run(name, func(t *testing.T) {
			fakecluster.Run(t, func(w *fakecluster.World) {
				v := serveOnlyInstance(w)
				_, err := w.Apply(fakecluster.Files(onlyInstance("Fault=reject", "")), deploy.PlanOptions{}) // its record stays
				w.Want(err, "rollout of web.service failed: .*")
				time.Sleep(time.Minute)
				v.take()
				fault(w)
				time.Sleep(3 * time.Minute)
				outcomes, _ := v.take()
				w.Want(outcomes, "(served )?refused( served refused)*( served)?")
			})
		})
	}
}
