package raftstore

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/strakeproject/strake/internal/wait"
)

// receiveState is the state of the snapshot that this member receives. There is one snapshot at
// a time.
//
//	state       goroutine         next state
//	idle                          receiving   BeginSnapshot accepts a snapshot
//	receiving   transport         offered     EndSnapshot has checked the files
//	                              idle        the transfer failed, or the files are bad
//	offered     loop              installing  raft accepts the snapshot
//	                              idle        raft ignores it
//	installing  append and apply  idle        the snapshot is the state, and the log is empty
//
// If installing fails the node ends.
type receiveState struct {
	now   atomic.Int32
	level int // of the snapshot; written while receiving, read while installing
}

const (
	idle int32 = iota
	receiving
	offered
	installing
)

// move changes the state from `from` to `to`. If the state is not `from`, move changes nothing
// and returns false.
func (s *receiveState) move(from, to int32) bool {
	return s.now.Load() == from && s.now.CompareAndSwap(from, to)
}

// BeginSnapshot implements Handler.
func (h handler) BeginSnapshot(from uint64, head []byte) (string, error) {
	n := h.n
	m, err := n.decodeHead(head)
	if err != nil {
		return "", err
	}
	if m.GetFrom() != from {
		return "", fmt.Errorf("%w: snapshot from %x came from %x", ErrMismatch, m.GetFrom(), from)
	}
	if n.snapshotter == nil {
		return "", errors.New("raftstore: the state machine takes no snapshots")
	}
	if m.GetSnapshot().GetMetadata().GetIndex() <= n.Status().Applied {
		// The snapshot is outdated, so skip its files. Raft must still see the message: it
		// answers with its commit index, which stops the leader from sending the snapshot
		// again.
		n.inbox.request(func() { n.stepPeer(m) })
		return "", fmt.Errorf("%w: it is older than the state", errSnapshotBusy)
	}
	if !n.receive.move(idle, receiving) {
		return "", fmt.Errorf("%w: another one is under way", errSnapshotBusy)
	}
	dir := filepath.Join(n.cfg.Dir, incomingDir)
	if err := n.cfg.FS.MkdirAll(dir); err != nil {
		n.receive.move(receiving, idle)
		return "", err
	}
	return dir, nil
}

var errSnapshotBusy = errors.New("raftstore: no snapshot is wanted now")

// decodeHead decodes the raft message of a snapshot.
func (n *Node) decodeHead(head []byte) (*raftpb.Message, error) {
	m := new(raftpb.Message)
	if err := proto.Unmarshal(head, m); err != nil {
		return nil, fmt.Errorf("decode snapshot message: %w", err)
	}
	if m.GetType() != raftpb.MsgSnap || m.GetTo() != n.id || m.GetSnapshot().GetMetadata().GetIndex() == 0 {
		return nil, fmt.Errorf("%w: %s to %x is no snapshot for %x", ErrMismatch, m.GetType(), m.GetTo(), n.id)
	}
	return m, nil
}

// EndSnapshot implements Handler. It checks a received snapshot and gives it to raft.
func (h handler) EndSnapshot(head []byte, err error) error {
	n := h.n
	m, errHead := n.decodeHead(head)
	if err = errors.Join(err, errHead); err == nil {
		err = n.checkSnapshot(m.GetSnapshot().GetMetadata())
	}
	if err != nil {
		n.receive.move(receiving, idle)
		return err
	}
	n.inbox.request(func() {
		n.receive.move(receiving, offered)
		n.stepPeer(m)
	})
	return nil
}

// checkSnapshot returns an error if the state machine cannot read the received snapshot. It is
// called before raft gets the snapshot.
func (n *Node) checkSnapshot(meta *raftpb.SnapshotMetadata) error {
	dir := filepath.Join(n.cfg.Dir, incomingDir)
	pos, err := n.snapshotter.Check(n.ctx, dir)
	if err == nil && (pos.Index != meta.GetIndex() || pos.Term != meta.GetTerm()) {
		err = fmt.Errorf("it holds index %d of term %d, not %d of %d", pos.Index, pos.Term, meta.GetIndex(), meta.GetTerm())
	}
	if err == nil {
		n.receive.level, err = n.cfg.checkState(pos)
	}
	if err == nil {
		err = n.cfg.verify(n.ctx, dir) // an earlier version sends its files unread
	}
	if err == nil {
		return nil
	}
	err = fmt.Errorf("raftstore: member %x cannot read the snapshot: %w", n.id, err)
	n.log.Error("raftstore: snapshot refused, the state stays as it is; if the leader runs a later version, upgrade this member", "err", err)
	return err
}

// installation asks the apply goroutine to install the received snapshot.
type installation struct {
	snapshot *raftpb.Snapshot
	done     chan error
}

// installSnapshot runs on the append goroutine. It waits until the apply goroutine has replaced
// the state, and then empties the log.
func (n *Node) installSnapshot(m *raftpb.Message) error {
	in := installation{m.GetSnapshot(), make(chan error, 1)}
	n.applies.push(work{install: &in})
	if n.solo {
		if err := n.applyAll(n.applies.take()); err != nil {
			return err
		}
	}
	select {
	case err := <-in.done:
		if err != nil {
			return err
		}
	case <-n.ctx.Done():
		return ErrStopped
	}
	meta := in.snapshot.GetMetadata()
	base := LogPosition{Index: meta.GetIndex(), Term: meta.GetTerm()}
	hard := n.raftLog.lastHard
	if h := hardState(m); h != nil {
		hard = *h
	}
	// Commit only up to the snapshot: any later entries in this message are not in the log yet.
	hard.Commit = base.Index
	if err := n.raftLog.reset(base, hard); err != nil {
		return err
	}
	n.receive.move(installing, idle)
	return nil
}

// replaceState replaces the state by the received snapshot. It runs on the apply goroutine.
func (n *Node) replaceState(snap *raftpb.Snapshot) (Position, error) {
	meta := snap.GetMetadata()
	want := LogPosition{Index: meta.GetIndex(), Term: meta.GetTerm()}
	start := time.Now()
	if err := n.markLevel(n.receive.level); err != nil {
		return Position{}, err
	}
	dir, err := switchState(n.cfg.FS, n.cfg.Dir, want)
	if err != nil {
		return Position{}, fmt.Errorf("raftstore: install snapshot at %d: %w", want.Index, err)
	}
	pos, err := n.snapshotter.Install(n.ctx, dir)
	if err != nil {
		return Position{}, fmt.Errorf("raftstore: install snapshot at %d: %w", want.Index, err)
	}
	ms, err := decodeMembership(pos.Membership)
	if err != nil {
		return Position{}, err
	}
	n.clock.follow(pos.Stamp)
	n.counters.snapshotsIn.Add(1) // count before waking callers, which may read Stats
	// The snapshot does not say which commands it includes.
	n.inDoubt.abandon(ErrOutcomeUnknown)
	n.setMembers(ms, pos.Index)
	n.setApplied(pos)
	wait.Notify(n.checks.installed)
	n.events.publish(Event{Kind: EventSnapshot, Time: time.Now(), Index: pos.Index})
	if err := sweep(n.cfg.FS, n.cfg.Dir, filepath.Base(dir)); err != nil {
		n.log.Warn("raftstore: old state not removed", "err", err)
	}
	n.log.Info("raftstore: snapshot installed", "index", pos.Index, "took", time.Since(start))
	return pos, nil
}

// snapshotSender sends one snapshot at a time to a member that needs entries which were trimmed.
type snapshotSender struct {
	mu   sync.Mutex
	busy bool
	// keepFrom is the index of the snapshot that is being sent, 0 if there is none. The
	// receiver needs the log after it.
	keepFrom uint64
	failures map[uint64]int // by member, since the last success
}

const (
	// snapshotTimeout is the maximum time to send one snapshot.
	snapshotTimeout = 30 * time.Minute
	// maxSnapshotPause is the maximum time between two attempts. A new attempt skips the
	// files that the member already has.
	maxSnapshotPause = 10 * time.Second
)

// sendSnapshot starts to send the snapshot that raft asks for. Raft gets the outcome. The caller
// holds loopMu.
func (n *Node) sendSnapshot(m *raftpb.Message) {
	to, s := m.GetTo(), &n.snapshots
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.busy {
		// Report the failure in the next iteration of the loop: the current one has already
		// collected raft's output.
		n.inbox.request(func() { n.raft.ReportSnapshot(to, raft.SnapshotFailure) })
		return
	}
	s.busy = true
	n.spawn(func() {
		err := n.sendCheckpoint(m)
		s.mu.Lock()
		s.busy, s.keepFrom = false, 0
		if err == nil {
			delete(s.failures, to)
		} else {
			s.failures[to]++
		}
		failures := s.failures[to]
		s.mu.Unlock()
		status := raft.SnapshotFinish
		n.counters.snapshotsSent.Add(1)
		if err != nil {
			status = raft.SnapshotFailure
			n.counters.snapshotsUnsent.Add(1)
			if n.ctx.Err() == nil {
				n.log.Warn("raftstore: snapshot not sent", "to", fmt.Sprintf("%x", to), "err", err)
			}
			n.pauseSnapshots(failures)
		}
		n.inbox.request(func() { n.raft.ReportSnapshot(to, status) })
	})
}

// pauseSnapshots backs off before a failed snapshot is reported to raft, which would retry
// immediately. The pause starts at one election timeout and doubles up to maxSnapshotPause.
func (n *Node) pauseSnapshots(failures int) {
	if n.solo {
		return
	}
	_ = wait.Sleep(n.ctx, min(n.electionTimeout()<<min(failures-1, 10), maxSnapshotPause))
}

// sendCheckpoint sends a fresh checkpoint of the state machine as the snapshot. Its index may
// be higher than the index in raft's message.
func (n *Node) sendCheckpoint(m *raftpb.Message) error {
	ctx, cancel := context.WithTimeout(n.ctx, snapshotTimeout)
	defer cancel()
	dir := filepath.Join(n.cfg.Dir, fmt.Sprintf("%s%x", outgoingName, m.GetTo()))
	if err := n.cfg.FS.RemoveAll(dir); err != nil {
		return err
	}
	defer n.cfg.FS.RemoveAll(dir)
	start := time.Now()
	pos, err := n.checkpoint(ctx, dir)
	if err != nil {
		return err
	}
	if asked := m.GetSnapshot().GetMetadata().GetIndex(); pos.Index < asked {
		return fmt.Errorf("checkpoint is at index %d, raft wants %d", pos.Index, asked)
	}
	ms, err := decodeMembership(pos.Membership)
	if err != nil {
		return err
	}
	n.snapshots.mu.Lock()
	n.snapshots.keepFrom = pos.Index
	n.snapshots.mu.Unlock()
	m.Snapshot = snapshotAt(pos, ms)
	head, err := proto.Marshal(m)
	if err != nil {
		return err
	}
	if err := n.cfg.Transport.SendSnapshot(ctx, m.GetTo(), head, dir); err != nil {
		return err
	}
	n.log.Info("raftstore: snapshot sent", "to", fmt.Sprintf("%x", m.GetTo()), "index", pos.Index, "took", time.Since(start))
	return nil
}

func snapshotAt(pos Position, ms membership) *raftpb.Snapshot {
	return &raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{
		Index: new(pos.Index), Term: new(pos.Term), ConfState: ms.confState(),
	}}
}
