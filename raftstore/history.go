package raftstore

import (
	"encoding/json"
	"errors"
	"hash/crc32"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// A landmark identifies a committed log entry in each history. For raft, the index and the term do that. But a
// majority whose disks have gone back in time uses the same indexes and terms again.
type landmark struct {
	LogPosition
	// Sum is the checksum of the last entry with data, up to Index. That data names one start of one leader.
	// Sum is 0 if the log no longer has the entry.
	Sum uint32 `json:",omitempty"`
}

// committed returns the last entry that this member has applied, or had committed before its start.
func (n *Node) committed() landmark {
	pos := n.position.Load()
	last := LogPosition{Index: pos.Index, Term: pos.Term}
	if index := n.raftLog.hard.GetCommit(); index > last.Index {
		if term, err := n.raftLog.Term(index); err == nil {
			last = LogPosition{Index: index, Term: term}
		}
	}
	return landmark{LogPosition: last, Sum: n.sumAt(last.Index)}
}

// sumAt returns landmark.Sum for an index.
func (n *Node) sumAt(index uint64) uint32 {
	for ; ; index-- {
		entries, err := n.raftLog.Entries(index, index+1, 0)
		if err != nil {
			return 0
		}
		if data := entries[0].GetData(); len(data) > 0 { // a leader's first entry has none
			return crc32.ChecksumIEEE(data)
		}
	}
}

// lacks reports whether the log on this member's disk certainly lacks an entry.
func (n *Node) lacks(entry landmark) bool {
	if n.receive.now.Load() == installing { // the log follows the state a moment later
		return false
	}
	term, err := n.raftLog.Term(entry.Index)
	switch {
	case errors.Is(err, raft.ErrCompacted):
		return entry.Term > n.position.Load().Term // the state is past the entry, and terms never fall
	case err != nil:
		return errors.Is(err, raft.ErrUnavailable)
	case term != entry.Term:
		return true
	}
	sum := n.sumAt(entry.Index)
	return sum != 0 && entry.Sum != 0 && sum != entry.Sum
}

// Each vote names the last entry that the voter has committed, and a candidate without that entry ignores the vote.
//
// Raft compares only the ends of two logs. So a member with another history can win with a high term or a long log.
// It then passes its entries on to the majority, or leads for ever without a follower. The rule costs a healthy
// cluster no election, because the winner has each committed entry. Raft does not use the context of a vote.

func isVote(m *raftpb.Message) bool {
	return !m.GetReject() && (m.GetType() == raftpb.MsgVoteResp || m.GetType() == raftpb.MsgPreVoteResp)
}

// markVote adds this member's landmark to a message, if that is a vote.
func (n *Node) markVote(m *raftpb.Message) {
	if isVote(m) {
		m.Context, _ = json.Marshal(n.committed()) // cannot fail for this type
	}
}

// isFromOtherHistory reports whether this member must ignore a message. Besides such a vote, that is an append whose
// previous entry contradicts an applied one. Raft would refuse it, and the leader would send it again without a pause.
func (n *Node) isFromOtherHistory(m *raftpb.Message) bool {
	var entry landmark
	switch {
	case isVote(m):
		return json.Unmarshal(m.GetContext(), &entry) == nil && n.lacks(entry)
	case m.GetType() == raftpb.MsgApp && m.GetIndex() <= n.position.Load().Index:
		term, err := n.raftLog.Term(m.GetIndex())
		return err == nil && term != m.GetLogTerm()
	}
	return false
}
