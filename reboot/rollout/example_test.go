package rollout_test

import (
	"context"
	"fmt"
	"log"
	"sync"
	"time"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/reboot/rollout"
)

// Update a machine from version 7 to version 8. A reboot.Coordinator with the agent as its Source would reboot it.
func Example() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	store := memory.New()
	defer store.Close()

	agent, err := rollout.NewAgent(rollout.Config{
		Store:    store,
		ID:       "m1",
		Image:    &imageInMemory{versions: rollout.Versions{Running: "7"}},
		Settings: func() (rollout.Settings, error) { return rollout.Settings{Server: "https://updates.example"}, nil },
		Healthy:  func(context.Context) error { return nil },
	})
	if err != nil {
		log.Fatal(err)
	}
	var running sync.WaitGroup
	running.Go(func() { agent.Run(ctx) })
	defer running.Wait()
	defer cancel()

	if err := agent.Check(); err != nil {
		log.Fatal(err)
	}
	if err := agent.WaitNeedReboot(ctx); err != nil {
		log.Fatal(err)
	}
	status, _ := agent.Status()
	fmt.Println("the next boot runs version", status.Version)
	// Output: the next boot runs version 8
}

// imageInMemory stands for the disk of a machine, and for a server that has version 8.
type imageInMemory struct {
	mu       sync.Mutex
	versions rollout.Versions // guarded by mu
}

func (im *imageInMemory) Versions(context.Context) (rollout.Versions, error) {
	im.mu.Lock()
	defer im.mu.Unlock()
	return im.versions, nil
}

func (im *imageInMemory) Available(context.Context, string) (string, int64, error) {
	return "8", 0, nil
}

func (im *imageInMemory) Stage(_ context.Context, _, version string, _ func(float64)) error {
	return im.change(func(v *rollout.Versions) { v.Next = version })
}

func (im *imageInMemory) Reject(context.Context) error {
	return im.change(func(v *rollout.Versions) { v.Next = v.Previous })
}

func (im *imageInMemory) Disarm(context.Context) error {
	return im.change(func(v *rollout.Versions) { v.Next, v.Failed = "", "" })
}

func (im *imageInMemory) Bless(context.Context) error {
	return im.change(func(v *rollout.Versions) { v.Trial = false })
}

func (im *imageInMemory) change(f func(*rollout.Versions)) error {
	im.mu.Lock()
	defer im.mu.Unlock()
	f(&im.versions)
	return nil
}
