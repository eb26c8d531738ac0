package deploy_test

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/registry"
)

type controlFunc func(context.Context, *api.Client, []deploy.Selection, deploy.ControlOptions) error

// control runs a function for one name, and returns its steps without the type of containers.
func (w *world) control(do controlFunc, name string) string {
	w.Helper()
	ctx, cancel := context.WithTimeout(w.Context(), time.Hour)
	defer cancel()
	s, err := deploy.NewResolver(w.client, deploy.ResolverOptions{}).ResolveForChange(ctx, name)
	w.ok(err)
	var steps []string
	w.ok(do(ctx, w.client, []deploy.Selection{s}, deploy.ControlOptions{Report: func(step string) { steps = append(steps, step) }}))
	return strings.ReplaceAll(strings.Join(steps, ", "), ".container", "")
}

func (w *world) desiredStates() (text string) {
	units, err := w.client.Units(w.Context())
	w.ok(err)
	for _, u := range units {
		text += u.Name + " " + string(u.DesiredState) + "\n"
	}
	return text
}

// becomeOperator gives the client the role operate, which sees no whole files.
func (w *world) becomeOperator() {
	server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(w.reg)})
	w.ok(err)
	listener := newPipes(w.Context())
	go http.Serve(listener, http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
		server.ServeHTTP(out, r.WithContext(api.WithCaller(r.Context(), api.Caller{Name: "grant ops", Role: api.RoleOperate})))
	}))
	w.client, err = api.NewClient(api.ClientConfig{Endpoint: "http://pipe", Dial: listener.dial})
	w.ok(err)
	w.Cleanup(w.client.Close)
}

func TestAProjectStopsAndStartsInTheOrderOfItsDependencies(t *testing.T) {
	simulate(t, func(w *world) {
		w.want(w.up(migratedShop), "<nil>")
		w.want(w.control(deploy.StopAll, "shop"), "stop shop-web, stop shop-app, stop shop-migrate, stop shop-db")
		w.want(w.where("shop-db.container")+w.where("shop-web.container"), "")
		w.want(w.control(deploy.StopAll, "shop"), "")

		w.locked(func() {
			w.onStart = func(u *modelUnit) {
				if u.Name == "shop-app.container" && w.starts["shop-migrate.container"] != w.starts[u.Name] {
					w.Errorf("the app starts before its migration: %v", w.starts)
				}
			}
		})
		w.want(w.control(deploy.StartAll, "shop"), "start shop-db, start shop-migrate, start shop-app, start shop-web")
		w.wantServices("db working 2", "migrate finished 2", "app working 2", "web working 2")

		w.want(w.control(deploy.RestartAll, "shop"), "restart shop-db, restart shop-migrate, restart shop-app, restart shop-web.*")
		w.wantServices("db working 3", "migrate finished 3", "app working 3", "web working 3")
	})
}

func TestAServiceStartsWithItsStoppedDependencies(t *testing.T) {
	simulate(t, func(w *world) {
		w.want(w.up(migratedShop), "<nil>")
		w.control(deploy.StopAll, "shop")
		w.want(w.control(deploy.StartAll, "app"), "start shop-db, start shop-migrate, start shop-app")
		w.wantServices("app working 2", "web stopped 1")
		w.want(w.control(deploy.StopAll, "shop-db"), "stop shop-db")
		w.wantServices("app working 2")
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
	for name, down := range map[string]controlFunc{"stop": deploy.StopAll, "unload": deploy.UnloadAll} {
		for _, role := range []api.Role{api.RoleAdmin, api.RoleOperate} {
			t.Run(name+" as "+string(role), func(t *testing.T) {
				simulate(t, func(w *world) {
					w.applyAndTell(folder, deploy.PlanOptions{})
					before := w.desiredStates()
					if role == api.RoleOperate {
						w.becomeOperator()
					}
					w.control(down, "shop")
					if now := w.desiredStates(); strings.Contains(now, "launched") {
						w.Errorf("got the states\n%s", now)
					}
					w.control(deploy.StartAll, "shop")
					w.want(w.desiredStates(), before)
					w.want(w.countStarts(), `map\[daily.timer:2 web.service:2\]`)
				})
			})
		}
	}
}

func TestAStopLetsTheJobOfATimerFinish(t *testing.T) {
	simulate(t, func(w *world) {
		w.applyAndTell(nightly("1", ""), deploy.PlanOptions{})
		w.elapse("job.service")
		begin := time.Now()
		w.want(w.control(deploy.StopAll, "shop"), "stop job.timer, the stop waits until the job job.service has finished; .*")
		w.want(time.Since(begin).Round(time.Minute), "5m0s")
		w.wantJob("stopped success m1 1 .*")
	})
}

func TestTheNameOfAJobRunsItUnlessItsTimerIsStopped(t *testing.T) {
	simulate(t, func(w *world) {
		w.applyAndTell(`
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
		before := w.desiredStates()
		w.want(w.control(deploy.StopAll, "report"), "stop report.timer")
		w.want(w.control(deploy.StartAll, "report"), "start report.timer")
		w.want(w.countStarts(), `map\[report.timer:2\]`)

		w.want(w.control(deploy.StartAll, "report"), "start report, start report.timer")
		w.want(w.countStarts(), `map\[report.container:1 report.timer:2\]`)
		w.want(w.desiredStates(), before)
	})
}
