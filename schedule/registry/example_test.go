package registry_test

import (
	"context"
	"fmt"
	"log"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// A user creates a unit, an engine schedules it, and the agent of the machine is notified.
func Example() {
	ctx := context.Background()
	store := memory.New() // in a program: kv/member or kv/client
	defer store.Close()

	agent, err := registry.New(store, registry.Config{}).Follow(ctx, registry.Scope{Machine: "m1"})
	if err != nil {
		log.Fatal(err)
	}
	defer agent.Close()

	reg := registry.New(store, registry.Config{})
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

	for range agent.Changed() {
		agent.TakeChanges()
		if u, ok := agent.Unit("hello.service"); ok {
			fmt.Printf("%s should be %s on %s\n", u.Name, u.DesiredState, u.Machine)
			break
		}
	}
	// Output: hello.service should be launched on m1
}

func ExampleCache_TakeChanges() {
	ctx := context.Background()
	store := memory.New()
	defer store.Close()
	file, err := unit.Parse([]byte("[Service]\nExecStart=/usr/bin/hello\n"))
	if err != nil {
		log.Fatal(err)
	}
	reg := registry.New(store, registry.Config{})
	err = reg.CreateUnit(ctx, "hello.service", file, registry.Launched)
	if err != nil {
		log.Fatal(err)
	}
	cache, err := reg.Follow(ctx, registry.Scope{})
	if err != nil {
		log.Fatal(err)
	}
	defer cache.Close()
	for {
		select {
		case <-ctx.Done():
			return
		case <-cache.Changed():
		}
		for _, name := range cache.TakeChanges().Units {
			if u, ok := cache.Unit(name); ok {
				fmt.Println(name, u.DesiredState)
				return
			}
		}
	}
	// Output: hello.service launched
}
