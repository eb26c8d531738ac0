// Package leases keeps the leases of a member in memory, and times them while the member leads.
//
// A renewal that the leader has accepted holds for the whole TTL:
//
//  1. The leader refuses to renew a lease after it has decided on its end.
//  2. That decision counts only in the term in which it was made.
//  3. A quorum confirms the term after each renewal. So the next term begins later, and it begins with
//     the full TTL for all leases.
package leases

import (
	"context"
	"math"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
)

// MaxTTL keeps each deadline within 64 bits.
const MaxTTL = 100 * 365 * 24 * time.Hour

// Record is the replicated state of a lease.
type Record struct {
	kv.Lease
	Granted uint64 // index of the log entry
}

// Table is a copy of all records. It is safe for concurrent use.
type Table struct {
	elapsed func() time.Duration
	wake    chan struct{} // capacity 1; signaled when the first lease is added

	mu     sync.Mutex
	timers map[kv.LeaseID]*timer // guarded by mu
	term   uint64                // of the timers; guarded by mu
}

type timer struct {
	Record
	deadline time.Duration // by elapsed
	ending   bool
}

// New returns an empty table that uses a monotonic clock.
func New(elapsed func() time.Duration) *Table {
	return &Table{elapsed: elapsed, wake: make(chan struct{}, 1), timers: map[kv.LeaseID]*timer{}}
}

// Get returns a lease.
func (t *Table) Get(id kv.LeaseID) (Record, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if l := t.timers[id]; l != nil {
		return l.Record, true
	}
	return Record{}, false
}

// Update stores changed records. nil removes a lease.
func (t *Table) Update(changes map[kv.LeaseID]*Record) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, r := range changes {
		if r == nil {
			delete(t.timers, id)
		} else {
			t.put(*r)
		}
	}
}

// Reset replaces all records.
func (t *Table) Reset(all []Record) {
	t.mu.Lock()
	defer t.mu.Unlock()
	clear(t.timers)
	for _, r := range all {
		t.put(r)
	}
}

func (t *Table) put(r Record) {
	if l := t.timers[r.ID]; l != nil && l.Granted == r.Granted && l.TTL == r.TTL {
		l.Record = r
		return
	}
	if t.timers[r.ID] = (&timer{Record: r, deadline: t.elapsed() + r.TTL}); len(t.timers) == 1 {
		wait.Notify(t.wake)
	}
}

// begin restarts all timers if the term is new. The caller holds mu.
func (t *Table) begin(term uint64) {
	if term > t.term {
		now := t.elapsed()
		for _, l := range t.timers {
			l.deadline, l.ending = now+l.TTL, false
		}
		t.term = term
	}
}

// Renew restarts the timer of a lease, if it exists. It returns false if WaitDue has returned the lease.
func (t *Table) Renew(term uint64, id kv.LeaseID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.begin(term)
	l := t.timers[id]
	if l != nil && !l.ending {
		l.deadline = t.elapsed() + l.TTL
	}
	return l == nil || !l.ending
}

// Remaining returns the time until a lease expires on the leader of a term. It is 0 for a lease that is ending.
func (t *Table) Remaining(term uint64, id kv.LeaseID) (left time.Duration, exists bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.begin(term)
	l := t.timers[id]
	if l != nil && !l.ending {
		left = max(l.deadline-t.elapsed(), 0)
	}
	return left, l != nil
}

const (
	// WaitDue looks at all leases, so it sleeps at least minSleep. It sleeps at most kv.MinLeaseTTL, so
	// that no new lease can expire meanwhile.
	minSleep = 50 * time.Millisecond
	// A sleep that takes stall longer shows that this process did not run, and could accept no renewal.
	stall = 500 * time.Millisecond
)

// WaitDue waits until leases have expired, and returns at most limit of them. It returns them again until
// they are removed. The caller must end them with a command that counts only in this term.
func (t *Table) WaitDue(ctx context.Context, term uint64, limit int) ([]Record, error) {
	for planned := t.elapsed(); ctx.Err() == nil; {
		due, next := t.takeDue(term, limit, planned)
		if len(due) > 0 {
			return due, nil
		}
		var timeout <-chan time.Time
		if planned = math.MaxInt64; next < math.MaxInt64 {
			now := t.elapsed()
			planned = now + min(max(next-now, minSleep), wait.UntilBeat(kv.MinLeaseTTL))
			timeout = time.After(planned - now)
		}
		select {
		case <-ctx.Done():
		case <-t.wake:
		case <-timeout:
		}
	}
	return nil, ctx.Err()
}

// takeDue also returns the earliest deadline of the other leases.
func (t *Table) takeDue(term uint64, limit int, planned time.Duration) (due []Record, next time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.begin(term); term < t.term {
		return nil, math.MaxInt64
	}
	now, next := t.elapsed(), time.Duration(math.MaxInt64)
	for _, l := range t.timers {
		if late := now - planned; late > stall {
			l.deadline = min(l.deadline+late, now+l.TTL)
		}
		if l.ending = l.ending || l.deadline <= now; !l.ending {
			next = min(next, l.deadline)
		} else if len(due) < limit {
			due = append(due, l.Record)
		}
	}
	return due, next
}
