// Package storetest contains the tests that every in-process kv.Store must pass. The expected results are
// those of etcd 3.4.
package storetest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv"
)

// Store is a store with the methods that the tests need.
type Store interface {
	kv.Store
	kv.Lister
	kv.Leaser
	Index() uint64
	Close() error
}

// Open returns an empty store with the given number of events in its history. 0 means the default.
type Open func(t *testing.T, historyEvents int) Store

// Run runs all tests. Some call open in a testing/synctest bubble.
func Run(t *testing.T, open Open) {
	for _, test := range []struct {
		name string
		run  func(*testing.T, Open)
	}{
		{"Transcripts", testTranscripts},
		{"ListReturnsTheSameNodesAsGet", testListLikeGet},
		{"ListReadsOneStateAndCanStop", testListOfOneState},
		{"WatchesMissAndRepeatNoEvent", testWatchesMissNothing},
		{"AWatchThatIsTooSlowFails", testSlowWatch},
		{"AnEventOrCloseWakesAllWatches", testManyWatches},
		{"TheContextOrCloseEndsAWatch", testEnd},
		{"AnEndedWatchResumesBeforeWhatItMissed", testResume},
		{"CallersCanChangeResults", testAnswersAreCopies},
	} {
		t.Run(test.name, func(t *testing.T) { test.run(t, open) })
	}
}

func mustSet(t *testing.T, s kv.Store, key, value string) kv.Event {
	t.Helper()
	ev, err := s.Set(t.Context(), key, value, kv.SetOptions{})
	if err != nil {
		t.Fatal(err)
	}
	return ev
}

func mustClose(t *testing.T, s Store) {
	t.Helper()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

func testResume(t *testing.T, open Open) {
	synctest.Test(t, func(t *testing.T) {
		s := open(t, 0)
		defer mustClose(t, s)
		ctx, cancel := context.WithCancel(t.Context())
		w, err := s.Watch(ctx, "/a", kv.WatchOptions{})
		cancel()
		if err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		missed := mustSet(t, s, "/a", "1")
		for _, err := range w.Events {
			if end, ok := errors.AsType[*kv.WatchError](err); !ok || end.Resume != missed.Index {
				t.Errorf("got %v, want to resume from %d", err, missed.Index)
			}
		}
	})
}

// observer is a watch of one key and its events.
type observer struct {
	key       string
	recursive bool
	from      uint64 // first index
	seen      []uint64
	err       error
}

func (o *observer) String() string {
	return fmt.Sprintf("watch of %s from %d, recursive %v", o.key, o.from, o.recursive)
}

// observe starts a watch and records its events until the value "end".
func observe(ctx context.Context, l Store, o *observer, wg *sync.WaitGroup) {
	w, err := l.Watch(ctx, o.key, kv.WatchOptions{Recursive: o.recursive, From: o.from})
	if err != nil {
		o.err = err
		return
	}
	o.from = cmp.Or(o.from, w.Index+1)
	wg.Go(func() {
		for ev, err := range w.Events {
			if err != nil {
				o.err = err
				return
			}
			o.seen = append(o.seen, ev.Index)
			if ev.Node.Value == "end" && (!o.recursive || ev.Node.Key == o.key+"/9") {
				return
			}
		}
	})
}

// testWatchesMissNothing starts watches while other goroutines write.
func testWatchesMissNothing(t *testing.T, open Open) {
	const writers, writes, watches = 4, 400, 60
	for seed := range uint64(5) {
		l := open(t, 100_000)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		truth := make([][]kv.Event, writers)
		var writing, watching sync.WaitGroup
		for i := range writers {
			writing.Go(func() { truth[i] = writeMuch(ctx, l, rand.New(rand.NewPCG(seed, uint64(i))), writes) })
		}
		rng := rand.New(rand.NewPCG(seed, writers))
		var all []*observer
		for range watches {
			o := &observer{key: fmt.Sprintf("/d%d", rng.IntN(3)), recursive: rng.IntN(2) == 0}
			if !o.recursive {
				o.key += fmt.Sprintf("/%d", rng.IntN(10))
			}
			if rng.IntN(2) == 0 { // start at an index in the past or in the future
				o.from = 1 + rng.Uint64N(l.Index()+20)
			}
			all = append(all, o)
			observe(ctx, l, o, &watching)
		}
		writing.Wait()
		// Some watches start at a future index. Reach all these indexes before the last events.
		for l.Index() < writers*writes+100 {
			mustSet(t, l, "/other", "v")
		}
		var events []kv.Event
		for d := range 3 {
			for f := range 10 {
				events = append(events, mustSet(t, l, fmt.Sprintf("/d%d/%d", d, f), "end"))
			}
		}
		watching.Wait()
		cancel()
		events = append(slices.Concat(truth...), events...)
		slices.SortFunc(events, func(a, b kv.Event) int { return int(a.Index) - int(b.Index) })
		for _, o := range all {
			var want []uint64
			for _, ev := range events {
				if ev.Index >= o.from && (ev.Node.Key == o.key || o.recursive && kv.Below(ev.Node.Key, o.key)) {
					want = append(want, ev.Index)
				}
			}
			if o.err != nil || !slices.Equal(o.seen, want) {
				t.Errorf("seed %d, %v: %v\n got %v\nwant %v", seed, o, o.err, o.seen, want)
			}
		}
		mustClose(t, l)
	}
}

// writeMuch writes and deletes random files, and returns the events.
func writeMuch(ctx context.Context, l Store, rng *rand.Rand, writes int) (done []kv.Event) {
	for range writes {
		key := fmt.Sprintf("/d%d/%d", rng.IntN(3), rng.IntN(10))
		var ev kv.Event
		var err error
		if rng.IntN(3) == 0 {
			ev, err = l.Delete(ctx, key, kv.DeleteOptions{})
		} else {
			ev, err = l.Set(ctx, key, "v", kv.SetOptions{})
		}
		if err == nil {
			done = append(done, ev)
		}
	}
	return done
}

func testSlowWatch(t *testing.T, open Open) {
	synctest.Test(t, func(t *testing.T) {
		l := open(t, 100)
		defer l.Close()
		ctx := t.Context()
		w, err := l.Watch(ctx, "/k", kv.WatchOptions{})
		if err != nil {
			t.Fatal(err)
		}
		write := func(n int) {
			for range n {
				time.Sleep(time.Microsecond)
				if _, err := l.Set(ctx, "/k", "v", kv.SetOptions{}); err != nil {
					t.Fatal(err)
				}
			}
		}
		write(1)
		seen := uint64(0)
		for ev, err := range w.Events {
			if err == nil {
				if seen++; ev.Index != seen {
					t.Fatalf("event %d comes after %d", ev.Index, seen-1)
				}
				if seen == 1 {
					write(1000)
				}
				continue
			}
			we, ok := errors.AsType[*kv.WatchError](err)
			if !ok || !errors.Is(err, kv.ErrHistoryCleared) || we.Resume != seen+1 {
				t.Errorf("after event %d the watch ends with %v", seen, err)
			}
			return
		}
		t.Error("the watch ended without an error")
	})
}

func testEnd(t *testing.T, open Open) {
	synctest.Test(t, func(t *testing.T) {
		l := open(t, 0)
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 2)
		for _, ctx := range []context.Context{ctx, t.Context()} {
			w, err := l.Watch(ctx, "/", kv.WatchOptions{Recursive: true})
			if err != nil {
				t.Fatal(err)
			}
			go func() {
				for _, err := range w.Events {
					ended <- err
				}
			}()
		}
		cancel()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Errorf("the cancelled watch ends with %v", err)
		}
		if err := l.Close(); err != nil {
			t.Error(err)
		}
		if err := <-ended; !errors.Is(err, kv.ErrInternal) {
			t.Errorf("the watch of a closed store ends with %v", err)
		}
		_, getErr := l.Get(t.Context(), "/", kv.GetOptions{})
		_, setErr := l.Set(t.Context(), "/a", "", kv.SetOptions{})
		_, watchErr := l.Watch(t.Context(), "/a", kv.WatchOptions{})
		for _, err := range []error{getErr, setErr, watchErr} {
			if !errors.Is(err, kv.ErrInternal) {
				t.Errorf("a closed store returns %v", err)
			}
		}
	})
}

func testManyWatches(t *testing.T, open Open) {
	for _, closes := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			l := open(t, 0)
			const watches = 2000
			got := make([]string, watches)
			var readers sync.WaitGroup
			for i := range watches {
				w, err := l.Watch(t.Context(), "/k", kv.WatchOptions{})
				if err != nil {
					t.Fatal(err)
				}
				readers.Go(func() {
					for ev, err := range w.Events {
						got[i] = fmt.Sprint(ev.Node.Value, errors.Is(err, kv.ErrInternal))
						return
					}
				})
			}
			synctest.Wait() // all watches are now waiting for an event
			want := "vfalse"
			if closes {
				want = "true"
				mustClose(t, l)
			} else {
				mustSet(t, l, "/k", "v")
			}
			readers.Wait()
			for i, g := range got {
				if g != want {
					t.Fatalf("watch %d got %q, want %q", i, g, want)
				}
			}
			mustClose(t, l)
		})
	}
}

func testAnswersAreCopies(t *testing.T, open Open) {
	s := open(t, 0)
	defer s.Close()
	mustSet(t, s, "/k", "old")
	ev := mustSet(t, s, "/k", "new")
	ev.PrevNode.Value = "changed by the caller"
	for range 2 {
		w, err := s.Watch(t.Context(), "/k", kv.WatchOptions{From: ev.Index})
		if err != nil {
			t.Fatal(err)
		}
		for ev, err := range w.Events {
			if err != nil || ev.PrevNode.Value != "old" {
				t.Errorf("watch delivers %+v after %+v, %v", ev.Node, ev.PrevNode, err)
			}
			ev.PrevNode.Value = "changed by a watcher"
			break
		}
	}
}

// gather builds the result of Get from the nodes of List.
func gather(ctx context.Context, l kv.Lister, key string, opts kv.GetOptions) (kv.Event, error) {
	ev := kv.Event{Action: kv.ActionGet}
	first := true
	err := l.List(ctx, key, opts, func(index uint64, n kv.Node) error {
		if first {
			ev.Node, ev.Index, first = n, index, false
			return nil
		}
		at := &ev.Node
		for at.Key != kv.Parent(n.Key) {
			if len(at.Nodes) == 0 {
				return fmt.Errorf("%s comes before its directory", n.Key)
			}
			at = &at.Nodes[len(at.Nodes)-1]
		}
		at.Nodes = append(at.Nodes, n)
		return nil
	})
	if err != nil {
		return kv.Event{}, err
	}
	return ev, nil
}

func testListLikeGet(t *testing.T, open Open) {
	for seed := range uint64(50) {
		rng := rand.New(rand.NewPCG(seed, 0))
		l := open(t, 0)
		names := strings.Fields("a a- a-b a. a0 ab _a b b/ - 0 _ a/b")
		keys := []string{"/", "/a", "/none/x"}
		for range 60 {
			var key string
			for range 1 + rng.IntN(4) {
				key += "/" + names[rng.IntN(len(names))]
			}
			// This fails if the key is below a file.
			_, _ = l.Set(t.Context(), key, "v", kv.SetOptions{Dir: rng.IntN(3) == 0})
			keys = append(keys, key, kv.Parent(kv.Clean(key)))
		}
		for _, key := range keys {
			for _, recursive := range []bool{false, true} {
				opts := kv.GetOptions{Recursive: recursive, Sorted: true}
				want, wantErr := l.Get(t.Context(), key, opts)
				got, err := gather(t.Context(), l, key, opts)
				if !reflect.DeepEqual(got, want) || !reflect.DeepEqual(err, wantErr) {
					t.Fatalf("seed %d, list of %s, recursive %v:\n got %+v, %v\nwant %+v, %v", seed, key, recursive, got, err, want, wantErr)
				}
			}
		}
		mustClose(t, l)
	}
}

func testListOfOneState(t *testing.T, open Open) {
	l := open(t, 0)
	defer l.Close()
	for i := range 100 {
		if _, err := l.Set(t.Context(), fmt.Sprintf("/d/%03d", i), "old", kv.SetOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	n := 0
	err := l.List(t.Context(), "/d", kv.GetOptions{Recursive: true}, func(index uint64, node kv.Node) error {
		if n++; n == 1 {
			if _, err := l.Delete(t.Context(), "/d", kv.DeleteOptions{Recursive: true}); err != nil {
				t.Error(err)
			}
		} else if node.Value != "old" || index != 100 {
			t.Errorf("node %+v of index %d in a list of index 100", node, index)
		}
		return nil
	})
	if err != nil || n != 101 {
		t.Errorf("a list of a directory that is deleted meanwhile has %d nodes, %v", n, err)
	}
	enough := errors.New("enough")
	if err := l.List(t.Context(), "/", kv.GetOptions{}, func(uint64, kv.Node) error { return enough }); err != enough {
		t.Errorf("list ended with %v, want %v", err, enough)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := l.List(ctx, "/", kv.GetOptions{}, func(uint64, kv.Node) error { return nil }); !errors.Is(err, context.Canceled) {
		t.Errorf("list ended with %v, want %v", err, context.Canceled)
	}
}
