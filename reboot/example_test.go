package reboot_test

import (
	"context"
	"fmt"
	"log"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/reboot"
)

// Two machines share one slot: the second one waits.
func Example() {
	ctx := context.Background()
	store := memory.New()
	defer store.Close()
	sem, err := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: store})
	if err != nil {
		log.Fatal(err)
	}

	fmt.Println("node1:", sem.Lock(ctx, "node1"))
	fmt.Println("node2:", sem.Lock(ctx, "node2"))

	locked := make(chan error)
	go func() { locked <- sem.LockWait(ctx, "node2") }()
	fmt.Println("node1 is back:", sem.Unlock(ctx, "node1"))
	fmt.Println("node2:", <-locked)

	state, err := sem.Status(ctx)
	fmt.Println(state.Holders, err)
	// Output:
	// node1: <nil>
	// node2: semaphore is at 0
	// node1 is back: <nil>
	// node2: <nil>
	// [node2] <nil>
}

// demoMachine needs a reboot, and prints instead of rebooting.
type demoMachine struct{ down context.CancelFunc }

func (demoMachine) WaitNeedReboot(context.Context) error { return nil }

func (m demoMachine) Reboot(context.Context) error {
	fmt.Println("going down")
	m.down()
	return nil
}

// Reboot one machine.
func ExampleCoordinator() {
	ctx, down := context.WithCancel(context.Background())
	store := memory.New()
	defer store.Close()
	sem, err := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: store, Group: "web"})
	if err != nil {
		log.Fatal(err)
	}
	machine := demoMachine{down: down}
	coordinator, err := reboot.NewCoordinator(reboot.CoordinatorConfig{
		Semaphore: sem,
		Source:    machine,
		Rebooter:  machine,
		Holder:    "node1",
		Drain:     func(context.Context) error { fmt.Println("moving the work away"); return nil },
		Notify:    func(p reboot.Phase) { fmt.Println(p) },
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(coordinator.Run(ctx))
	// Output:
	// starting
	// running
	// waiting for the window
	// waiting for a slot
	// draining
	// moving the work away
	// rebooting
	// going down
	// context canceled
}

func ExampleSemaphore_LockWait() {
	ctx, machineID := context.Background(), "node1"
	store := memory.New()
	defer store.Close()
	semaphore, err := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: store})
	if err != nil {
		log.Fatal(err)
	}
	if err := semaphore.LockWait(ctx, machineID); err != nil {
		log.Fatal(err)
	}
	fmt.Println("node2:", semaphore.Lock(ctx, "node2"))
	err = semaphore.Unlock(ctx, machineID)
	fmt.Println("node1 is back:", err)
	// Output:
	// node2: semaphore is at 0
	// node1 is back: <nil>
}
