package raftstore

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"github.com/strakeproject/strake/internal/wait"
)

// The raft loop. Raft has no goroutine of its own: any goroutine may drive it while it holds
// loopMu. A goroutine that has work for raft queues the work and calls runOnce to process it.
// This saves the time to wake another goroutine. A background goroutine, runLoop, handles
// ticks, requests and leftover work.
//
//	signal         set when                                        read by
//	pending        there is new work                               runOnce, after each iteration
//	inbox.wake     there is a request, or runOnce ran maxRounds     runLoop
//	delay.waiting  commands wait for an earlier entry to commit     runOnceFor, which then does nothing
//	delay.timer    they have waited for maxBatchDelay               runLoop

// loopState is guarded by loopMu.
type loopState struct {
	ticks                uint64
	entrySeq             uint64
	term                 uint64
	leader               uint64
	role                 raft.StateType
	ledSince             uint64            // tick at which this member was elected
	stalled              bool              // the disk or the state machine hangs, see watchStall
	heartbeatsSuppressed bool              // the stall is so long that another member must lead
	transferTerm         uint64            // term in which this member offered its leadership because of a stall
	out                  []*raftpb.Message // messages that raft wants sent at the end of the iteration
	commitAge            time.Duration     // how long the commit index on disk has been outdated
	pair                 pairGuard
}

// maxRounds limits the iterations in one call of runOnce, so that a caller is not kept busy
// with other callers' work. runLoop takes over after that.
const maxRounds = 4

// runOnce runs an iteration of the raft loop in the calling goroutine. If another goroutine is
// already in the loop, runOnce asks it for one more iteration and returns immediately.
func (n *Node) runOnce() {
	n.pending.Store(true)
	for rounds := 0; n.pending.Load(); rounds++ {
		if rounds == maxRounds || n.solo {
			wait.Notify(n.inbox.wake)
			return
		}
		if !n.loopMu.TryLock() {
			return // the goroutine that holds loopMu checks pending after it unlocks
		}
		n.withLoop(func() {
			n.pending.Store(false)
			n.iterate(&n.loop)
		})
	}
}

// withLoop runs f, unless the node has ended, and unlocks loopMu.
func (n *Node) withLoop(f func()) {
	defer n.loopMu.Unlock()
	defer n.recoverBroken("raft loop")
	if n.ctx.Err() == nil {
		f()
	}
}

// runLoop is the background goroutine of the raft loop. It handles ticks, functions queued in
// the inbox, and work that runOnce has left over.
func (n *Node) runLoop() {
	interval := n.tickInterval()
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	n.loopMu.Lock()
	n.withLoop(n.campaignAlone)
	for {
		n.runOnce()
		select {
		case <-n.ctx.Done():
			return
		case <-ticker.C:
			n.loopMu.Lock()
			n.withLoop(func() { n.tick(&n.loop) })
			if next := n.tickInterval(); next != interval {
				interval = next
				ticker.Reset(interval)
			}
		case <-n.delay.timer.C:
			n.loopMu.Lock()
			n.withLoop(func() { n.delay.expired = true })
		case <-n.inbox.wake:
		}
	}
}

// iterate gives raft all waiting messages, requests, commands and reads, and dispatches
// the messages that raft returns.
func (n *Node) iterate(st *loopState) {
	n.counters.iterations.Add(1)
	wasHeld := len(st.out) > 0 // then new commands wait, or they would prolong the hold
	n.step()
	n.handleReady(st)
	// Every iteration serves commands, changes and reads, so that none can starve another.
	proposed, changed, asked := !wasHeld && n.appendProposals(st), !wasHeld && n.proposeChange(st), n.sendReads(st)
	if proposed || changed || asked {
		n.handleReady(st)
	}
	if !n.holdsMessages(st) {
		n.dispatch(st.out)
		clear(st.out)
		st.out = st.out[:0]
		n.receive.move(offered, idle) // still offered: raft has ignored the snapshot
		if wasHeld {
			n.runOnce()
		}
	}
	n.publish()
}

// tick moves the raft clock.
func (n *Node) tick(st *loopState) {
	st.ticks++
	n.delay.expired = true
	n.noteActive(st)
	n.raft.Tick()
	n.campaignAlone()
	n.watchStall(st)
	n.recordDisks(st)
	n.storeCommit(st)
}

// step empties the inbox: it calls the queued functions, and then passes the queued messages to
// raft.
func (n *Node) step() {
	messages, requests := n.inbox.take()
	for _, f := range requests {
		f()
	}
	for _, m := range messages {
		if m.GetType() == raftpb.MsgReadIndex && !n.mayConfirmReads() {
			continue // the reader asks again
		}
		if isLateAnswer(m) && m.GetTerm() == n.raft.BasicStatus().GetTerm() || n.outranks(m) {
			continue
		}
		if raft.IsLocalMsgTarget(m.GetFrom()) || m.GetFrom() == n.id {
			_ = n.raft.Step(m) // fails if the message no longer matters
			continue
		}
		n.recorder.message("in ", m)
		if n.isFromOtherHistory(m) || n.answersRead(m) {
			continue
		}
		n.stepPeer(m)
	}
}

// stepPeer gives raft a message from another member. If raft panics, stepPeer adds the message
// to the panic value, so that the error can name the sender.
func (n *Node) stepPeer(m *raftpb.Message) {
	defer func() {
		if p := recover(); p != nil {
			panic(contradiction{m, p})
		}
	}()
	// An error means that the message no longer matters, for example because raft
	// does not know its sender.
	_ = n.raft.Step(m)
}

// contradiction is the value with which stepPeer panics.
type contradiction struct {
	message *raftpb.Message // the message that raft could not process
	reason  any             // the value with which raft panicked
}

// isLateAnswer reports whether m is the empty MsgAppResp with which raft tells a leader of an
// old term to step down. If that leader was re-elected meanwhile, it must drop the message.
// Raft would read it as "my log ends at index 0" and could send a needless snapshot.
func isLateAnswer(m *raftpb.Message) bool {
	return m.GetType() == raftpb.MsgAppResp && !m.GetReject() && m.GetIndex() == 0
}

// mayAppend reports whether queued commands may go into the log now. They must wait while too
// many earlier entries are unwritten or unapplied, and while batchDelay collects a larger
// batch.
func (n *Node) mayAppend() bool {
	return n.inFlight.Load() < maxAppendsInFlight && n.inDoubt.size() <= n.cfg.MaxUncommittedBytes &&
		n.delay.allows(n.raft.BasicStatus().GetCommit(), n.proposals.len())
}

// appendProposals puts all waiting commands into one log entry, if this member leads.
// It reports whether it has given raft an entry.
func (n *Node) appendProposals(st *loopState) bool {
	n.delay.waiting.Store(false)
	if n.proposals.empty() {
		return false
	}
	if st.role != raft.StateLeader {
		n.proposals.refuse(ErrDropped)
		return false
	}
	if n.raft.BasicStatus().LeadTransferee != 0 {
		return false // raft refuses commands during a transfer; the next leader gets them
	}
	if n.lead.ready.Load() != st.term {
		return false // the clock has not yet followed all stamps of earlier leaders
	}
	if !n.mayAppend() {
		// The loop runs again after the next commit, a finished append or the timer. Once the previous
		// entry is committed, each new command must run the loop, because it may complete the batch.
		n.delay.waiting.Store(n.raft.BasicStatus().GetCommit() < n.delay.last)
		return false
	}
	calls := n.proposals.take()
	if len(calls) == 0 {
		return false
	}
	n.delay.sent(len(calls))
	cmds := make([][]byte, len(calls))
	for i, c := range calls {
		cmds[i] = c.cmd
	}
	f := n.newEntryData(st, cmds)
	data := f.encode()
	n.inDoubt.add(proposedEntry{seq: f.seq, term: st.term, size: int64(len(data)), proposed: time.Now(), calls: calls})
	err := n.raft.Step(&raftpb.Message{
		Type:    raftpb.MsgProp.Enum(),
		From:    new(n.id),
		Entries: []*raftpb.Entry{{Data: data}},
	})
	if err != nil {
		n.inDoubt.refused(f.seq) // never entered the log
		return false
	}
	n.counters.entries.Add(1)
	n.counters.commands.Add(uint64(len(calls)))
	if !n.proposals.empty() {
		n.runOnce()
	}
	return true
}

// newEntryData stamps commands that enter the log now.
func (n *Node) newEntryData(st *loopState, cmds [][]byte) entryData {
	st.entrySeq++
	return entryData{
		origin: n.id, incarnation: n.incarnation, seq: st.entrySeq,
		stamp: n.clock.now(), wall: n.cfg.Now().UnixNano(), level: n.Level(), cmds: cmds,
	}
}

// mayConfirmReads returns false while this member leads and has not yet applied all
// entries of earlier leaders: its commit index may be too low for a read. Raft checks
// this itself, except in a cluster with one voter.
func (n *Node) mayConfirmReads() bool {
	bs := n.raft.BasicStatus() // st is older: this member may just have been elected
	return bs.RaftState != raft.StateLeader || n.lead.ready.Load() == bs.GetTerm()
}

// answersRead answers a follower's ReadIndex request at once, if that follower and this leader are a quorum. This
// saves raft's round of heartbeats, which proves that no later leader was elected before the read began.
// The answer proves the same: it has this leader's term, and a follower with a later term drops it.
func (n *Node) answersRead(m *raftpb.Message) bool {
	if m.GetType() != raftpb.MsgReadIndex {
		return false
	}
	bs := n.raft.BasicStatus()
	ms := n.membership()
	isQuorum := ms.voters() <= 3 && isVoter(ms, n.id) && isVoter(ms, m.GetFrom())
	if bs.RaftState != raft.StateLeader || !isQuorum {
		return false
	}
	n.loop.out = append(n.loop.out, &raftpb.Message{
		Type:    raftpb.MsgReadIndexResp.Enum(),
		From:    new(n.id),
		To:      new(m.GetFrom()),
		Term:    new(bs.GetTerm()),
		Index:   new(bs.GetCommit()),
		Entries: m.GetEntries(),
	})
	return true
}

// sendReads sends a ReadIndex request for the waiting readers, or repeats a request whose
// answer is overdue. It reports whether it has sent one.
func (n *Node) sendReads(st *loopState) bool {
	if !n.mayConfirmReads() {
		return false
	}
	retry := n.reads.overdue(st.ticks, uint64(n.cfg.HeartbeatTicks))
	if st.leader == 0 || (!n.reads.start() && !retry) {
		return false
	}
	n.counters.readRequests.Add(1)
	n.raft.ReadIndex(n.reads.newKey(n.id, n.incarnation, st.ticks))
	return true
}

func (n *Node) handleReady(st *loopState) {
	for n.raft.HasReady() {
		rd := n.raft.Ready()
		n.noteState(st)
		for _, rs := range rd.ReadStates {
			if n.reads.confirm(rs.RequestCtx, n.id, n.incarnation, rs.Index) {
				n.counters.readRounds.Add(1)
			}
		}
		st.out = append(st.out, rd.Messages...)
	}
}

// noteState reacts to a change of the term, the role or the leader.
func (n *Node) noteState(st *loopState) {
	bs := n.raft.BasicStatus()
	term, role, leader := bs.GetTerm(), bs.RaftState, bs.Lead
	if term == st.term && role == st.role && leader == st.leader {
		return
	}
	if (role != raft.StateLeader || term != st.term) && st.role == raft.StateLeader {
		n.lead.end()
	}
	if leader != st.leader && leader != 0 {
		n.counters.leaderChanges.Add(1)
		n.log.Info("raftstore: leader changed", "member", fmt.Sprintf("%x", n.id),
			"leader", fmt.Sprintf("%x", leader), "term", term)
	}
	if leader == 0 && st.leader != 0 {
		n.log.Warn("raftstore: leader lost", "member", fmt.Sprintf("%x", n.id),
			"leader", fmt.Sprintf("%x", st.leader), "term", term)
	}
	n.recorder.note("term", term)
	if leader != st.leader {
		n.recorder.note("leader", leader)
		wait.Notify(n.checks.due)
		n.events.publish(Event{Kind: EventLeader, Time: time.Now(), Term: term, Leader: leader})
		// Repeat the pending ReadIndex request immediately: the old leader may never answer it.
		n.reads.sentAt, n.reads.tries = 0, 0
	}
	st.term, st.role, st.leader = term, role, leader
	n.leader.set(leader)
	if leader != 0 && leader != n.id {
		n.clock.otherLeads()
	}
	if role == raft.StateLeader {
		n.lead.won(term)
		st.ledSince = st.ticks
	}
}

// noteActive saves which members a leader has heard from. Raft itself forgets this at
// every election timeout.
func (n *Node) noteActive(st *loopState) {
	clear(n.recentlyActive)
	if st.role != raft.StateLeader {
		return
	}
	n.raft.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
		if pr.RecentActive {
			n.recentlyActive[id] = true
		}
	})
}

// isActive reports whether a leader has heard from a member within the last one or two
// election timeouts.
func (n *Node) isActive(id uint64, pr tracker.Progress) bool {
	return id == n.id || pr.RecentActive || n.recentlyActive[id]
}

// recoverBroken ends this node after a panic, and keeps the process running. Raft
// panics when an invariant is broken.
func (n *Node) recoverBroken(where string) {
	switch p := recover().(type) {
	case nil:
	case contradiction:
		// The sender may be faulty, so this is not ErrCorrupt.
		n.fail(fmt.Errorf("raftstore: member %x sent a %s that contradicts the log of this member: %v",
			p.message.GetFrom(), p.message.GetType(), p.reason))
	default:
		n.fail(fmt.Errorf("%w: %s: %v", ErrCorrupt, where, p))
	}
}

// onLoop runs f in the loop's goroutine and waits for its end.
func (n *Node) onLoop(f func()) error {
	if n.solo {
		f()
		return nil
	}
	done := make(chan struct{})
	n.inbox.request(func() {
		defer close(done)
		f()
	})
	select {
	case <-done:
		return nil
	case <-n.ctx.Done():
		return ErrStopped
	}
}

func isVoter(ms membership, id uint64) bool {
	m, ok := ms.member(id)
	return ok && !m.Learner
}

// inbox holds messages and requests for the loop. An iteration takes all of them.
type inbox struct {
	wake chan struct{} // wakes runLoop

	mu       sync.Mutex
	messages []*raftpb.Message // from peers, and responses of the append and apply goroutines
	requests []func()          // functions that need raft
	inflow   int64             // bytes of messages from peers
}

// maxInflow is the maximum size of the waiting messages from peers. The inbox drops further
// messages, and raft sends them again as after a loss in the network.
const maxInflow = 64 << 20

// receive adds a message from a peer, or drops it if too many wait.
func (b *inbox) receive(m *raftpb.Message, size int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.inflow+int64(size) > maxInflow && b.inflow > 0 {
		return
	}
	b.messages = append(b.messages, m)
	b.inflow += int64(size)
}

// respond adds messages of this member to itself. They are never dropped.
func (b *inbox) respond(ms []*raftpb.Message) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.messages = append(b.messages, ms...)
}

// request queues f for the runLoop goroutine. It does not run the loop itself, because the
// caller may hold locks that the loop needs.
func (b *inbox) request(f func()) {
	b.mu.Lock()
	b.requests = append(b.requests, f)
	b.mu.Unlock()
	wait.Notify(b.wake)
}

func (b *inbox) take() (messages []*raftpb.Message, requests []func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	messages, requests = b.messages, b.requests
	b.messages, b.requests, b.inflow = nil, nil, 0
	return messages, requests
}

// work is a work item for the append or the apply goroutine. One field is set.
type work struct {
	message *raftpb.Message
	install *installation
	task    func() error // see handTask
}

// workQueue carries work to one goroutine, in order and without loss.
type workQueue struct {
	wake chan struct{}
	mu   sync.Mutex
	work []work
}

func (q *workQueue) push(w work) {
	q.mu.Lock()
	q.work = append(q.work, w)
	q.mu.Unlock()
	wait.Notify(q.wake)
}

// next waits for work or a wakeup, and returns all queued work, which may be none. It
// returns false when ctx ends.
func (q *workQueue) next(ctx context.Context) ([]work, bool) {
	batch := q.take()
	if len(batch) == 0 {
		select {
		case <-q.wake:
			batch = q.take()
		case <-ctx.Done():
		}
	}
	return batch, ctx.Err() == nil
}

func (q *workQueue) take() []work {
	q.mu.Lock()
	defer q.mu.Unlock()
	batch := q.work
	q.work = nil
	return batch
}

const (
	// maxBatchDelay is the maximum time that a command waits for its batch.
	maxBatchDelay = time.Millisecond
	// busyBatch is the number of commands from which an entry shows that many callers are at work.
	busyBatch = 8
)

// batchDelay collects commands into larger log entries, because each entry costs every member a
// sync and a few messages. New commands wait until the previous entry is committed, but at most
// for maxBatchDelay.
//
// If no command has arrived during the commit of a busyBatch, its callers were probably all in that entry.
// New commands then wait until they are as many, with the same limit. Otherwise the first caller that
// comes back would get an entry of its own, and delay all others.
//
// All fields except waiting are guarded by loopMu.
type batchDelay struct {
	// waiting is true while commands are held back. The loop is sure to run again in that case,
	// so a goroutine that queues another command can skip runOnce.
	waiting  atomic.Bool
	last     uint64 // index of the last entry given to the log
	expected int    // commands in the previous entry, or 0 if a command has waited for its commit
	timer    *time.Timer
	started  bool // the timer runs
	expired  bool // the timer has run out, or a tick has passed
}

// allows reports whether the delay is over: the previous entry is committed and enough commands
// are queued, or the timer has expired. If not, it makes sure that the timer runs.
func (d *batchDelay) allows(commit uint64, queued int) bool {
	switch {
	case d.expired:
		return true
	case commit < d.last:
		d.expected = 0 // commands that wait for a commit must not wait again
	case d.expected < busyBatch || queued >= d.expected:
		return true
	}
	if !d.started {
		d.started = true
		d.timer.Reset(maxBatchDelay)
	}
	return false
}

// sent resets the delay for the next batch. Call it when the queued commands go into the log.
func (d *batchDelay) sent(commands int) {
	d.expected = commands
	if d.started {
		d.timer.Stop()
	}
	d.started, d.expired = false, false
}
