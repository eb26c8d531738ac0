// Package election derives times from the election timeout of the store.
package election

import (
	"cmp"
	"time"
)

// DefaultTimeout suits a local network.
const DefaultTimeout = 1250 * time.Millisecond

// electionsPerTiming is the ratio of the cluster's timing to its election timeout. A small ratio does not help: a stall
// then ends in the middle of an election, and two more timeouts without a leader can outlast the lease of a unit.
const electionsPerTiming = 16

// Timeout returns the election timeout of a machine at a timing of the cluster. own is the setting of the machine, or 0.
func Timeout(own, timing time.Duration) time.Duration {
	return max(cmp.Or(own, timing/electionsPerTiming), DefaultTimeout)
}

// Scale returns a time d that suits DefaultTimeout, grown in proportion to an election timeout.
func Scale(timeout, d time.Duration) time.Duration {
	return time.Duration(float64(d) * max(float64(timeout)/float64(DefaultTimeout), 1))
}
