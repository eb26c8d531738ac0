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
	"github.com/strakeproject/strake/schedule/internal/testing/fakecluster"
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
func withFleet(t *testing.T, test func(w *fakecluster.World, runner *unitmemory.Runner)) {
	synctest.Test(t, func(t *testing.T) {
		store := memory.New()
		defer store.Close()
		runner := unitmemory.New()
		w := &fakecluster.World{T: t, Registry: recordstore.New(store, recordstore.Config{SecretKey: fakecluster.SecretKey})}
		f, err := fleet.Open(t.Context(), fleet.Config{Registry: (*registry.Registry)(w.Registry), Runner: runner, Machine: record.Machine{ID: "m1"}})
		w.OK(err)
		defer f.Close()
		listener := fakecluster.NewPipes(t.Context())
		go f.Run(t.Context(), listener)
		<-f.Joined()
		w.Client, err = api.NewClient(api.ClientConfig{Endpoint: "http://pipe", Dial: listener.Dial})
		w.OK(err)
		defer w.Client.Close()
		test(w, runner)
	})
}

func TestARunStartsOnlyWhatItsServiceNeeds(t *testing.T) {
	withFleet(t, func(w *fakecluster.World, runner *unitmemory.Runner) {
		alone, err := deploy.NewRun(w.Context(), w.Client, w.Project(shopWithTools), "app", deploy.RunOptions{NoDeps: true})
		w.OK(err)
		w.Want(runner.Running(), `\[shop-app-run-\w{8}.container\]`)
		ended, cancel := context.WithCancel(w.Context())
		cancel()
		w.OK(alone.Close(ended))

		run, err := deploy.NewRun(w.Context(), w.Client, w.Project(shopWithTools), "app", deploy.RunOptions{User: "7:8"})
		w.OK(err)
		w.Want(runner.Running(), `\[shop-app-run-\w{8}.container shop-db.container\]`)
		u, err := w.Registry.Unit(w.Context(), run.Unit)
		w.OK(err)
		w.Want([]int{len(u.Options.Ports), len(u.Options.Routes)}, `\[0 0\]`)
		w.Want(u.Profile.Volumes, ".*shop.compose/state.*")
		w.Want(u.Options.MachineID+" "+string(u.Application)+" "+u.File.Value("Container", "User"), "m1 shop 7:8")
		w.Want(u.File.Values("Container", "Network"), `\[shop_default.network\]`)
		w.OK(run.Close(w.Context()))
		w.Want(runner.Running(), `\[shop-db.container\]`)
		volumes, err := w.Registry.Volumes(w.Context())
		w.OK(err)
		w.Want(len(volumes[0].Users), "1") // the record does not grow with each run
		w.Want(volumes[0].Users[0].Unit, "shop-app.container")
		if _, binds := volumes[0].Place(); !binds {
			t.Errorf("got %+v after the run, want a record that binds units", volumes[0])
		}
	})
}

func TestAnEndedRunIsNoUserOfAVolume(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		const services = "\n  app: {image: app, restart: always, volumes: [./state:/state]}"
		w.Want(w.Up(services), "<nil>")
		runFile(w, w.Project(services), "app", deploy.RunOptions{})
		time.Sleep(fakecluster.TTL)
		volumes, err := w.Registry.Volumes(w.Context())
		w.OK(err)
		w.Want(volumes[0].Users, `\[{shop-app.container [^{]*}\]`)
	})
}

// runFile returns the file of the container of a Run, and closes the Run.
func runFile(w *fakecluster.World, f deploy.Folder, service string, o deploy.RunOptions) *unit.File {
	w.Helper()
	run, err := deploy.NewRun(w.Context(), w.Client, f, service, o)
	w.OK(err)
	u, err := w.Registry.Unit(w.Context(), run.Unit)
	w.OK(err)
	w.OK(run.Close(w.Context()))
	return u.File
}

// deployed returns the file and the desired state of each unit, and the starts of those that are no one-offs.
func deployed(w *fakecluster.World) (text string) {
	units, err := w.Registry.Units(w.Context())
	w.OK(err)
	w.Locked(func() {
		for _, u := range units {
			text += fmt.Sprintln(u.Name, u.Hash, u.DesiredState, w.Starts[u.Name])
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
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.Want(w.Up(version("1")), "<nil>")
		before := deployed(w)
		image := w.ImagesOf("shop-app")
		w.Push("docker.io/library/app:1", "v2")
		for _, f := range []deploy.Folder{w.Project(version("2")), {Name: "shop"}, {}} {
			images := runFile(w, f, "app", deploy.RunOptions{}).Images()
			w.Want(images["docker.io/library/app:1"].ID, image)
		}
		w.Want(runFile(w, w.Project(version("2")), "app", deploy.RunOptions{Build: true}).Value("Container", "Image"), ".*app:2")
		withTool := w.Project(version("2") + "\n  tool: {image: tool, depends_on: [app]}\n  other: {image: tool, depends_on: [tool]}")
		w.Want(runFile(w, withTool, "tool", deploy.RunOptions{}).Value("Container", "Image"), ".*tool.*")
		_, err := deploy.NewRun(w.Context(), w.Client, withTool, "other", deploy.RunOptions{})
		w.Want(err, "other depends on shop-tool.container, which the cluster lacks.*")
		w.Want(deployed(w), before)

		t.Log("a stopped server starts with its deployed file, and a stopped job does not run again")
		_, err = deploy.SetDesiredState(w.Context(), w.Client, []string{"shop-db.container", "shop-migrate.container"}, record.Loaded)
		w.OK(err)
		time.Sleep(10 * time.Second)
		runFile(w, deploy.Folder{}, "app", deploy.RunOptions{NoDeps: true})
		w.Want(w.Where("shop-db.container"), "")
		runFile(w, w.Project(version("2")), "app", deploy.RunOptions{})
		w.Want(w.ImagesOf("shop-db"), ".*db:1.*")
		w.Want(deployed(w), `.*shop-db.container \w+ launched 2\nshop-migrate.container \w+ loaded 1\n`)
	})
}

func TestARunBuildsOnlyWhenAskedAndKeepsTheSecrets(t *testing.T) {
	inWorkshop(t, func(w *workshop) {
		w.Configure = func(c *agent.Config) {
			c.Machine.Facts["arch"] = "amd64"
			c.SecretsDir = t.TempDir()
		}
		for _, id := range []string{"m1", "m2", "m3"} {
			w.PowerOn(id)
		}
		time.Sleep(3 * time.Second)
		const text = "secrets: {key: {file: key}}\nservices:\n  web: {build: app, secrets: [key]}"
		w.write("compose.yaml", text, "app/Dockerfile", "FROM a", "key", "old")
		plan, err := w.plan(plain)
		w.OK(err)
		w.OK(plan.Apply(w.Context(), w.Client, deploy.WaitOptions{}))
		before := deployed(w.World)
		image := fmt.Sprint(w.stored("shop-web.container").Images())

		w.write("compose.yaml", text+"\n  tool: {build: app}", "app/a.src", "1", "key", "new")
		dir, err := appdir.Read(w.Context(), w.dir, appdir.Options{})
		w.OK(err)
		w.builds = nil
		if got := fmt.Sprint(runFile(w.World, dir.Folder, "web", deploy.RunOptions{}).Images()); got != image || w.builds != nil {
			t.Errorf("got the images %s after the builds %v, want %s", got, w.builds, image)
		}
		_, err = deploy.NewRun(w.Context(), w.Client, dir.Folder, "tool", deploy.RunOptions{})
		w.Want(err, ".*no deployed image of tool.*add --build")
		if got := fmt.Sprint(runFile(w.World, dir.Folder, "web", deploy.RunOptions{Build: true}).Images()); got == image {
			t.Errorf("with Build, got the deployed images %s", got)
		}
		w.Want(deployed(w.World), before)
		secret, err := w.Registry.Secret(w.Context(), "shop_key")
		w.OK(err)
		w.Want(string(secret), "old")
	})
}

func TestARunGuessesNoProject(t *testing.T) {
	fakecluster.Run(t, func(w *fakecluster.World) {
		w.WantProject("services: {web: {image: web}}", "--name=prod", "[] [start prod-web.container]")
		w.WantProject("services: {web: {image: web}}", "--name=test", "[] [start test-web.container]")
		_, err := deploy.NewRun(w.Context(), w.Client, deploy.Folder{}, "web", deploy.RunOptions{})
		w.Want(err, "the projects prod and test have the service web: add --name")
		if _, err := deploy.NewRun(w.Context(), w.Client, deploy.Folder{Name: "prdo"}, "web", deploy.RunOptions{}); !errors.Is(err, deploy.ErrNotDeployed) {
			t.Errorf("got %v for a misspelt project, want ErrNotDeployed", err)
		}
	})
}

func TestARunWithoutItsClientGoes(t *testing.T) {
	withFleet(t, func(w *fakecluster.World, runner *unitmemory.Runner) {
		w.Want(w.Up(shopWithTools), "<nil>")
		before := runner.Running()
		_, err := deploy.NewRun(w.Context(), w.Client, deploy.Folder{Name: "shop"}, "app", deploy.RunOptions{})
		w.OK(err)
		time.Sleep(2 * time.Minute)
		if got := runner.Running(); !slices.Equal(got, before) {
			t.Errorf("got the units %v, want %v", got, before)
		}
	})
}

func TestABadRunChangesNothing(t *testing.T) {
	withFleet(t, func(w *fakecluster.World, runner *unitmemory.Runner) {
		_, err := deploy.NewRun(w.Context(), w.Client, w.Project(shopWithTools), "ap", deploy.RunOptions{})
		w.Want(err, `the project has no service "ap"; it has \[app db other\]`)
		_, err = deploy.NewRun(w.Context(), w.Client, w.Project(shopWithTools), "app", deploy.RunOptions{User: "a\nb=%h"})
		w.Want(err, "the user .* is not NAME or NAME:GROUP")
		w.Want(runner.Running(), `\[\]`)
	})
}
