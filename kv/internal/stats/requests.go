package stats

import "time"

// Counts holds the counters of key requests since the API was created. It is not an atomic
// snapshot, so related counters may disagree slightly.
type Counts struct {
	Methods    []MethodCounts
	Operations []OperationCounts
	// WatchRequests counts all watches ever started. Watches counts the open watches.
	WatchRequests uint64
	Watches       int64
}

// MethodCounts has the counters of one HTTP method.
type MethodCounts struct {
	Method string
	// Received is the number of valid and permitted requests.
	Received uint64
	// Failed is the number of failed requests by status.
	Failed map[int]uint64
	// Duration is the time that successful requests took, without watches.
	Duration Histogram
}

// OperationCounts has the counters of one operation of the store.
type OperationCounts struct {
	// Action is "get", "getRecursive", or the action of the event that a write returns.
	Action            string
	Succeeded, Failed uint64
}

// Histogram counts durations. Bucket i counts the durations between BucketLimit(i-1) and
// BucketLimit(i). Count and Sum also include durations above the last bucket.
type Histogram struct {
	Buckets [13]uint64
	Count   uint64
	Sum     time.Duration
}

// BucketLimit returns the upper limit of bucket i: 0.5 ms for bucket 0, and twice the
// previous limit for each other bucket.
func BucketLimit(i int) time.Duration { return 500 * time.Microsecond << i }
