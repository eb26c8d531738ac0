package agent_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/agent"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
	unitmemory "github.com/strakeproject/strake/unit/memory"
)

// Register a machine, run a unit on it, and shut it down.
func Example() {
	ctx := context.Background()
	store := memory.New() // in production: kv/client or kv/member
	defer store.Close()
	reg := registry.New(store, registry.Config{})

	runner := unitmemory.New() // in production: for example a process.Runner
	a, err := agent.New(agent.Config{
		Registry: reg,
		Runner:   runner,
		Machine:  registry.Machine{ID: "m1"},
		TTL:      2 * time.Second,
	})
	if err != nil {
		log.Fatal(err)
	}
	go func() {
		if err := a.Run(ctx); err != nil {
			log.Print(err)
		}
	}()

	cache, err := reg.Follow(ctx, registry.Scope{States: true})
	if err != nil {
		log.Fatal(err)
	}
	defer cache.Close()
	file, err := unit.Parse([]byte("[Service]\nExecStart=/usr/bin/hello\n"))
	if err != nil {
		log.Fatal(err)
	}
	if err := reg.CreateUnit(ctx, "hello.service", file, registry.Launched); err != nil {
		log.Fatal(err)
	}
	if err := reg.Schedule(ctx, "hello.service", "m1"); err != nil {
		log.Fatal(err)
	}
	for range cache.Changed() {
		cache.TakeChanges()
		if u, ok := cache.Unit("hello.service"); ok && u.ActualState == registry.Launched {
			fmt.Println(u.Name, "is", u.ActualState, "on", u.Machine)
			break
		}
	}
	if err := a.Shutdown(ctx); err != nil {
		log.Fatal(err)
	}
	fmt.Println("machines left:", len(cache.Machines()))
	// Output:
	// hello.service is launched on m1
	// machines left: 0
}
