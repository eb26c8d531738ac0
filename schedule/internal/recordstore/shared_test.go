package recordstore_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// laggingStore delays the results of recursive reads, and each event of a watch.
type laggingStore struct {
	kv.Store
	read, event time.Duration
	watches     atomic.Int64
	fileReads   atomic.Int64
}

func (s *laggingStore) Get(ctx context.Context, key string, o kv.GetOptions) (kv.Event, error) {
	ev, err := s.Store.Get(ctx, key, o)
	if strings.Contains(key, "/unit/") {
		s.fileReads.Add(1)
	}
	if o.Recursive {
		time.Sleep(s.read)
	}
	return ev, err
}

func (s *laggingStore) Watch(ctx context.Context, key string, o kv.WatchOptions) (*kv.Watch, error) {
	w, err := s.Store.Watch(ctx, key, o)
	if err != nil {
		return nil, err
	}
	events := w.Events
	w.Events = func(yield func(kv.Event, error) bool) {
		s.watches.Add(1)
		defer s.watches.Add(-1)
		for ev, err := range events {
			time.Sleep(s.event)
			if !yield(ev, err) {
				return
			}
		}
	}
	return w, nil
}

func TestCachesWithStatesShareTheirWatchesButNotTheirChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mem := memory.New()
		defer mem.Close()
		store := &laggingStore{Store: mem}
		r, other := recordstore.New(store, recordstore.Config{}), recordstore.New(mem, recordstore.Config{})
		ok(t, other.CreateUnit(t.Context(), "a.service", parse(t, sleeper), record.Loaded))
		ctx, endFirst := context.WithCancel(t.Context())
		first, err := r.Follow(ctx, recordstore.Scope{States: true})
		ok(t, err)
		expect(t, "first cache", changes(first), "units[a.service] machines[] states[]")
		watches := store.watches.Load()

		second, err := r.Follow(t.Context(), recordstore.Scope{States: true})
		ok(t, err)
		ok(t, other.CreateUnit(t.Context(), "b.service", parse(t, sleeper), record.Loaded))
		expect(t, "second cache", changes(second), "units[a.service b.service] machines[] states[]")
		expect(t, "first cache", changes(first), "units[b.service] machines[] states[]")
		expect(t, "watches", fmt.Sprint(store.watches.Load()), fmt.Sprint(watches))

		endFirst()
		synctest.Wait()
		ok(t, other.DestroyUnit(t.Context(), "a.service"))
		expect(t, "after the end of the first", changes(second), "units[a.service] machines[] states[]")
		second.Close()
		expect(t, "watches after the end of both", fmt.Sprint(store.watches.Load()), "0")
	})
}

func TestAReadBesideASharedCacheFetchesOnlyNewFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		mem := memory.New()
		defer mem.Close()
		store := &laggingStore{Store: mem, event: time.Second}
		ctx, r, other := t.Context(), recordstore.New(store, recordstore.Config{}), recordstore.New(mem, recordstore.Config{})
		create := func(name, priority string) {
			ok(t, other.CreateUnit(ctx, name, parse(t, sleeper+"[X-Fleet]\nPriority="+priority+"\n"), record.Loaded))
		}
		read := func() (text string) {
			store.fileReads.Store(0)
			units, err := r.Units(ctx)
			ok(t, err)
			for _, u := range units {
				text += fmt.Sprint(u.Name, "=", u.Options.Priority, " ")
			}
			return fmt.Sprint(text, "files=", store.fileReads.Load())
		}
		create("a.service", "1")
		create("b.service", "2")
		expect(t, "without a cache", read(), "a.service=1 b.service=2 files=2")
		cache := follow(t, r, recordstore.Scope{States: true})
		defer cache.Close()
		expect(t, "beside a cache", read(), "a.service=1 b.service=2 files=0")

		ok(t, other.DestroyUnit(ctx, "a.service"))
		create("a.service", "2")
		expect(t, "with the file of another unit", read(), "a.service=2 b.service=2 files=0")
		ok(t, other.DestroyUnit(ctx, "b.service"))
		create("b.service", "3")
		expect(t, "with a file that the cache lacks", read(), "a.service=2 b.service=3 files=1")
	})
}

func TestASharedCacheNeverGoesBackInTime(t *testing.T) {
	for _, store := range []*laggingStore{{read: time.Second}, {event: time.Second}} {
		synctest.Test(t, func(t *testing.T) {
			mem := memory.New()
			defer mem.Close()
			store.Store = mem
			ctx, r, other := t.Context(), recordstore.New(store, recordstore.Config{}), recordstore.New(mem, recordstore.Config{})
			ok(t, other.CreateUnit(ctx, "a.service", parse(t, sleeper), record.Inactive))
			first := follow(t, r, recordstore.Scope{States: true})
			defer first.Close()
			ok(t, other.SetDesiredState(ctx, "a.service", record.Loaded))
			launch := func() { ok(t, other.SetDesiredState(ctx, "a.service", record.Launched)) }
			if store.read > 0 {
				time.AfterFunc(store.read/2, launch) // the watch overtakes the read
			} else {
				launch() // the read overtakes the watch
			}
			second := follow(t, r, recordstore.Scope{States: true})
			defer second.Close()
			for range 50 {
				u, _ := second.Unit("a.service")
				expect(t, "desired state", string(u.DesiredState), "launched")
				time.Sleep(100 * time.Millisecond)
			}
		})
	}
}

func TestTheLoopOfThePackageCommentEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // fails if the loop blocks for ever
		store := memory.New()
		defer store.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		file := parse(t, sleeper)
		var err error
		reg := recordstore.New(store, recordstore.Config{})
		err = reg.CreateUnit(ctx, "hello.service", file, record.Launched)
		ok(t, err)

		cache, err := reg.Follow(ctx, recordstore.Scope{})
		ok(t, err)
		defer cache.Close()
		for {
			select {
			case <-ctx.Done():
				return
			case <-cache.Changed():
			}
			for _, name := range cache.TakeChanges().Units {
				if u, ok := cache.Unit(name); ok {
					fmt.Println(name, u.DesiredState)
				}
			}
		}
	})
}
