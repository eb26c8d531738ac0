package engine_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/sweep"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/deploy/appdir"
	"github.com/strakeproject/strake/schedule/internal/parts/backend"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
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

func simulateShop(t *testing.T, test func(w *fakecluster.World)) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Configure = func(cfg *agent.Config) { cfg.SecretsDir = t.TempDir() }
		for _, id := range []string{"m1", "m2", "m3"} {
			w.PowerOn(id)
		}
		w.OK(release(w, shopVersion{app: "app1", db: "db1", key: "one"}))
		test(w)
	})
}

// planShop is like planProject, and gives the labels of the model their section.
func planShop(w *fakecluster.World, v shopVersion) *deploy.Plan {
	w.Helper()
	dir, err := appdir.Read(w.Context(), w.OnDisk("shop", "-- compose.yaml --\n"+v.text()), appdir.Options{})
	w.OK(err)
	for i, u := range dir.Folder.Units {
		options := u.File.Options()
		for _, label := range u.File.Values("Container", "Label") {
			if setting, ok := strings.CutPrefix(label, "model."); ok {
				key, value, _ := strings.Cut(setting, "=")
				options = append(options, unit.Option{Section: "X-Model", Name: key, Value: value})
			}
		}
		dir.Folder.Units[i].File, err = unit.NewFile(options)
		w.OK(err)
	}
	plan, err := deploy.NewPlan(w.Context(), w.Client, dir.Folder, deploy.PlanOptions{Prune: true})
	w.OK(err)
	return plan
}

func release(w *fakecluster.World, v shopVersion) error {
	w.Helper()
	return planShop(w, v).Apply(w.Limited(), w.Client, deploy.WaitOptions{})
}

// shopNow returns the files and images of all units, and the secret.
func shopNow(w *fakecluster.World) (text string) {
	w.Helper()
	units, err := w.Registry.Units(w.Context())
	w.OK(err)
	for _, u := range units {
		images, err := w.Registry.Images(w.Context(), u, "")
		w.OK(err)
		text += fmt.Sprintln(u.Name, u.Hash.Short(), u.DesiredState, u.RollingOut(), images)
	}
	key, err := w.Registry.Secret(w.Context(), "shop_key")
	w.OK(err)
	return text + string(key)
}

func wantShop(w *fakecluster.World, want string) {
	w.Helper()
	if got := shopNow(w); got != want {
		w.Errorf("the application is\n%s\nwant\n%s", got, want)
	}
}

func TestARollbackGivesEachReleaseItsFilesImagesAndSecrets(t *testing.T) {
	simulateShop(t, func(w *fakecluster.World) {
		states := []string{shopNow(w)}
		for _, v := range []shopVersion{
			{app: "app2", db: "db1", key: "one"},
			{app: "app2", db: "db1", key: "two"},
			{app: "app3", db: "db1", key: "two", more: "  cache: {image: cache, restart: always}"},
			{app: "app4", db: "db1", key: "three"},
		} {
			w.OK(release(w, v))
			w.OK(release(w, v)) // it makes no release
			states = append(states, shopNow(w))
		}
		w.Want(w.Releases(), "1 apply succeeded, .*, 5 apply succeeded")
		migrations := w.StartsOf("shop-migrate.container")
		w.Locked(func() { w.IsDown = true })
		for _, number := range []int{4, 3, 2, 1, 5} {
			w.OK(w.RollBack(deploy.RollbackOptions{To: number}))
			wantShop(w, states[number-1])
		}
		w.Want(w.StartsOf("shop-db.container"), "1")
		w.Want(w.StartsOf("shop-migrate.container"), fmt.Sprint(migrations))
	})
}

func TestARollbackBringsBackAnImageWhoseTagHasMoved(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.FolderName = "shop"
		folder := func(more string) string { return "-- web.container --\n[Container]\nImage=web\n" + more }
		w.Deploy(folder(""))
		w.Push("web", "v2")
		_, err := w.Apply(fakecluster.Files(folder("Label=a=b")), deploy.PlanOptions{Pull: true})
		w.OK(err)
		w.Deploy(folder("")) // the first file, with the second image
		w.Want(w.ImagesOf("web"), ".*web-v2.*")
		w.OK(w.RollBack(deploy.RollbackOptions{To: 1}))
		w.Want(w.ImagesOf("web"), ".*web-v1.*")
	})
}

func TestAFailedReleaseGoesBackAsAWhole(t *testing.T) {
	for name, more := range map[string]string{
		"a new service": "  worker: {image: bad, restart: always}",
		"the program":   "",
	} {
		t.Run(name, func(t *testing.T) {
			simulateShop(t, func(w *fakecluster.World) {
				before := shopNow(w)
				next := shopVersion{app: "app2", db: "db1", key: "two", more: more}
				if more == "" {
					next.app = "bad"
				}
				failure, ok := errors.AsType[*deploy.ReleaseError](release(w, next))
				if !ok || failure.Release.Number != 2 || failure.Back.Like != 1 {
					t.Fatalf("got %+v, want the failure of release 2, which goes back to 1", failure)
				}
				wantShop(w, before)
				w.Want(w.Releases(), "1 apply succeeded, 2 apply failed, 3 failure succeeded")
				w.Want(w.RollBack(deploy.RollbackOptions{}), "release 3 of shop has gone back already.*")
			})
		})
	}
}

func TestThePreviousFileStartsWithThePreviousSecret(t *testing.T) {
	simulateShop(t, func(w *fakecluster.World) {
		first, err := w.Registry.Unit(w.Context(), "shop-web.container")
		w.OK(err)
		w.Locked(func() {
			w.OnStart = func(u *fakecluster.ModelUnit) {
				key, _ := w.Registry.Secret(w.Context(), "shop_key")
				isNew := strings.TrimSpace(string(key)) == "two"
				if u.Hash == first.Hash && isNew {
					t.Errorf("%s starts with its previous file, and the new secret", u.Name)
				}
				w.Broken[u.Machine.ID] = isNew && strings.Contains(u.Name, "web")
			}
		})
		w.Want(release(w, shopVersion{app: "app1", db: "db1", key: "two"}), "rollout of shop-web.* failed.*")
	})
}

func TestAnUpgradedDatabaseDoesNotGoBackUnasked(t *testing.T) {
	simulateShop(t, func(w *fakecluster.World) {
		failure, _ := errors.AsType[*deploy.ReleaseError](release(w, shopVersion{app: "bad", db: "db2", key: "one"}))
		w.Want(failure.Back.Kept, `\[shop-db.container\]`)
		w.Want(w.ImagesOf("shop-db"), ".*db2.*")
		w.Want(w.ImagesOf("shop-web"), "[^2]*app1.*")

		if err := w.RollBack(deploy.RollbackOptions{To: 1}); !errors.Is(err, record.ErrDowngrade) {
			t.Errorf("got %v, want ErrDowngrade", err)
		}
		w.OK(w.RollBack(deploy.RollbackOptions{To: 1, Keep: []string{"shop-db.container"}}))
		w.Want(w.ImagesOf("shop-db"), ".*db2.*")

		plan, err := deploy.NewRollbackPlan(w.Context(), w.Client, "shop", deploy.RollbackOptions{To: 1})
		w.OK(err)
		w.Want(plan.Rollback.Downgrades, `\[shop-db.container\]`)
		plan.Rollback.AcceptDowngrades = true
		w.OK(plan.Apply(w.Limited(), w.Client, deploy.WaitOptions{}))
		w.Want(w.ImagesOf("shop-db"), ".*db1.*")
	})
}

func TestAStoppedUnitStaysStoppedInARollback(t *testing.T) {
	simulateShop(t, func(w *fakecluster.World) {
		w.OK(release(w, shopVersion{app: "app2", db: "db1", key: "one"}))
		w.OK(w.Client.SetDesiredState(w.Context(), "shop-web@2.container", record.Loaded))
		time.Sleep(time.Minute)
		w.OK(w.RollBack(deploy.RollbackOptions{}))
		w.Want(w.Where("shop-web@2.container"), "")
		w.Want(w.Releases(), "1 apply succeeded, 2 apply succeeded, 3 rollback succeeded")
	})
}

func TestARepeatedOrStaleChangeDoesNothing(t *testing.T) {
	simulateShop(t, func(w *fakecluster.World) {
		before := shopNow(w)
		stale := planShop(w, shopVersion{app: "app3", db: "db1", key: "one"})
		w.OK(release(w, shopVersion{app: "app2", db: "db1", key: "one"}))
		back, err := deploy.NewRollbackPlan(w.Context(), w.Client, "shop", deploy.RollbackOptions{})
		w.OK(err)
		w.OK(back.Apply(w.Limited(), w.Client, deploy.WaitOptions{}))
		for _, plan := range []*deploy.Plan{back, stale} {
			if err := plan.Apply(w.Limited(), w.Client, deploy.WaitOptions{}); !errors.Is(err, record.ErrStaleRelease) {
				t.Errorf("got %v, want ErrStaleRelease", err)
			}
		}
		wantShop(w, before)
	})
}

func TestAnOvertakenApplySaysSo(t *testing.T) {
	simulateShop(t, func(w *fakecluster.World) {
		first := make(chan error, 1)
		plan := planShop(w, shopVersion{app: "app2", db: "db1", key: "two"})
		go func() { first <- plan.Apply(w.Limited(), w.Client, deploy.WaitOptions{}) }()
		time.Sleep(6 * time.Second)
		w.OK(release(w, shopVersion{app: "app3", db: "db1", key: "one"}))
		if overtaken, ok := errors.AsType[*deploy.OvertakenError](<-first); !ok || overtaken.By.Number != 3 {
			t.Errorf("got %v, want that release 3 has overtaken it", overtaken)
		}
		w.Want(shopNow(w), `.*one\s*`)
		w.OK(w.RollBack(deploy.RollbackOptions{}))
		w.Want(w.ImagesOf("shop-web"), ".*app1.*")
	})
}

func TestAClientThatDiesChangesAllOrNothing(t *testing.T) {
	next := shopVersion{app: "app2", db: "db1", key: "two"}
	var after string
	simulateShop(t, func(w *fakecluster.World) {
		w.OK(release(w, next))
		after = shopNow(w)
	})
	for last, isWhole := int32(0), false; !isWhole; last += sweep.Pick[int32](5, 1) {
		simulateShop(t, func(w *fakecluster.World) {
			before := shopNow(w)
			plan := planShop(w, next)
			ctx, die := context.WithCancel(w.Limited())
			defer die()
			server, err := api.NewServer(api.ServerConfig{Registry: (*registry.Registry)(w.Registry), Backend: backend.Sources{Images: w}})
			w.OK(err)
			var requests atomic.Int32
			listener := fakecluster.NewPipes(w.Context())
			go http.Serve(listener, http.HandlerFunc(func(out http.ResponseWriter, r *http.Request) {
				if requests.Add(1) > last {
					die()
					return
				}
				server.ServeHTTP(out, r)
			}))
			client, err := api.NewClient(api.ClientConfig{Endpoint: "http://pipe", Dial: listener.Dial})
			w.OK(err)
			defer client.Close()
			isWhole = plan.Apply(ctx, client, deploy.WaitOptions{}) == nil
			time.Sleep(5 * time.Minute)
			if now := shopNow(w); now != before && now != after {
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
			simulateShop(t, func(w *fakecluster.World) {
				w.OK(release(w, shopVersion{app: "app1", db: "db1", key: "one", more: services("old")}))
				next := shopVersion{app: "app2", db: "db1", key: "two", more: services("new")}
				plan := planShop(w, next)
				cache, err := w.Registry.Follow(w.Context(), recordstore.Scope{})
				w.OK(err)
				defer cache.Close()
				applied := make(chan error, 1)
				go func() { applied <- plan.Apply(w.Limited(), w.Client, deploy.WaitOptions{}) }()
				for present := cache.History("shop").Present(); present.Number < 3 || !present.HasReached(stage); present = cache.History("shop").Present() {
					<-cache.Changed()
					cache.TakeChanges()
				}
				if stage == record.ReleaseClearing {
					w.Want(cache.History("shop").Present().State, "clearing")
				}
				for _, id := range []string{"m1", "m2", "m3"} {
					w.PowerOn(id) // it restarts the daemon
				}
				w.OK(<-applied)
				w.Want(w.Releases(), ".*, 3 apply succeeded")
				w.Want(planShop(w, next).Changes, `\[\]`)
			})
		})
	}
}

func TestEachChangeOfAnApplicationIsARelease(t *testing.T) {
	simulateShop(t, func(w *fakecluster.World) {
		before := shopNow(w)
		w.OK(w.Client.SetSecret(w.Context(), "shop_key", []byte("by hand")))
		w.Want(w.StartsOf("shop-web.container"), "1")
		w.OK(w.Client.DestroyUnit(w.Context(), "shop-web@3.container"))
		time.Sleep(time.Minute)
		w.Want(w.Releases(), "1 apply succeeded, 2 secret succeeded, 3 observed succeeded")

		w.OK(w.RollBack(deploy.RollbackOptions{To: 1}))
		wantShop(w, before)
		w.Want(w.StartsOf("shop-web.container"), "2")
	})
}

func TestWhatRunsAtAnUpgradeBecomesTheFirstRelease(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.OK(w.Registry.CreateUnit(w.Context(), "web.service", w.Parse("[Service]\nExecStart=/web\n"), record.Launched))
		w.OK(w.Registry.SetApplication(w.Context(), "web.service", "shop"))
		time.Sleep(time.Minute)
		h, err := w.Registry.History(w.Context(), "shop")
		w.OK(err)
		w.Want(fmt.Sprint(h.Present().Number, " ", h.Present().Cause), "1 observed")
		w.Want(w.CountStarts(), `map\[web.service:1\]`)
	})
}

func TestTheLastTenReleasesStayWithTheirParts(t *testing.T) {
	simulateShop(t, func(w *fakecluster.World) {
		for i := 2; i <= 13; i++ {
			w.OK(release(w, shopVersion{app: "app1", db: "db1", key: fmt.Sprint(i)}))
		}
		time.Sleep(5 * time.Minute)
		w.Want(w.Releases(), "4 apply succeeded, .*, 13 apply succeeded")
		w.Want(fmt.Sprint(w.Count("releases"), w.Count("secret-versions")), "10 10")
		w.OK(w.RollBack(deploy.RollbackOptions{To: 4}))
		w.Want(shopNow(w), `.*\n4\s*`)

		plan, err := deploy.NewDestroyPlan(w.Context(), w.Client, "shop")
		w.OK(err)
		w.OK(plan.Apply(w.Limited(), w.Client, deploy.WaitOptions{}))
		time.Sleep(5 * time.Minute)
		w.Want(fmt.Sprint(w.Count("applications"), w.Count("releases"), w.Count("secret-versions"), w.Count("unit")), "0 0 0 0")
	})
}
