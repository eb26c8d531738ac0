package reboot_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/datadriven"
	"pgregory.net/rapid"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/reboot"
)

// A transcript uses the semaphores of one store, on the clock of a synctest bubble. The
// output of a command appears after all goroutines have finished or wait. Every command
// accepts group=NAME.
//
//	lock HOLDER, unlock HOLDER, set-max N, status
//	wait HOLDER      LockWait in the background
//	cancel HOLDER    cancel the LockWait of the holder
//	sleep DURATION
//	put              write the input as the semaphore's value
//	remove           remove the key
//	store            show all keys and values
func TestTranscripts(t *testing.T) {
	files, err := filepath.Glob("testdata/transcripts/*")
	if err != nil || len(files) == 0 {
		t.Fatalf("no transcripts: %v", err)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &scene{t: t, store: newStore(t), cancel: map[string]context.CancelFunc{}}
				datadriven.RunTest(t, file, s.run)
				for _, cancel := range s.cancel {
					cancel()
				}
				synctest.Wait()
			})
		})
	}
}

type scene struct {
	t      *testing.T
	store  *memory.Store
	cancel map[string]context.CancelFunc

	out bytes.Buffer // of the command

	mu    sync.Mutex
	woken bytes.Buffer // the results of LockWait, which follow out; guarded by mu
}

const root = "/coreos.com/updateengine/rebootlock"

func (s *scene) run(t *testing.T, td *datadriven.TestData) string {
	if err := s.command(td); err != nil {
		s.printf("error: %v\n", err)
	}
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	out := s.out.String() + s.woken.String()
	s.out.Reset()
	s.woken.Reset()
	if out == "" {
		return "ok\n"
	}
	return out
}

func (s *scene) command(td *datadriven.TestData) error {
	ctx := s.t.Context()
	group, arg := "", ""
	for _, a := range td.CmdArgs {
		switch {
		case a.Key == "group":
			group = a.Vals[0]
		case len(a.Vals) == 0:
			arg = a.Key
		}
	}
	sem, err := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: s.store, Group: group})
	if err != nil {
		return err
	}
	switch td.Cmd {
	case "lock":
		return sem.Lock(ctx, arg)
	case "unlock":
		return sem.Unlock(ctx, arg)
	case "set-max":
		n, err := strconv.Atoi(arg)
		if err != nil {
			return err
		}
		old, err := sem.SetMax(ctx, n)
		if err == nil {
			s.printf("was %d\n", old)
		}
		return err
	case "status":
		st, err := sem.Status(ctx)
		if err == nil {
			s.printf("%d of %d free, holders %q\n", st.Free, st.Max, st.Holders)
		}
		return err
	case "wait":
		ctx, cancel := context.WithCancel(ctx)
		s.cancel[arg] = cancel
		go func() {
			err := sem.LockWait(ctx, arg)
			s.mu.Lock()
			defer s.mu.Unlock()
			fmt.Fprintf(&s.woken, "%s: LockWait = %v\n", arg, err)
		}()
		return nil
	case "cancel":
		s.cancel[arg]()
		return nil
	case "sleep":
		d, err := time.ParseDuration(arg)
		time.Sleep(d)
		return err
	case "put":
		_, err := s.store.Set(ctx, root+"/semaphore", td.Input, kv.SetOptions{})
		return err
	case "remove":
		_, err := s.store.Delete(ctx, root+"/semaphore", kv.DeleteOptions{})
		return err
	case "store":
		ev, err := s.store.Get(ctx, root, kv.GetOptions{Recursive: true, Sorted: true})
		if errors.Is(err, kv.ErrKeyNotFound) {
			s.printf("empty\n")
			return nil
		}
		s.show(ev.Node)
		return err
	}
	return fmt.Errorf("unknown command %q", td.Cmd)
}

func (s *scene) show(n kv.Node) {
	if !n.Dir {
		s.printf("%s %s\n", strings.TrimPrefix(n.Key, root), n.Value)
	}
	for _, child := range n.Nodes {
		s.show(child)
	}
}

func (s *scene) printf(format string, args ...any) {
	fmt.Fprintf(&s.out, format, args...)
}

func TestConcurrentLockersNeverExceedTheMaximum(t *testing.T) {
	const lockers, slots = 24, 3
	store := newStore(t)
	sem := newSemaphore(t, store)
	if _, err := sem.SetMax(t.Context(), slots); err != nil {
		t.Fatal(err)
	}
	var mu sync.Mutex
	held, most := 0, 0
	count := func(by int) {
		mu.Lock()
		defer mu.Unlock()
		held += by
		most = max(most, held)
	}
	var running sync.WaitGroup
	for i := range lockers {
		running.Go(func() {
			holder := fmt.Sprintf("machine-%02d", i)
			sem := newSemaphore(t, store)
			for range 3 {
				if err := sem.LockWait(t.Context(), holder); err != nil {
					t.Errorf("LockWait(%s) = %v", holder, err)
				}
				count(1)
				if st, err := sem.Status(t.Context()); err != nil || len(st.Holders) > slots || st.Free+len(st.Holders) != slots {
					t.Errorf("Status = %+v, %v with %d slots", st, err, slots)
				}
				count(-1)
				if err := sem.Unlock(t.Context(), holder); err != nil {
					t.Errorf("Unlock(%s) = %v", holder, err)
				}
			}
		})
	}
	running.Wait()
	if most > slots {
		t.Errorf("%d machines held a slot at once, want at most %d", most, slots)
	}
	if st, err := sem.Status(t.Context()); err != nil || st.Free != slots || len(st.Holders) != 0 {
		t.Errorf("finally Status = %+v, %v, want all %d slots free", st, err, slots)
	}
}

// Two machines that cannot read their machine id must not share a slot.
func TestAHolderNeedsAName(t *testing.T) {
	sem := newSemaphore(t, newStore(t))
	for _, holder := range []string{"", " ", "\n"} {
		for name, call := range map[string]func(context.Context, string) error{
			"Lock": sem.Lock, "LockWait": sem.LockWait, "Unlock": sem.Unlock,
		} {
			if err := call(t.Context(), holder); err == nil || !strings.Contains(err.Error(), "is empty") {
				t.Errorf("%s(%q) = %v, want a refusal of the empty name", name, holder, err)
			}
		}
	}
	if st, err := sem.Status(t.Context()); err != nil || st.Free != 1 || len(st.Holders) != 0 {
		t.Errorf("Status = %+v, %v, want one free slot", st, err)
	}
}

func TestConcurrentLocksFillAllSlots(t *testing.T) {
	const lockers = 24
	store := newStore(t)
	sem := newSemaphore(t, store)
	if _, err := sem.SetMax(t.Context(), 50); err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	for i := range lockers {
		running.Go(func() {
			if err := sem.Lock(t.Context(), fmt.Sprint("machine-", i)); err != nil {
				t.Errorf("Lock(machine-%d) = %v", i, err)
			}
		})
	}
	running.Wait()
	st, err := sem.Status(t.Context())
	if err != nil || len(st.Holders) != lockers || !slices.IsSorted(st.Holders) {
		t.Errorf("Status = %+v, %v, want %d sorted holders", st, err, lockers)
	}
}

// The model is a map of the holders and the number of slots.
func TestTheSemaphoreBehavesLikeItsModel(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		store := memory.New()
		defer func() { _ = store.Close() }()
		sem := newSemaphore(t, store)
		slots, held := 1, map[string]bool{}
		holder := rapid.SampledFrom([]string{"a", "b", "c", "d", "e"})
		r.Repeat(map[string]func(*rapid.T){
			"lock": func(r *rapid.T) {
				h := holder.Draw(r, "holder")
				err := sem.Lock(t.Context(), h)
				_, full := errors.AsType[*reboot.FullError](err)
				if (err == nil) != (!held[h] && len(held) < slots) || full != (!held[h] && len(held) >= slots) {
					r.Fatalf("Lock(%q) = %v with %d slots and holders %v", h, err, slots, held)
				}
				held[h] = held[h] || err == nil
				if !held[h] {
					delete(held, h)
				}
			},
			"unlock": func(r *rapid.T) {
				h := holder.Draw(r, "holder")
				if err := sem.Unlock(t.Context(), h); (err == nil) != held[h] {
					r.Fatalf("Unlock(%q) = %v with holders %v", h, err, held)
				}
				delete(held, h)
			},
			"set max": func(r *rapid.T) {
				n := rapid.IntRange(-1, 4).Draw(r, "slots")
				if old, err := sem.SetMax(t.Context(), n); err != nil || old != slots {
					r.Fatalf("SetMax(%d) = %d, %v, want %d", n, old, err, slots)
				}
				slots = n
			},
			"": func(r *rapid.T) {
				st, err := sem.Status(t.Context())
				if err != nil || st.Max != slots || st.Free != slots-len(held) || !slices.Equal(st.Holders, slices.Sorted(maps.Keys(held))) {
					r.Fatalf("Status = %+v, %v with %d slots and holders %v", st, err, slots, held)
				}
			},
		})
	})
}

func FuzzState(f *testing.F) {
	for _, value := range []string{
		`{"semaphore":1,"max":1,"holders":null}`,
		`{"semaphore":-1,"max":1,"holders":["b","a"]}`,
		`{"SEMAPHORE":2,"Max":2,"holders":[],"later":true}`,
		`{}`, `{"semaphore":1.0}`, `{"semaphore":"1"}`, `[]`, ``,
	} {
		f.Add([]byte(value))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		var st reboot.State
		if json.Unmarshal(data, &st) != nil {
			return
		}
		if !slices.IsSorted(st.Holders) {
			t.Errorf("holders of %q are not sorted: %q", data, st.Holders)
		}
		stored, err := json.Marshal(st)
		if err != nil {
			t.Fatalf("%q can be read but not written: %v", data, err)
		}
		var back reboot.State
		if err := json.Unmarshal(stored, &back); err != nil || back.Free != st.Free || back.Max != st.Max || !slices.Equal(back.Holders, st.Holders) {
			t.Errorf("%q became %+v and then %+v, %v", data, st, back, err)
		}
	})
}

// patchyStore is a store with outages. An outage ends all watches.
type patchyStore struct {
	kv.Store
	up    atomic.Pointer[context.Context] // a context that ends when the next outage begins
	fails context.CancelFunc              // begins an outage
	tries atomic.Int64                    // number of requests during outages
}

func newPatchyStore(store kv.Store) *patchyStore {
	s := &patchyStore{Store: store}
	s.recover()
	return s
}

func (s *patchyStore) recover() {
	up, fails := context.WithCancel(context.Background())
	s.up.Store(&up)
	s.fails = fails
}

func (s *patchyStore) outage(d time.Duration) {
	s.fails()
	time.Sleep(d)
	s.recover()
}

var errOutage = errors.New("connection refused")

func (s *patchyStore) Get(ctx context.Context, key string, o kv.GetOptions) (kv.Event, error) {
	if (*s.up.Load()).Err() != nil {
		s.tries.Add(1)
		return kv.Event{}, errOutage
	}
	return s.Store.Get(ctx, key, o)
}

func (s *patchyStore) Watch(ctx context.Context, key string, o kv.WatchOptions) (*kv.Watch, error) {
	up := *s.up.Load()
	if up.Err() != nil {
		s.tries.Add(1)
		return nil, errOutage
	}
	ctx, cancel := context.WithCancel(ctx)
	w, err := s.Store.Watch(ctx, key, o)
	if err != nil {
		cancel()
		return nil, err
	}
	events := w.Events
	w.Events = func(yield func(kv.Event, error) bool) {
		defer cancel()
		defer context.AfterFunc(up, cancel)()
		events(yield)
	}
	return w, nil
}

// A machine may wait for weeks. An outage increases the time between retries, but only until
// the store is back.
func TestAnOutageDoesNotDelayLockWaitForever(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newPatchyStore(newStore(t))
		sem := newSemaphore(t, store)
		if err := sem.Lock(t.Context(), "other"); err != nil {
			t.Fatal(err)
		}
		locked := make(chan error, 1)
		go func() { locked <- sem.LockWait(t.Context(), "waiting") }()
		synctest.Wait()
		for n := range 3 {
			store.tries.Store(0)
			store.outage(10 * time.Minute)
			if got := store.tries.Load(); got < 10 || got > 20 { // 1 s, 2 s, and so on up to a minute
				t.Errorf("got %[2]d requests in outage %[1]d, want about 15", n, got)
			}
			time.Sleep(20 * time.Minute)
		}
		store.outage(time.Millisecond)
		if err := newSemaphore(t, store.Store).Unlock(t.Context(), "other"); err != nil {
			t.Fatal(err)
		}
		free := time.Now()
		if err := <-locked; err != nil {
			t.Fatal(err)
		}
		if took := time.Since(free); took > time.Second {
			t.Errorf("after a short outage LockWait took %v, want a second at the most", took)
		}
	})
}

// newStore returns a store that is closed when the test ends.
func newStore(t *testing.T) *memory.Store {
	t.Helper()
	store := memory.New()
	t.Cleanup(func() {
		if err := store.Close(); err != nil {
			t.Error(err)
		}
	})
	return store
}

func newSemaphore(t *testing.T, store kv.Store) *reboot.Semaphore {
	t.Helper()
	sem, err := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: store})
	if err != nil {
		t.Fatal(err)
	}
	return sem
}
