package kv_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
)

const lockKey = "/locks/backup"

func as(owner string) kv.LockOptions { return kv.LockOptions{Owner: owner} }

// hold returns a function that keeps the lock for d, or until the lock is lost.
func hold(d time.Duration) func(context.Context, uint64) error {
	return func(ctx context.Context, _ uint64) error {
		select {
		case <-time.After(d):
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func TestOneProcessHoldsTheLockAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := memory.New()
		var holders atomic.Int32
		var mu sync.Mutex
		var indexes []uint64
		var processes sync.WaitGroup
		for i := range 10 {
			processes.Go(func() {
				err := kv.Lock(t.Context(), store, lockKey, as(fmt.Sprint("node", i)), func(ctx context.Context, index uint64) error {
					if n := holders.Add(1); n != 1 {
						t.Errorf("%d processes hold the lock", n)
					}
					defer holders.Add(-1)
					mu.Lock()
					indexes = append(indexes, index)
					mu.Unlock()
					return hold(time.Hour)(ctx, index) // many times the TTL
				})
				if err != nil {
					t.Error(err)
				}
			})
		}
		start := time.Now()
		processes.Wait()
		if took := time.Since(start); took != 10*time.Hour {
			t.Errorf("10 processes held the lock for an hour each within %v, want 10 hours", took)
		}
		for i := 1; i < len(indexes); i++ {
			if indexes[i] <= indexes[i-1] {
				t.Errorf("indexes of the holders do not grow: %v", indexes)
			}
		}
	})
}

func TestTheLockOfACrashedHolderExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := memory.New()
		if _, err := store.Create(t.Context(), lockKey, "crashed", kv.CreateOptions{TTL: 30 * time.Second}); err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		if err := kv.Lock(t.Context(), store, lockKey, as("next"), hold(0)); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(start); took != 30*time.Second {
			t.Errorf("the next holder waited for %v, want the TTL of 30s", took)
		}
	})
}

func TestRemovalOfTheKeyEndsTheHolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := memory.New()
		var lost time.Duration
		err := kv.Lock(t.Context(), store, lockKey, as("node1"), func(ctx context.Context, _ uint64) error {
			time.Sleep(time.Minute + time.Millisecond) // just after a renewal, so that none falls between the two writes
			if _, err := store.Delete(ctx, lockKey, kv.DeleteOptions{}); err != nil {
				t.Error(err)
			}
			removed := time.Now()
			if _, err := store.Create(ctx, lockKey, "node2", kv.CreateOptions{}); err != nil {
				t.Error(err)
			}
			<-ctx.Done()
			lost = time.Since(removed)
			return errors.New("interrupted")
		})
		if want := "lock /locks/backup: lock lost: \"node2\" holds it\ninterrupted"; !errors.Is(err, kv.ErrLockLost) || err.Error() != want {
			t.Errorf("got error %q, want %q", err, want)
		}
		if lost > 2*time.Second {
			t.Errorf("the holder learned of the loss after %v, want one renewal interval of 2s at the most", lost)
		}
		if ev, err := store.Get(t.Context(), lockKey, kv.GetOptions{}); err != nil || ev.Node.Value != "node2" {
			t.Errorf("the lock of the next holder is %q, %v", ev.Node.Value, err)
		}
	})
}

func TestAnOutageEndsTheHolderBeforeTheNextOneBegins(t *testing.T) {
	refused := errors.New("connection refused")
	for _, outage := range []struct {
		name string
		errs []error // the error of all requests in each second; nil means that they get no response
	}{
		{"requests fail", []error{refused}},
		{"requests get no response", []error{nil}},
		{"requests fail and then get no response", []error{refused, refused, refused, refused, refused, refused, nil}},
	} {
		synctest.Test(t, func(t *testing.T) {
			store := memory.New()
			unreachable := &unsteady{Store: store}
			var ended atomic.Int64
			var first sync.WaitGroup
			first.Go(func() {
				err := kv.Lock(t.Context(), unreachable, lockKey, as("node1"), func(ctx context.Context, _ uint64) error {
					time.Sleep(61 * time.Second)
					for _, err := range outage.errs {
						unreachable.err.Store(&err)
						time.Sleep(time.Second)
					}
					<-ctx.Done()
					ended.Store(time.Now().UnixNano())
					return nil
				})
				if !errors.Is(err, kv.ErrLockLost) {
					t.Errorf("%s: got error %v, want %v", outage.name, err, kv.ErrLockLost)
				}
			})
			synctest.Wait()
			err := kv.Lock(t.Context(), store, lockKey, as("node2"), func(context.Context, uint64) error {
				end := ended.Load()
				if between := time.Duration(time.Now().UnixNano() - end); end == 0 || between < 2*time.Second {
					t.Errorf("%s: the next holder begins %v after the end of the last one, want 2s or more", outage.name, between)
				}
				return nil
			})
			if err != nil {
				t.Error(err)
			}
			first.Wait()
		})
	}
}

// forgetful is a store that carries out all renewals, but loses every second response.
type forgetful struct {
	kv.Store
	renewals int
}

func (s *forgetful) CompareAndSwap(ctx context.Context, key, value string, cond kv.Condition, opts kv.UpdateOptions) (kv.Event, error) {
	ev, err := s.Store.CompareAndSwap(ctx, key, value, cond, opts)
	if s.renewals++; s.renewals%2 == 1 {
		return kv.Event{}, kv.ErrOutcomeUnknown
	}
	return ev, err
}

func TestARenewalOfUnknownOutcomeDoesNotLoseTheLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := &forgetful{Store: memory.New()}
		if err := kv.Lock(t.Context(), store, lockKey, as("node1"), hold(time.Hour)); err != nil {
			t.Error(err)
		}
		if ev, err := store.Get(t.Context(), lockKey, kv.GetOptions{}); !errors.Is(err, kv.ErrKeyNotFound) {
			t.Errorf("the released lock is still there: %v, %v", ev, err)
		}
	})
}

func TestLockWaitsForTheStoreAndReturnsRefusals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if err := kv.Lock(t.Context(), memory.New(), "/", as("node1"), hold(0)); !errors.Is(err, kv.ErrRootReadOnly) {
			t.Errorf("lock of the root: got %v, want %v", err, kv.ErrRootReadOnly)
		}
		store := memory.New()
		if err := store.Close(); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := kv.Lock(ctx, store, lockKey, as("node1"), hold(0)); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("lock in a store that is down: got %v, want %v", err, context.DeadlineExceeded)
		}
	})
}

func TestALeaderThatLosesTheKeyIsElectedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := memory.New()
		done := errors.New("done")
		var terms []uint64
		err := kv.Lead(t.Context(), store, "/leader", as("node1"), func(ctx context.Context, term uint64) error {
			if terms = append(terms, term); len(terms) == 3 {
				return done
			}
			if _, err := store.Delete(ctx, "/leader", kv.DeleteOptions{}); err != nil {
				t.Error(err)
			}
			<-ctx.Done()
			return ctx.Err()
		})
		if !errors.Is(err, done) || len(terms) != 3 || terms[0] >= terms[1] || terms[1] >= terms[2] {
			t.Errorf("got terms %v and error %v, want three growing terms and %v", terms, err, done)
		}
	})
}
