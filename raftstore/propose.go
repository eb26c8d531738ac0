package raftstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Propose replicates a command and returns the state machine's result when this member
// has applied it. Any member can be asked. If a change of leader drops the command,
// Propose tries again until ctx ends.
//
// ErrTooLarge, ErrLevel, ErrOverloaded, ErrDropped and ErrNoLeader mean that the command was not
// applied and never will be. ErrOutcomeUnknown means that it may have been applied, or may
// be applied later. If ctx has ended, the error also matches the error of ctx.
func (n *Node) Propose(ctx context.Context, cmd []byte) ([]byte, error) {
	out := Outcome{Err: n.admit(cmd)}
	if out.Err == nil {
		out = n.route(ctx, callCommand, cmd)
	}
	n.counters.note(out.Err)
	return out.Result, out.Err
}

// ProposeMany proposes commands in order and returns an outcome for each, with the errors
// of Propose. It is no transaction: other commands may be applied between them, and some
// may fail while others succeed. If the queue has no room for all, all fail with
// ErrOverloaded.
func (n *Node) ProposeMany(ctx context.Context, cmds [][]byte) []Outcome {
	outs := make([]Outcome, len(cmds))
	calls := make([]*call, len(cmds))
	var sent []*call
	for i, cmd := range cmds {
		if outs[i].Err = n.admit(cmd); outs[i].Err == nil {
			calls[i] = newCall(callCommand, cmd)
			sent = append(sent, calls[i])
		}
	}
	leader, _ := n.leader.get()
	q := n.queueTo(leader, callCommand)
	if err := n.enqueue(q, sent...); err != nil {
		complete(sent, Outcome{Err: err})
	}
	for i, c := range calls {
		if c == nil {
			continue
		}
		if outs[i] = n.await(ctx, q, c); isLost(outs[i].Err) && ctx.Err() == nil && n.ctx.Err() == nil {
			outs[i] = n.route(ctx, callCommand, cmds[i])
		}
		n.counters.note(outs[i].Err)
	}
	return outs
}

func (n *Node) admit(cmd []byte) error {
	if int64(len(cmd)) > n.cfg.MaxCommandBytes {
		return fmt.Errorf("%w: %d bytes, limit %d", ErrTooLarge, len(cmd), n.cfg.MaxCommandBytes)
	}
	return n.checkCommand(cmd)
}

// route gives a command to the leader, and tries again while the command is dropped.
func (n *Node) route(ctx context.Context, kind callKind, cmd []byte) Outcome {
	for {
		leader, changed := n.leader.get()
		q := n.queueTo(leader, kind)
		attempt := newCall(kind, cmd)
		out := Outcome{Err: n.enqueue(q, attempt)}
		if out.Err == nil {
			out = n.await(ctx, q, attempt)
		}
		if !isLost(out.Err) || n.ctx.Err() != nil {
			return out
		}
		if err := n.awaitLeader(ctx, changed); err != nil {
			if errors.Is(out.Err, ErrNoLeader) {
				return Outcome{Err: n.noLeader(err)}
			}
			return Outcome{Err: errors.Join(out.Err, err)}
		}
	}
}

// noLeader returns the error of a wait for a leader that has ended.
func (n *Node) noLeader(ended error) error {
	self, _ := n.membership().member(n.id)
	isKnownURL := func(u string) bool { return slices.Contains(self.PeerURLs, u) }
	if len(n.cfg.URLs) > 0 && len(self.PeerURLs) > 0 && !slices.ContainsFunc(n.cfg.URLs, isKnownURL) {
		const format = "%w (%w: the cluster knows this directory at %s, not at %s; change that URL first, or give package raftserver the new URLs of all members): %w"
		return fmt.Errorf(format, ErrNoLeader, ErrMismatch, self.PeerURLs[0], n.cfg.URLs[0], ended)
	}
	if t, ok := n.cfg.Transport.(interface{ Unreachable() error }); ok {
		if reasons := t.Unreachable(); reasons != nil {
			return fmt.Errorf("%w (%w): %w", ErrNoLeader, reasons, ended)
		}
	}
	return fmt.Errorf("%w: %w", ErrNoLeader, ended)
}

// isLost reports whether a command was certainly not applied, so that a retry is safe.
func isLost(err error) bool {
	return errors.Is(err, ErrDropped) || errors.Is(err, ErrNoLeader)
}

// queueTo returns the queue for calls to a leader; nil if there is no leader.
func (n *Node) queueTo(leader uint64, kind callKind) *callQueue {
	switch leader {
	case 0:
		return nil
	case n.id:
		return n.queueFor(kind)
	default:
		return &n.forwards.queue
	}
}

// enqueue adds all calls to q, or none. It then triggers the forwarder or the raft loop,
// whichever serves q.
func (n *Node) enqueue(q *callQueue, calls ...*call) error {
	if q == nil {
		return ErrNoLeader
	}
	if err := q.push(calls...); err != nil {
		return err
	}
	if q == &n.forwards.queue {
		n.forwards.start(n)
	} else {
		n.runOnceFor(q)
	}
	return nil
}

// runOnceFor runs the loop for new calls in a queue.
func (n *Node) runOnceFor(q *callQueue) {
	if q == &n.proposals && n.delay.waiting.Load() {
		return // the loop will run anyway, see batchDelay
	}
	n.runOnce()
}

// await waits for the outcome of a call that was put into q.
func (n *Node) await(ctx context.Context, q *callQueue, c *call) Outcome {
	var why error
	select {
	case out := <-c.done:
		return out
	case <-ctx.Done():
		why = ctx.Err()
	case <-n.ctx.Done():
		// Waiting for the outcome could deadlock: the caller may be ServeForward, and the
		// shutdown waits until ServeForward returns.
		why = ErrStopped
	}
	select {
	case out := <-c.done: // the outcome came at the same time
		return out
	default:
	}
	if q.cancel(c) {
		return Outcome{Err: errors.Join(ErrDropped, why)}
	}
	select {
	case out := <-c.done: // the outcome came meanwhile
		return out
	default:
	}
	// The leader has applied it, and this member not yet. A caller that may still read the state must not see a success.
	if out := c.known.Load(); out != nil && (c.kind != callCommand || n.ctx.Err() != nil) {
		return *out
	}
	return Outcome{Err: errors.Join(ErrOutcomeUnknown, why)}
}

// awaitLeader is the pause before a dropped command is retried. It ends when the leader
// changes, or after one tick, because a retry with the same leader may succeed too.
func (n *Node) awaitLeader(ctx context.Context, changed <-chan struct{}) error {
	t := time.NewTimer(n.tickInterval())
	defer t.Stop()
	select {
	case <-changed:
		return nil
	case <-t.C:
		return nil
	case <-n.ctx.Done():
		return ErrStopped
	case <-ctx.Done():
		return ctx.Err()
	}
}

// callKind tells commands from membership changes. Its values are part of the wire format.
type callKind byte

const (
	callCommand callKind = 0 // a command for the state machine
	callChange  callKind = 1 // a change of membership
	callLevel   callKind = 2 // a request for the MemberLevel of any member
	callAnswer  callKind = 3 // a request of AskLeader

	callTestimony callKind = 4 // a request for the testimony of any member
)

// call is a proposed command whose caller waits for the outcome.
type call struct {
	kind      callKind
	cmd       []byte
	done      chan Outcome
	known     atomic.Pointer[Outcome] // the outcome at the leader, before this member has applied it
	queued    bool                    // guarded by the queue's mu
	cancelled bool                    // the caller gave up while the call was queued; guarded by the queue's mu
}

func newCall(kind callKind, cmd []byte) *call {
	return &call{kind: kind, cmd: cmd, done: make(chan Outcome, 1)}
}

// callQueue is a bounded queue of calls. While a call is in it, its command is certainly
// not applied.
type callQueue struct {
	mu       sync.Mutex
	calls    []*call
	bytes    int64
	maxBytes int64
	closed   error // once set, push fails with it
}

// push appends calls, all or none.
func (q *callQueue) push(calls ...*call) error {
	var size int64
	for _, c := range calls {
		size += int64(len(c.cmd))
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed != nil {
		return q.closed
	}
	// An empty queue accepts any size. Otherwise a call above the limit could never be queued.
	if q.bytes > 0 && q.bytes+size > q.maxBytes {
		return ErrOverloaded
	}
	for _, c := range calls {
		c.queued = true
	}
	q.calls = append(q.calls, calls...)
	q.bytes += size
	return nil
}

// cancel removes a call whose caller gives up. It reports false if the call had already
// left the queue, so that its command may be applied.
func (q *callQueue) cancel(c *call) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	c.cancelled = c.queued
	return c.cancelled
}

// take removes and returns the first calls, as many as fit into one log entry.
func (q *callQueue) take() []*call { return q.takeUpTo(maxEntryCommands) }

// takeOne removes and returns the first call that is not cancelled.
func (q *callQueue) takeOne() []*call { return q.takeUpTo(1) }

// peek returns the command of the first call that is not cancelled; nil if there is none.
func (q *callQueue) peek() []byte {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, c := range q.calls {
		if !c.cancelled {
			return c.cmd
		}
	}
	return nil
}

func (q *callQueue) takeUpTo(limit int) []*call {
	q.mu.Lock()
	defer q.mu.Unlock()
	var taken []*call
	var size int64
	n := 0
	for ; n < len(q.calls) && len(taken) < limit; n++ {
		c := q.calls[n]
		if len(taken) > 0 && size+int64(len(c.cmd)) > maxEntryBytes {
			break
		}
		q.bytes -= int64(len(c.cmd))
		c.queued = false
		if !c.cancelled {
			size += int64(len(c.cmd))
			taken = append(taken, c)
		}
	}
	clear(q.calls[:n])
	if q.calls = q.calls[n:]; len(q.calls) == 0 {
		q.calls = nil
	}
	return taken
}

// len returns the number of calls, cancelled ones included.
func (q *callQueue) len() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.calls)
}

func (q *callQueue) empty() bool { return q.len() == 0 }

// size returns the bytes of all commands in the queue.
func (q *callQueue) size() int64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.bytes
}

// refuse completes all calls with err.
func (q *callQueue) refuse(err error) {
	for calls := q.take(); len(calls) > 0; calls = q.take() {
		complete(calls, Outcome{Err: err})
	}
}

// close completes all calls with err, and makes every later push fail with it.
func (q *callQueue) close(err error) {
	q.mu.Lock()
	q.closed = err
	q.mu.Unlock()
	q.refuse(err)
}

func complete(calls []*call, out Outcome) {
	for _, c := range calls {
		c.done <- out
	}
}

// proposedEntry is a log entry that this member proposed as leader, with the callers of
// its commands. Its outcome is not known yet.
type proposedEntry struct {
	seq, term uint64
	size      int64
	proposed  time.Time
	calls     []*call
}

// proposedEntries tracks the entries that this member proposed, until their callers have an
// outcome. The raft loop adds entries, and the apply goroutine completes them.
//
// When this member applies an entry of a higher term, all older entries in this list are
// certainly lost, because terms never decrease along the log.
type proposedEntries struct {
	mu      sync.Mutex
	entries []proposedEntry // ordered by seq, and so by term
	bytes   int64
}

func (o *proposedEntries) add(f proposedEntry) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.entries = append(o.entries, f)
	o.bytes += f.size
}

// size returns the bytes of all entries.
func (o *proposedEntries) size() int64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.bytes
}

// applied delivers the results of the entry with sequence number seq to its callers, and
// removes the entry from the list.
func (o *proposedEntries) applied(seq, index uint64, results [][]byte, took *histogram) {
	for _, f := range o.cut(func(f proposedEntry) bool { return f.seq == seq }) {
		took.observe(time.Since(f.proposed))
		for i, c := range f.calls {
			c.done <- Outcome{Index: index, Result: results[i]}
		}
	}
}

// termApplied drops all entries of lower terms.
func (o *proposedEntries) termApplied(term uint64) {
	for _, f := range o.cut(func(f proposedEntry) bool { return f.term < term }) {
		complete(f.calls, Outcome{Err: ErrDropped})
	}
}

// refused removes the newest entry after raft has rejected it. Its callers get ErrDropped. It
// panics if seq is not the sequence number of that entry.
func (o *proposedEntries) refused(seq uint64) {
	o.mu.Lock()
	last := len(o.entries) - 1
	f := o.entries[last]
	if f.seq != seq {
		panic("raftstore: refused entry is not the newest")
	}
	o.entries = o.entries[:last]
	o.bytes -= f.size
	o.mu.Unlock()
	complete(f.calls, Outcome{Err: ErrDropped})
}

// abandon completes all callers with err: this member will not learn their outcomes.
func (o *proposedEntries) abandon(err error) {
	for _, f := range o.cut(func(proposedEntry) bool { return true }) {
		complete(f.calls, Outcome{Err: err})
	}
}

// cut removes and returns the longest prefix of the list whose entries all satisfy `match`.
func (o *proposedEntries) cut(match func(proposedEntry) bool) []proposedEntry {
	o.mu.Lock()
	defer o.mu.Unlock()
	n := 0
	for n < len(o.entries) && match(o.entries[n]) {
		o.bytes -= o.entries[n].size
		n++
	}
	settled := o.entries[:n:n]
	o.entries = o.entries[n:]
	return settled
}

// maxForwards is the maximum number of batches that a follower sends to the leader at the
// same time.
const maxForwards = 4

// forwarder sends a follower's calls to the leader. It batches them, because many small
// requests are expensive for both members. A batch starts when at least as many calls are
// queued as are in flight: with 10 in flight it needs 10, and with none in flight it starts
// immediately. An idle forwarder has no goroutines.
type forwarder struct {
	queue callQueue

	mu      sync.Mutex
	batches int // under way
	calls   int // in the batches under way
	closed  bool
}

// start starts a goroutine if it is time for another batch.
func (f *forwarder) start(n *Node) {
	f.mu.Lock() // close must not return before n.tasks counts the goroutine
	defer f.mu.Unlock()
	if f.enterLocked() {
		n.tasks.Go(func() { f.run(n) })
	}
}

// enter reports whether another batch may start now. If so, it counts that batch as in flight.
func (f *forwarder) enter() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.enterLocked()
}

func (f *forwarder) enterLocked() bool {
	if f.closed || f.batches == maxForwards || f.queue.len() < max(f.calls, 1) {
		return false
	}
	f.batches++
	return true
}

// run sends batches, one after the other, until enter returns false.
func (f *forwarder) run(n *Node) {
	for again := true; again; again = f.enter() {
		// Let other goroutines run first, so that they can add their calls to this batch.
		runtime.Gosched()
		calls := f.queue.take()
		f.count(0, len(calls))
		if len(calls) > 0 {
			n.forward(calls)
		}
		f.count(-1, -len(calls))
	}
}

func (f *forwarder) count(batches, calls int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.batches += batches
	f.calls += calls
}

// close completes all waiting calls with err. No goroutine starts after that.
func (f *forwarder) close(err error) {
	f.mu.Lock()
	f.closed = true
	f.mu.Unlock()
	f.queue.close(err)
}

// forward sends one batch and completes its calls.
func (n *Node) forward(calls []*call) {
	leader, _ := n.leader.get()
	if leader == 0 || leader == n.id {
		complete(calls, Outcome{Err: ErrDropped}) // the callers try again
		return
	}
	requests := make([][]byte, len(calls))
	for i, c := range calls {
		requests[i] = append([]byte{byte(c.kind)}, c.cmd...)
	}
	// A disconnected leader may never answer.
	ctx, cancel := n.leader.whileLeads(n.ctx, leader)
	defer cancel()
	outs, err := n.cfg.Transport.Forward(ctx, leader, requests)
	if err == nil && len(outs) != len(calls) {
		err = ErrOutcomeUnknown
	}
	if err != nil {
		if n.ctx.Err() != nil {
			err = errors.Join(ErrStopped, err)
		}
		complete(calls, Outcome{Err: err})
		return
	}
	n.settle(calls, outs)
}

// settle delivers the leader's outcomes to the callers of forwarded commands. Each outcome is
// held back until this member has applied the command too, so that callers read their own
// writes.
func (n *Node) settle(calls []*call, outs []Outcome) {
	for i, c := range calls {
		c.known.Store(&outs[i])
	}
	for len(calls) > 0 {
		same := 1
		for same < len(calls) && outs[same].Index == outs[0].Index {
			same++
		}
		entry, results := calls[:same], outs[:same]
		n.applied.then(outs[0].Index, func() {
			for i, c := range entry {
				c.done <- results[i]
			}
		})
		calls, outs = calls[same:], outs[same:]
	}
}

func (h handler) ServeForward(ctx context.Context, requests [][]byte) []Outcome {
	return h.n.serveForward(ctx, requests)
}

var errNotLeader = fmt.Errorf("%w: not the leader", ErrDropped)

func (n *Node) serveForward(ctx context.Context, requests [][]byte) []Outcome {
	outs := make([]Outcome, len(requests))
	calls := make([]*call, len(requests))
	byKind := make(map[callKind][]*call)
	for i, r := range requests {
		// The sender retries a dropped command: this member may not have applied the level yet.
		if len(r) == 0 || callKind(r[0]) == callCommand && n.checkCommand(r[1:]) != nil {
			outs[i].Err = ErrDropped
			continue
		}
		if callKind(r[0]) == callLevel {
			outs[i].Result, outs[i].Err = json.Marshal(n.ownLevel())
			continue
		}
		if callKind(r[0]) == callTestimony {
			outs[i] = n.answerQuestion(r[1:])
			continue
		}
		if callKind(r[0]) == callAnswer {
			outs[i] = n.answer(ctx, r[1:])
			continue
		}
		calls[i] = newCall(callKind(r[0]), r[1:])
		byKind[calls[i].kind] = append(byKind[calls[i].kind], calls[i])
	}
	leader, _ := n.leader.get()
	for kind, calls := range byKind {
		err := errNotLeader
		q := n.queueFor(kind)
		if q != nil && leader == n.id {
			err = q.push(calls...)
		}
		if err != nil {
			complete(calls, Outcome{Err: err})
		} else {
			n.runOnceFor(q)
		}
	}
	for i, c := range calls {
		if c != nil {
			outs[i] = n.await(ctx, n.queueFor(c.kind), c)
		}
	}
	return outs
}

// queueFor returns a leader's queue for a kind of calls; nil for an unknown kind.
func (n *Node) queueFor(kind callKind) *callQueue {
	switch kind {
	case callCommand:
		return &n.proposals
	case callChange:
		return &n.changes
	default:
		return nil
	}
}
