package kv_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"sync"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
)

// Run a job on one machine at a time.
func ExampleLock() {
	store := memory.New()
	defer store.Close()
	ctx := context.Background()

	var machines sync.WaitGroup
	for range 2 {
		machines.Go(func() {
			err := kv.Lock(ctx, store, "/locks/backup", kv.LockOptions{Owner: "node1"}, func(context.Context, uint64) error {
				fmt.Println("backup begins")
				time.Sleep(10 * time.Millisecond)
				fmt.Println("backup ends")
				return nil
			})
			if err != nil {
				log.Print(err)
			}
		})
	}
	machines.Wait()
	// Output:
	// backup begins
	// backup ends
	// backup begins
	// backup ends
}

// Elect a leader. When it resigns, another machine takes over.
func ExampleLead() {
	store := memory.New()
	defer store.Close()
	ctx := context.Background()

	var machines sync.WaitGroup
	for range 3 {
		machines.Go(func() {
			err := kv.Lead(ctx, store, "/leader", kv.LockOptions{Owner: "node1"}, func(ctx context.Context, term uint64) error {
				fmt.Println("a leader begins")
				// Work here, and stop when ctx ends: another machine may then be the leader.
				fmt.Println("it resigns")
				return nil
			})
			if err != nil {
				log.Print(err)
			}
		})
	}
	machines.Wait()
	// Output:
	// a leader begins
	// it resigns
	// a leader begins
	// it resigns
	// a leader begins
	// it resigns
}

// Register the instances of a service, and follow the list of them.
func Example_serviceRegistration() {
	store := memory.New()
	defer store.Close()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()

	var instance sync.WaitGroup
	instance.Go(func() {
		if err := kv.Register(ctx, store, "/services/web/1", "10.0.0.1:80", kv.RegisterOptions{}); err != nil {
			log.Print(err)
		}
	})
	running := false
	for services, err := range kv.Follow(context.Background(), store, "/services/web") {
		if err != nil {
			log.Fatal(err)
		}
		for _, n := range services.Nodes {
			fmt.Println("instance at", n.Value)
			running = true
			stop()
		}
		if running && len(services.Nodes) == 0 {
			fmt.Println("no instance")
			break
		}
	}
	instance.Wait()
	// Output:
	// instance at 10.0.0.1:80
	// no instance
}

// dequeue removes the first item of a queue and returns its value. It waits while the
// queue is empty. Two callers never get the same item.
func dequeue(ctx context.Context, store kv.Store, queue string) (string, error) {
	for items, err := range kv.Follow(ctx, store, queue) {
		if err != nil {
			return "", err
		}
		for _, item := range items.Nodes {
			_, err := store.CompareAndDelete(ctx, item.Key, kv.Condition{PrevIndex: item.ModifiedIndex})
			if err == nil {
				return item.Value, nil
			}
			if !errors.Is(err, kv.ErrKeyNotFound) { // ErrKeyNotFound: another caller has taken the item
				return "", err
			}
		}
	}
	return "", ctx.Err()
}

// Distribute work with a queue: the store numbers the keys in order.
func Example_queue() {
	store := memory.New()
	defer store.Close()
	ctx := context.Background()

	var worker sync.WaitGroup
	worker.Go(func() {
		for range 3 {
			item, err := dequeue(ctx, store, "/queue")
			fmt.Println(item, err)
		}
	})
	for _, item := range []string{"first", "second", "third"} {
		if _, err := store.CreateInOrder(ctx, "/queue", item, kv.CreateOptions{}); err != nil {
			log.Fatal(err)
		}
	}
	worker.Wait()
	// Output:
	// first <nil>
	// second <nil>
	// third <nil>
}

// Follow a setting: its value now, and again after each change.
func ExampleFollow() {
	store := memory.New()
	defer store.Close()
	ctx := context.Background()
	set := func(value string) {
		if _, err := store.Set(ctx, "/config/log-level", value, kv.SetOptions{}); err != nil {
			log.Fatal(err)
		}
	}

	set("info")
	for level, err := range kv.Follow(ctx, store, "/config/log-level") {
		if err != nil {
			log.Print(err) // Follow retries
			continue
		}
		fmt.Println("log level is", level.Value)
		if level.Value == "debug" {
			break
		}
		set("debug")
	}
	// Output:
	// log level is info
	// log level is debug
}

// Follow a directory: the list of all instances of a service, after each change.
func ExampleFollow_directory() {
	store := memory.New()
	defer store.Close()
	ctx := context.Background()

	waiting := []string{"10.0.0.1:80", "10.0.0.2:80"}
	for services, err := range kv.Follow(ctx, store, "/services/web") {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(len(services.Nodes), "instances")
		for _, n := range services.Nodes {
			fmt.Println(" ", n.Value)
		}
		if len(waiting) == 0 {
			break
		}
		if _, err := store.CreateInOrder(ctx, "/services/web", waiting[0], kv.CreateOptions{}); err != nil {
			log.Fatal(err)
		}
		waiting = waiting[1:]
	}
	// Output:
	// 0 instances
	// 1 instances
	//   10.0.0.1:80
	// 2 instances
	//   10.0.0.1:80
	//   10.0.0.2:80
}

func Example() {
	ctx := context.Background()
	store := memory.New()
	defer store.Close()
	_, err := store.Set(ctx, "/config/color", "red", kv.SetOptions{TTL: time.Hour})
	if err != nil {
		log.Fatal(err)
	}
	_, err = store.CompareAndSwap(ctx, "/config/color", "blue", kv.Condition{PrevValue: "red"}, kv.UpdateOptions{})
	if err != nil {
		log.Fatal(err)
	}
	for color, err := range kv.Follow(ctx, store, "/config/color") {
		fmt.Println(color.Value, err)
		break
	}
	// Output: blue <nil>
}

// Tell a refusal of the store by its error.
func ExampleError() {
	store := memory.New()
	defer store.Close()
	ctx := context.Background()

	_, err := store.Get(ctx, "/names/web", kv.GetOptions{})
	fmt.Println("free:", errors.Is(err, kv.ErrKeyNotFound))
	for _, owner := range []string{"node1", "node2"} {
		_, err := store.Create(ctx, "/names/web", owner, kv.CreateOptions{})
		fmt.Println(owner, "is too late:", errors.Is(err, kv.ErrKeyExists))
	}
	// Output:
	// free: true
	// node1 is too late: false
	// node2 is too late: true
}

// Stop the work when the lock is lost. Here the holder sees its key removed, as by an operator.
func ExampleLock_lost() {
	store := memory.New()
	defer store.Close()

	opts := kv.LockOptions{Owner: "node1", TTL: 2 * time.Second}
	err := kv.Lock(context.Background(), store, "/locks/backup", opts, func(ctx context.Context, _ uint64) error {
		if _, err := store.Delete(ctx, "/locks/backup", kv.DeleteOptions{}); err != nil {
			return err
		}
		<-ctx.Done()
		return ctx.Err()
	})
	fmt.Println("lost:", errors.Is(err, kv.ErrLockLost))
	// Output: lost: true
}
