package deploy_test

import (
	"context"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/fleet"
	"github.com/strakeproject/strake/schedule/registry"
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
		w := &world{T: t, reg: registry.New(store, registry.Config{SecretKey: secretKey})}
		f, err := fleet.Open(t.Context(), fleet.Config{Registry: w.reg, Runner: runner, Machine: registry.Machine{ID: "m1"}})
		w.ok(err)
		defer f.Close()
		listener := pipes{t.Context(), make(chan net.Conn)}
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
		w.want(u.Options.MachineID+" "+u.Application+" "+u.File.Value("Container", "User"), "m1 shop 7:8")
		w.want(u.File.Values("Container", "Network"), `\[shop_default.network\]`)
		w.ok(run.Close(w.Context()))
		w.want(runner.Running(), `\[shop-db.container\]`)
		volumes, err := w.reg.Volumes(w.Context())
		w.ok(err)
		w.want(len(volumes[0].Users), "1") // the record does not grow with each run
	})
}

func TestARunHasTheFolderAndLeavesTheServiceAlone(t *testing.T) {
	withFleet(t, func(w *world, runner *unitmemory.Runner) {
		w.want(w.up(shopWithTools), "<nil>")
		before := runner.Running()
		next := w.project(strings.Replace(shopWithTools, "app:1", "app:2", 1))
		run, err := deploy.NewRun(w.Context(), w.client, next, "app", deploy.RunOptions{})
		w.ok(err)
		for name, image := range map[string]string{run.Unit: ".*app:2", "shop-app.container": ".*app:1"} {
			u, err := w.reg.Unit(w.Context(), name)
			w.ok(err)
			w.want(u.File.Value("Container", "Image"), image)
		}
		time.Sleep(2 * time.Minute) // the client has gone before its command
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
