package member

import (
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv/internal/stats"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/httppeer"
)

// plumbing has the methods of a Member that only our own packages call.
type plumbing struct{ *Member }

type door = friend.Door[plumbing]

var _ stats.Source = plumbing{}

// Node returns the raft node, for its metrics and the end of its log.
func (m plumbing) Node() *raftstore.Node { return m.node }

// SetElectionTimeout replaces Config.ElectionTimeout while the member runs. The time between two heartbeats
// changes in proportion. The timeout is at most 50 s. Change it on all members.
func (m plumbing) SetElectionTimeout(d time.Duration) {
	ticks := m.cfg.ElectionTimeout / m.cfg.HeartbeatInterval
	d = min(max(d, ticks*time.Millisecond), maxElection)
	m.newElectionTimeout.Store(int64(d))
	friend.Of(m.node).SetTickInterval(d / ticks)
}

// Pending returns the number of writes in progress on this member.
func (m plumbing) Pending() int64 { return m.pending.Load() }

// Peers returns the state of the connections to the other members.
func (m plumbing) Peers() []httppeer.PeerStats { return m.transport.Peers() }
