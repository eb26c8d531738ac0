package raftstore

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync"
)

// ReadBarrier makes a following read of the local state linearizable. It waits until this
// member has applied every command that any member acknowledged before the call. It returns
// the log index up to which it has waited. Concurrent callers share one round trip to a
// majority.
//
// Errors: ErrStopped, and the error of ctx. The error also matches ErrNoLeader if there was
// no leader when ctx ended. A retry is always safe.
func (n *Node) ReadBarrier(ctx context.Context) (uint64, error) {
	index, err := n.confirmRead(ctx)
	if err != nil {
		return 0, err
	}
	if err := n.applied.wait(ctx, index, n.ctx.Done()); err != nil {
		return 0, fmt.Errorf("read barrier: apply up to %d: %w", index, err)
	}
	return index, nil
}

// confirmRead returns a commit index that includes everything acknowledged before the
// call.
func (n *Node) confirmRead(ctx context.Context) (uint64, error) {
	round, first := n.reads.join()
	if first {
		n.runOnce()
	}
	select {
	case <-round.done:
	case <-n.ctx.Done():
		return 0, ErrStopped
	case <-ctx.Done():
		return 0, fmt.Errorf("read barrier: %w", plumbing{n}.Explain(ctx.Err()))
	}
	return round.index, round.err
}

// WaitApplied returns when the state machine has applied the log up to index. To see a
// command that was proposed on another member, pass its Outcome.Index and then read the
// local state. Errors: ErrStopped, and the error of ctx.
func (n *Node) WaitApplied(ctx context.Context, index uint64) error {
	return n.applied.wait(ctx, index, n.ctx.Done())
}

// readRound is a batch of linearizable reads that share one ReadIndex request. A reader cannot
// join after the request was sent, because the answer could miss a write that finished before
// the read began.
type readRound struct {
	done  chan struct{} // closed when index or err is set
	index uint64
	err   error
}

// readRounds collects readers for the loop. One round runs at a time.
type readRounds struct {
	mu   sync.Mutex
	next *readRound // nil if no reader waits for it

	// The fields below are guarded by loopMu.
	running *readRound
	counter uint64 // number of the latest request
	first   uint64 // number of the running round's first request
	sentAt  uint64 // tick at which the latest request was sent
	tries   uint64 // requests of the running round
}

// join adds a reader to the next round. If `first` is true, the caller must run the raft loop
// to get the round started.
func (r *readRounds) join() (round *readRound, first bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.next == nil {
		r.next = &readRound{done: make(chan struct{})}
		first = true
	}
	return r.next, first
}

// start starts the next round, if readers wait for it and no round is running. It reports
// whether it has started one.
func (r *readRounds) start() bool {
	if r.running != nil {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.running, r.next = r.next, nil
	r.first, r.tries = r.counter+1, 0
	return r.running != nil
}

// overdue reports whether the pending ReadIndex request has timed out and should be repeated.
// The timeout doubles with each attempt, to spare a slow network.
func (r *readRounds) overdue(tick, heartbeat uint64) bool {
	return r.running != nil && tick-r.sentAt >= heartbeat<<min(r.tries, 5)
}

// newKey returns a unique id for a ReadIndex request (raft's "request context"). With a reused
// id, a late answer to an old request could confirm a new one.
func (r *readRounds) newKey(id, incarnation, tick uint64) []byte {
	r.counter++
	r.tries++
	r.sentAt = tick
	b := binary.BigEndian.AppendUint64(nil, id)
	b = binary.BigEndian.AppendUint64(b, incarnation)
	return binary.BigEndian.AppendUint64(b, r.counter)
}

// confirm handles a ReadIndex answer: it wakes the readers of the running round if key belongs
// to that round. The answer to any retry is valid, because all attempts were sent after the
// readers had joined.
func (r *readRounds) confirm(key []byte, id, incarnation, index uint64) bool {
	if r.running == nil || len(key) != 24 || binary.BigEndian.Uint64(key) != id ||
		binary.BigEndian.Uint64(key[8:]) != incarnation || binary.BigEndian.Uint64(key[16:]) < r.first {
		return false
	}
	r.running.index = index
	close(r.running.done)
	r.running = nil
	return true
}

// abandon completes all rounds with err.
func (r *readRounds) abandon(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, round := range []*readRound{r.running, r.next} {
		if round != nil {
			round.err = err
			close(round.done)
		}
	}
	r.running, r.next = nil, nil
}

// watermark is a log index that only increases. Goroutines can wait until it reaches a given
// value.
type watermark struct {
	mu      sync.Mutex
	index   uint64
	waiters []markWaiter
}

type markWaiter struct {
	index   uint64
	reached func()        // called with the lock held; must not block
	done    chan struct{} // identifies the waiter in forget
}

// advance raises the index and notifies all waiters up to this index.
func (w *watermark) advance(index uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.index = max(w.index, index)
	kept := w.waiters[:0]
	for _, mw := range w.waiters {
		if mw.index <= w.index {
			mw.reached()
		} else {
			kept = append(kept, mw)
		}
	}
	clear(w.waiters[len(kept):])
	w.waiters = kept
}

// then registers a callback for the moment when the watermark reaches index. If it already has,
// the callback runs immediately.
func (w *watermark) then(index uint64, reached func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.index >= index {
		reached()
	} else {
		w.waiters = append(w.waiters, markWaiter{index: index, reached: reached})
	}
}

// wait returns when the watermark reaches index, ctx ends, or stopped closes.
func (w *watermark) wait(ctx context.Context, index uint64, stopped <-chan struct{}) error {
	w.mu.Lock()
	if w.index >= index {
		w.mu.Unlock()
		return nil
	}
	done := make(chan struct{})
	w.waiters = append(w.waiters, markWaiter{index, func() { close(done) }, done})
	w.mu.Unlock()
	select {
	case <-done:
		return nil
	case <-stopped:
		return ErrStopped
	case <-ctx.Done():
		w.forget(done)
		return ctx.Err()
	}
}

func (w *watermark) forget(done chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for i, mw := range w.waiters {
		if mw.done == done {
			last := len(w.waiters) - 1
			w.waiters[i] = w.waiters[last]
			w.waiters[last] = markWaiter{}
			w.waiters = w.waiters[:last]
			return
		}
	}
}
