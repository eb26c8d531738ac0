package reboot_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/reboot"
)

func ok(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func expiring(t *testing.T, store kv.Store) *reboot.Semaphore {
	sem, err := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: store, TTL: time.Hour})
	ok(t, err)
	return sem
}

func TestADeadHolderBlocksOthersUntilItsSlotExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, sem, start := t.Context(), expiring(t, newStore(t)), time.Now()
		ok(t, sem.Lock(ctx, "dead"))
		time.Sleep(30 * time.Minute)
		ok(t, sem.Renew(ctx, "dead"))
		ok(t, sem.LockWait(ctx, "next"))
		if late := time.Since(start) - 90*time.Minute; late < 0 || late > 5*time.Second {
			t.Errorf("got the slot after %v, want 90 minutes", time.Since(start))
		}
		if e, err := sem.LastEviction(ctx); e.Holder != "dead" || e.Reason != "expired" {
			t.Errorf("LastEviction = %+v, %v", e, err)
		}
		if err := sem.Renew(ctx, "dead"); !errors.Is(err, reboot.ErrHolderMissing) {
			t.Errorf("Renew of an expired slot = %v", err)
		}
	})
}

func TestANewSlotOfTheSameHolderIsNotReleasedByMistake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, store := t.Context(), newStore(t)
		sem := expiring(t, store)
		ok(t, sem.Lock(ctx, "a"))
		old, err := sem.Slots(ctx)
		ok(t, errors.Join(err, sem.Unlock(ctx, "a"), sem.Lock(ctx, "a")))
		if err := sem.Evict(ctx, old[0], "late"); !errors.Is(err, reboot.ErrHolderMissing) {
			t.Errorf("Evict of an earlier slot = %v", err)
		}

		// locksmith 0.6 releases the slot and takes it again.
		_, err = store.Set(ctx, root+"/semaphore", `{"semaphore":0,"max":1,"holders":["a"]}`, kv.SetOptions{})
		ok(t, err)
		time.Sleep(2 * time.Hour)
		if sem.Lock(ctx, "b") == nil {
			t.Error("a slot of locksmith has expired")
		}
	})
}

// erraticStore delays requests at random, and loses some requests and responses.
type erraticStore struct{ kv.Store }

func erratic(request func() (kv.Event, error)) (kv.Event, error) {
	time.Sleep(rand.N(time.Second))
	defer time.Sleep(rand.N(time.Second))
	switch rand.N(20) {
	case 0:
		_, _ = request()
	case 1:
	default:
		return request()
	}
	return kv.Event{}, kv.ErrOutcomeUnknown
}

func (s erraticStore) Get(ctx context.Context, key string, o kv.GetOptions) (kv.Event, error) {
	return erratic(func() (kv.Event, error) { return s.Store.Get(ctx, key, o) })
}

func (s erraticStore) Set(ctx context.Context, key, value string, o kv.SetOptions) (kv.Event, error) {
	return erratic(func() (kv.Event, error) { return s.Store.Set(ctx, key, value, o) })
}

func (s erraticStore) CompareAndSwap(ctx context.Context, key, value string, c kv.Condition, o kv.UpdateOptions) (kv.Event, error) {
	return erratic(func() (kv.Event, error) { return s.Store.CompareAndSwap(ctx, key, value, c, o) })
}

func TestHoldersThatCrashNeverExceedTheMaximum(t *testing.T) {
	t.Parallel()
	for round := range 12 {
		synctest.Test(t, func(t *testing.T) {
			slots, store := round%3+1, newStore(t)
			direct, sem := expiring(t, store), expiring(t, erraticStore{store})
			_, err := direct.SetMax(t.Context(), slots)
			ok(t, err)
			var away, reboots atomic.Int64
			var machines sync.WaitGroup
			for i := range 8 {
				machines.Go(func() {
					for range 40 {
						holder := fmt.Sprint("m", i)
						ctx, crash := context.WithTimeout(t.Context(), rand.N(time.Second<<rand.N(14)))
						if sem.LockWait(ctx, holder) == nil && sem.Renew(ctx, holder) == nil {
							if n := away.Add(1); n > int64(slots) {
								t.Errorf("%d machines are away with %d slots", n, slots)
							}
							time.Sleep(rand.N(time.Second << rand.N(12))) // less than the TTL
							if err := direct.Renew(t.Context(), holder); err != nil {
								t.Errorf("%s has lost its slot before the TTL: %v", holder, err)
							}
							away.Add(-1)
							reboots.Add(1)
							_ = sem.Unlock(ctx, holder)
						}
						crash()
						time.Sleep(rand.N(time.Second << rand.N(15)))
					}
				})
			}
			if machines.Wait(); reboots.Load() == 0 {
				t.Error("no machine got a slot")
			}
		})
	}
}

func TestAThousandLockersFinish(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		sem, start := expiring(t, newStore(t)), time.Now()
		ok(t, sem.Lock(t.Context(), "first"))
		var holders atomic.Int64
		var started, machines sync.WaitGroup
		for i := range 1000 {
			started.Add(1)
			machines.Go(func() {
				started.Done()
				err := sem.LockWait(t.Context(), fmt.Sprint(i))
				n := holders.Add(1)
				time.Sleep(time.Millisecond)
				holders.Add(-1)
				if err = errors.Join(err, sem.Unlock(t.Context(), fmt.Sprint(i))); err != nil || n > 1 {
					t.Errorf("machine %d: %d holders, %v", i, n, err)
				}
			})
		}
		started.Wait()
		ok(t, sem.Unlock(t.Context(), "first"))
		machines.Wait()
		t.Logf("1,000 machines had the only slot for 1 ms each in %v of fake time", time.Since(start).Round(time.Millisecond))
	})
}

// swapHook calls before ahead of its first CompareAndSwap. An error takes the place of that request.
type swapHook struct {
	kv.Store
	before func() error
}

func (s *swapHook) CompareAndSwap(ctx context.Context, key, value string, c kv.Condition, o kv.UpdateOptions) (kv.Event, error) {
	if before := s.before; before != nil {
		s.before = nil
		if err := before(); err != nil {
			return kv.Event{}, err
		}
	}
	return s.Store.CompareAndSwap(ctx, key, value, c, o)
}

func TestAHolderThatReturnsDuringItsEvictionDoesNotShareTheSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, store := t.Context(), newStore(t)
		ok(t, expiring(t, store).Lock(ctx, "late"))
		time.Sleep(2 * time.Hour)
		late := expiring(t, &swapHook{store, func() error { return kv.ErrOutcomeUnknown }})
		next := expiring(t, &swapHook{store, func() error { return late.Lock(ctx, "late") }})
		err := next.Lock(ctx, "next")
		if _, full := errors.AsType[*reboot.FullError](err); !full {
			t.Errorf("the second machine got %v, want a full semaphore", err)
		}
		ok(t, late.Renew(ctx, "late"))
	})
}
