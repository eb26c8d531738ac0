package stored

import "time"

// This file has the time on which the machines agree, and the limit for the offset of a clock. It reads no clock.

// AgreedTime is the time on which most machines agree. Each deletion by age needs one, and follows these rules:
//
//  1. More than half of the machines that are up must confirm the clock of this machine. So both of two machines must.
//  2. An age counts only from an agreed time. The clock of one machine may have written any stamp.
//  3. All clocks may jump together, and the clock of a single machine has no witness. So an age counts only for the time
//     that this process has measured since the jump. On a single machine, the start of the process counts as a jump.
type AgreedTime struct {
	Now time.Time
	// IsUnanimous is true if each machine that was asked has confirmed the time.
	IsUnanimous bool

	Measured time.Duration // bounds each age, see rule 3
}

// Age returns how much time has certainly passed since an earlier agreed time.
func (t AgreedTime) Age(since time.Time) time.Duration { return min(t.Now.Sub(since), t.Measured) }

// MaxClockOffset is the largest difference between two clocks that agree.
const MaxClockOffset = time.Minute

// IsInFuture reports whether only a wrong clock can explain a stamp.
func IsInFuture(stamp, now time.Time) bool { return stamp.Sub(now) > MaxClockOffset }
