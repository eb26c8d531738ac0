// Package raftstats has the counters that raftstore collects, and that raftmetrics and kv/server export.
package raftstats

import (
	"math/bits"
	"time"
)

// Stats are counters of a node since Open.
type Stats struct {
	// These fields count the commands proposed on this member, by outcome. Lost: certainly not
	// applied. Unknown: possibly applied. Refused: too large, or the queue was full.
	Applied, Lost, Unknown, Refused uint64
	QueuedBytes                     int64 // bytes of commands that wait for the log now

	Entries, Commands uint64 // log entries that this member proposed as leader, and the commands in them
	Iterations        uint64 // of the raft loop
	LeaderChanges     uint64
	ReadRounds        uint64 // confirmed by a majority
	ReadRequests      uint64 // sent for read rounds
	Truncations       uint64
	DiskReads         uint64 // reads of log entries that are no longer in memory
	SnapshotsSent     uint64 // attempts to send a snapshot
	SnapshotsUnsent   uint64 // failed attempts
	SnapshotsReceived uint64 // installed snapshots
	Changes           uint64 // applied changes of membership
	// Implausible counts the heartbeats that were dropped because they commit
	// entries that this member's log does not have.
	Implausible uint64

	Append Histogram // time of a write to the log, with its sync
	Apply  Histogram // time to apply all entries that wait
	Commit Histogram // time from a leader's proposal of an entry to the results
}

// Histogram counts durations in buckets. Bucket i counts the durations above BucketLimit(i-1)
// and up to BucketLimit(i). The last bucket has no upper limit.
type Histogram struct {
	Buckets [20]uint64
	Count   uint64
	Sum     time.Duration
}

// BucketLimit returns the upper limit of bucket i: 50 µs for bucket 0, 100 µs for bucket 1, and
// so on. The last bucket has no upper limit.
func BucketLimit(i int) time.Duration { return 50 * time.Microsecond << i }

// Observe counts a duration.
func (h *Histogram) Observe(d time.Duration) {
	h.Buckets[BucketOf(d)]++
	h.Count++
	h.Sum += d
}

// BucketOf returns the bucket of a Histogram that counts a duration.
func BucketOf(d time.Duration) int {
	return min(bits.Len64(uint64(max(d-1, 0)/BucketLimit(0))), len(Histogram{}.Buckets)-1)
}
