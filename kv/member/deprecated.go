package member

import (
	"context"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/stats"
)

// Stop is an old name.
//
// Deprecated: Use [Member.Close].
func (m *Member) Stop(ctx context.Context) error {
	return m.Close(ctx)
}

// Info is an old name.
//
// Deprecated: Use [kv.Member].
type Info = kv.Member

// ErrMemberExists is an old name.
//
// Deprecated: Use [kv.ErrMemberExists].
var ErrMemberExists = kv.ErrMemberExists

// ErrMemberNotFound is an old name.
//
// Deprecated: Use [kv.ErrMemberNotFound].
var ErrMemberNotFound = kv.ErrMemberNotFound

// ErrMemberRemoved is an old name.
//
// Deprecated: Use [kv.ErrMemberRemoved].
var ErrMemberRemoved = kv.ErrMemberRemoved

// Activity has the statistics of a member.
//
// Deprecated: Use the result of [Member.Activity].
type Activity = stats.Member

// PeerActivity has the statistics of the connection to one peer.
//
// Deprecated: Use the result of [Member.Activity].
type PeerActivity = stats.Peer

// Traffic is the number and rate of messages.
//
// Deprecated: Use the result of [Member.Activity].
type Traffic = stats.Traffic

// Spread is the distribution of a duration.
//
// Deprecated: Use the result of [Member.Activity].
type Spread = stats.Latency
