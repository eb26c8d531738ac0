package member

import (
	"context"
	"slices"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/raftstore"
)

// Log returns the indexes of the first and last entry of the member's log.
func (m *Member) Log() (first, last uint64) {
	st := m.node.Status()
	return st.First, st.Last
}

// Snapshots returns how many snapshots this member has installed.
func (m *Member) Snapshots() uint64 { return friend.Of(m.node).Stats().SnapshotsReceived }

// RecentlyActive reports whether this member leads and has recently heard from another
// one.
func (m *Member) RecentlyActive(id uint64) bool {
	return slices.ContainsFunc(m.Status().Peers, func(p raftstore.PeerStatus) bool { return p.ID == id && p.Active })
}

// Published reports whether the cluster stores attributes of a member.
func (m *Member) Published(id uint64) bool {
	all, err := m.tree.Members()
	if err != nil {
		panic(err)
	}
	return slices.ContainsFunc(all, func(p kv.Member) bool { return p.ID == id })
}

// Transfer transfers leadership to another member if this one leads.
func (m *Member) Transfer(ctx context.Context, to uint64) error {
	return m.node.TransferLeadership(ctx, to)
}

// KnowsAllDisks reports whether the log has recorded the data directory of each member.
func (m *Member) KnowsAllDisks() bool {
	for _, other := range m.node.Members() {
		if other.Storage == 0 {
			return false
		}
	}
	return true
}
