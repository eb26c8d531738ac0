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
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// follow applies a project. It returns the stages of each unit, and the result as lines such as "shop-db.container unchanged working".
func follow(w *fakecluster.World, services string) (stages map[string][]deploy.Stage, result string, _ error) {
	w.Helper()
	plan, err := deploy.NewPlan(w.Context(), w.Client, w.Project(services), deploy.PlanOptions{})
	w.OK(err)
	stages = map[string][]deploy.Stage{}
	err = plan.Apply(w.Context(), w.Client, deploy.WaitOptions{Report: func(e deploy.Event) {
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
func watchFindings(w *fakecluster.World) (stop func() (problems, work string)) {
	var problems, work []string
	ctx, cancel := context.WithCancel(w.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
			o, _ := w.Registry.Overview(w.Context())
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
	fakecluster.Run(t, func(w *fakecluster.World) {
		stages, result, err := follow(w, warmingShop)
		w.OK(err)
		w.Want(stages["shop-app.container"], `\[on trial started\]`)
		w.Want(result, "shop-app.container started working\nshop-db.container started working\n")

		stages, result, err = follow(w, strings.Replace(warmingShop, "app:1", "app:2", 1))
		w.OK(err)
		w.Want(stages["shop-app.container"], `\[pending on trial new version\]`)
		w.Want(result, "shop-app.container new version working\nshop-db.container unchanged working\n")
	})
}

func TestAFailedApplyEndsAfterItsRollback(t *testing.T) {
	broken := strings.Replace(warmingShop, "app:1", "app:bad", 1)
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Want(w.Up(warmingShop), "<nil>")
		stop := watchFindings(w)
		_, result, err := follow(w, broken)
		problems, work := stop()
		w.Want(err, "rollout of shop-app.container failed: .*")
		w.Want(result, "shop-app.container previous version working\nshop-db.container unchanged working\n")
		w.WantServices("app working 3")
		w.Want(problems, "")
		w.Want(work, ".*shop-app.container: its rollout is running.*shop-app.container: its rollback is running.*")
	})
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Want(w.Up(warmingShop), "<nil>")
		machine := w.Where("shop-app.container")
		w.Mu.Lock()
		w.OnStart = func(*fakecluster.ModelUnit) { w.Broken[machine] = true }
		w.Mu.Unlock()
		_, result, err := follow(w, broken)
		w.Want(err, "rollout of shop-app.container failed: .*")
		w.Want(result, "shop-app.container previous version failing\n.*")
		problems, _ := watchFindingsFor(w, time.Second)
		w.Want(problems, "shop-app.container: failed on .*")
	})
}

func watchFindingsFor(w *fakecluster.World, d time.Duration) (problems, work string) {
	stop := watchFindings(w)
	time.Sleep(d)
	return stop()
}

func TestPlannedWorkIsNoProblem(t *testing.T) {
	const services = `
  db: {image: db:1, healthcheck: {test: ok}, labels: [model.Check=1, model.WarmUp=8s, model.StopTime=2s]}
  app: {image: app:1, restart: always, depends_on: {db: {condition: service_healthy, restart: true}}}`
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Want(w.Up(services), "<nil>")
		for want, work := range map[string]func(){
			"shop-app.container: the rollout of shop-db.container": func() {
				w.Want(w.Up(strings.Replace(services, "db:1", "db:2", 1)), "<nil>")
			},
			"shop-db.container: its restart": func() { w.OK(w.Client.Restart(w.Context(), []string{"shop-db.container"}, nil)) },
			"shop-db.container: its drain": func() {
				machine := w.Where("shop-db.container")
				w.OK(w.Client.Drain(w.Context(), machine))
				w.OK(w.Client.Undrain(w.Context(), machine))
			},
		} {
			stop := watchFindings(w)
			work()
			problems, running := stop()
			w.Want(problems, "")
			w.Want(running, ".*"+want+" is running.*")
		}
	})
}

func TestAStuckRolloutIsAProblem(t *testing.T) {
	const web = "-- web.service --\n[Service]\nExecStart=/web\n[X-Fleet]\nMachineID=m1\n[X-Model]\n"
	for name, isEngineGone := range map[string]bool{"a stop does not end": false, "no engine takes the next step": true} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.Log(name)
			w.Deploy(web + "StopTime=1h")
			f, err := unit.Parse(fakecluster.Files(web + "Fault=exit")["web.service"].Data)
			w.OK(err)
			w.OK(w.Registry.RollOut(w.Context(), "web.service", f))
			time.Sleep(time.Second)
			for id := range w.Daemons {
				w.StartDaemon(id, !isEngineGone)
			}
			time.Sleep(time.Minute)
			problems, work := watchFindingsFor(w, time.Second)
			w.Want(problems, "")
			w.Want(work, "web.service: its rollout is running.*")
			time.Sleep(5 * time.Minute)
			problems, work = watchFindingsFor(w, time.Second)
			w.Want(problems, "web.service: .*")
			w.Want(work, "")
		})
	}
}

func TestAServiceStopsWhileTheOneThatItAwaitsStarts(t *testing.T) {
	const services = `
  app: {image: app:1, labels: [model.StopTime=20s]}
  web: {image: web:1, depends_on: [app]}`
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Want(w.Up(services), "<nil>")
		var order []string
		w.Mu.Lock()
		w.OnStart = func(u *fakecluster.ModelUnit) { order = append(order, u.Name) }
		w.Mu.Unlock()
		updated := make(chan string)
		go func() { updated <- w.Up(strings.ReplaceAll(services, ":1", ":2")) }()
		time.Sleep(19 * time.Second)
		w.WantServices("web working 1")
		overlaps := false
		for range 500 {
			time.Sleep(10 * time.Millisecond)
			s, err := w.Client.Status(w.Context())
			w.OK(err)
			app, web := s.Units["shop-app.container"].Verdict, s.Units["shop-web.container"].Verdict
			overlaps = overlaps || !web.OK && !app.OK && app.Cause != record.CauseFirstCheck
		}
		w.Want(<-updated, "<nil>")
		w.Want(overlaps, "true")
		w.Want(order, `\[shop-app.container shop-web.container\]`)
	})
}

func TestAServedUnitWorksAsSoonAsItListens(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableServices(nil)
		var listens atomic.Bool
		var calls atomic.Int32
		configure := w.Configure
		w.Configure = func(cfg *agent.Config) {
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
		w.PowerOn("m1")
		f, err := unit.Parse(fakecluster.Files(fakecluster.ServedWeb(1, "Ports=8080\nMachineID=m1"))["web@1.service"].Data)
		w.OK(err)
		w.OK(w.Registry.CreateUnit(w.Context(), "web@1.service", f, record.Launched))
		time.Sleep(7321 * time.Millisecond)
		listens.Store(true)
		time.Sleep(30 * time.Millisecond)
		s, err := w.Client.Status(w.Context())
		w.OK(err)
		w.Want(s.Units["web@1.service"].Verdict.Kind, "working")
	})
}

func TestARolloutOfASiteSaysThatRequestsAreHeld(t *testing.T) {
	const site = "-- web.service --\n[Service]\nExecStart=/web\n[X-Fleet]\nMachineID=m1\nHost=shop.example\nPorts="
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableServices(nil)
		w.Deploy(site + "8080")
		f, err := unit.Parse(fakecluster.Files(site + "8081")["web.service"].Data)
		w.OK(err)
		w.OK(w.Registry.RollOut(w.Context(), "web.service", f))
		time.Sleep(2 * time.Second)
		u, err := w.Registry.Unit(w.Context(), "web.service")
		w.OK(err)
		w.Want(u.Rollout.Message, "the proxy holds its requests until it works again, each for up to 60 s, because no other machine .*")
	})
}

func TestAPlanListsItsSitesIfTheClusterHasHTTPS(t *testing.T) {
	const site = "-- web.service --\n[Service]\nExecStart=/web\n[X-Fleet]\nPorts=8080\n" +
		"Host=shop.example *.shop.example www.example->shop.example a.example/api"
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.EnableServices(nil)
		sites := func() []string {
			folder, err := deploy.Read(fakecluster.Files(site))
			w.OK(err)
			plan, err := deploy.NewPlan(w.Context(), w.Client, folder, deploy.PlanOptions{})
			w.OK(err)
			return plan.Sites()
		}
		w.Want(sites(), `\[\]`)
		w.Deploy("-- ingress.service --\n[Service]\nExecStart=/proxy\n[X-Strake]\nCommand=https")
		w.Want(sites(), `\[https://a.example/api https://shop.example\]`)
	})
}

func TestARefusedRolloutAdvisesToWaitOnlyForItsOwnData(t *testing.T) {
	file := func(name, machine string) string {
		return fmt.Sprintf("-- %s.container --\n[Container]\nImage=db\nVolume=%[1]s:/data\n[X-Fleet]\nMachineMetadata=hostname=%s\n", name, machine)
	}
	for down, want := range map[string]string{"m1": "apply again when the data is back", "m2": `"volume forget" gives it up`} {
		fakecluster.Run(t, func(w *fakecluster.World) {
			w.Deploy(file("db", "m1") + file("other", "m2"))
			w.PowerOff(down)
			defer w.PowerOn(down)
			time.Sleep(3 * fakecluster.TTL)
			f, err := unit.Parse(fakecluster.Files(file("db", "m3") + "MachineID=m3")["db.container"].Data)
			w.OK(err)
			w.OK(w.Registry.RollOut(w.Context(), "db.container", f))
			w.Want(deploy.WaitForRollouts(w.Limited(), w.Client, []string{"db.container"}, deploy.WaitOptions{}), ".*"+want)
		})
	}
}
