package deploy_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/deploy/appdir"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// shopVersion is a project with a database, a migration, three replicas and a secret.
type shopVersion struct {
	app, db, key string
	more         string // further services
}

func (v shopVersion) text() string {
	return fmt.Sprintf(`services:
  db: {image: %[2]s, restart: always, volumes: [rows:/rows]}
  migrate: {image: %[1]s, depends_on: [db], labels: [model.RunTime=2s]}
  web: {image: %[1]s, restart: always, secrets: [key], deploy: {replicas: 3}, depends_on: {migrate: {condition: service_completed_successfully}}}
%[4]s
volumes: {rows: {}}
secrets: {key: {file: key.txt}}
-- key.txt --
%[3]s`, v.app, v.db, v.key, v.more)
}

func simulateShop(t *testing.T, test func(w *world)) {
	simulate(t, func(w *world) {
		w.configure = func(cfg *agent.Config) { cfg.SecretsDir = t.TempDir() }
		for _, id := range []string{"m1", "m2", "m3"} {
			w.powerOn(id)
		}
		w.ok(w.release(shopVersion{app: "app1", db: "db1", key: "one"}))
		test(w)
	})
}

// planShop is like planProject, and gives the labels of the model their section.
func (w *world) planShop(v shopVersion) *deploy.Plan {
	w.Helper()
	dir, err := appdir.Read(w.Context(), w.onDisk("shop", "-- compose.yaml --\n"+v.text()), appdir.Options{})
	w.ok(err)
	for i, u := range dir.Folder.Units {
		options := u.File.Options()
		for _, label := range u.File.Values("Container", "Label") {
			if setting, ok := strings.CutPrefix(label, "model."); ok {
				key, value, _ := strings.Cut(setting, "=")
				options = append(options, unit.Option{Section: "X-Model", Name: key, Value: value})
			}
		}
		dir.Folder.Units[i].File, err = unit.NewFile(options)
		w.ok(err)
	}
	plan, err := deploy.NewPlan(w.Context(), w.client, dir.Folder, deploy.PlanOptions{Prune: true})
	w.ok(err)
	return plan
}

func (w *world) release(v shopVersion) error {
	w.Helper()
	return w.planShop(v).Apply(w.limited(), w.client, deploy.WaitOptions{})
}

func (w *world) rollBack(o deploy.RollbackOptions) error {
	plan, err := deploy.NewRollbackPlan(w.Context(), w.client, "shop", o)
	if err != nil {
		return err
	}
	return plan.Apply(w.limited(), w.client, deploy.WaitOptions{})
}

// releases returns a text such as "1 apply succeeded, 2 apply failed".
func (w *world) releases() string {
	w.Helper()
	all, err := w.client.Releases(w.Context(), "shop")
	w.ok(err)
	var parts []string
	for _, r := range all {
		parts = append(parts, fmt.Sprint(r.Number, " ", r.Cause, " ", r.State))
	}
	return strings.Join(parts, ", ")
}

// shopNow returns the files and images of all units, and the secret.
func (w *world) shopNow() (text string) {
	w.Helper()
	units, err := w.reg.Units(w.Context())
	w.ok(err)
	for _, u := range units {
		images, err := w.reg.Images(w.Context(), u, "")
		w.ok(err)
		text += fmt.Sprintln(u.Name, u.Hash.Short(), u.DesiredState, u.RollingOut(), images)
	}
	key, err := w.reg.Secret(w.Context(), "shop_key")
	w.ok(err)
	return text + string(key)
}

func (w *world) wantShop(want string) {
	w.Helper()
	if got := w.shopNow(); got != want {
		w.Errorf("the application is\n%s\nwant\n%s", got, want)
	}
}

func TestARollbackGivesEachReleaseItsFilesImagesAndSecrets(t *testing.T) {
	simulateShop(t, func(w *world) {
		states := []string{w.shopNow()}
		for _, v := range []shopVersion{
			{app: "app2", db: "db1", key: "one"},
			{app: "app2", db: "db1", key: "two"},
			{app: "app3", db: "db1", key: "two", more: "  cache: {image: cache, restart: always}"},
			{app: "app4", db: "db1", key: "three"},
		} {
			w.ok(w.release(v))
			w.ok(w.release(v)) // it makes no release
			states = append(states, w.shopNow())
		}
		w.want(w.releases(), "1 apply succeeded, .*, 5 apply succeeded")
		migrations := w.startsOf("shop-migrate.container")
		w.locked(func() { w.isDown = true })
		for _, number := range []int{4, 3, 2, 1, 5} {
			w.ok(w.rollBack(deploy.RollbackOptions{To: number}))
			w.wantShop(states[number-1])
		}
		w.want(w.startsOf("shop-db.container"), "1")
		w.want(w.startsOf("shop-migrate.container"), fmt.Sprint(migrations))
	})
}

func TestARollbackBringsBackAnImageWhoseTagHasMoved(t *testing.T) {
	simulate(t, func(w *world) {
		w.folderName = "shop"
		folder := func(more string) string { return "-- web.container --\n[Container]\nImage=web\n" + more }
		w.deploy(folder(""))
		w.push("web", "v2")
		_, err := w.apply(files(folder("Label=a=b")), deploy.PlanOptions{Pull: true})
		w.ok(err)
		w.deploy(folder("")) // the first file, with the second image
		w.want(w.imagesOf("web"), ".*web-v2.*")
		w.ok(w.rollBack(deploy.RollbackOptions{To: 1}))
		w.want(w.imagesOf("web"), ".*web-v1.*")
	})
}

func TestAFailedReleaseGoesBackAsAWhole(t *testing.T) {
	for name, more := range map[string]string{
		"a new service": "  worker: {image: bad, restart: always}",
		"the program":   "",
	} {
		t.Run(name, func(t *testing.T) {
			simulateShop(t, func(w *world) {
				before := w.shopNow()
				next := shopVersion{app: "app2", db: "db1", key: "two", more: more}
				if more == "" {
					next.app = "bad"
				}
				failure, ok := errors.AsType[*deploy.ReleaseError](w.release(next))
				if !ok || failure.Release.Number != 2 || failure.Back.Like != 1 {
					t.Fatalf("got %+v, want the failure of release 2, which goes back to 1", failure)
				}
				w.wantShop(before)
				w.want(w.releases(), "1 apply succeeded, 2 apply failed, 3 failure succeeded")
				w.want(w.rollBack(deploy.RollbackOptions{}), "release 3 of shop has gone back already.*")
			})
		})
	}
}

func TestThePreviousFileStartsWithThePreviousSecret(t *testing.T) {
	simulateShop(t, func(w *world) {
		first, err := w.reg.Unit(w.Context(), "shop-web.container")
		w.ok(err)
		w.locked(func() {
			w.onStart = func(u *modelUnit) {
				key, _ := w.reg.Secret(w.Context(), "shop_key")
				isNew := strings.TrimSpace(string(key)) == "two"
				if u.Hash == first.Hash && isNew {
					t.Errorf("%s starts with its previous file, and the new secret", u.Name)
				}
				w.broken[u.machine.id] = isNew && strings.Contains(u.Name, "web")
			}
		})
		w.want(w.release(shopVersion{app: "app1", db: "db1", key: "two"}), "rollout of shop-web.* failed.*")
	})
}

func TestAnUpgradedDatabaseDoesNotGoBackUnasked(t *testing.T) {
	simulateShop(t, func(w *world) {
		failure, _ := errors.AsType[*deploy.ReleaseError](w.release(shopVersion{app: "bad", db: "db2", key: "one"}))
		w.want(failure.Back.Kept, `\[shop-db.container\]`)
		w.want(w.imagesOf("shop-db"), ".*db2.*")
		w.want(w.imagesOf("shop-web"), "[^2]*app1.*")

		if err := w.rollBack(deploy.RollbackOptions{To: 1}); !errors.Is(err, record.ErrDowngrade) {
			t.Errorf("got %v, want ErrDowngrade", err)
		}
		w.ok(w.rollBack(deploy.RollbackOptions{To: 1, Keep: []string{"shop-db.container"}}))
		w.want(w.imagesOf("shop-db"), ".*db2.*")

		plan, err := deploy.NewRollbackPlan(w.Context(), w.client, "shop", deploy.RollbackOptions{To: 1})
		w.ok(err)
		w.want(plan.Rollback.Downgrades, `\[shop-db.container\]`)
		plan.Rollback.AcceptDowngrades = true
		w.ok(plan.Apply(w.limited(), w.client, deploy.WaitOptions{}))
		w.want(w.imagesOf("shop-db"), ".*db1.*")
	})
}

func TestAStoppedUnitStaysStoppedInARollback(t *testing.T) {
	simulateShop(t, func(w *world) {
		w.ok(w.release(shopVersion{app: "app2", db: "db1", key: "one"}))
		w.ok(w.client.SetDesiredState(w.Context(), "shop-web@2.container", record.Loaded))
		time.Sleep(time.Minute)
		w.ok(w.rollBack(deploy.RollbackOptions{}))
		w.want(w.where("shop-web@2.container"), "")
		w.want(w.releases(), "1 apply succeeded, 2 apply succeeded, 3 rollback succeeded")
	})
}

func TestARepeatedOrStaleChangeDoesNothing(t *testing.T) {
	simulateShop(t, func(w *world) {
		before := w.shopNow()
		stale := w.planShop(shopVersion{app: "app3", db: "db1", key: "one"})
		w.ok(w.release(shopVersion{app: "app2", db: "db1", key: "one"}))
		back, err := deploy.NewRollbackPlan(w.Context(), w.client, "shop", deploy.RollbackOptions{})
		w.ok(err)
		w.ok(back.Apply(w.limited(), w.client, deploy.WaitOptions{}))
		for _, plan := range []*deploy.Plan{back, stale} {
			if err := plan.Apply(w.limited(), w.client, deploy.WaitOptions{}); !errors.Is(err, record.ErrStaleRelease) {
				t.Errorf("got %v, want ErrStaleRelease", err)
			}
		}
		w.wantShop(before)
	})
}

func TestAnOvertakenApplySaysSo(t *testing.T) {
	simulateShop(t, func(w *world) {
		first := make(chan error, 1)
		plan := w.planShop(shopVersion{app: "app2", db: "db1", key: "two"})
		go func() { first <- plan.Apply(w.limited(), w.client, deploy.WaitOptions{}) }()
		time.Sleep(6 * time.Second)
		w.ok(w.release(shopVersion{app: "app3", db: "db1", key: "one"}))
		if overtaken, ok := errors.AsType[*deploy.OvertakenError](<-first); !ok || overtaken.By.Number != 3 {
			t.Errorf("got %v, want that release 3 has overtaken it", overtaken)
		}
		w.want(w.shopNow(), `.*one\s*`)
		w.ok(w.rollBack(deploy.RollbackOptions{}))
		w.want(w.imagesOf("shop-web"), ".*app1.*")
	})
}

func TestAClientThatDiesChangesAllOrNothing(t *testing.T) {
	next := shopVersion{app: "app2", db: "db1", key: "two"}
	var after string
	simulateShop(t, func(w *world) {
		w.ok(w.release(next))
		after = w.shopNow()
	})
	for last, isWhole := int32(0), false; !isWhole; last++ {
		simulateShop(t, func(w *world) {
			before := w.shopNow()
			plan := w.planShop(next)
			ctx, die := context.WithCancel(w.limited())
			defer die()
			server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(w.reg), Backend: backend.Sources{Images: w}})
			w.ok(err)
			var requests atomic.Int32
			listener := newPipes(w.Context())
			go http.Serve(listener, http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
				if requests.Add(1) > last {
					die()
					return
				}
				server.ServeHTTP(out, r)
			}))
			client, err := api.NewClient(api.ClientConfig{Endpoint: "http://pipe", Dial: listener.dial})
			w.ok(err)
			defer client.Close()
			isWhole = plan.Apply(ctx, client, deploy.WaitOptions{}) == nil
			time.Sleep(5 * time.Minute)
			if now := w.shopNow(); now != before && now != after {
				t.Fatalf("after %d requests, the application is a mix:\n%s", last, now)
			}
		})
	}
}

func TestANewLeaderEndsAReleaseFromEachStage(t *testing.T) {
	stages := []record.ReleaseState{
		record.ReleasePending, record.ReleaseClearing, record.ReleaseSending, record.ReleaseRolling, record.ReleaseStarting, record.ReleasePruning,
	}
	services := func(prefix string) string { // the old writer is in the way of the new one
		return fmt.Sprintf("  %[1]s: {image: %[1]s, restart: always}\n  %[1]s-writer: {image: writer, restart: always, volumes: [./files:/files]}", prefix)
	}
	for _, stage := range stages {
		t.Run(string(stage), func(t *testing.T) {
			simulateShop(t, func(w *world) {
				w.ok(w.release(shopVersion{app: "app1", db: "db1", key: "one", more: services("old")}))
				next := shopVersion{app: "app2", db: "db1", key: "two", more: services("new")}
				plan := w.planShop(next)
				cache, err := w.reg.Follow(w.Context(), recordstore.Scope{})
				w.ok(err)
				defer cache.Close()
				applied := make(chan error, 1)
				go func() { applied <- plan.Apply(w.limited(), w.client, deploy.WaitOptions{}) }()
				for present := cache.History("shop").Present(); present.Number < 3 || !present.HasReached(stage); present = cache.History("shop").Present() {
					<-cache.Changed()
					cache.TakeChanges()
				}
				if stage == record.ReleaseClearing {
					w.want(cache.History("shop").Present().State, "clearing")
				}
				for _, id := range []string{"m1", "m2", "m3"} {
					w.powerOn(id) // it restarts the daemon
				}
				w.ok(<-applied)
				w.want(w.releases(), ".*, 3 apply succeeded")
				w.want(w.planShop(next).Changes, `\[\]`)
			})
		})
	}
}

func TestEachChangeOfAnApplicationIsARelease(t *testing.T) {
	simulateShop(t, func(w *world) {
		before := w.shopNow()
		w.ok(w.client.SetSecret(w.Context(), "shop_key", []byte("by hand")))
		w.want(w.startsOf("shop-web.container"), "1")
		w.ok(w.client.DestroyUnit(w.Context(), "shop-web@3.container"))
		time.Sleep(time.Minute)
		w.want(w.releases(), "1 apply succeeded, 2 secret succeeded, 3 observed succeeded")

		w.ok(w.rollBack(deploy.RollbackOptions{To: 1}))
		w.wantShop(before)
		w.want(w.startsOf("shop-web.container"), "2")
	})
}

func TestWhatRunsAtAnUpgradeBecomesTheFirstRelease(t *testing.T) {
	simulate(t, func(w *world) {
		w.ok(w.reg.CreateUnit(w.Context(), "web.service", w.parse("[Service]\nExecStart=/web\n"), record.Launched))
		w.ok(w.reg.SetApplication(w.Context(), "web.service", "shop"))
		time.Sleep(time.Minute)
		h, err := w.reg.History(w.Context(), "shop")
		w.ok(err)
		w.want(fmt.Sprint(h.Present().Number, " ", h.Present().Cause), "1 observed")
		w.want(w.countStarts(), `map\[web.service:1\]`)
	})
}

func TestTheLastTenReleasesStayWithTheirParts(t *testing.T) {
	simulateShop(t, func(w *world) {
		for i := 2; i <= 13; i++ {
			w.ok(w.release(shopVersion{app: "app1", db: "db1", key: fmt.Sprint(i)}))
		}
		time.Sleep(5 * time.Minute)
		w.want(w.releases(), "4 apply succeeded, .*, 13 apply succeeded")
		w.want(fmt.Sprint(w.count("releases"), w.count("secret-versions")), "10 10")
		w.ok(w.rollBack(deploy.RollbackOptions{To: 4}))
		w.want(w.shopNow(), `.*\n4\s*`)

		plan, err := deploy.NewDestroyPlan(w.Context(), w.client, "shop")
		w.ok(err)
		w.ok(plan.Apply(w.limited(), w.client, deploy.WaitOptions{}))
		time.Sleep(5 * time.Minute)
		w.want(fmt.Sprint(w.count("applications"), w.count("releases"), w.count("secret-versions"), w.count("unit")), "0 0 0 0")
	})
}
