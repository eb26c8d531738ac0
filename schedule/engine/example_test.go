package engine_test

import (
	"context"
	"fmt"
	"time"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/engine"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// An engine schedules one unit to one machine.
func Example() {
	store := memory.New() // kv/member or kv/client in a program
	defer store.Close()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	reg := registry.New(store, registry.Config{})

	e, err := engine.New(engine.Config{Registry: reg, MachineID: "m1"})
	if err != nil {
		fmt.Println(err)
		return
	}
	ended := make(chan error)
	go func() { ended <- e.Run(ctx) }()

	cache, err := reg.Follow(ctx, registry.Scope{})
	if err != nil {
		fmt.Println(err)
		return
	}
	if _, err := reg.Join(ctx, registry.Machine{ID: "m1"}, "first", time.Minute); err != nil {
		fmt.Println(err)
	}
	file, err := unit.Parse([]byte("[Service]\nExecStart=/bin/sleep 60\n"))
	if err != nil {
		fmt.Println(err)
		return
	}
	if err := reg.CreateUnit(ctx, "hello.service", file, registry.Launched); err != nil {
		fmt.Println(err)
	}
	for range cache.Changed() {
		cache.TakeChanges()
		if u, ok := cache.Unit("hello.service"); ok && u.Machine != "" {
			fmt.Println(u.Name, "is scheduled to", u.Machine)
			break
		}
	}
	cache.Close()

	cancel()
	fmt.Println("engine ended:", <-ended)
	// Output:
	// hello.service is scheduled to m1
	// engine ended: <nil>
}
