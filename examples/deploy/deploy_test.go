package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	kvmemory "github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/engine"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/memory"
)

func TestPruneKeepsOtherApplications(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, runner := newCluster(t)
		ok(t, run(t.Context(), client, project(t, "shop", "{web: {image: web}, db: {image: db}}"), options{}))
		ok(t, run(t.Context(), client, project(t, "blog", "{web: {image: blog}}"), options{prune: true}))
		wantRunning(t, runner, "blog-web.container", "shop-db.container", "shop-web.container")

		ok(t, run(t.Context(), client, project(t, "shop", "{web: {image: web}}"), options{prune: true}))
		wantRunning(t, runner, "blog-web.container", "shop-web.container")
	})
}

func TestABadUpdateGoesBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, runner := newCluster(t)
		runner.FailIf(func(u unit.Unit) bool { return u.File.Value("Container", "Image") == "example.com/web:2" })
		ok(t, run(t.Context(), client, project(t, "shop", "{web: {image: example.com/web:1}}"), options{}))

		err := run(t.Context(), client, project(t, "shop", "{web: {image: example.com/web:2}}"), options{})
		if _, isRollout := errors.AsType[*deploy.RolloutError](err); !isRollout {
			t.Fatalf("got %v, want a failed rollout", err)
		}
		time.Sleep(time.Minute) // on the fake clock
		wantRunning(t, runner, "shop-web.container")
	})
}

func TestASiteWithADatabaseGetsItsUpdate(t *testing.T) {
	const services = `
  db:
    image: example.com/db:1
    volumes: [./rows:/var/lib/db]
    x-fleet: {Copies: 2, Failover: 2min, Secrets: password}
  migrate:
    image: example.com/web:%[1]d
    x-fleet: {Once: "yes"}
  web:
    image: example.com/web:%[1]d
    ports: ["8080:80"]
    depends_on: {migrate: {condition: service_completed_successfully}}
    x-fleet: {Host: shop.example.com, HealthCheck: "http://localhost:8080/", AtMostOnce: "yes"}
`
	synctest.Test(t, func(t *testing.T) {
		client, runner := newCluster(t)
		ok(t, client.SetSecret(t.Context(), "password", []byte("hunter2")))
		for version := range 2 {
			ok(t, run(t.Context(), client, project(t, "shop", fmt.Sprintf(services, version)), options{}))
			wantRunning(t, runner, "shop-db.container", "shop-web.container")
		}
	})
}

// newCluster runs the real API, engine and agent in memory until the test ends. It opens no socket, because the
// fake clock stands still while a goroutine waits for one.
func newCluster(t *testing.T) (*api.Client, *memory.Runner) {
	store := kvmemory.New()
	reg := registry.New(store, registry.Config{SecretKey: "a key of 32 bytes for this test."})
	runner := memory.New()
	machine, err := agent.New(agent.Config{Registry: reg, Runner: runner, Machine: registry.Machine{ID: "m1"}})
	ok(t, err)
	scheduler, err := engine.New(engine.Config{Registry: reg, MachineID: "m1"})
	ok(t, err)
	server, err := api.NewServer(api.ServerConfig{Registry: reg})
	ok(t, err)
	client, err := server.Client(api.ClientConfig{})
	ok(t, err)

	var running sync.WaitGroup
	for _, loop := range []func(context.Context) error{machine.Run, scheduler.Run} {
		running.Go(func() {
			if err := loop(t.Context()); err != nil {
				t.Error(err)
			}
		})
	}
	t.Cleanup(func() {
		client.Close()
		running.Wait()
		store.Close()
	})
	<-machine.Joined()
	return client, runner
}

// project returns a new folder with a Compose file.
func project(t *testing.T, name, services string) string {
	dir := t.TempDir()
	ok(t, os.WriteFile(filepath.Join(dir, "compose.yaml"), []byte("name: "+name+"\nservices: "+services), 0o644))
	return dir
}

func wantRunning(t *testing.T, runner *memory.Runner, want ...string) {
	t.Helper()
	if got := runner.Running(); !slices.Equal(got, want) {
		t.Errorf("got the units %v, want %v", got, want)
	}
}

func ok(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
