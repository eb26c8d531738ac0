package agent_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
)

func withHealing(w *fakecluster.World) {
	w.Heals = true
	for _, id := range []string{"m1", "m2", "m3"} {
		w.PowerOn(id)
	}
}

// end lets the process of a service exit.
func end(w *fakecluster.World, service, active, result string) {
	m := w.Machines[w.Where("shop-"+service+".container")]
	w.Mu.Lock()
	defer w.Mu.Unlock()
	m.Set(m.Units["shop-"+service+".container"], active, "dead", result)
}

func TestDependsOnOnlyDelaysAStart(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		withHealing(w)
		go w.Up(fakecluster.MigratedShop)
		time.Sleep(18 * time.Second)
		w.WantServices("db starting 1", "migrate starting 0 unit-waits", "app starting 0 unit-waits", "web starting 0 unit-waits")
		time.Sleep(10 * time.Second)
		w.WantServices("db working 1", "migrate working 1", "app starting 0 unit-waits", "web starting 0 unit-waits")
		time.Sleep(time.Minute)
		w.Want(w.Up(fakecluster.MigratedShop), "<nil>")
		w.WantServices("migrate finished 1", "app working 1", "web working 1")

		end(w, "db", "failed", "signal")
		time.Sleep(time.Minute)
		w.WantServices("db working 2", "migrate finished 1", "app working 1")
		w.OK(w.Client.SetDesiredState(w.Context(), "shop-db.container", record.Loaded))
		time.Sleep(time.Minute)
		w.WantServices("db stopped 2", "migrate finished 1", "app working 1")
		w.Want(w.Up(fakecluster.MigratedShop), "<nil>")
		w.Want(w.Up(strings.Replace(fakecluster.MigratedShop, "db:1", "db:2", 1)), "<nil>")
		w.WantServices("db working 4", "migrate finished 3", "app working 1", "web working 1")

		machine := w.Where("shop-db.container")
		w.Reboot(machine)
		time.Sleep(15 * time.Second)
		w.WantServices("db starting 5", "app starting 1 unit-waits", "web starting 1 unit-waits")
		time.Sleep(time.Minute)
		w.WantServices("migrate finished 3", "app working 2", "web working 2")

		w.PowerOff(machine)
		defer w.PowerOn(machine)
		time.Sleep(fakecluster.TTL + 15*time.Second)
		w.WantServices("db starting 6", "app starting 2 unit-waits")
		time.Sleep(time.Minute)
		w.WantServices("migrate finished 4", "app working 3", "web working 3")
	})
}

func TestAFailedMigrationLeavesTheOldVersionRunning(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Want(w.Up(fakecluster.MigratedShop), "<nil>")
		next := strings.NewReplacer("app:1", "app:2", "migrate:1", "migrate:2").Replace(fakecluster.MigratedShop)
		w.Want(w.Up(strings.Replace(next, "RunTime=10s", "RunTime=10s, model.Fault=exit", 1)), "rollout of shop-migrate.container failed.*")
		time.Sleep(time.Minute)
		w.WantServices("migrate finished 2", "app working 1", "web working 1")
		w.Want(w.Up(strings.Replace(next, "RunTime=10s", "RunTime=10m", 1)), "<nil>")
		w.WantServices("migrate finished 3", "app working 2", "web working 1")
	})
}

func TestARolloutAfterAnOutageWaitsUntilASilentMachineIsLost(t *testing.T) {
	const services = `
  db: {image: db, healthcheck: {test: check}}
  web: {image: web%d, depends_on: {db: {condition: service_healthy}}}`
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Want(w.Up(fmt.Sprintf(services, 1)), "<nil>")
		first := w.Where("shop-db.container")
		w.CutAll(true)
		w.PowerOff(first)
		time.Sleep(3 * fakecluster.TTL)
		w.CutAll(false)
		time.Sleep(fakecluster.TTL / 3)
		w.Want(w.Up(fmt.Sprintf(services, 2)), "<nil>")
		w.WantServices("db working 2", "web working .")
	})
}

func TestRestartInDependsOnFollowsOnlyAnUpdate(t *testing.T) {
	const services = `
  db: {image: db:1, healthcheck: {test: ok}, labels: [model.Check=1]}
  app: {image: app, restart: always, depends_on: {db: {condition: service_healthy, restart: true}}}`
	fakecluster.Run(t, func(w *fakecluster.World) {
		withHealing(w)
		w.Want(w.Up(services), "<nil>")
		time.Sleep(time.Second)
		end(w, "db", "failed", "signal")
		time.Sleep(time.Minute)
		w.WantServices("db working 2", "app working 1")
		w.Want(w.Up(strings.Replace(services, "db:1", "db:2", 1)), "<nil>")
		w.WantServices("db working 3", "app working 2")
	})
}

func TestAConditionHoldsAcrossMachines(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		go w.Up(`
  db: {image: db, network_mode: none, healthcheck: {test: ok}, labels: [model.Check=1, model.WarmUp=20s], x-fleet: {MachineID: m1}}
  app: {image: app, network_mode: none, depends_on: {db: {condition: service_healthy}}, x-fleet: {MachineID: m2}}`)
		time.Sleep(18 * time.Second)
		w.WantServices("db starting 1", "app starting 0 unit-waits")
		time.Sleep(20 * time.Second)
		w.WantServices("db working 1", "app working 1")
	})
}

func TestNoTimeLimitKillsAFirstStart(t *testing.T) {
	const services = `
  db: {image: db:1, healthcheck: {test: ok, interval: 5s, timeout: 5s, retries: 5}, labels: [model.Check=1, model.WarmUp=20m]}
  app: {image: app:1, depends_on: {db: {condition: service_healthy}}}`
	fakecluster.Run(t, func(w *fakecluster.World) {
		withHealing(w)
		for i, text := range []string{services, strings.ReplaceAll(services, ":1", ":2")} { // a start, and a rollout
			begin := time.Now()
			w.Want(w.Up(text), "unit shop-db.container has not become healthy within 2m0s on m.: it keeps running.*")
			time.Sleep(time.Until(begin.Add(19 * time.Minute)))
			w.WantServices(fmt.Sprint("db failing ", i+1, " unit-slow-start"), []string{"app starting 0 unit-waits", "app working 1"}[i])
			w.Want(w.AdviceFor("unit-slow-start"), []string{"See: .*", "This update does not go back by itself.*"}[i])
			time.Sleep(2 * time.Minute)
			w.WantServices(fmt.Sprint("db working ", i+1), fmt.Sprint("app working ", i+1))
		}
		w.Want(w.Up(strings.ReplaceAll(services, ":1", ":never")), ".*has not become healthy.*")
		corrected := strings.NewReplacer(":1", ":3", "WarmUp=20m", "WarmUp=1s").Replace(services)
		w.Want(w.Up(corrected), "<nil>")
		w.WantServices("db working 4", "app working 3")

		limited := strings.Replace(services, "db:1", "db:4, x-fleet: {HealthTimeout: 1min}", 1)
		w.Want(w.Up(limited), "rollout of shop-db.container failed.*")
	})
}

func TestAServiceThatEndsIsNoFault(t *testing.T) {
	const services = `
  seed: {image: seed, labels: [model.Fault=quit]}
  retried: {image: seed, restart: on-failure, labels: [model.Fault=quit]}
  cache: {image: cache}
  site: {image: site, ports: ["80:80"]}`
	fakecluster.Run(t, func(w *fakecluster.World) {
		withHealing(w)
		w.Want(w.Up(services), "<nil>")
		w.Want(w.Up(services), "<nil>")
		w.Reboot(w.Where("shop-site.container"))
		time.Sleep(5 * time.Minute)
		w.WantServices("seed finished 1", "retried finished 1", "cache working 2", "site working 2")

		end(w, "cache", "inactive", "success")
		end(w, "site", "inactive", "success")
		time.Sleep(time.Minute)
		w.WantServices("cache finished 2", "site stopped 2")
		w.Want(w.Up(services), "<nil>")
		w.WantServices("seed finished 1", "cache working 3", "site working 3")

		w.OK(w.Client.RequestStart(w.Context(), "shop-seed.container"))
		time.Sleep(10 * time.Second)
		w.PowerOn(w.Where("shop-site.container"))
		time.Sleep(time.Minute)
		w.WantServices("seed finished 2")
	})
}

func TestOnlyAServiceThatHasWorkedIsHealed(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		withHealing(w)
		w.Want(w.Up(`
  seed: {image: seed, labels: [model.Fault=exit]}
  worker: {image: worker}`), `unit shop-seed.container has failed \(exit-code\).*`)
		time.Sleep(time.Hour)
		end(w, "worker", "failed", "signal")
		time.Sleep(time.Minute)
		w.WantServices("seed failing 1", "worker working 2")
	})
}

func TestNoRulePartsAServiceFromItsDependsOn(t *testing.T) {
	const services = `
  a: {image: other, restart: always}
  db: {image: db, restart: always}
  web: {image: web, restart: always, depends_on: [db]}`
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Want(w.Up(services), "<nil>")
		parted := strings.NewReplacer("[db]", "[db], x-fleet: {Conflicts: shop-db.container}", "image: db", "image: db:2").Replace(services)
		w.Want(w.Up(parted), ".*cannot work without shop-db.container, but Conflicts= keeps.*")
		w.WantServices("db working 1", "web working 1")

		for _, u := range w.Project(parted).Units { // without a plan
			w.OK(w.Registry.ReplaceUnit(w.Context(), u.Name, u.File, record.Launched))
		}
		time.Sleep(time.Minute)
		overview, err := w.Registry.Overview(w.Context())
		w.OK(err)
		var problems []string
		for _, n := range overview.Notices {
			if n.Problem {
				problems = append(problems, n.Message())
			}
		}
		w.Want(fmt.Sprint(problems), ".*shop-web.container and shop-db.container need one machine.*")
	})
}
