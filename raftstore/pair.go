package raftstore

import (
	"slices"
	"sync/atomic"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// pairGuard protects the step from two voters to one. The commit index usually reaches the disk late, because an
// election finds it again. But a removed member stops as soon as it knows of the commit. If the other one
// forgot the commit in a crash, it would wait for a second vote for ever. So while one of two voters has an
// open change of membership:
//
//  1. It neither sends nor applies a commit index before that is on its disk.
//  2. As the leader, it sends no entry before that is on its disk. So the other's log never gets ahead.
//  3. It does not elect the member that it is removing, which would commit and stop; see outranks.
type pairGuard struct {
	lastChange uint64 // index of the latest change of membership that was appended since Open
	synced     uint64 // commit index of the latest sync
	isSyncing  atomic.Bool
}

// holdsMessages reports whether st.out must wait for the disk.
func (n *Node) holdsMessages(st *loopState) bool {
	g := &st.pair
	if g.isSyncing.Load() {
		return true
	}
	isAppend := func(m *raftpb.Message) bool { return m.GetTo() == raft.LocalAppendThread }
	commit, hasSnapshot, hasProposed := g.synced, false, false
	for _, m := range st.out {
		if !isAppend(m) {
			continue
		}
		commit, hasSnapshot = max(commit, m.GetCommit()), hasSnapshot || m.GetSnapshot() != nil
		for _, e := range m.GetEntries() {
			hasProposed = st.role == raft.StateLeader
			if e.GetType() != raftpb.EntryNormal {
				g.lastChange = e.GetIndex()
			}
		}
	}
	// Any entry from before Open may be a change. A snapshot is synced anyway, and must not overtake entries to apply.
	isOpen := g.synced < max(g.lastChange, n.replayed)
	if !isOpen || commit == g.synced && !hasProposed || hasSnapshot || n.membership().voters() != 2 {
		return false
	}
	for _, m := range st.out {
		if isAppend(m) {
			n.handAppend(m)
		}
	}
	st.out, g.synced = slices.DeleteFunc(st.out, isAppend), commit
	g.isSyncing.Store(true)
	n.handTask(func() error {
		err := n.raftLog.storeCommit(true)
		g.isSyncing.Store(err != nil)
		return err
	})
	return true
}

// outranks reports whether m asks one of two voters for its vote, though their logs are the same and remove the
// sender. The sender votes for this member instead.
func (n *Node) outranks(m *raftpb.Message) bool {
	if m.GetType() != raftpb.MsgPreVote && m.GetType() != raftpb.MsgVote || n.membership().voters() != 2 {
		return false
	}
	if term, err := n.raftLog.Term(m.GetIndex()); err != nil || term != m.GetLogTerm() {
		return false
	}
	for next := n.position.Load().Index + 1; next <= m.GetIndex(); {
		entries, err := n.raftLog.Entries(next, m.GetIndex()+1, maxEntryBytes)
		if err != nil { // they were applied meanwhile, or raft meets the same error
			return false
		}
		for _, e := range entries {
			if next++; e.GetType() == raftpb.EntryNormal {
				continue
			}
			if _, _, c, err := n.cfg.changeOf(e.GetIndex(), e.GetData()); err == nil && c.Op == opRemove && c.Member.ID == m.GetFrom() {
				return true
			}
		}
	}
	return false
}
