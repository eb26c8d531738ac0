//go:build linux

package fleet_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"log"
	"net"
	"testing/fstest"
	"time"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/fleet"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit/process"
)

// This fleetd runs its units as child processes, and has its store in memory. Without Runner and Machine
// it runs units and containers with systemd, as this host. Package kv/client connects to a real store.
func Example() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	store := memory.New()
	defer store.Close()
	runner := must(process.Open(ctx, process.Config{}))
	defer runner.Close(ctx)
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	cfg := fleet.Config{Registry: registry.New(store, registry.Config{}), Runner: runner, Machine: registry.Machine{ID: "m1"}, Token: rand.Text()}

	f, err := fleet.Open(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer f.Close()
	go f.Run(ctx, listener)

	<-f.Joined()
	client := must(api.NewClient(api.ClientConfig{Endpoint: "http://" + listener.Addr().String(), Token: cfg.Token}))
	folder := must(deploy.Read(fstest.MapFS{"web.service": {Data: []byte("[Service]\nExecStart=/bin/sleep 600\n")}}))
	plan := must(deploy.NewPlan(ctx, client, folder, deploy.PlanOptions{}))
	fmt.Println(plan.Changes, plan.Apply(ctx, client, deploy.WaitOptions{Grace: time.Second}))
	fmt.Println(must(f.States(ctx))[0].Active)
	// Output:
	// [start web.service] <nil>
	// active
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
