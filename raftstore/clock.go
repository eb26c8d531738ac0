package raftstore

import (
	"sync"
	"time"
)

// clusterClock is this member's copy of the cluster's clock, from which commands get
// their Stamp. It advances with the monotonic clock, so a wall clock that is wrong
// or jumps cannot move it.
//
//  1. A new cluster starts at the wall clock of its first leader.
//  2. A follower sets its clock to the stamp of each command that it applies. So a new leader
//     continues where the old leader stopped.
//  3. After a restart the clock starts at the stamp of the last command, plus the time since
//     then by the wall clock. It adds at most maxOutage. If another member leads, the cluster
//     has not stopped, and the added time is subtracted again.
//
// A clock that is behind only makes a TTL a little longer. A clock that is ahead ends
// a TTL too soon, and data is lost. Only step 3 can set the clock ahead, by at most
// maxOutage.
type clusterClock struct {
	wall    func() time.Time
	elapsed func() time.Duration // monotonic

	mu      sync.Mutex
	stamp   int64         // the cluster's clock ...
	at      time.Duration // ... when elapsed returned this
	outage  int64         // the part of stamp that comes from the wall clock
	follows bool          // has followed a command since the start
	ran     bool          // the cluster ran while this member was restarted
}

const (
	// maxOutage limits the downtime that a restart adds to the cluster's clock. A wall clock
	// that is wrong by years can thus shorten TTLs by one day at most.
	maxOutage = 24 * time.Hour
	// maxDelay is the longest time that a command is assumed to need from the leader to a
	// follower. If a command seems older, the follower's clock is ahead and is set back.
	maxDelay = time.Minute
)

// now returns the stamp for a command that is proposed now.
func (c *clusterClock) now() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.read()
}

// read returns the clock's time. The caller holds mu.
func (c *clusterClock) read() int64 { return c.stamp + int64(c.elapsed()-c.at) }

// set moves the clock to stamp+outage, where outage is the estimated downtime. The caller holds
// mu.
func (c *clusterClock) set(stamp, outage int64) {
	c.stamp, c.at, c.outage = stamp+outage, c.elapsed(), outage
}

// follow synchronizes the clock with the leader's, using the stamp of a command. Commands
// arrive with a delay, so a stamp up to maxDelay in the past does not set the clock back. The
// exception is the first call, which always sets the clock.
func (c *clusterClock) follow(stamp int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if ahead := c.read() - stamp; !c.follows || ahead < 0 || ahead > int64(maxDelay) {
		c.set(stamp, 0)
	}
	c.follows = true
}

// resume sets the clock after a restart to the time of the last command plus the downtime. The
// arguments are Command.Stamp and Command.Wall of that command.
func (c *clusterClock) resume(stamp, wall int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.wall().UnixNano()
	if stamp == 0 {
		c.set(now, 0) // a new cluster
		return
	}
	outage := min(max(now-wall, 0), int64(maxOutage))
	if c.ran {
		outage = 0
	}
	c.set(stamp, outage)
}

// otherLeads takes back the downtime that clusterClock.resume added. Call it when another
// member is the leader: only this member was down, and the leader's stamps give the correct
// time.
func (c *clusterClock) otherLeads() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stamp -= c.outage
	c.outage, c.ran = 0, true
}
