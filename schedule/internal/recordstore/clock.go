package recordstore

import (
	"context"
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/record"
)

const (
	// maxVoters bounds the requests in a large cluster.
	maxVoters = 9
	// voteLimit is the time for the answer of a machine.
	voteLimit = 15 * time.Second
)

// ErrClocksDiffer means that too few machines confirm the clock of this one. A retry is safe.
var ErrClocksDiffer = errors.New("most machines do not confirm the clock of this machine")

// AgreedTime asks the machines for their clocks, see Config.ReadClock. An error may be [ErrClocksDiffer].
func (r *Registry) AgreedTime(ctx context.Context) (stored.AgreedTime, error) {
	voters, err := r.voters(ctx)
	if err != nil {
		return stored.AgreedTime{}, err
	}
	votes := r.countVotes(ctx, voters)
	if voters != nil && 2*votes <= len(voters) {
		return stored.AgreedTime{}, ErrClocksDiffer
	}
	now, steady, hasJumped := r.clock.read()
	t := stored.AgreedTime{Now: now, IsUnanimous: votes == len(voters), Measured: steady}
	if voters != nil && !hasJumped {
		t.Measured = math.MaxInt64
	}
	return t, nil
}

// Now returns the time by the clock of this machine, see Config.Now. It is for stamps, and proves no order and no age.
func (r *Registry) Now() time.Time {
	now, _, _ := r.clock.read()
	return now
}

// voters returns nil if the clock of this machine has no witness.
func (r *Registry) voters(ctx context.Context) ([]record.Machine, error) {
	if r.clock.ask == nil {
		return nil, nil
	}
	machines, err := r.Machines(ctx)
	if len(machines) < 2 {
		return nil, err
	}
	return machines[:min(len(machines), maxVoters)], err
}

// countVotes counts the machines that answer, and whose clocks agree with the one of this machine.
func (r *Registry) countVotes(ctx context.Context, voters []record.Machine) int {
	ctx, cancel := context.WithTimeout(ctx, voteLimit)
	defer cancel()
	var votes atomic.Int64
	var asking sync.WaitGroup
	for _, m := range voters {
		asking.Go(func() {
			theirs, err := r.clock.ask(ctx, m.ID)
			if err == nil && r.Now().Sub(theirs).Abs() <= stored.MaxClockOffset {
				votes.Add(1)
			}
		})
	}
	asking.Wait()
	return int(votes.Load())
}

// wallClock notices the jumps of a clock. It compares each reading with the last one, by the monotonic clock.
type wallClock struct {
	now func() time.Time
	ask func(ctx context.Context, machineID string) (time.Time, error) // may be nil

	mu        sync.Mutex // guards the other fields
	last      time.Time  // the last reading
	lastAt    time.Time  // monotonic
	steadyAt  time.Time  // monotonic: the start, or the last jump forward
	hasJumped bool
}

func newWallClock(cfg Config) *wallClock {
	c := &wallClock{now: cfg.Now, ask: cfg.ReadClock, lastAt: time.Now(), steadyAt: time.Now()}
	if c.now == nil {
		c.now = time.Now
	}
	c.last = c.now().Round(0)
	return c
}

// read also returns for how long the clock has not jumped forward. A jump back makes nothing older.
func (c *wallClock) read() (now time.Time, steady time.Duration, hasJumped bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now, at := c.now().Round(0).UTC(), time.Now()
	expected := c.last.Add(at.Sub(c.lastAt))
	if stored.IsInFuture(now, expected) {
		c.steadyAt = at
		c.hasJumped = true
	}
	c.last = now
	c.lastAt = at
	return now, at.Sub(c.steadyAt), c.hasJumped
}
