package tree

import (
	"context"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/internal/stored"
)

// never is a time after all expiries.
const never = math.MaxInt64

// expiryTimer stores the earliest expiry, so that WaitDue can sleep until then.
type expiryTimer struct {
	mu     sync.Mutex
	next   int64 // the earliest expiry, or an earlier time
	prune  int64 // when old history can go
	closed bool
	wake   chan struct{} // capacity 1; signaled when next became earlier or the timer was closed
}

// add tells the timer of a new expiry. It must be called after each commit, with the
// earliest expiry that the commit has set.
func (e *expiryTimer) add(at int64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if at < e.next {
		e.next = at
		wait.Notify(e.wake)
	}
}

// setPrune tells the timer when a command would delete old history.
func (e *expiryTimer) setPrune(at int64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if at < e.prune {
		wait.Notify(e.wake)
	}
	e.prune = at
}

// load sets the timer to the earliest expiry in the database. It holds mu during the read, so
// that it cannot overwrite an earlier expiry that a concurrent commit adds.
func (e *expiryTimer) load(r pebble.Reader) (at int64, closed bool, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.next = never
	err = stored.Scan(r, []byte{tableExpiry}, tableEnd(tableExpiry), func(k, _ []byte) (bool, error) {
		at, _, ok := splitExpiryKey(k)
		if !ok {
			return false, fmt.Errorf("malformed expiry key %x", k)
		}
		e.next = at
		return false, nil
	})
	return min(e.next, e.prune), e.closed, err
}

// reset makes the next caller of isDue or WaitDue read the earliest expiry from a new database.
func (e *expiryTimer) reset() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.next = 0
	wait.Notify(e.wake)
}

// isDue reports whether a node may have expired, or old history can go, at the given time.
func (e *expiryTimer) isDue(now int64) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return min(e.next, e.prune) <= now
}

func (e *expiryTimer) close() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.closed = true
	wait.Notify(e.wake)
}

// maxWait limits how stale the stored cluster clock gets while nodes have a TTL. Only commands
// store the clock, and a restart resumes from the stored time. So WaitDue asks for a command
// at least this often.
const maxWait = time.Hour

// WaitDue blocks until the caller must propose an OpExpire command: when a node has expired,
// when old history can go, or after an hour if any node has a TTL. The hourly command saves the cluster's clock.
//
// Pass the clock that timestamps commands. WaitDue notices expiries that are set while it
// waits. Only one goroutine may call it at a time.
func (t *Tree) WaitDue(ctx context.Context, clock func() int64) error {
	latest := clock() + int64(maxWait)
	for {
		at, err := t.nextExpiry()
		if err != nil {
			return err
		}
		wait := time.Duration(math.MaxInt64)
		if at != never {
			if wait = time.Duration(min(at, latest) - clock()); wait <= 0 {
				return nil
			}
		}
		if err := t.timer.sleep(ctx, wait); err != nil {
			return err
		}
	}
}

// sleep waits for the signal, the end of the context, or the given time.
func (e *expiryTimer) sleep(ctx context.Context, wait time.Duration) error {
	var timeout <-chan time.Time
	if wait < math.MaxInt64 {
		timer := time.NewTimer(wait)
		defer timer.Stop()
		timeout = timer.C
	}
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-e.wake:
	case <-timeout:
	}
	return nil
}

// nextExpiry returns the time of the earliest expiry, or never.
func (t *Tree) nextExpiry() (int64, error) {
	db, err := t.acquire()
	if err != nil {
		return 0, err
	}
	defer db.Release()
	at, closed, err := t.timer.load(db)
	if closed {
		return 0, t.closedError()
	}
	return at, err
}
