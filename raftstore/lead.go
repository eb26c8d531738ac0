package raftstore

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
)

// leadRun runs Config.Lead while this member leads. It is guarded by loopMu.
type leadRun struct {
	term   uint64        // term that this member has won; 0 after the term's first entry is applied
	ready  atomic.Uint64 // term in which this member leads and has applied all earlier entries; read without loopMu
	cancel context.CancelFunc
	ended  chan struct{} // closed when the latest call of Lead has returned
}

// won notes that this member has won an election.
func (r *leadRun) won(term uint64) { r.term = term }

// begin starts f, which is Config.Lead, in a goroutine if this member is the leader of the
// term. Call it when the first entry of the term is applied. Calls of f never overlap: the
// goroutine waits until the previous call has returned.
func (r *leadRun) begin(ctx context.Context, term uint64, f func(context.Context, uint64)) {
	if r.term != term {
		return
	}
	r.term = 0
	r.ready.Store(term)
	if f == nil {
		return
	}
	ctx, r.cancel = context.WithCancel(ctx)
	before, ended := r.ended, make(chan struct{})
	r.ended = ended
	go func() {
		defer close(ended)
		if before != nil {
			<-before
		}
		if ctx.Err() == nil {
			f(ctx, term)
		}
	}()
}

// end cancels the context of Config.Lead. Call it when this member loses leadership.
func (r *leadRun) end() {
	r.term = 0
	r.ready.Store(0)
	if r.cancel != nil {
		r.cancel()
		r.cancel = nil
	}
}

// stop ends the running call and waits until it has returned.
func (r *leadRun) stop() {
	r.end()
	if r.ended != nil {
		<-r.ended
	}
}

// TransferLeadership transfers leadership from this member to the member with the id `to`. If
// `to` is 0, it chooses the most up-to-date member. It returns when any other member is the
// leader. It tries until ctx ends, and writes wait during each try, so use a ctx with a timeout.
//
// Errors: ErrUnknownMember, ErrStopped, and the error of ctx.
func (n *Node) TransferLeadership(ctx context.Context, to uint64) error {
	if _, ok := n.membership().member(to); to != 0 && !ok {
		return fmt.Errorf("%w: %x", ErrUnknownMember, to)
	}
	// A try fails silently if a message is lost, or if the other member has not yet applied a change of
	// the membership. Raft gives it up after one election timeout. Writes get the second one.
	again := time.NewTicker(2 * n.electionTimeout())
	defer again.Stop()
	try := func() { n.transfer(to) }
	n.inbox.request(try)
	for {
		leader, changed := n.leader.get()
		if leader != 0 && leader != n.id {
			return nil
		}
		select {
		case <-changed:
		case <-again.C:
			n.inbox.request(try)
		case <-n.ctx.Done():
			return ErrStopped
		case <-ctx.Done():
			return fmt.Errorf("transfer leadership: %w", ctx.Err())
		}
	}
}

// transfer asks raft to transfer leadership, see TransferLeadership. The caller holds loopMu.
func (n *Node) transfer(to uint64) {
	st := n.raft.Status()
	if st.RaftState != raft.StateLeader {
		return
	}
	if to == 0 {
		var best uint64
		for id, pr := range st.Progress {
			if id != n.id && !pr.IsLearner && n.isActive(id, pr) && (to == 0 || pr.Match > best || pr.Match == best && id < to) {
				to, best = id, pr.Match
			}
		}
	}
	if to != 0 && to != n.id {
		n.raft.TransferLeader(to)
	}
}

// campaignAlone starts an election immediately if this member is the only voter. Every tick
// calls it, because raft does not campaign while a membership change waits to be applied.
func (n *Node) campaignAlone() {
	if ms := n.membership(); n.raft.BasicStatus().RaftState != raft.StateFollower || ms.voters() != 1 || !isVoter(ms, n.id) {
		return
	}
	if err := n.raft.Campaign(); err != nil {
		n.fail(fmt.Errorf("raftstore: campaign: %w", err))
	}
}

// leaderStatus holds the id of the leader. Goroutines can wait for a change.
type leaderStatus struct {
	grace   func() time.Duration // see whileLeads
	mu      sync.Mutex
	id      uint64
	changed chan struct{} // closed and replaced at each change
	watches map[*leaderWatch]struct{}
}

// whileLeads returns a context for requests to the given leader. The context ends shortly after
// the leader changes. The delay lets the old leader answer requests in flight.
func (b *leaderStatus) whileLeads(ctx context.Context, leader uint64) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	w := &leaderWatch{leader: leader, cancel: cancel}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.watches[w] = struct{}{}
	b.startGrace(w)
	return ctx, func() {
		b.mu.Lock()
		delete(b.watches, w)
		if w.grace != nil {
			w.grace.Stop()
		}
		b.mu.Unlock()
		cancel()
	}
}

// startGrace starts the grace period if another member leads.
func (b *leaderStatus) startGrace(w *leaderWatch) {
	if w.leader != b.id && b.id != 0 && w.grace == nil {
		w.grace = time.AfterFunc(b.grace(), w.cancel)
	}
}

func (b *leaderStatus) get() (id uint64, changed <-chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.id, b.changed
}

func (b *leaderStatus) set(id uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if id != b.id {
		b.id = id
		close(b.changed)
		b.changed = make(chan struct{})
		for w := range b.watches {
			b.startGrace(w)
		}
	}
}

// leaderWatch cancels one context of whileLeads.
type leaderWatch struct {
	leader uint64
	cancel context.CancelFunc
	grace  *time.Timer // nil until another member leads
}
