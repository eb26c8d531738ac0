package raftstore

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// Open starts the member in cfg.Dir, or a new one if the directory holds none. It returns
// when the state has caught up with the log, so that reads never show less than they did
// before a crash. The member serves its peers meanwhile. The end of ctx cancels Open, but
// does not stop an open node. On error Open closes StateMachine, Log and Transport.
func Open(ctx context.Context, cfg Config) (*Node, error) {
	n := newNode(cfg)
	n.spawn = n.tasks.Go
	err := n.cfg.fill()
	if err == nil {
		n.log = n.cfg.Logger
		err = n.prepare(ctx)
	}
	if err == nil {
		n.launch()
		if err = n.replay(ctx); err == nil {
			return n, nil
		}
		n.cancel()
		<-n.done // all is closed
		if n.failure != nil {
			err = n.failure
		}
		return nil, err
	}
	return nil, errors.Join(err, closeParts(&cfg))
}

// replayFlush is the time between two flushes of the state while the log is replayed. A
// member that is killed meanwhile continues from the last flush.
const replayFlush = 500 * time.Millisecond

// replay waits until the state machine has applied all entries that were committed before
// the member stopped:
//
//  1. up to the commit index that the log has on disk, which needs no other member;
//  2. up to the end of the log, as far as the cluster has committed it, because reads
//     before a crash may have shown these entries. Without a quorum replay gives up step 2
//     after three election timeouts, so that the member can serve reads of its local state.
func (n *Node) replay(ctx context.Context) error {
	start, from := time.Now(), n.position.Load().Index
	commit, last := n.raftLog.hard.GetCommit(), n.replayed
	for done := false; !done; {
		step, cancel := context.WithTimeout(ctx, replayFlush)
		err := n.applied.wait(step, commit, n.ctx.Done())
		cancel()
		switch {
		case err == nil:
			done = true
		case !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil:
			return fmt.Errorf("raftstore: replay the log up to index %d: %w", commit, err)
		}
		if err := n.flushReplayed(ctx, from); err != nil {
			return err
		}
	}
	if last > commit {
		patience, cancel := context.WithTimeout(ctx, 3*n.electionTimeout())
		defer cancel()
		index, err := n.confirmRead(patience)
		if err == nil {
			err = n.applied.wait(patience, min(index, last), n.ctx.Done())
		}
		if err != nil && (ctx.Err() != nil || n.ctx.Err() != nil) {
			return fmt.Errorf("raftstore: replay the log up to index %d: %w", last, err)
		} else if err != nil {
			n.log.Warn("raftstore: no quorum, the last writes before the stop may be missing until there is one",
				"member", fmt.Sprintf("%x", n.id), "commit", commit, "last", last)
		}
	}
	if to := n.position.Load().Index; to > from {
		n.log.Info("raftstore: log replayed", "member", fmt.Sprintf("%x", n.id), "from", from, "to", to, "took", time.Since(start))
	}
	return nil
}

// flushReplayed saves the progress of a replay that began at index `from`, if there is any.
func (n *Node) flushReplayed(ctx context.Context, from uint64) error {
	if n.snapshotter == nil || n.position.Load().Index == from {
		return nil
	}
	if err := n.snapshotter.Flush(n.saving.addTo(ctx)); err != nil {
		return fmt.Errorf("raftstore: flush the replayed state: %w", err)
	}
	return nil
}

func (n *Node) prepare(ctx context.Context) error {
	cfg := &n.cfg
	if err := cfg.FS.MkdirAll(cfg.Dir); err != nil {
		return fmt.Errorf("raftstore: %w", err)
	}
	if err := checkMark(cfg); err != nil {
		return err
	}
	id, err := loadIdentity(cfg)
	if err != nil {
		return err
	}
	cur, err := loadCurrent(cfg.FS, cfg.Dir)
	if err != nil {
		return err
	}
	logState, err := openLog(cfg.Log)
	if err != nil {
		return err
	}
	if err := checkBeforeOpen(ctx, cfg, cur, logState); err != nil {
		return err
	}
	pos, _, err := openState(ctx, cfg, filepath.Join(cfg.Dir, cur.Dir), id.Initial)
	if err != nil {
		return err
	}
	if logState, err = finishInstall(cfg.Log, logState, cur.Installed); err != nil {
		return err
	}
	ms, err := decodeMembership(pos.Membership)
	if err != nil {
		return err
	}
	n.id, n.clusterID, n.storage, n.initial = id.Self.ID, id.ClusterID, id.Self.Storage, id.Initial
	n.identity = id
	if cfg.RollbackWindow > 0 && id.FirstMax < cfg.maxLevel() {
		n.rollbackUntil = cfg.Now().Add(cfg.RollbackWindow)
	}
	if err := n.checkSelf(ms); err != nil {
		return err
	}
	if err := checkPositions(logState, pos); err != nil {
		return err
	}
	// The state is open, so the other directories are not needed.
	if err := sweep(cfg.FS, cfg.Dir, cur.Dir); err != nil {
		return fmt.Errorf("raftstore: %w", err)
	}
	n.members.Store(&ms)
	n.startClock(pos, logState.Last)
	n.snapshotter, _ = cfg.StateMachine.(Snapshotter)
	n.verifier, _ = cfg.StateMachine.(Verifier)
	n.raftLog = n.newRaftLog(logState, pos, ms)
	if n.incarnation, err = cfg.randomID(); err != nil {
		return err
	}
	return n.start(pos, id)
}

// checkSelf returns an error if ms shows that this member was removed or that its disk was
// replaced. It is no error if ms lacks this member: a new member appears only after it has
// caught up.
func (n *Node) checkSelf(ms membership) error {
	if ms.removed(n.id) {
		return fmt.Errorf("%w: %x", ErrRemoved, n.id)
	}
	if m, ok := ms.member(n.id); ok && m.Storage != 0 && m.Storage != n.storage {
		return fmt.Errorf("%w: member %x", ErrOtherStorage, n.id)
	}
	return nil
}

// openLog returns the state of the log, or ErrCorrupt if the log was lost. The first start sets
// the base index to 1, so a base index of 0 proves the loss.
func openLog(log LogStore) (LogState, error) {
	st, err := log.State()
	if err != nil {
		return LogState{}, fmt.Errorf("raftstore: open log: %w", err)
	}
	if st.Base.Index == 0 {
		return LogState{}, fmt.Errorf("%w: the member's log is gone", ErrCorrupt)
	}
	return st, nil
}

// checkBeforeOpen returns ErrCorrupt if the state ends before the log begins. A database with a damaged index of
// its files looks like that, and would delete the newer files when it opens. A salvage needs them.
func checkBeforeOpen(ctx context.Context, cfg *Config, cur current, log LogState) error {
	v, ok := cfg.StateMachine.(Verifier)
	if !ok || log.Base.Index <= 1 {
		return nil
	}
	pos, err := v.Check(ctx, filepath.Join(cfg.Dir, cur.Dir))
	if err != nil || pos.Index >= log.Base.Index { // openState reports the error
		return nil
	}
	return checkPositions(log, pos)
}

// openState opens the state machine, and returns its position and the result of checkContent. If the
// state is new, openState moves it to the start of the log.
func openState(ctx context.Context, cfg *Config, dir string, initial membership) (pos Position, level int, err error) {
	if err := cfg.FS.MkdirAll(dir); err != nil {
		return pos, 0, fmt.Errorf("raftstore: %w", err)
	}
	if pos, err = cfg.StateMachine.Open(ctx, dir); err != nil {
		return pos, 0, fmt.Errorf("raftstore: open state machine: %w", err)
	}
	if level, err = checkContent(ctx, cfg, pos); err != nil || pos.Index > 0 {
		return pos, level, err
	}
	pos = Position{Index: 1, Term: 1, Membership: initial.encode()}
	if _, err := cfg.StateMachine.Apply(nil, pos); err != nil {
		return pos, 0, fmt.Errorf("raftstore: bootstrap state machine: %w", err)
	}
	return pos, level, nil
}

// checkPositions returns an error unless the state's applied index lies within the log. A log
// that ends too early is unsafe: it has lost committed entries and may also have lost a vote.
func checkPositions(log LogState, pos Position) error {
	switch {
	case pos.Index < log.Base.Index:
		return fmt.Errorf("%w: state ends at index %d, log begins after %d", ErrCorrupt, pos.Index, log.Base.Index)
	case pos.Index > log.Last:
		return fmt.Errorf("%w: state is at index %d, log ends at %d", ErrCorrupt, pos.Index, log.Last)
	case log.Hard.Commit > log.Last:
		return fmt.Errorf("%w: committed up to index %d, log ends at %d", ErrCorrupt, log.Hard.Commit, log.Last)
	}
	return nil
}

func (n *Node) newRaftLog(st LogState, pos Position, ms membership) *raftLog {
	l := &raftLog{
		store:    n.cfg.Log,
		maxMem:   n.cfg.TailCacheBytes,
		reads:    &n.counters.diskReads,
		markAt:   min(maxMarkBytes, max(n.cfg.LogRetainBytes/4, 1)),
		base:     st.Base,
		last:     st.Last,
		lastHard: st.Hard,
		stored:   st.Hard,
		conf:     ms.confState(),
		// The log may hold an old commit index, see storeCommit.
		hard: &raftpb.HardState{Term: new(st.Hard.Term), Vote: new(st.Hard.Vote), Commit: new(max(st.Hard.Commit, pos.Index))},
	}
	if n.snapshotter != nil {
		l.position = n.appliedPosition
	}
	return l
}

// startClock resumes the cluster's clock from the last applied command. `replayed` is the last
// log index at startup.
func (n *Node) startClock(pos Position, replayed uint64) {
	n.clock.wall, n.clock.elapsed = n.cfg.Now, n.cfg.Elapsed
	n.clock.resume(pos.Stamp, pos.Wall)
	n.replayed = replayed
}

// appliedPosition returns the position of the state, and the members at this position.
func (n *Node) appliedPosition() (Position, membership) {
	pos := *n.position.Load()
	ms, err := decodeMembership(pos.Membership)
	if err != nil {
		panic(err) // it was encoded here
	}
	return pos, ms
}

// start makes everything that the goroutines need, and starts the transport.
func (n *Node) start(pos Position, id identity) (err error) {
	defer func() {
		if p := recover(); p != nil { // raft panics on a log that contradicts itself
			err = fmt.Errorf("%w: %v", ErrCorrupt, p)
		}
	}()
	rn, err := raft.NewRawNode(&raft.Config{
		ID:                        n.id,
		ElectionTick:              n.cfg.ElectionTicks,
		HeartbeatTick:             n.cfg.HeartbeatTicks,
		Storage:                   n.raftLog,
		Applied:                   pos.Index,
		AsyncStorageWrites:        true,
		MaxSizePerMsg:             1 << 20,
		MaxCommittedSizePerReady:  4 << 20,
		MaxInflightMsgs:           256,
		MaxInflightBytes:          16 << 20,
		CheckQuorum:               true,
		PreVote:                   true,
		StepDownOnRemoval:         true,
		DisableProposalForwarding: true,
		Logger:                    raftLogger{n.log.With("member", fmt.Sprintf("%x", n.id))},
	})
	if err != nil {
		return fmt.Errorf("raftstore: %w", err)
	}
	n.raft = rn
	n.ctx, n.cancel = context.WithCancel(context.Background())
	n.proposals.maxBytes = n.cfg.MaxQueueBytes
	n.changes.maxBytes = n.cfg.MaxQueueBytes
	n.forwards.queue.maxBytes = n.cfg.MaxQueueBytes
	n.inbox.wake = make(chan struct{}, 1)
	n.appends.wake = make(chan struct{}, 1)
	n.applies.wake = make(chan struct{}, 1)
	n.delay.timer = time.NewTimer(maxBatchDelay)
	n.delay.timer.Stop()
	n.leader.changed = make(chan struct{})
	n.leader.grace = func() time.Duration { return n.electionTimeout() / 2 }
	n.leader.watches = make(map[*leaderWatch]struct{})
	n.snapshots.failures = make(map[uint64]int)
	n.unrecorded = make(map[uint64]uint64)
	n.levelDue = make(chan struct{}, 1)
	n.checks.installed = make(chan struct{}, 1)
	n.checks.mayReceive = make(chan struct{})
	n.checks.due = make(chan struct{}, 1)
	n.recentlyActive = make(map[uint64]bool)
	n.pos = pos
	n.setApplied(pos)
	n.publish()
	self, ok := n.membership().member(n.id)
	if !ok {
		self = id.Self
	}
	self.Storage = n.storage
	n.peers.ahead = Cluster{ID: n.clusterID, Members: id.Seeds, Index: id.SeedsIndex}
	n.setMembers(n.membership(), pos.Index)
	if err := n.cfg.Transport.Start(self, n.clusterID, handler{n}); err != nil {
		n.cancel()
		return fmt.Errorf("raftstore: start transport: %w", err)
	}
	return nil
}

// launch starts the goroutines.
func (n *Node) launch() {
	n.tasks.Go(n.runLoop)
	n.tasks.Go(n.runAppends)
	n.tasks.Go(n.runApplies)
	if n.snapshotter != nil {
		n.tasks.Go(n.runCompactor)
	}
	if n.verifier != nil {
		n.tasks.Go(n.compareFirst)
		n.tasks.Go(n.watchFailures)
		n.tasks.Go(n.runVerify)
		n.tasks.Go(n.runRounds)
	}
	n.tasks.Go(n.runLevel)
	go n.shutdown()
}
