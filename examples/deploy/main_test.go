//go:build linux

package main

import (
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"time"

	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/fleet"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit/process"
)

// The program deploys to the fleetd of docs/embedding.md, which has child processes here in place of systemd.
func Example() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	dir := must(os.MkdirTemp("", "deploy"))
	defer os.RemoveAll(dir)
	etcd := must(net.Listen("tcp", "127.0.0.1:0"))
	go httpapi.Serve(ctx, httpapi.Config{Store: memory.New()}, etcd)
	runner := must(process.Open(ctx, process.Config{}))
	defer runner.Close(ctx)
	cfg := fleet.Config{Runner: runner, Machine: registry.Machine{ID: "m1"}}
	endpoint, socket := "http://"+etcd.Addr().String(), dir+"/fleet.sock"

	store := must(client.New(client.Config{Endpoints: []string{endpoint}}))
	cfg.Registry = registry.New(store, registry.Config{})
	f := must(fleet.Open(ctx, cfg))
	defer f.Close()
	go func() {
		if err := f.Run(ctx, must(fleet.ListenSocket(socket))); err != nil {
			log.Fatal(err)
		}
	}()
	<-f.Joined() // fleetctl works now

	must(0, os.Setenv("FLEETCTL_ENDPOINT", "unix://"+socket))
	must(0, os.Chdir("testdata"))
	os.Args = []string{"deploy"}
	main()
	must(0, os.Chdir(".."))
	fmt.Println(must(f.States(ctx))[0].Active)
	// Output:
	// changes: [start web.service] warnings: [] []
	// active
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
