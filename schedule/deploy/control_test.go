package deploy_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
	"github.com/strakeproject/strake/schedule/registry"
)

func desiredStates(w *fakecluster.World) (text string) {
	units, err := w.Client.Units(w.Context())
	w.OK(err)
	for _, u := range units {
		text += u.Name + " " + string(u.DesiredState) + "\n"
	}
	return text
}

// becomeOperator gives the client the role operate, which sees no whole files.
func becomeOperator(w *fakecluster.World) {
	server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(w.Registry)})
	w.OK(err)
	listener := fakecluster.NewPipes(w.Context())
	go http.Serve(listener, http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		server.ServeHTTP(out, r.WithContext(api.WithCaller(r.Context(), api.Caller{Name: "grant ops", Role: api.RoleOperate})))
	}))
	w.Client, err = api.NewClient(api.ClientConfig{Endpoint: "http://pipe", Dial: listener.Dial})
	w.OK(err)
	w.Cleanup(w.Client.Close)
}

func TestAProjectStopsAndStartsInTheOrderOfItsDependencies(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Want(w.Up(fakecluster.MigratedShop), "<nil>")
		w.Want(w.Control(deploy.StopAll, "shop"), "stop shop-web, stop shop-app, stop shop-migrate, stop shop-db")
		w.Want(w.Where("shop-db.container")+w.Where("shop-web.container"), "")
		w.Want(w.Control(deploy.StopAll, "shop"), "")

		w.Locked(func() {
			w.OnStart = func(u *fakecluster.ModelUnit) {
				if u.Name == "shop-app.container" && w.Starts["shop-migrate.container"] != w.Starts[u.Name] {
					w.Errorf("the app starts before its migration: %v", w.Starts)
				}
			}
		})
		w.Want(w.Control(deploy.StartAll, "shop"), "start shop-db, start shop-migrate, start shop-app, start shop-web")
		w.WantServices("db working 2", "migrate finished 2", "app working 2", "web working 2")

		w.Want(w.Control(deploy.RestartAll, "shop"), "restart shop-db, restart shop-migrate, restart shop-app, restart shop-web.*")
		w.WantServices("db working 3", "migrate finished 3", "app working 3", "web working 3")
	})
}

func TestAServiceStartsWithItsStoppedDependencies(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Want(w.Up(fakecluster.MigratedShop), "<nil>")
		w.Control(deploy.StopAll, "shop")
		w.Want(w.Control(deploy.StartAll, "app"), "start shop-db, start shop-migrate, start shop-app")
		w.WantServices("app working 2", "web stopped 1")
		w.Want(w.Control(deploy.StopAll, "shop-db"), "stop shop-db")
		w.WantServices("app working 2")
	})
}

func TestAStartBringsBackTheStatesOfTheFolder(t *testing.T) {
	const folder = `
-- web.service --
[Service]
ExecStart=/bin/web
[Install]
WantedBy=default.target
-- worker@.service --
[Service]
ExecStart=/bin/worker
-- by-hand.service --
[Service]
Type=oneshot
ExecStart=/bin/repair
-- report.service --
[Service]
Type=oneshot
ExecStart=/bin/report
-- daily.timer --
[Timer]
OnCalendar=daily
Unit=report.service
`
	for name, down := range map[string]fakecluster.ControlFunc{"stop": deploy.StopAll, "unload": deploy.UnloadAll} {
		for _, role := range []api.Role{api.RoleAdmin, api.RoleOperate} {
			t.Run(name+" as "+string(role), func(t *testing.T) {
				fakecluster.Run(t, func(w *fakecluster.World) {
					w.ApplyAndTell(folder, deploy.PlanOptions{})
					before := desiredStates(w)
					if role == api.RoleOperate {
						becomeOperator(w)
					}
					w.Control(down, "shop")
					if now := desiredStates(w); strings.Contains(now, "launched") {
						w.Errorf("got the states\n%s", now)
					}
					w.Control(deploy.StartAll, "shop")
					w.Want(desiredStates(w), before)
					w.Want(w.CountStarts(), `map\[daily.timer:2 web.service:2\]`)
				})
			})
		}
	}
}

func TestAStopLetsTheJobOfATimerFinish(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.ApplyAndTell(fakecluster.Nightly("1", ""), deploy.PlanOptions{})
		w.Elapse("job.service")
		begin := time.Now()
		w.Want(w.Control(deploy.StopAll, "shop"), "stop job.timer, the stop waits until the job job.service has finished; .*")
		w.Want(time.Since(begin).Round(time.Minute), "5m0s")
		w.WantJob("stopped success m1 1 .*")
	})
}

func TestTheNameOfAJobRunsItUnlessItsTimerIsStopped(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.ApplyAndTell(`
-- report.container --
[Container]
Image=report
[Service]
Type=oneshot
[X-Model]
RunTime=10s
-- report.timer --
[Timer]
OnCalendar=daily
`, deploy.PlanOptions{})
		before := desiredStates(w)
		w.Want(w.Control(deploy.StopAll, "report"), "stop report.timer")
		w.Want(w.Control(deploy.StartAll, "report"), "start report.timer")
		w.Want(w.CountStarts(), `map\[report.timer:2\]`)

		w.Want(w.Control(deploy.StartAll, "report"), "start report, start report.timer")
		w.Want(w.CountStarts(), `map\[report.container:1 report.timer:2\]`)
		w.Want(desiredStates(w), before)
	})
}
