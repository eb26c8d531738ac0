package storetest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/strakeproject/strake/kv"
)

// Model holds a store to the model that package kv documents. It uses the real clock, and only keys below /model.
// The reference is an empty store that passes Run.
func Model(t *testing.T, s, reference kv.Store) {
	for name, test := range map[string]func(*testing.T, kv.Store, string){
		"RandomWrites":  func(t *testing.T, s kv.Store, dir string) { testRandomWrites(t, s, reference, dir) },
		"Bytes":         testBytes,
		"FollowAllKeys": testFollowAllKeys,
		"TTL":           testTTL,
		"PastEvents":    testPastEvents,
		"InOrder":       testInOrder,
		"Lock":          testLock,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, s, "/model/"+name)
		})
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func limited(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func describeNode(n *kv.Node) string {
	if n == nil {
		return "none"
	}
	text := fmt.Sprintf("%s=%q dir=%t", n.Key, n.Value, n.Dir)
	for _, child := range n.Nodes {
		text += " (" + describeNode(&child) + ")"
	}
	return text
}

func describeResult(ev kv.Event, err error) string {
	if e, ok := errors.AsType[*kv.Error](err); ok {
		return e.Code.Message()
	}
	return fmt.Sprint(ev.Action, " ", describeNode(&ev.Node), " after ", describeNode(ev.PrevNode), err)
}

func testRandomWrites(t *testing.T, s, reference kv.Store, dir string) {
	ctx, rng := limited(t), rand.New(rand.NewPCG(1, 2))
	for _, store := range []kv.Store{s, reference} {
		mustSet(t, store, dir+"/stays", "")
	}
	var last uint64
	for range 400 {
		key := dir
		for range 1 + rng.IntN(3) {
			key += "/" + []string{"a", "a-b", "_c"}[rng.IntN(3)]
		}
		kind := rng.IntN(opGet + 1)
		value := fmt.Sprint(rng.IntN(2))
		old := kv.Condition{PrevValue: "1"}
		flag := rng.IntN(4) == 0
		do := func(s kv.Store) (kv.Event, error) {
			switch kind {
			case opSet, opSetAgain:
				return s.Set(ctx, key, value, kv.SetOptions{Dir: flag})
			case opCreate:
				return s.Create(ctx, key, value, kv.CreateOptions{Dir: flag})
			case opUpdate:
				return s.Update(ctx, key, value, kv.UpdateOptions{})
			case opCompareAndSwap:
				return s.CompareAndSwap(ctx, key, value, old, kv.UpdateOptions{})
			case opCompareAndDelete:
				return s.CompareAndDelete(ctx, key, old)
			case opDelete:
				return s.Delete(ctx, key, kv.DeleteOptions{Dir: flag, Recursive: value == "1"})
			}
			return s.Get(ctx, kv.Parent(key), kv.GetOptions{Recursive: flag, Hidden: value == "1", Sorted: true, Quorum: true})
		}
		ev, err := do(s)
		if got, want := describeResult(ev, err), describeResult(do(reference)); got != want {
			t.Fatalf("operation %d on %s with %q and %t:\n got %s\nwant %s", kind, key, value, flag, got, want)
		}
		if err == nil && kind != opGet {
			if ev.Index <= last || ev.Node.ModifiedIndex != ev.Index {
				t.Fatalf("after the index %d, a write gives %+v", last, ev)
			}
			last = ev.Index
		}
		isDeletion := kind == opCompareAndDelete || kind == opDelete
		if err != nil || !isDeletion {
			continue
		}
		for parent := kv.Parent(key); parent != dir; parent = kv.Parent(parent) {
			for _, store := range []kv.Store{s, reference} { // a directory may go with its last file
				_, _ = store.Delete(ctx, parent, kv.DeleteOptions{Dir: true})
			}
		}
	}
}

func testBytes(t *testing.T, s kv.Store, dir string) {
	for _, text := range []string{"\x08\x96\x01", "\xff", "a\x00b", "\ufffd", "ä <&> \u2028 %41+ ?#\r\n"} {
		key := dir + "/" + text
		_, err := s.Set(t.Context(), key, text, kv.SetOptions{})
		if e, ok := errors.AsType[*kv.Error](err); ok && e.Code == kv.CodeInvalidField && !utf8.ValidString(text) {
			continue
		}
		check(t, err)
		ev, err := s.Get(t.Context(), key, kv.GetOptions{Quorum: true})
		if err != nil || ev.Node.Key != key || ev.Node.Value != text {
			t.Errorf("got %q=%q, %v, want %q", ev.Node.Key, ev.Node.Value, err, text)
		}
	}
}

func testFollowAllKeys(t *testing.T, s kv.Store, dir string) {
	steps := []string{"_tmp", "a/_b/c", "d"}
	for n, err := range kv.Follow(limited(t), s, dir) {
		check(t, err)
		if strings.Count(describeNode(&n), `="v"`) < 3-len(steps) {
			continue
		}
		if len(steps) == 0 {
			return
		}
		mustSet(t, s, dir+"/"+steps[0], "v")
		steps = steps[1:]
	}
	t.Errorf("Follow has missed a key before %v", steps)
}

func next(t *testing.T, w *kv.Watch, count int) (all []string) {
	t.Helper()
	for ev, err := range w.Events {
		check(t, err)
		if all = append(all, fmt.Sprint(ev.Action, " ", kv.Base(ev.Node.Key), "=", ev.Node.Value)); len(all) == count {
			break
		}
	}
	return all
}

func testTTL(t *testing.T, s kv.Store, dir string) {
	const ttl = 3 * time.Second
	ctx, key := limited(t), dir+"/a"
	_, err := s.Set(ctx, dir+"/kept", "v", kv.SetOptions{TTL: ttl})
	check(t, err)
	_, err = s.Update(ctx, dir+"/kept", "for ever", kv.UpdateOptions{})
	check(t, err)
	created, err := s.Create(ctx, key, "v", kv.CreateOptions{TTL: ttl})
	check(t, err)
	w, err := s.Watch(ctx, dir, kv.WatchOptions{Recursive: true, From: created.Index + 1})
	check(t, err)

	refreshed := time.Now()
	ev, err := s.CompareAndSwap(ctx, key, "", kv.Condition{PrevIndex: created.Index}, kv.UpdateOptions{TTL: ttl, Refresh: true})
	check(t, err)
	if ev.Node.Value != "v" || ev.Node.CreatedIndex != created.Index || ev.Node.Expiration.Before(refreshed.Add(ttl-time.Second)) {
		t.Errorf("a refresh gives %+v", ev.Node)
	}
	if got := next(t, w, 1); got[0] != "expire a=" || time.Since(refreshed) < ttl {
		t.Errorf("got %q after %v, want the end of the key after %v", got, time.Since(refreshed), ttl)
	}
	if ev, err := s.Get(ctx, dir+"/kept", kv.GetOptions{Quorum: true}); err != nil || !ev.Node.Expiration.IsZero() {
		t.Errorf("an update without a TTL leaves %+v, %v", ev.Node, err)
	}
}

func testPastEvents(t *testing.T, s kv.Store, dir string) {
	ctx := limited(t)
	_, err := s.Get(ctx, dir, kv.GetOptions{Quorum: true})
	missing, ok := errors.AsType[*kv.Error](err)
	if !ok || missing.Code != kv.CodeKeyNotFound {
		t.Fatalf("got %v, want a missing key", err)
	}
	mustSet(t, s, dir+"/a", "1")
	mustSet(t, s, dir+"-neighbor", "1")
	mustSet(t, s, dir+"/b/c", "2")
	_, err = s.Delete(ctx, dir+"/a", kv.DeleteOptions{})
	check(t, err)
	w, err := s.Watch(ctx, dir, kv.WatchOptions{Recursive: true, From: missing.Index + 1})
	check(t, err)
	mustSet(t, s, dir+"/_hidden", "3")
	mustSet(t, s, dir+"/d", "4")
	if got, want := next(t, w, 4), []string{"set a=1", "set c=2", "delete a=", "set d=4"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func testInOrder(t *testing.T, s kv.Store, dir string) {
	var writers sync.WaitGroup
	for range 4 {
		writers.Go(func() {
			for range 5 {
				if _, err := s.CreateInOrder(t.Context(), dir, "job", kv.CreateOptions{}); err != nil {
					t.Error(err)
				}
			}
		})
	}
	writers.Wait()
	ev, err := s.Get(t.Context(), dir, kv.GetOptions{Sorted: true, Quorum: true})
	isSorted := slices.IsSortedFunc(ev.Node.Nodes, func(a, b kv.Node) int { return cmp.Compare(a.CreatedIndex, b.CreatedIndex) })
	if err != nil || len(ev.Node.Nodes) != 20 || !isSorted {
		t.Errorf("got %+v, %v, want 20 files in the order of their creation", ev.Node.Nodes, err)
	}
}

func testLock(t *testing.T, s kv.Store, key string) {
	var holders, turns atomic.Int32
	var all sync.WaitGroup
	for range 5 {
		all.Go(func() {
			err := kv.Lock(limited(t), s, key, kv.LockOptions{}, func(context.Context, uint64) error {
				defer holders.Add(-1)
				if holders.Add(1) > 1 {
					t.Error("the lock has two holders")
				}
				turns.Add(1)
				time.Sleep(10 * time.Millisecond)
				return nil
			})
			if err != nil {
				t.Error(err)
			}
		})
	}
	if all.Wait(); turns.Load() != 5 {
		t.Errorf("got %d turns, want 5", turns.Load())
	}
}

// The operations of testRandomWrites.
const (
	opSet      = iota
	opSetAgain // makes sets twice as frequent
	opCreate
	opUpdate
	opCompareAndSwap
	opCompareAndDelete
	opDelete
	opGet
)
