package engineparts

import (
	"math/bits"
	"time"

	"github.com/strakeproject/strake/schedule"
)

// Stats holds the counters of an engine since New.
type Stats struct {
	LeaderSince time.Time // zero while the engine does not lead
	Elections   uint64    // how often the engine became leader
	LeasesLost  uint64    // how often the engine lost the lease while it was leader
	// RegistryFailures counts how often the leader could not read the registry, or
	// found invalid content in it.
	RegistryFailures uint64

	PlanTime  Histogram // time to compute a plan
	WriteTime Histogram // time to write one step of a plan, successful or not
	// Placed counts writes that schedule a unit to a machine, and Evicted counts writes that
	// remove a unit from a machine. A move counts in both.
	Placed, Evicted Writes
	// Evictions counts the successful evictions by cause, such as schedule.CodePreempted.
	Evictions map[schedule.Code]uint64

	// Cluster is the state of the cluster at the last plan. It is zero while the engine does
	// not lead.
	Cluster ClusterStats
}

// Writes counts writes by result.
type Writes struct {
	Done      uint64
	Overtaken uint64 // another process had already scheduled or unscheduled the unit
	Failed    uint64
}

// ClusterStats counts the machines and units of a cluster.
type ClusterStats struct {
	Machines map[schedule.MachineState]int // registered machines
	Missing  int                           // machines that have expired and may return
	Placed   int                           // scheduled units, except global ones
	Blocked  int                           // units that cannot leave a draining machine
	// Unplaced counts the active units without a machine, by the rule that rejects
	// them. If machines reject a unit because of different rules, the rule that is
	// checked last counts. If the cluster has no machine, the rule is
	// schedule.CodeMachineLost.
	Unplaced map[schedule.Code]int
}

// Histogram counts durations. Buckets[i] counts the durations greater than BucketLimit(i-1)
// and not greater than BucketLimit(i). The last bucket has no upper limit.
type Histogram struct {
	Buckets [20]uint64
	Count   uint64
	Sum     time.Duration
}

// BucketLimit returns the upper limit of a bucket. It is 50 µs for the first bucket and
// doubles with each further bucket.
func BucketLimit(i int) time.Duration { return 50 * time.Microsecond << i }

func (h *Histogram) Observe(d time.Duration) {
	i := bits.Len64(uint64(max(d-1, 0) / BucketLimit(0)))
	h.Buckets[min(i, len(h.Buckets)-1)]++
	h.Count++
	h.Sum += d
}
