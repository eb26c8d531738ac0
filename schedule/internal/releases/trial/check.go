package trial

import (
	"cmp"
	"time"
)

const (
	// WarmUp is the time for which a site may fail after its units have started, unless they name another one.
	WarmUp = 30 * time.Second

	checkInterval = time.Second
	retryInterval = 250 * time.Millisecond
	// recoveries is the number of good results in a row that ends a failure. A site that mostly fails has a few.
	recoveries = 3
)

// Check is a series of looks at a site during a trial. It reads no clock, and its zero value is ready. It adds no
// time to the trial of a site that answers: the looks run beside the grace, and the latest one counts.
type Check struct {
	last    time.Time // the end of the latest look
	failing time.Time // the begin of the first look that has failed; zero after a recovery
	streak  int       // good results in a row
	isOpen  bool      // the latest look could not tell
}

// Observe records a look.
func (c *Check) Observe(begin, end time.Time, isGood bool) {
	c.last = end
	c.isOpen = false
	if !isGood {
		c.failing = cmp.Or(c.failing, begin)
		c.streak = 0
		return
	}
	c.streak++
	if c.streak >= recoveries {
		c.failing = time.Time{}
	}
}

// Postpone records a look that could not tell. The check neither passes nor fails until the next one.
func (c *Check) Postpone(end time.Time) {
	c.last = end
	c.isOpen = true
	c.Excuse(end)
}

// Next returns the time for the next look.
func (c *Check) Next() time.Time {
	if c.IsFailing() {
		return c.last.Add(retryInterval)
	}
	return c.last.Add(checkInterval)
}

// IsFailing reports whether a look has failed, and the site has not recovered.
func (c *Check) IsFailing() bool { return !c.failing.IsZero() }

// HasPassed reports whether the site works by a recent look. An older one would hide that the site has begun to hang.
func (c *Check) HasPassed(now time.Time) bool {
	return !c.isOpen && !c.IsFailing() && now.Sub(c.last) < 2*checkInterval
}

// HasFailed reports whether the latest look has failed, and the site has not worked for limit.
func (c *Check) HasFailed(now time.Time, limit time.Duration) bool {
	return !c.isOpen && c.IsFailing() && c.streak == 0 && now.Sub(c.failing) >= limit
}

// Excuse lets the limit of a failure begin again.
func (c *Check) Excuse(now time.Time) {
	if c.IsFailing() {
		c.failing = now
	}
}

// WarmUpOf returns the time for which a site may fail in the trial of some units. HealthTimeout= sets it.
func WarmUpOf(units []Unit) (limit time.Duration) {
	for _, u := range units {
		limit = max(limit, u.Options.HealthTimeout)
	}
	return cmp.Or(limit, WarmUp)
}
