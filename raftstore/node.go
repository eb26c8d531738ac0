package raftstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/tracker"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/wait"
)

// Node is this process's member of a cluster. All methods are safe for concurrent use.
//
// A command travels in these steps:
//
//  1. Propose puts it into a queue. A follower sends it to the leader's queue.
//  2. The leader's raft loop puts all commands in the queue into one log entry.
//  3. The append goroutine writes and syncs the entry, while it is sent to the other members.
//  4. When a majority has it on disk, the apply goroutine gives it to the state machine and
//     completes the caller.
//
// While an entry is not committed, new commands gather for the next one, for a millisecond at
// most. The callers of a large entry get the same time to share the next one. So entries grow with
// the load, and no command waits on an idle cluster.
//
// The goroutines of a Node run until Close, or until the node fails:
//
//		callers --commands--> proposals --entries--> loop --MsgStorageAppend--> append --+
//		transport --messages--> inbox ------------> loop <-----responses in inbox--------+
//		                                            loop --MsgStorageApply----> apply ---+
//
//	  - The loop owns the raft.RawNode. It runs in the goroutine that has work for it, see
//	    loop.go. It calls no user code, and reads from the disk only for members that lag.
//	  - The append goroutine writes and syncs the log.
//	  - The apply goroutine runs the state machine and completes the callers.
//	  - Up to maxForwards goroutines send a follower's commands to the leader.
type Node struct {
	door

	cfg         Config
	log         *slog.Logger
	id          uint64
	clusterID   uint64
	storage     uint64 // identifies cfg.Dir
	incarnation uint64 // random per start
	initial     membership
	identity    identity    // as on disk; owned by the apply goroutine
	snapshotter Snapshotter // the state machine; nil if it is no Snapshotter
	verifier    Verifier    // likewise

	rollbackUntil time.Time // the end of Config.RollbackWindow; zero if there is none

	newTickInterval atomic.Int64 // see SetTickInterval; 0 before the first call

	clock    clusterClock
	replayed uint64 // the last index in the log when the node was opened

	raft    *raft.RawNode // guarded by loopMu
	raftLog *raftLog
	members atomic.Pointer[membership] // as applied; stored by setMembers
	peers   peers

	inbox    inbox
	appends  workQueue
	applies  workQueue
	inFlight atomic.Int32 // appends with entries that are not yet on disk
	// appendsLeft counts the work items that the append goroutine has not finished. While it
	// is 0, the loop owns the fields of raftLog that have no lock.
	appendsLeft atomic.Int32
	trim        atomic.Uint64      // index up to which the append goroutine must trim the log
	shrinks     chan chan struct{} // carries the calls of ShrinkLog to the compactor
	proposals   callQueue
	changes     callQueue
	inDoubt     proposedEntries
	delay       batchDelay
	forwards    forwarder
	reads       readRounds
	acks        acks
	applied     watermark
	leader      leaderStatus
	status      atomic.Pointer[Status]
	position    atomic.Pointer[Position] // of the state machine
	pos         Position                 // like position; owned by the apply goroutine
	termApplied uint64                   // the latest term reported to the loop; owned by the apply goroutine
	snapshots   snapshotSender
	receive     receiveState // state of the snapshot that this member receives
	backing     sync.Mutex   // held during a backup
	checks      checks
	events      events
	recorder    recorder
	counters    counters
	appending   gauge // the current write to the log
	applying    gauge // the current call of Apply
	saving      saveGauge
	levelDue    chan struct{} // capacity 1; wakes runLevel
	levelIsHeld atomic.Bool   // a member has objected to the next level

	loopMu  sync.Mutex
	pending atomic.Bool // an iteration of the loop has work

	// These are guarded by loopMu.
	loop           loopState
	lead           leadRun
	unrecorded     map[uint64]uint64 // disk ids, by member, that are not yet in the membership
	recentlyActive map[uint64]bool   // members that a leader had heard from at the latest tick

	ctx    context.Context
	cancel context.CancelFunc
	tasks  sync.WaitGroup
	done   chan struct{}
	// spawn starts a task. It is tasks.Go, except in the simulator.
	spawn func(func())
	// solo is true in simulation tests, where one goroutine runs the whole node. Code must not
	// wait for other goroutines in this mode.
	solo bool

	failOnce sync.Once
	failure  error         // set before failed is closed
	failed   chan struct{} // closed when the node fails, before ctx ends
}

// plumbing has the methods of a Node that only our own packages call.
type plumbing struct{ *Node }

type door = friend.Door[plumbing]

// newNode returns a Node for prepare.
func newNode(cfg Config) *Node {
	n := &Node{cfg: cfg, done: make(chan struct{}), failed: make(chan struct{}), shrinks: make(chan chan struct{})}
	n.door = friend.NewDoor(plumbing{n})
	return n
}

func (n *Node) membership() membership { return *n.members.Load() }

// shutdown waits until n.ctx ends, releases the node's resources, and closes the Done channel.
// If the node has failed, it waits for the release for at most four election timeouts, because
// the disk may hang.
func (n *Node) shutdown() {
	<-n.ctx.Done()
	torn := make(chan struct{})
	go func() {
		defer close(torn)
		n.tearDown()
	}()
	select {
	case <-torn:
	case <-n.failed:
		patience := time.NewTimer(4 * n.electionTimeout())
		defer patience.Stop()
		select {
		case <-torn:
		case <-patience.C:
			n.log.Error("raftstore: failed member cannot be closed, its disk or state machine hangs", "member", fmt.Sprintf("%x", n.id))
		}
	}
	close(n.done)
}

// tearDown closes everything: first the transport and the queues, last the state machine and
// the log.
func (n *Node) tearDown() {
	n.cfg.Transport.Close()
	stopped := errors.Join(ErrStopped, ErrDropped)
	n.proposals.close(stopped)
	n.changes.close(stopped)
	// Callers start tasks in the forwarder and in the loop. Both must be over before the wait.
	n.loopMu.Lock()
	n.forwards.close(stopped)
	n.loopMu.Unlock()
	n.tasks.Wait()
	n.loopMu.Lock() // never released: the loop must not run again
	n.lead.stop()
	n.inDoubt.abandon(errors.Join(ErrStopped, ErrOutcomeUnknown))
	n.reads.abandon(ErrStopped)
	// Store the commit index, so that the next start can replay the log without a quorum.
	err := n.raftLog.storeCommit(false)
	stateErr := n.cfg.StateMachine.Close()
	if n.verifier != nil && errors.Is(stateErr, ErrCorrupt) {
		n.condemn(stateErr)
	}
	if err := errors.Join(err, stateErr, n.cfg.Log.Close()); err != nil {
		n.fail(fmt.Errorf("raftstore: close: %w", err))
	}
}

// fail ends the node. Err returns the first error.
func (n *Node) fail(err error) {
	n.failOnce.Do(func() {
		n.failure = err
		close(n.failed)
		n.log.Error("raftstore: member stops", "member", fmt.Sprintf("%x", n.id), "err", err)
	})
	n.cancel()
}

// Close hands over leadership, if this member leads, and closes the node. If ctx ends first,
// the node is closed in the background. Close can be called again.
func (n *Node) Close(ctx context.Context) error {
	if st := n.Status(); st.Role == Leader && n.membership().voters() > 1 && n.ctx.Err() == nil {
		grace, cancel := context.WithTimeout(ctx, n.electionTimeout())
		if err := n.TransferLeadership(grace, 0); err != nil {
			n.log.Warn("raftstore: leadership not handed over before stop", "err", err)
		}
		cancel()
	}
	n.cancel()
	select {
	case <-n.done:
		return n.failure
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Done returns a channel that is closed when the node has ended, by Close or by a failure.
// After a failure this takes at most four election timeouts, even if the disk or the state
// machine hangs. The program should exit then.
func (n *Node) Done() <-chan struct{} { return n.done }

// Err returns the error that ended the node. It is nil after a clean Close and while the node
// runs.
func (n *Node) Err() error {
	select {
	case <-n.done:
		return n.failure
	default:
		return nil
	}
}

// Members returns the cluster's members, ordered by id.
func (n *Node) Members() []Member { return slices.Clone(n.membership().Members) }

// Cluster returns the data that a new member needs for Config.Join.
func (n *Node) Cluster() Cluster {
	pos, ms := n.appliedPosition()
	return Cluster{ID: n.clusterID, Initial: slices.Clone(n.initial.Members), Members: ms.Members, Index: pos.Index, Level: ms.Level}
}

// SetTickInterval replaces Config.TickInterval from the next tick on, and with it the election timeout. It ignores
// a value below 1 ms. Members with different intervals may have needless elections, but no guarantee depends on ticks.
func (n plumbing) SetTickInterval(d time.Duration) {
	if d >= time.Millisecond {
		n.newTickInterval.Store(int64(d))
	}
}

func (n *Node) tickInterval() time.Duration {
	return cmp.Or(time.Duration(n.newTickInterval.Load()), n.cfg.TickInterval)
}

func (n *Node) electionTimeout() time.Duration {
	return time.Duration(n.cfg.ElectionTicks) * n.tickInterval()
}

// Clock returns the current time of the cluster's clock, comparable to Command.Stamp.
func (n *Node) Clock() int64 { return n.clock.now() }

// EventKind is the kind of an Event.
type EventKind string

// The kinds of events.
const (
	EventLeader     EventKind = "leader"     // another member leads, or none
	EventMembership EventKind = "membership" // a change of membership was applied
	EventSnapshot   EventKind = "snapshot"   // a snapshot was installed here
	EventStall      EventKind = "stall"      // the disk or the state machine hangs, or has recovered
)

// Event is a change that an operator or a program may act on.
type Event struct {
	Kind EventKind
	Time time.Time
	// Term and Leader are set for EventLeader. Leader is 0 if there is none.
	Term, Leader uint64
	// Index is the position for EventMembership and EventSnapshot.
	Index uint64
	// Stalled is set for EventStall: the duration of the oldest unfinished write, 0 after a
	// recovery.
	Stalled time.Duration
}

// events keeps the latest event of each kind for every reader.
type events struct {
	mu      sync.Mutex
	readers map[*eventReader]struct{}
}

type eventReader struct {
	pending []Event // at most one of a kind, oldest first
	wake    chan struct{}
}

func (e *events) publish(ev Event) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for r := range e.readers {
		for i, p := range r.pending {
			if p.Kind == ev.Kind {
				r.pending = append(r.pending[:i], r.pending[i+1:]...)
				break
			}
		}
		r.pending = append(r.pending, ev)
		wait.Notify(r.wake)
	}
}

// Events yields events from this call on, until ctx ends or the node has stopped. A slow
// reader gets only the latest event of each kind.
func (n *Node) Events(ctx context.Context) iter.Seq[Event] {
	r := &eventReader{wake: make(chan struct{}, 1)}
	n.events.mu.Lock()
	if n.events.readers == nil {
		n.events.readers = make(map[*eventReader]struct{})
	}
	n.events.readers[r] = struct{}{}
	n.events.mu.Unlock()
	return func(yield func(Event) bool) {
		defer func() {
			n.events.mu.Lock()
			defer n.events.mu.Unlock()
			delete(n.events.readers, r)
		}()
		for {
			n.events.mu.Lock()
			pending := r.pending
			r.pending = nil
			n.events.mu.Unlock()
			for _, ev := range pending {
				if !yield(ev) {
					return
				}
			}
			select {
			case <-r.wake:
			case <-ctx.Done():
				return
			case <-n.done:
				return
			}
		}
	}
}

// Role is a member's part in the current term.
type Role string

// The roles. A pre-candidate is a Candidate.
const (
	Follower  Role = "follower"
	Candidate Role = "candidate"
	Leader    Role = "leader"
)

// Status is a member's view of itself and of its cluster.
type Status struct {
	ID, ClusterID uint64
	Role          Role
	Term          uint64
	Leader        uint64 // 0 when unknown
	Commit        uint64 // index up to which the log is committed
	Applied       uint64 // index up to which the log is applied, as raft knows
	First, Last   uint64 // indexes of the first and last log entry on disk
	// Peers has the replication status of the other members, ordered by id. It is nil unless
	// this member is the leader.
	Peers []PeerStatus
}

// PeerStatus is a leader's view of another member.
type PeerStatus struct {
	ID uint64
	// Match is the last log index that the member has acknowledged.
	Match uint64
	// Active is true if the leader has heard from the member within the last one or two
	// election timeouts.
	Active bool
}

// slowestMatch returns the index up to which all active peers have replicated the log. On a
// follower it returns s.Last.
func (s Status) slowestMatch() uint64 {
	match := s.Last
	for _, p := range s.Peers {
		if p.Active {
			match = min(match, p.Match)
		}
	}
	return match
}

// Status returns the latest status. It takes no lock.
func (n *Node) Status() Status { return *n.status.Load() }

// LastEntry returns the end of this member's log. Of two members, the one with the higher term, or else
// the higher index, has all committed entries of the other. Use that member for Recover.
func (n *Node) LastEntry() (LogPosition, error) {
	last, _ := n.raftLog.LastIndex()
	term, err := n.raftLog.Term(last)
	return LogPosition{Index: last, Term: term}, err
}

// publish updates the Status. The caller holds loopMu.
func (n *Node) publish() {
	bs := n.raft.BasicStatus()
	first, _ := n.raftLog.FirstIndex()
	last, _ := n.raftLog.LastIndex()
	st := Status{
		ID: n.id, ClusterID: n.clusterID, Role: roleOf(bs.RaftState),
		Term: bs.GetTerm(), Leader: bs.Lead, Commit: bs.GetCommit(), Applied: bs.Applied,
		First: first, Last: last,
	}
	if st.Role == Leader {
		n.raft.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
			if id != n.id {
				st.Peers = append(st.Peers, PeerStatus{ID: id, Match: pr.Match, Active: n.isActive(id, pr)})
			}
		})
	}
	n.status.Store(&st)
}

func roleOf(s raft.StateType) Role {
	switch s {
	case raft.StateLeader:
		return Leader
	case raft.StateFollower:
		return Follower
	default:
		return Candidate
	}
}
