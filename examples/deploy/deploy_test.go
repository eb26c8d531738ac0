package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/schedule/clustertest"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/unit"
)

func TestPruneKeepsOtherApplications(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := clustertest.New(t)
		ok(t, run(t.Context(), cluster.Client, project(t, "shop", "{web: {image: web}, db: {image: db}}"), options{}))
		ok(t, run(t.Context(), cluster.Client, project(t, "blog", "{web: {image: blog}}"), options{prune: true}))
		wantRunning(t, cluster, "blog-web.container", "shop-db.container", "shop-web.container")

		ok(t, run(t.Context(), cluster.Client, project(t, "shop", "{web: {image: web}}"), options{prune: true}))
		wantRunning(t, cluster, "blog-web.container", "shop-web.container")
	})
}

func TestABadUpdateGoesBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := clustertest.New(t)
		cluster.Runner.FailIf(func(u unit.Unit) bool { return u.File.Value("Container", "Image") == "example.com/web:2" })
		ok(t, run(t.Context(), cluster.Client, project(t, "shop", "{web: {image: example.com/web:1}}"), options{}))

		err := run(t.Context(), cluster.Client, project(t, "shop", "{web: {image: example.com/web:2}}"), options{})
		if _, isRollout := errors.AsType[*deploy.RolloutError](err); !isRollout {
			t.Fatalf("got %v, want a failed rollout", err)
		}
		time.Sleep(time.Minute) // on the fake clock
		wantRunning(t, cluster, "shop-web.container")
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
		cluster := clustertest.New(t)
		ok(t, cluster.Client.SetSecret(t.Context(), "password", []byte("hunter2")))
		for version := range 2 {
			ok(t, run(t.Context(), cluster.Client, project(t, "shop", fmt.Sprintf(services, version)), options{}))
			wantRunning(t, cluster, "shop-db.container", "shop-web.container")
		}
	})
}

// project returns a new folder with a Compose file.
func project(t *testing.T, name, services string) string {
	dir := t.TempDir()
	ok(t, os.WriteFile(filepath.Join(dir, "compose.yaml"), []byte("name: "+name+"\nservices: "+services), 0o644))
	return dir
}

func wantRunning(t *testing.T, cluster *clustertest.Cluster, want ...string) {
	t.Helper()
	if got := cluster.Runner.Running(); !slices.Equal(got, want) {
		t.Errorf("got the units %v, want %v", got, want)
	}
}

func ok(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
