//go:build linux

package host_test

import (
	"context"
	"fmt"
	"log"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/reboot/host"
)

// With StrategyOff, a machine only releases the slot of its last reboot. Without this line of the
// Config, Run keeps running, and reboots the machine after each update.
func Example() {
	ctx, store := context.Background(), memory.New()
	defer store.Close()
	semaphore, err := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: store, Group: "web"})
	if err != nil {
		log.Fatal(err)
	}
	if err := semaphore.Lock(ctx, "web1"); err != nil {
		log.Fatal(err)
	}
	fmt.Println("web2 gets a slot:", semaphore.Lock(ctx, "web2") == nil)

	err = host.Run(ctx, host.Config{
		Store: store, MachineID: "web1", Group: "web",
		Strategy: reboot.StrategyOff,
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("web2 gets a slot:", semaphore.Lock(ctx, "web2") == nil)
	// Output:
	// web2 gets a slot: false
	// web2 gets a slot: true
}
