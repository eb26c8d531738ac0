// Package stats has the statistics that kv/member and kv/httpapi collect, for /v2/stats and
// for metrics.
package stats

import "time"

// Source is the plumbing of a member, see package friend.
type Source interface{ Activity() Member }

// Member has the statistics of a member and its connections since the member started.
type Member struct {
	ID      uint64
	Started time.Time
	// Leading is whether this member is the leader.
	Leading bool
	// LeaderSince is when this member noticed the last change of the leader. The loss of a
	// leader is also a change.
	LeaderSince time.Time
	// Sent and Received count the append messages to and from peers. Some of them
	// carry no log entries.
	Sent, Received Traffic
	// Expired is the number of nodes that have expired.
	Expired uint64
	// Peers are the other members, ordered by ID.
	Peers []Peer
}

// Traffic is the number and rate of messages in one direction.
type Traffic struct {
	Messages uint64
	// PerSecond and BytesPerSecond are the rates over the latest 200 messages, or 0 if
	// the last message is more than a second old.
	PerSecond, BytesPerSecond float64
}

// Peer has the statistics of the connection to one peer.
type Peer struct {
	ID uint64
	// Appends is the number of append messages for the peer. Dropped is the number of
	// messages of all kinds that could not be sent.
	Appends, Dropped uint64
	// RoundTrip is the time until the peer answers a ping. It is an average over about
	// eight pings.
	RoundTrip Latency
}

// Latency is the distribution of a duration. All fields are 0 without samples.
type Latency struct {
	Current, Average, Deviation, Min, Max time.Duration
}
