package wait

import "time"

// Beat is like time.After for regular work: it fires at the next multiple of d on the wall clock. So the
// loops of a process wake up together. In an idle daemon, waking up costs more than the work.
func Beat(d time.Duration) <-chan time.Time { return time.After(UntilBeat(d)) }

// UntilBeat returns the time until the next Beat. It is above 0 and at most d.
func UntilBeat(d time.Duration) time.Duration {
	return d - time.Duration(uint64(time.Now().UnixNano())%uint64(d))
}
