package tree_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/tree"
)

func TestTheEndOfALargeLeaseHasAllItsEvents(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	store, err := tree.NewLocal()
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	lease, err := store.Grant(ctx, time.Hour)
	const keys = 20
	value := func(i int) string { return strings.Repeat(string(rune('a'+i)), 1<<20) }
	for i := 0; i < keys && err == nil; i++ {
		_, err = store.Set(ctx, fmt.Sprintf("/big/%02d", i), value(i), kv.SetOptions{Lease: lease.ID})
	}
	if err != nil {
		t.Fatal(err)
	}
	watch, err := store.Watch(ctx, "/big", kv.WatchOptions{Recursive: true})
	if err == nil {
		err = store.Revoke(ctx, lease.ID)
	}
	if err != nil {
		t.Fatal(err)
	}
	i := 0
	for ev, err := range watch.Events {
		if err != nil || ev.Index != watch.Index+uint64(i)+1 || ev.PrevNode == nil || ev.PrevNode.Value != value(i) {
			t.Fatalf("event %d has the index %d and the error %v, want index %d and the former value", i, ev.Index, err, watch.Index+uint64(i)+1)
		}
		if i++; i == keys {
			break
		}
	}
}
