package memory_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
)

// Test code that uses a kv.Store without a cluster.
func Example() {
	ctx := context.Background()
	store := memory.New()
	defer store.Close()

	watch, err := store.Watch(ctx, "/config", kv.WatchOptions{Recursive: true})
	if err != nil {
		log.Fatal(err)
	}
	_, err = store.Set(ctx, "/config/color", "red", kv.SetOptions{})
	if err != nil {
		log.Fatal(err)
	}
	_, err = store.CompareAndSwap(ctx, "/config/color", "blue", kv.Condition{PrevValue: "green"}, kv.UpdateOptions{})
	fmt.Println(errors.Is(err, kv.ErrCompareFailed), err)

	for ev, err := range watch.Events {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(ev.Action, ev.Node.Key, ev.Node.Value)
		break
	}
	// Output:
	// true 101: Compare failed ([green != red]) [1]
	// set /config/color red
}
