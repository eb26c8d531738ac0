package raftstore

import (
	"errors"
	"fmt"
	"slices"
	"sync"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
	"google.golang.org/protobuf/proto"
)

// peers are the other members. Only they may contact this member, and the transport
// dials only them.
//
// Every other member in the applied membership is a peer. While this member lags, its
// membership does not contain the newest members, and one of them may be the leader. Such a new
// member becomes a peer in these steps:
//
//  1. Contact refuses its unknown id with ErrUnknownMember.
//  2. The transport asks the known peers for their Cluster and calls Learn.
//  3. Learn stores the newest Cluster in peers.ahead, and adds its members to the
//     peers.
//  4. The transport calls Contact again.
//
// peers.ahead is used until this member's own membership is at least as new. A removed id is
// always refused.
type peers struct {
	mu    sync.Mutex
	byID  map[uint64]Member // the peers that the transport knows; guarded by mu
	index uint64            // of the latest change of membership applied; guarded by mu
	ahead Cluster           // guarded by mu
}

// setMembers publishes the membership at an index of the log.
func (n *Node) setMembers(ms membership, index uint64) {
	n.peers.mu.Lock()
	defer n.peers.mu.Unlock()
	n.members.Store(&ms)
	n.peers.index = index
	n.updatePeers()
}

// updatePeers computes the current peers and passes the differences to the transport. The
// caller holds peers.mu.
func (n *Node) updatePeers() {
	ms, p := n.membership(), &n.peers
	next := make(map[uint64]Member)
	for _, m := range ms.Members {
		next[m.ID] = m
	}
	if p.ahead.Index > p.index {
		for _, m := range p.ahead.Members {
			if !ms.removed(m.ID) {
				next[m.ID] = m
			}
		}
	}
	delete(next, n.id)
	for id, m := range next {
		if old, ok := p.byID[id]; !ok || !slices.Equal(old.PeerURLs, m.PeerURLs) {
			n.cfg.Transport.SetPeer(m)
		}
	}
	for id := range p.byID {
		if _, ok := next[id]; !ok {
			n.cfg.Transport.RemovePeer(id)
		}
	}
	p.byID = next
}

func (n *Node) peer(id uint64) (Member, bool) {
	n.peers.mu.Lock()
	defer n.peers.mu.Unlock()
	m, ok := n.peers.byID[id]
	return m, ok
}

// Contact refuses a member that is not a peer, or whose disk id differs from the recorded one.
func (h handler) Contact(from Member) error {
	if h.n.membership().removed(from.ID) {
		return ErrRemoved
	}
	m, ok := h.n.peer(from.ID)
	switch {
	case !ok:
		return ErrUnknownMember
	case m.Storage == 0:
		h.n.inbox.request(func() { h.n.unrecorded[from.ID] = from.Storage })
	case m.Storage != from.Storage:
		return ErrOtherStorage
	}
	return nil
}

// Learn uses the member list of a peer if it is newer than all earlier ones.
func (h handler) Learn(c Cluster) {
	p := &h.n.peers
	p.mu.Lock()
	defer p.mu.Unlock()
	if c.ID == h.n.clusterID && c.Index > p.ahead.Index {
		p.ahead = c
		h.n.updatePeers()
	}
}

func (h handler) Cluster() Cluster { return h.n.Cluster() }

// Refused ends the node if the refusal is final.
func (h handler) Refused(err error) {
	if errors.Is(err, ErrRemoved) || errors.Is(err, ErrOtherStorage) {
		h.n.fail(err)
	}
}

// handler implements Handler for the transport of a Node.
type handler struct{ n *Node }

func (h handler) Receive(from uint64, data []byte) error {
	m := new(raftpb.Message)
	if err := proto.Unmarshal(data, m); err != nil {
		return fmt.Errorf("decode message from %x: %w", from, err)
	}
	if m.GetFrom() != from || m.GetTo() != h.n.id || m.GetType() == raftpb.MsgSnap || raft.IsLocalMsg(m.GetType()) || m.GetType() == raftpb.MsgProp {
		return fmt.Errorf("%w: %s from %x to %x came from %x", ErrMismatch, m.GetType(), m.GetFrom(), m.GetTo(), from)
	}
	if h.n.verifier != nil {
		<-h.n.checks.mayReceive
	}
	if h.n.ctx.Err() != nil {
		return ErrStopped
	}
	if !h.n.plausible(m) {
		return nil
	}
	h.n.inbox.receive(m, len(data))
	h.n.runOnce()
	return nil
}

// plausible guards against a heartbeat whose commit index is beyond the end of this member's
// log, because raft would panic on it. It logs an error and returns false for such a heartbeat.
// The cause is a faulty sender, or a local log that has lost acknowledged entries.
func (n *Node) plausible(m *raftpb.Message) bool {
	if m.GetType() != raftpb.MsgHeartbeat {
		return true
	}
	last, _ := n.raftLog.LastIndex()
	if m.GetCommit() <= last {
		return true
	}
	// Heartbeats are frequent, so log only the 1st, 2nd, 4th, 8th and so on.
	c := n.counters.implausible.Add(1)
	if c&(c-1) == 0 {
		n.log.Error("raftstore: heartbeat dropped, it commits entries that are not in the log of this member",
			"member", fmt.Sprintf("%x", n.id), "from", fmt.Sprintf("%x", m.GetFrom()), "term", m.GetTerm(),
			"commit", m.GetCommit(), "last", last, "dropped", c)
	}
	// Force an election to get the lost entries back: within its term, a leader never resends
	// acknowledged entries. This member cannot win, because its log is shorter than the others.
	if c%(3*uint64(n.cfg.ElectionTicks)) == 0 {
		// Only a follower obeys MsgTimeoutNow. A heartbeat that commits nothing makes this member one.
		for _, kind := range []raftpb.MessageType{raftpb.MsgHeartbeat, raftpb.MsgTimeoutNow} {
			n.inbox.receive(&raftpb.Message{Type: kind.Enum(), From: new(m.GetFrom()), To: new(n.id), Term: new(m.GetTerm())}, 0)
		}
		n.runOnce()
	}
	return false
}

func (h handler) Unreachable(id uint64) {
	h.n.inbox.request(func() { h.n.raft.ReportUnreachable(id) })
}

// dispatch routes raft's outgoing messages to the append goroutine, the apply goroutine, this
// member's inbox or a peer. It drops an empty MsgApp that a later message makes redundant.
func (n *Node) dispatch(ms []*raftpb.Message) {
	for i, m := range ms {
		switch to := m.GetTo(); to {
		case raft.LocalAppendThread:
			n.handAppend(m)
		case raft.LocalApplyThread:
			n.applies.push(work{message: m})
		case n.id:
			n.inbox.respond([]*raftpb.Message{m})
			n.runOnce()
		default:
			if !slices.ContainsFunc(ms[i+1:], func(later *raftpb.Message) bool { return includes(later, m) }) {
				n.sendOut(m)
			}
		}
	}
}

// sendOut sends a message to another member.
func (n *Node) sendOut(m *raftpb.Message) {
	switch {
	case m.GetType() == raftpb.MsgSnap:
		n.sendSnapshot(m)
	case m.GetType() == raftpb.MsgHeartbeat && n.loop.heartbeatsSuppressed:
	default:
		n.shortenProbe(m)
		n.send(m)
	}
}

// maxProbeBytes is the size up to which a probe keeps its entries, which saves a round trip.
const maxProbeBytes = 1 << 10

// shortenProbe takes the entries out of a large MsgApp that only looks for the end of a peer's log. Raft
// repeats such a probe after each heartbeat until it has an answer, so the copies would fill a slow link.
// The answer to the short probe makes raft send the entries, once.
func (n *Node) shortenProbe(m *raftpb.Message) {
	if m.GetType() != raftpb.MsgApp || proto.Size(m) <= maxProbeBytes {
		return
	}
	keep := 0
	if m.GetIndex() == 0 {
		keep = 1 // an answer with index 0 would be dropped, see isLateAnswer
	}
	n.raft.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
		if id == m.GetTo() && pr.State == tracker.StateProbe {
			m.Entries = m.GetEntries()[:keep]
		}
	})
}

// includes reports whether m is redundant: it carries only a commit index, and `later` brings
// the same peer that index or a higher one.
func includes(later, m *raftpb.Message) bool {
	return m.GetType() == raftpb.MsgApp && later.GetType() == raftpb.MsgApp && m.GetTo() == later.GetTo() &&
		m.GetTerm() == later.GetTerm() && m.GetIndex() == later.GetIndex() &&
		len(m.GetEntries()) == 0 && m.GetCommit() <= later.GetCommit()
}

// acks suppresses duplicate acknowledgements (MsgAppResp) by remembering the last one. Raft
// produces a duplicate for every update of the commit index, which would wake the leader for
// nothing. If the first message is lost, the leader asks again after the next heartbeat.
type acks struct {
	mu              sync.Mutex
	to, term, index uint64
}

func (a *acks) note(m *raftpb.Message) {
	if m.GetType() != raftpb.MsgAppResp || m.GetReject() {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.to, a.term, a.index = m.GetTo(), m.GetTerm(), m.GetIndex()
}

func (a *acks) repeats(m *raftpb.Message) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return m.GetType() == raftpb.MsgAppResp && !m.GetReject() &&
		a.to == m.GetTo() && a.term == m.GetTerm() && a.index == m.GetIndex()
}

// send gives a message for a peer to the transport. The append goroutine calls it too.
func (n *Node) send(m *raftpb.Message) {
	n.acks.note(m)
	n.markVote(m)
	n.recorder.message("out", m)
	data, err := proto.Marshal(m)
	if err != nil {
		n.fail(fmt.Errorf("raftstore: encode %s: %w", m.GetType(), err))
		return
	}
	// An empty MsgApp must not overtake entries: the peer would reject it, and raft would send them all again.
	bulk := m.GetType() == raftpb.MsgApp || len(m.GetEntries()) > 0
	n.cfg.Transport.Send(Message{To: m.GetTo(), Bulk: bulk, Data: data})
}
