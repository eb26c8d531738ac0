package deploy_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/deploy/appdir"
	"github.com/strakeproject/strake/schedule/fleet"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
	unitmemory "github.com/strakeproject/strake/unit/memory"
)

const shopWithTools = `
  db: {image: db, healthcheck: {test: ok}}
  other: {image: other}
  app:
    image: app:1
    restart: always
    entrypoint: [start, "a b"]
    ports: ["8080:80"]
    healthcheck: {test: ok}
    volumes: [./state:/state]
    depends_on: {db: {condition: service_healthy}}
    x-fleet: {Host: shop.example.com, MachineID: m1}`

// withFleet runs a test against one machine with all parts of the daemon.
func withFleet(t *testing.T, test func(w *world, runner *unitmemory.Runner)) {
	synctest.Test(t, func(t *testing.T) {
		store := memory.New()
		defer store.Close()
		runner := unitmemory.New()
		w := &world{T: t, reg: recordstore.New(store, recordstore.Config{SecretKey: secretKey})}
		f, err := fleet.Open(t.Context(), fleet.Config{Registry: (*registry.Registry)(w.reg), Runner: runner, Machine: record.Machine{ID: "m1"}})
		w.ok(err)
		defer f.Close()
		listener := newPipes(t.Context())
		go f.Run(t.Context(), listener)
		<-f.Joined()
		w.client, err = api.NewClient(api.ClientConfig{Endpoint: "http://pipe", Dial: listener.dial})
		w.ok(err)
		defer w.client.Close()
		test(w, runner)
	})
}

func TestARunStartsOnlyWhatItsServiceNeeds(t *testing.T) {
	withFleet(t, func(w *world, runner *unitmemory.Runner) {
		alone, err := deploy.NewRun(w.Context(), w.client, w.project(shopWithTools), "app", deploy.RunOptions{NoDeps: true})
		w.ok(err)
		w.want(runner.Running(), `\[shop-app-run-\w{8}.container\]`)
		ended, cancel := context.WithCancel(w.Context())
		cancel()
		w.ok(alone.Close(ended))

		run, err := deploy.NewRun(w.Context(), w.client, w.project(shopWithTools), "app", deploy.RunOptions{User: "7:8"})
		w.ok(err)
		w.want(runner.Running(), `\[shop-app-run-\w{8}.container shop-db.container\]`)
		u, err := w.reg.Unit(w.Context(), run.Unit)
		w.ok(err)
		w.want([]int{len(u.Options.Ports), len(u.Options.Routes)}, `\[0 0\]`)
		w.want(u.Profile.Volumes, ".*shop.compose/state.*")
		w.want(u.Options.MachineID+" "+string(u.Application)+" "+u.File.Value("Container", "User"), "m1 shop 7:8")
		w.want(u.File.Values("Container", "Network"), `\[shop_default.network\]`)
		w.ok(run.Close(w.Context()))
		w.want(runner.Running(), `\[shop-db.container\]`)
		volumes, err := w.reg.Volumes(w.Context())
		w.ok(err)
		w.want(len(volumes[0].Users), "1") // the record does not grow with each run
		w.want(volumes[0].Users[0].Unit, "shop-app.container")
		if _, binds := volumes[0].Place(); !binds {
			t.Errorf("got %+v after the run, want a record that binds units", volumes[0])
		}
	})
}

func TestAnEndedRunIsNoUserOfAVolume(t *testing.T) {
	simulate(t, func(w *world) {
		const services = "\n  app: {image: app, restart: always, volumes: [./state:/state]}"
		w.want(w.up(services), "<nil>")
		w.runFile(w.project(services), "app", deploy.RunOptions{})
		time.Sleep(ttl)
		volumes, err := w.reg.Volumes(w.Context())
		w.ok(err)
		w.want(volumes[0].Users, `\[{shop-app.container [^{]*}\]`)
	})
}

// runFile returns the file of the container of a Run, and closes the Run.
func (w *world) runFile(f deploy.Folder, service string, o deploy.RunOptions) *unit.File {
	w.Helper()
	run, err := deploy.NewRun(w.Context(), w.client, f, service, o)
	w.ok(err)
	u, err := w.reg.Unit(w.Context(), run.Unit)
	w.ok(err)
	w.ok(run.Close(w.Context()))
	return u.File
}

// deployed returns the file and the desired state of each unit, and the starts of those that are no one-offs.
func (w *world) deployed() (text string) {
	units, err := w.reg.Units(w.Context())
	w.ok(err)
	w.locked(func() {
		for _, u := range units {
			text += fmt.Sprintln(u.Name, u.Hash, u.DesiredState, w.starts[u.Name])
		}
	})
	return text
}

func TestARunUsesTheDeployedVersion(t *testing.T) {
	const text = `
  db: {image: "db:V"}
  migrate: {image: "app:V", labels: [model.RunTime=1s], depends_on: [db]}
  app: {image: "app:V", restart: always, depends_on: {migrate: {condition: service_completed_successfully}}}`
	version := func(v string) string { return strings.ReplaceAll(text, ":V", ":"+v) }
	simulate(t, func(w *world) {
		w.want(w.up(version("1")), "<nil>")
		before := w.deployed()
		image := w.imagesOf("shop-app")
		w.push("docker.io/library/app:1", "v2")
		for _, f := range []deploy.Folder{w.project(version("2")), {Name: "shop"}, {}} {
			images := w.runFile(f, "app", deploy.RunOptions{}).Images()
			w.want(images["docker.io/library/app:1"].ID, image)
		}
		w.want(w.runFile(w.project(version("2")), "app", deploy.RunOptions{Build: true}).Value("Container", "Image"), ".*app:2")
		withTool := w.project(version("2") + "\n  tool: {image: tool, depends_on: [app]}\n  other: {image: tool, depends_on: [tool]}")
		w.want(w.runFile(withTool, "tool", deploy.RunOptions{}).Value("Container", "Image"), ".*tool.*")
		_, err := deploy.NewRun(w.Context(), w.client, withTool, "other", deploy.RunOptions{})
		w.want(err, "other depends on shop-tool.container, which the cluster lacks.*")
		w.want(w.deployed(), before)

		t.Log("a stopped server starts with its deployed file, and a stopped job does not run again")
		_, err = deploy.SetDesiredState(w.Context(), w.client, []string{"shop-db.container", "shop-migrate.container"}, record.Loaded)
		w.ok(err)
		time.Sleep(10 * time.Second)
		w.runFile(deploy.Folder{}, "app", deploy.RunOptions{NoDeps: true})
		w.want(w.where("shop-db.container"), "")
		w.runFile(w.project(version("2")), "app", deploy.RunOptions{})
		w.want(w.imagesOf("shop-db"), ".*db:1.*")
		w.want(w.deployed(), `.*shop-db.container \w+ launched 2\nshop-migrate.container \w+ loaded 1\n`)
	})
}

func TestARunBuildsOnlyWhenAskedAndKeepsTheSecrets(t *testing.T) {
	inWorkshop(t, func(w *workshop) {
		w.configure = func(c *agent.Config) {
			c.Machine.Facts["arch"] = "amd64"
			c.SecretsDir = t.TempDir()
		}
		for _, id := range []string{"m1", "m2", "m3"} {
			w.powerOn(id)
		}
		time.Sleep(3 * time.Second)
		const text = "secrets: {key: {file: key}}\nservices:\n  web: {build: app, secrets: [key]}"
		w.write("compose.yaml", text, "app/Dockerfile", "FROM a", "key", "old")
		plan, err := w.plan(plain)
		w.ok(err)
		w.ok(plan.Apply(w.Context(), w.client, deploy.WaitOptions{}))
		before := w.deployed()
		image := fmt.Sprint(w.stored("shop-web.container").Images())

		w.write("compose.yaml", text+"\n  tool: {build: app}", "app/a.src", "1", "key", "new")
		dir, err := appdir.Read(w.Context(), w.dir, appdir.Options{})
		w.ok(err)
		w.builds = nil
		if got := fmt.Sprint(w.runFile(dir.Folder, "web", deploy.RunOptions{}).Images()); got != image || w.builds != nil {
			t.Errorf("got the images %s after the builds %v, want %s", got, w.builds, image)
		}
		_, err = deploy.NewRun(w.Context(), w.client, dir.Folder, "tool", deploy.RunOptions{})
		w.want(err, ".*no deployed image of tool.*add --build")
		if got := fmt.Sprint(w.runFile(dir.Folder, "web", deploy.RunOptions{Build: true}).Images()); got == image {
			t.Errorf("with Build, got the deployed images %s", got)
		}
		w.want(w.deployed(), before)
		secret, err := w.reg.Secret(w.Context(), "shop_key")
		w.ok(err)
		w.want(string(secret), "old")
	})
}

func TestARunGuessesNoProject(t *testing.T) {
	simulate(t, func(w *world) {
		w.wantProject("services: {web: {image: web}}", "--name=prod", "[] [start prod-web.container]")
		w.wantProject("services: {web: {image: web}}", "--name=test", "[] [start test-web.container]")
		_, err := deploy.NewRun(w.Context(), w.client, deploy.Folder{}, "web", deploy.RunOptions{})
		w.want(err, "the projects prod and test have the service web: add --name")
		if _, err := deploy.NewRun(w.Context(), w.client, deploy.Folder{Name: "prdo"}, "web", deploy.RunOptions{}); !errors.Is(err, deploy.ErrNotDeployed) {
			t.Errorf("got %v for a misspelt project, want ErrNotDeployed", err)
		}
	})
}

func TestARunWithoutItsClientGoes(t *testing.T) {
	withFleet(t, func(w *world, runner *unitmemory.Runner) {
		w.want(w.up(shopWithTools), "<nil>")
		before := runner.Running()
		_, err := deploy.NewRun(w.Context(), w.client, deploy.Folder{Name: "shop"}, "app", deploy.RunOptions{})
		w.ok(err)
		time.Sleep(2 * time.Minute)
		if got := runner.Running(); !slices.Equal(got, before) {
			t.Errorf("got the units %v, want %v", got, before)
		}
	})
}

func TestABadRunChangesNothing(t *testing.T) {
	withFleet(t, func(w *world, runner *unitmemory.Runner) {
		_, err := deploy.NewRun(w.Context(), w.client, w.project(shopWithTools), "ap", deploy.RunOptions{})
		w.want(err, `the project has no service "ap"; it has \[app db other\]`)
		_, err = deploy.NewRun(w.Context(), w.client, w.project(shopWithTools), "app", deploy.RunOptions{User: "a\nb=%h"})
		w.want(err, "the user .* is not NAME or NAME:GROUP")
		w.want(runner.Running(), `\[\]`)
	})
}
