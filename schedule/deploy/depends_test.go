package deploy_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit/compose"
)

// project translates the services of the project shop. A label such as model.Fault=exit goes to [X-Model].
func (w *world) project(services string) deploy.Folder {
	w.Helper()
	dir := w.TempDir()
	w.ok(os.WriteFile(filepath.Join(dir, "compose.yaml"), []byte("name: shop\nservices:"+services), 0o644))
	p, err := compose.Load(w.Context(), dir, compose.Options{})
	w.ok(err)
	var text string
	for line := range strings.Lines(p.Quadlets()) {
		if setting, ok := strings.CutPrefix(line, "Label=model."); ok {
			line = "[X-Model]\n" + setting + "[Container]\n"
		}
		text += line
	}
	folder, err := deploy.Read(fstest.MapFS{"shop.quadlets": {Data: []byte(text)}})
	w.ok(err)
	folder.SetName("shop")
	return folder
}

// up applies a project, and returns the error as a text.
func (w *world) up(services string) string {
	w.Helper()
	ctx, cancel := context.WithTimeout(w.Context(), time.Hour)
	defer cancel()
	plan, err := deploy.NewPlan(ctx, w.client, w.project(services), deploy.PlanOptions{})
	if err == nil {
		err = plan.Apply(ctx, w.client, deploy.WaitOptions{})
	}
	return fmt.Sprint(err)
}

// wantServices checks lines such as "db working 1", with the verdict and the number of starts.
func (w *world) wantServices(patterns ...string) {
	w.Helper()
	status, err := w.client.Status(w.Context())
	w.ok(err)
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, pattern := range patterns {
		service, _, _ := strings.Cut(pattern, " ")
		name := "shop-" + service + ".container"
		v := status.Units[name].Verdict
		w.want(strings.TrimSpace(fmt.Sprintln(service, v.Kind, w.starts[name], v.Code)), pattern)
	}
}

func (w *world) reboot(id string) {
	w.powerOff(id)
	w.powerOn(id)
}

func (w *world) withHealing() {
	w.heals = true
	for _, id := range []string{"m1", "m2", "m3"} {
		w.powerOn(id)
	}
}

// end lets the process of a service exit.
func (w *world) end(service, active, result string) {
	m := w.machines[w.where("shop-"+service+".container")]
	w.mu.Lock()
	defer w.mu.Unlock()
	m.set(m.units["shop-"+service+".container"], active, "dead", result)
}

const migratedShop = `
  db: {image: db:1, healthcheck: {test: ok}, labels: [model.Check=1, model.WarmUp=20s]}
  migrate: {image: migrate:1, labels: [model.RunTime=10s], depends_on: {db: {condition: service_healthy}}}
  app: {image: app:1, restart: always, depends_on: {migrate: {condition: service_completed_successfully}}}
  web: {image: web:1, restart: always, depends_on: [app]}
`

func TestDependsOnOnlyDelaysAStart(t *testing.T) {
	simulate(t, func(w *world) {
		w.withHealing()
		go w.up(migratedShop)
		time.Sleep(18 * time.Second)
		w.wantServices("db starting 1", "migrate starting 0 unit-waits", "app starting 0 unit-waits", "web starting 0 unit-waits")
		time.Sleep(10 * time.Second)
		w.wantServices("db working 1", "migrate working 1", "app starting 0 unit-waits", "web starting 0 unit-waits")
		time.Sleep(time.Minute)
		w.want(w.up(migratedShop), "<nil>")
		w.wantServices("migrate finished 1", "app working 1", "web working 1")

		w.end("db", "failed", "signal")
		time.Sleep(time.Minute)
		w.wantServices("db working 2", "migrate finished 1", "app working 1")
		w.ok(w.client.SetDesiredState(w.Context(), "shop-db.container", record.Loaded))
		time.Sleep(time.Minute)
		w.wantServices("db stopped 2", "migrate finished 1", "app working 1")
		w.want(w.up(migratedShop), "<nil>")
		w.want(w.up(strings.Replace(migratedShop, "db:1", "db:2", 1)), "<nil>")
		w.wantServices("db working 4", "migrate finished 3", "app working 1", "web working 1")

		machine := w.where("shop-db.container")
		w.reboot(machine)
		time.Sleep(15 * time.Second)
		w.wantServices("db starting 5", "app starting 1 unit-waits", "web starting 1 unit-waits")
		time.Sleep(time.Minute)
		w.wantServices("migrate finished 3", "app working 2", "web working 2")

		w.powerOff(machine)
		defer w.powerOn(machine)
		time.Sleep(ttl + 15*time.Second)
		w.wantServices("db starting 6", "app starting 2 unit-waits")
		time.Sleep(time.Minute)
		w.wantServices("migrate finished 4", "app working 3", "web working 3")
	})
}

func TestAFailedMigrationLeavesTheOldVersionRunning(t *testing.T) {
	simulate(t, func(w *world) {
		w.want(w.up(migratedShop), "<nil>")
		next := strings.NewReplacer("app:1", "app:2", "migrate:1", "migrate:2").Replace(migratedShop)
		w.want(w.up(strings.Replace(next, "RunTime=10s", "RunTime=10s, model.Fault=exit", 1)), "rollout of shop-migrate.container failed.*")
		time.Sleep(time.Minute)
		w.wantServices("migrate finished 2", "app working 1", "web working 1")
		w.want(w.up(strings.Replace(next, "RunTime=10s", "RunTime=10m", 1)), "<nil>")
		w.wantServices("migrate finished 3", "app working 2", "web working 1")
	})
}

func TestARolloutAfterAnOutageWaitsUntilASilentMachineIsLost(t *testing.T) {
	const services = `
  db: {image: db, healthcheck: {test: check}}
  web: {image: web%d, depends_on: {db: {condition: service_healthy}}}`
	simulate(t, func(w *world) {
		w.want(w.up(fmt.Sprintf(services, 1)), "<nil>")
		first := w.where("shop-db.container")
		w.cutAll(true)
		w.powerOff(first)
		time.Sleep(3 * ttl)
		w.cutAll(false)
		time.Sleep(ttl / 3)
		w.want(w.up(fmt.Sprintf(services, 2)), "<nil>")
		w.wantServices("db working 2", "web working .")
	})
}

func TestRestartInDependsOnFollowsOnlyAnUpdate(t *testing.T) {
	const services = `
  db: {image: db:1, healthcheck: {test: ok}, labels: [model.Check=1]}
  app: {image: app, restart: always, depends_on: {db: {condition: service_healthy, restart: true}}}`
	simulate(t, func(w *world) {
		w.withHealing()
		w.want(w.up(services), "<nil>")
		time.Sleep(time.Second)
		w.end("db", "failed", "signal")
		time.Sleep(time.Minute)
		w.wantServices("db working 2", "app working 1")
		w.want(w.up(strings.Replace(services, "db:1", "db:2", 1)), "<nil>")
		w.wantServices("db working 3", "app working 2")
	})
}

func TestAConditionHoldsAcrossMachines(t *testing.T) {
	simulate(t, func(w *world) {
		go w.up(`
  db: {image: db, network_mode: none, healthcheck: {test: ok}, labels: [model.Check=1, model.WarmUp=20s], x-fleet: {MachineID: m1}}
  app: {image: app, network_mode: none, depends_on: {db: {condition: service_healthy}}, x-fleet: {MachineID: m2}}`)
		time.Sleep(18 * time.Second)
		w.wantServices("db starting 1", "app starting 0 unit-waits")
		time.Sleep(20 * time.Second)
		w.wantServices("db working 1", "app working 1")
	})
}

// adviceFor returns the advice of the findings with a code.
func (w *world) adviceFor(code record.FindingCode) (advice string) {
	o, err := w.reg.Overview(w.Context())
	w.ok(err)
	for _, n := range o.Findings() {
		if n.Code == code {
			advice += n.Advice
		}
	}
	return advice
}

func TestNoTimeLimitKillsAFirstStart(t *testing.T) {
	const services = `
  db: {image: db:1, healthcheck: {test: ok, interval: 5s, timeout: 5s, retries: 5}, labels: [model.Check=1, model.WarmUp=20m]}
  app: {image: app:1, depends_on: {db: {condition: service_healthy}}}`
	simulate(t, func(w *world) {
		w.withHealing()
		for i, text := range []string{services, strings.ReplaceAll(services, ":1", ":2")} { // a start, and a rollout
			begin := time.Now()
			w.want(w.up(text), "unit shop-db.container has not become healthy within 2m0s on m.: it keeps running.*")
			time.Sleep(time.Until(begin.Add(19 * time.Minute)))
			w.wantServices(fmt.Sprint("db failing ", i+1, " unit-slow-start"), []string{"app starting 0 unit-waits", "app working 1"}[i])
			w.want(w.adviceFor("unit-slow-start"), []string{"See: .*", "This update does not go back by itself.*"}[i])
			time.Sleep(2 * time.Minute)
			w.wantServices(fmt.Sprint("db working ", i+1), fmt.Sprint("app working ", i+1))
		}
		w.want(w.up(strings.ReplaceAll(services, ":1", ":never")), ".*has not become healthy.*")
		corrected := strings.NewReplacer(":1", ":3", "WarmUp=20m", "WarmUp=1s").Replace(services)
		w.want(w.up(corrected), "<nil>")
		w.wantServices("db working 4", "app working 3")

		limited := strings.Replace(services, "db:1", "db:4, x-fleet: {HealthTimeout: 1min}", 1)
		w.want(w.up(limited), "rollout of shop-db.container failed.*")
	})
}

func TestAServiceThatEndsIsNoFault(t *testing.T) {
	const services = `
  seed: {image: seed, labels: [model.Fault=quit]}
  retried: {image: seed, restart: on-failure, labels: [model.Fault=quit]}
  cache: {image: cache}
  site: {image: site, ports: ["80:80"]}`
	simulate(t, func(w *world) {
		w.withHealing()
		w.want(w.up(services), "<nil>")
		w.want(w.up(services), "<nil>")
		w.reboot(w.where("shop-site.container"))
		time.Sleep(5 * time.Minute)
		w.wantServices("seed finished 1", "retried finished 1", "cache working 2", "site working 2")

		w.end("cache", "inactive", "success")
		w.end("site", "inactive", "success")
		time.Sleep(time.Minute)
		w.wantServices("cache finished 2", "site stopped 2")
		w.want(w.up(services), "<nil>")
		w.wantServices("seed finished 1", "cache working 3", "site working 3")

		w.ok(w.client.RequestStart(w.Context(), "shop-seed.container"))
		time.Sleep(10 * time.Second)
		w.powerOn(w.where("shop-site.container"))
		time.Sleep(time.Minute)
		w.wantServices("seed finished 2")
	})
}

func TestOnlyAServiceThatHasWorkedIsHealed(t *testing.T) {
	simulate(t, func(w *world) {
		w.withHealing()
		w.want(w.up(`
  seed: {image: seed, labels: [model.Fault=exit]}
  worker: {image: worker}`), `unit shop-seed.container has failed \(exit-code\).*`)
		time.Sleep(time.Hour)
		w.end("worker", "failed", "signal")
		time.Sleep(time.Minute)
		w.wantServices("seed failing 1", "worker working 2")
	})
}

func TestNoRulePartsAServiceFromItsDependsOn(t *testing.T) {
	const services = `
  a: {image: other, restart: always}
  db: {image: db, restart: always}
  web: {image: web, restart: always, depends_on: [db]}`
	simulate(t, func(w *world) {
		w.want(w.up(services), "<nil>")
		parted := strings.NewReplacer("[db]", "[db], x-fleet: {Conflicts: shop-db.container}", "image: db", "image: db:2").Replace(services)
		w.want(w.up(parted), ".*cannot work without shop-db.container, but Conflicts= keeps.*")
		w.wantServices("db working 1", "web working 1")

		for _, u := range w.project(parted).Units { // without a plan
			w.ok(w.reg.ReplaceUnit(w.Context(), u.Name, u.File, record.Launched))
		}
		time.Sleep(time.Minute)
		overview, err := w.reg.Overview(w.Context())
		w.ok(err)
		var problems []string
		for _, n := range overview.Notices {
			if n.Problem {
				problems = append(problems, n.Message())
			}
		}
		w.want(fmt.Sprint(problems), ".*shop-web.container and shop-db.container need one machine.*")
	})
}
