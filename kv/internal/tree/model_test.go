package tree_test

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/tree"
	"github.com/strakeproject/strake/kv/memory"
)

// TestTreeBehavesLikeTheModel runs random operations on a Local and on a memory.Store,
// a much simpler implementation, and compares all results and events. The ring of the
// Local is so small that watches usually read the changelog.
func TestTreeBehavesLikeTheModel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rapid.Check(hideDeadline{t}, func(rt *rapid.T) {
			cfg := tree.Config{InMemory: true}.WithLimits(tree.Limits{
				Events: 1 << 20, RingEvents: rapid.IntRange(1, 8).Draw(rt, "ring"),
			}).WithMaxPointDeletes(rapid.IntRange(1, 8).Draw(rt, "point deletes"))
			l, err := tree.OpenLocalTree("", cfg)
			if err != nil {
				rt.Fatal(err)
			}
			r := &modelRun{rt: rt, store: l, model: memory.New()}
			r.model.HistoryEvents = 1 << 20
			defer r.close()
			rt.Repeat(map[string]func(*rapid.T){
				"write": r.write, "write again": r.write, "get": r.get, "watch": r.watch, "lease": r.lease, "sleep": r.sleep, "": r.checkWatches,
			})
		})
	})
}

// hideDeadline hides T.Deadline from rapid, because T.Deadline panics in a synctest bubble.
type hideDeadline struct{ rapid.TB }

type modelRun struct {
	rt      *rapid.T
	store   *tree.Local
	model   *memory.Store
	watches []*watchPair
	leases  []leasePair
}

func (r *modelRun) close() {
	for _, w := range r.watches {
		w.cancel()
	}
	synctest.Wait()
	if n := r.store.Watchers(); n != 0 {
		r.rt.Errorf("%d watchers are left after their contexts ended", n)
	}
	if err := r.store.Close(); err != nil {
		r.rt.Error(err)
	}
	if err := r.model.Close(); err != nil {
		r.rt.Error(err)
	}
}

var genKey = rapid.Custom(func(t *rapid.T) string {
	segs := rapid.SliceOfN(rapid.SampledFrom([]string{"a", "b", "a-", "_h"}), 0, 3).Draw(t, "segments")
	return "/" + strings.Join(segs, "/")
})

func (r *modelRun) write(rt *rapid.T) {
	op := rapid.SampledFrom([]string{"set", "set", "create", "post", "update", "delete", "cas", "cad"}).Draw(rt, "op")
	key := genKey.Draw(rt, "key")
	value := rapid.SampledFrom([]string{"", "x", "y"}).Draw(rt, "value")
	ttl := time.Duration(rapid.SampledFrom([]int{0, 0, 0, 1, 2, 5}).Draw(rt, "ttl")) * time.Second
	dir, recursive, refresh := rapid.Bool().Draw(rt, "dir"), rapid.Bool().Draw(rt, "recursive"), rapid.Bool().Draw(rt, "refresh")
	cond := kv.Condition{
		PrevValue: rapid.SampledFrom([]string{"", "x", "y"}).Draw(rt, "prevValue"),
		PrevIndex: rapid.Uint64Range(0, 6).Draw(rt, "prevIndex"),
	}
	var lease leasePair
	if len(r.leases) > 0 && rapid.Bool().Draw(rt, "attach") {
		lease, ttl, refresh = rapid.SampledFrom(r.leases).Draw(rt, "lease"), 0, false
	}
	r.compare(rt, fmt.Sprintf("%s %s", op, key), func(s kv.Store) (kv.Event, error) {
		switch op {
		case "set":
			return s.Set(rt.Context(), key, value, kv.SetOptions{TTL: ttl, Lease: lease[s], Dir: dir, Refresh: refresh})
		case "create":
			return s.Create(rt.Context(), key, value, kv.CreateOptions{TTL: ttl, Lease: lease[s], Dir: dir})
		case "post":
			return s.CreateInOrder(rt.Context(), key, value, kv.CreateOptions{TTL: ttl, Lease: lease[s], Dir: dir})
		case "update":
			return s.Update(rt.Context(), key, value, kv.UpdateOptions{TTL: ttl, Lease: lease[s], Refresh: refresh})
		case "cas":
			return s.CompareAndSwap(rt.Context(), key, value, cond, kv.UpdateOptions{TTL: ttl, Lease: lease[s], Refresh: refresh})
		case "cad":
			return s.CompareAndDelete(rt.Context(), key, cond)
		default:
			return s.Delete(rt.Context(), key, kv.DeleteOptions{Dir: dir, Recursive: recursive})
		}
	})
}

// A leasePair has the IDs of the same lease in both stores.
type leasePair map[kv.Store]kv.LeaseID

// lease uses a TTL that never ends: the order of leases that expire at the same time is undefined.
func (r *modelRun) lease(rt *rapid.T) {
	op, pair := "grant", leasePair{}
	if len(r.leases) > 0 {
		op = rapid.SampledFrom([]string{"grant", "renew", "renew", "revoke"}).Draw(rt, "op")
	}
	if op == "grant" {
		r.leases = append(r.leases, pair)
	} else {
		pair = rapid.SampledFrom(r.leases).Draw(rt, "lease")
	}
	r.compare(rt, op, func(s kv.Store) (_ kv.Event, err error) {
		var l kv.Lease
		switch leaser := s.(kv.Leaser); op {
		case "grant":
			l, err = leaser.Grant(rt.Context(), 1000*time.Hour)
			pair[s] = l.ID
		case "renew":
			l, err = leaser.KeepAlive(rt.Context(), pair[s])
		default:
			err = leaser.Revoke(rt.Context(), pair[s])
		}
		return kv.Event{Index: l.Detached}, err
	})
}

func (r *modelRun) get(rt *rapid.T) {
	key, recursive := genKey.Draw(rt, "key"), rapid.Bool().Draw(rt, "recursive")
	r.compare(rt, fmt.Sprintf("get %s recursive=%v", key, recursive), func(s kv.Store) (kv.Event, error) {
		return s.Get(rt.Context(), key, kv.GetOptions{Recursive: recursive, Sorted: true})
	})
}

func (r *modelRun) compare(rt *rapid.T, what string, do func(kv.Store) (kv.Event, error)) {
	got, gotErr := do(r.store)
	want, wantErr := do(r.model)
	if errors.Is(gotErr, kv.ErrLeaseNotFound) && errors.Is(wantErr, kv.ErrLeaseNotFound) {
		return // the IDs differ
	}
	if !reflect.DeepEqual(got, want) || !reflect.DeepEqual(gotErr, wantErr) {
		rt.Fatalf("%s\n got %+v, %v\nwant %+v, %v", what, got, gotErr, want, wantErr)
	}
}

func (r *modelRun) sleep(rt *rapid.T) {
	time.Sleep(time.Duration(rapid.IntRange(1, 3).Draw(rt, "seconds")) * time.Second)
}

// A watchPair is the same watch on both stores.
type watchPair struct {
	name      string
	cancel    context.CancelFunc
	got, want collector
}

func (r *modelRun) watch(rt *rapid.T) {
	key, index := genKey.Draw(rt, "key"), r.model.Index()
	opts := kv.WatchOptions{
		Recursive: rapid.Bool().Draw(rt, "recursive"),
		From:      uint64(max(0, int(index)+rapid.IntRange(-20, 3).Draw(rt, "from"))),
	}
	ctx, cancel := context.WithCancel(context.Background())
	w := &watchPair{name: fmt.Sprintf("watch %s %+v at %d", key, opts, index), cancel: cancel}
	r.watches = append(r.watches, w)
	for s, c := range map[kv.Store]*collector{r.store: &w.got, r.model: &w.want} {
		watch, err := s.Watch(ctx, key, opts)
		if err != nil || watch.Index != index {
			rt.Fatalf("%s: %+v, %v", w.name, watch, err)
		}
		go c.collect(watch)
	}
}

func (r *modelRun) checkWatches(rt *rapid.T) {
	synctest.Wait()
	for _, w := range r.watches {
		got, err := w.got.all()
		if want, wantErr := w.want.all(); err != nil || wantErr != nil || !reflect.DeepEqual(got, want) {
			rt.Fatalf("%s\n got %+v, %v\nwant %+v, %v", w.name, got, err, want, wantErr)
		}
	}
}

// A collector records the events of a watch.
type collector struct {
	mu     sync.Mutex
	events []kv.Event
	err    error
}

func (c *collector) collect(w *kv.Watch) {
	for ev, err := range w.Events {
		c.mu.Lock()
		if err == nil {
			c.events = append(c.events, ev)
		}
		c.err = err
		c.mu.Unlock()
	}
}

func (c *collector) all() ([]kv.Event, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.events, c.err
}
