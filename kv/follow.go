package kv

import (
	"context"
	"errors"
	"iter"
	"time"
)

// retryInterval is the time between two attempts to reach the store.
const retryInterval = time.Second

// Follow yields the node of key with all nodes below it, and yields it again after
// each change, until ctx ends. While the key does not exist, Follow yields a Node without
// value and children, so it can start before the key is created.
//
//	for dir, err := range kv.Follow(ctx, store, "/services/web") {
//		if err != nil {
//			log.Print(err)
//			continue // or return, to give up
//		}
//		use(dir.Nodes)
//	}
//
// The nodes include names that begin with an underscore, see [Hidden].
//
// After an error Follow waits a second and reads the key again. If it has missed changes
// because the history was cleared, it yields no error and reads the key again immediately.
//
// Follow never yields an older state after a newer one. If the key changes several times
// in quick succession, Follow may skip the states in between, but it always yields the
// last one. It may yield a state twice. A refresh of a TTL does not count as a change.
func Follow(ctx context.Context, store Store, key string) iter.Seq2[Node, error] {
	return func(yield func(Node, error) bool) {
		var seen uint64 // index of the latest state or change
		for ctx.Err() == nil {
			ev, err := readState(ctx, store, key, seen)
			if err == nil {
				if !yield(ev.Node, nil) {
					return
				}
				seen, err = waitForChange(ctx, store, key, ev.Index)
			}
			if err == nil || ctx.Err() != nil || errors.Is(err, ErrHistoryCleared) {
				continue
			}
			if !yield(Node{}, err) || sleep(ctx, retryInterval) != nil {
				return
			}
		}
	}
}

// readState reads a key as of the given store index or later. A missing key gives an empty node.
func readState(ctx context.Context, store Store, key string, index uint64) (Event, error) {
	var ev Event
	var err error
	// Try a cheap local read first. If the member lags behind index, repeat it as a quorum read.
	for _, quorum := range []bool{false, true} {
		ev, err = store.Get(ctx, key, GetOptions{Recursive: true, Sorted: true, Hidden: true, Quorum: quorum})
		if missing, ok := errors.AsType[*Error](err); ok && missing.Code == CodeKeyNotFound {
			ev, err = Event{Node: Node{Key: Clean(key)}, Index: missing.Index}, nil
		}
		if err != nil || ev.Index >= index {
			break
		}
	}
	return ev, err
}

// waitForChange waits for the first change at or below key after the given index, and
// returns the index of the change.
func waitForChange(ctx context.Context, store Store, key string, after uint64) (uint64, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w, err := store.Watch(ctx, key, WatchOptions{Recursive: true, Hidden: true, From: after + 1})
	if err != nil {
		return after, err
	}
	for ev, err := range w.Events {
		return max(ev.Index, after), err
	}
	return after, nil
}

// sleep waits for d, or returns the context's error if ctx ends first.
func sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
