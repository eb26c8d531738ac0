package deploy_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// follow applies a project. It returns the stages of each unit, and the result as lines such as "shop-db.container unchanged working".
func (w *world) follow(services string) (stages map[string][]deploy.Stage, result string, _ error) {
	w.Helper()
	plan, err := deploy.NewPlan(w.Context(), w.client, w.project(services), deploy.PlanOptions{})
	w.ok(err)
	stages = map[string][]deploy.Stage{}
	err = plan.Apply(w.Context(), w.client, deploy.WaitOptions{Report: func(e deploy.Event) {
		for _, p := range e.Progress {
			stages[p.Unit] = slices.Compact(append(stages[p.Unit], p.Stage))
		}
		for _, p := range e.Result {
			result += fmt.Sprintln(p.Unit, p.Stage, p.Verdict.Kind)
		}
	}})
	return stages, result, err
}

// watchFindings collects the findings every 50 ms. The function ends that, and returns the texts.
func (w *world) watchFindings() (stop func() (problems, work string)) {
	var problems, work []string
	ctx, cancel := context.WithCancel(w.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
			o, _ := w.reg.Overview(w.Context())
			for _, n := range o.Findings() {
				if n.Problem {
					problems = distinct.Append(problems, n.Message())
				} else if n.Code == "unit-changing" {
					work = distinct.Append(work, n.Message())
				}
			}
		}
	}()
	return func() (string, string) {
		cancel()
		<-done
		return strings.Join(problems, "\n"), strings.Join(work, "\n")
	}
}

const warmingShop = `
  db: {image: db:1}
  app: {image: app:1, restart: always, healthcheck: {test: ok}, labels: [model.Check=1, model.WarmUp=8s, model.StopTime=2s]}
`

func TestApplyReportsTheStagesOfEachUnit(t *testing.T) {
	simulate(t, func(w *world) {
		stages, result, err := w.follow(warmingShop)
		w.ok(err)
		w.want(stages["shop-app.container"], `\[on trial started\]`)
		w.want(result, "shop-app.container started working\nshop-db.container started working\n")

		stages, result, err = w.follow(strings.Replace(warmingShop, "app:1", "app:2", 1))
		w.ok(err)
		w.want(stages["shop-app.container"], `\[pending on trial new version\]`)
		w.want(result, "shop-app.container new version working\nshop-db.container unchanged working\n")
	})
}

func TestAFailedApplyEndsAfterItsRollback(t *testing.T) {
	broken := strings.Replace(warmingShop, "app:1", "app:bad", 1)
	simulate(t, func(w *world) {
		w.want(w.up(warmingShop), "<nil>")
		stop := w.watchFindings()
		_, result, err := w.follow(broken)
		problems, work := stop()
		w.want(err, "rollout of shop-app.container failed: .*")
		w.want(result, "shop-app.container previous version working\nshop-db.container unchanged working\n")
		w.wantServices("app working 3")
		w.want(problems, "")
		w.want(work, ".*shop-app.container: its rollout is running.*shop-app.container: its rollback is running.*")
	})
	simulate(t, func(w *world) {
		w.want(w.up(warmingShop), "<nil>")
		machine := w.where("shop-app.container")
		w.mu.Lock()
		w.onStart = func(*modelUnit) { w.broken[machine] = true }
		w.mu.Unlock()
		_, result, err := w.follow(broken)
		w.want(err, "rollout of shop-app.container failed: .*")
		w.want(result, "shop-app.container previous version failing\n.*")
		problems, _ := w.watchFindingsFor(time.Second)
		w.want(problems, "shop-app.container: failed on .*")
	})
}

func (w *world) watchFindingsFor(d time.Duration) (problems, work string) {
	stop := w.watchFindings()
	time.Sleep(d)
	return stop()
}

func TestPlannedWorkIsNoProblem(t *testing.T) {
	const services = `
  db: {image: db:1, healthcheck: {test: ok}, labels: [model.Check=1, model.WarmUp=8s, model.StopTime=2s]}
  app: {image: app:1, restart: always, depends_on: {db: {condition: service_healthy, restart: true}}}`
	simulate(t, func(w *world) {
		w.want(w.up(services), "<nil>")
		for want, work := range map[string]func(){
			"shop-app.container: the rollout of shop-db.container": func() {
				w.want(w.up(strings.Replace(services, "db:1", "db:2", 1)), "<nil>")
			},
			"shop-db.container: its restart": func() { w.ok(w.client.Restart(w.Context(), []string{"shop-db.container"}, nil)) },
			"shop-db.container: its drain": func() {
				machine := w.where("shop-db.container")
				w.ok(w.client.Drain(w.Context(), machine))
				w.ok(w.client.Undrain(w.Context(), machine))
			},
		} {
			stop := w.watchFindings()
			work()
			problems, running := stop()
			w.want(problems, "")
			w.want(running, ".*"+want+" is running.*")
		}
	})
}

func TestAStuckRolloutIsAProblem(t *testing.T) {
	const web = "-- web.service --\n[Service]\nExecStart=/web\n[X-Fleet]\nMachineID=m1\n[X-Model]\n"
	for name, isEngineGone := range map[string]bool{"a stop does not end": false, "no engine takes the next step": true} {
		simulate(t, func(w *world) {
			w.Log(name)
			w.deploy(web + "StopTime=1h")
			f, err := unit.Parse(files(web + "Fault=exit")["web.service"].Data)
			w.ok(err)
			w.ok(w.reg.RollOut(w.Context(), "web.service", f))
			time.Sleep(time.Second)
			for id := range w.daemons {
				w.startDaemon(id, !isEngineGone)
			}
			time.Sleep(time.Minute)
			problems, work := w.watchFindingsFor(time.Second)
			w.want(problems, "")
			w.want(work, "web.service: its rollout is running.*")
			time.Sleep(5 * time.Minute)
			problems, work = w.watchFindingsFor(time.Second)
			w.want(problems, "web.service: .*")
			w.want(work, "")
		})
	}
}

func TestAServiceStopsWhileTheOneThatItAwaitsStarts(t *testing.T) {
	const services = `
  app: {image: app:1, labels: [model.StopTime=20s]}
  web: {image: web:1, depends_on: [app]}`
	simulate(t, func(w *world) {
		w.want(w.up(services), "<nil>")
		var order []string
		w.mu.Lock()
		w.onStart = func(u *modelUnit) { order = append(order, u.Name) }
		w.mu.Unlock()
		updated := make(chan string)
		go func() { updated <- w.up(strings.ReplaceAll(services, ":1", ":2")) }()
		time.Sleep(19 * time.Second)
		w.wantServices("web working 1")
		overlaps := false
		for range 500 {
			time.Sleep(10 * time.Millisecond)
			s, err := w.client.Status(w.Context())
			w.ok(err)
			app, web := s.Units["shop-app.container"].Verdict, s.Units["shop-web.container"].Verdict
			overlaps = overlaps || !web.OK && !app.OK && app.Cause != record.CauseFirstCheck
		}
		w.want(<-updated, "<nil>")
		w.want(overlaps, "true")
		w.want(order, `\[shop-app.container shop-web.container\]`)
	})
}

func TestAServedUnitWorksAsSoonAsItListens(t *testing.T) {
	simulate(t, func(w *world) {
		w.enableServices(nil)
		var listens atomic.Bool
		var calls atomic.Int32
		configure := w.configure
		w.configure = func(cfg *agent.Config) {
			configure(cfg)
			connect := cfg.Host.Dial
			cfg.Host.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
				if calls.Add(1) == 1 { // the first packet is lost
					<-ctx.Done()
				}
				if !listens.Load() {
					return nil, errors.New("connection refused")
				}
				return connect(ctx, network, address)
			}
		}
		w.powerOn("m1")
		f, err := unit.Parse(files(servedWeb(1, "Ports=8080\nMachineID=m1"))["web@1.service"].Data)
		w.ok(err)
		w.ok(w.reg.CreateUnit(w.Context(), "web@1.service", f, record.Launched))
		time.Sleep(7321 * time.Millisecond)
		listens.Store(true)
		time.Sleep(30 * time.Millisecond)
		s, err := w.client.Status(w.Context())
		w.ok(err)
		w.want(s.Units["web@1.service"].Verdict.Kind, "working")
	})
}

func TestARolloutOfASiteSaysThatRequestsAreHeld(t *testing.T) {
	const site = "-- web.service --\n[Service]\nExecStart=/web\n[X-Fleet]\nMachineID=m1\nHost=shop.example\nPorts="
	simulate(t, func(w *world) {
		w.enableServices(nil)
		w.deploy(site + "8080")
		f, err := unit.Parse(files(site + "8081")["web.service"].Data)
		w.ok(err)
		w.ok(w.reg.RollOut(w.Context(), "web.service", f))
		time.Sleep(2 * time.Second)
		u, err := w.reg.Unit(w.Context(), "web.service")
		w.ok(err)
		w.want(u.Rollout.Message, "the proxy holds its requests until it works again, each for up to 60 s, because no other machine .*")
	})
}

func TestAPlanListsItsSitesIfTheClusterHasHTTPS(t *testing.T) {
	const site = "-- web.service --\n[Service]\nExecStart=/web\n[X-Fleet]\nPorts=8080\n" +
		"Host=shop.example *.shop.example www.example->shop.example a.example/api"
	simulate(t, func(w *world) {
		w.enableServices(nil)
		sites := func() []string {
			folder, err := deploy.Read(files(site))
			w.ok(err)
			plan, err := deploy.NewPlan(w.Context(), w.client, folder, deploy.PlanOptions{})
			w.ok(err)
			return plan.Sites()
		}
		w.want(sites(), `\[\]`)
		w.deploy("-- ingress.service --\n[Service]\nExecStart=/proxy\n[X-Strake]\nCommand=https")
		w.want(sites(), `\[https://a.example/api https://shop.example\]`)
	})
}

func TestARefusedRolloutAdvisesToWaitOnlyForItsOwnData(t *testing.T) {
	file := func(name, machine string) string {
		return fmt.Sprintf("-- %s.container --\n[Container]\nImage=db\nVolume=%[1]s:/data\n[X-Fleet]\nMachineMetadata=hostname=%s\n", name, machine)
	}
	for down, want := range map[string]string{"m1": "apply again when the data is back", "m2": `"volume forget" gives it up`} {
		simulate(t, func(w *world) {
			w.deploy(file("db", "m1") + file("other", "m2"))
			w.powerOff(down)
			defer w.powerOn(down)
			time.Sleep(3 * ttl)
			f, err := unit.Parse(files(file("db", "m3") + "MachineID=m3")["db.container"].Data)
			w.ok(err)
			w.ok(w.reg.RollOut(w.Context(), "db.container", f))
			w.want(deploy.WaitForRollouts(w.limited(), w.client, []string{"db.container"}, deploy.WaitOptions{}), ".*"+want)
		})
	}
}
