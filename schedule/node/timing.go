//go:build linux

package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/raft/election"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/machine/lookout"
	"github.com/strakeproject/strake/schedule/record"
)

// The timing of a cluster is the time after which a silent machine counts as lost. The other timers between the
// machines grow with it. A longer timing bears longer stalls of the network, and makes a fail-over slower.
const (
	// DefaultTiming suits a local network. It is also the minimum.
	DefaultTiming = 10 * time.Second
	// MaxTiming is the longest timing.
	MaxTiming = 2 * time.Minute
)

// ProposeTiming returns the timing for a cluster, from the longest round trip between two of its machines.
func ProposeTiming(roundTrip time.Duration) time.Duration {
	switch {
	case roundTrip < 20*time.Millisecond:
		return DefaultTiming
	case roundTrip < 100*time.Millisecond:
		return 20 * time.Second
	case roundTrip < 400*time.Millisecond:
		return 30 * time.Second
	}
	return time.Minute
}

// Timers are the values that one machine derives from the timing of the cluster, and from its Config.
type Timers struct {
	// Timing is the timing of the cluster, as the machine knows it.
	Timing time.Duration
	// TTL, DeadAfter and ElectionTimeout are explained in Config.
	TTL, DeadAfter, ElectionTimeout time.Duration
}

// timers derives the values. Each field of the Config wins over the timing.
func (c *Config) timers(timing time.Duration) Timers {
	ownTTL := cmp.Or(c.TTL, election.Scale(c.ElectionTimeout, DefaultTiming))
	t := Timers{
		Timing:          timing,
		TTL:             cmp.Or(c.TTL, max(ownTTL, timing)),
		DeadAfter:       cmp.Or(c.DeadAfter, grow(lookout.MinDeadAfter, timing)),
		ElectionTimeout: election.Timeout(c.ElectionTimeout, timing),
	}
	if c.DeadAfter == 0 && ownTTL > DefaultTiming {
		t.DeadAfter = t.TTL
	}
	return t
}

// grow returns a time that suits a local network, in proportion to a timing.
func grow(d, timing time.Duration) time.Duration {
	return d * (timing / time.Second) / (DefaultTiming / time.Second)
}

// scale is like grow, but also respects a long election timeout of the machine.
func (t Timers) scale(d time.Duration) time.Duration {
	return max(grow(d, t.Timing), election.Scale(t.ElectionTimeout, d))
}

// reportTimeout grows only with the election timeout, because each status waits that long for a dead machine.
func (t Timers) reportTimeout() time.Duration {
	return election.Scale(t.ElectionTimeout, 3*time.Second)
}

// engineInterval keeps the TTL of the engine shorter than the TTL of the machine.
func (t Timers) engineInterval() time.Duration {
	return min(max(t.TTL/10, 300*time.Millisecond), t.scale(time.Second))
}

// Timing returns the last known timing of the cluster. It does no I/O.
func (c *Client) Timing() time.Duration { return cmp.Or(friend.Of(c.id).Timing(), DefaultTiming) }

func (c *Client) timers() Timers { return c.cfg.timers(c.Timing()) }

// followTime is the time for which SetTiming waits for the machines, beside two reports that time out.
const followTime = 30 * time.Second

// SetTiming changes the timing of the cluster, and waits until the machines in reach follow it. The others follow
// when they return. No unit restarts or moves for that. Until all machines are upgraded, the error matches
// errors.ErrUnsupported. A retry is safe.
//
// No guarantee depends on equal timings. A machine expires after the TTL of the lease that it has, and the
// leases of AtMostOnce= and Failover= last as long as the unit's file says.
func (c *Client) SetTiming(ctx context.Context, timing time.Duration) error {
	if timing < DefaultTiming || timing > MaxTiming || timing%time.Second != 0 {
		return fmt.Errorf("the timing must be whole seconds from %v to %v, not %v", DefaultTiming, MaxTiming, timing)
	}
	if err := c.refresh(ctx); err != nil {
		return err
	}
	if timing != c.Timing() {
		err := c.record(ctx, friend.Of(c.id).SetTiming(ctx, c.Store(), timing), fmt.Sprint("set the timing to ", timing))
		if errors.Is(err, errors.ErrUnsupported) {
			return fmt.Errorf("%w\nUpgrade all machines first, see: strake status", err)
		}
		if err != nil {
			return err
		}
	}
	c.cfg.Progress("Waiting for the machines")
	ctx, cancel := context.WithTimeout(ctx, followTime+2*c.timers().reportTimeout())
	defer cancel()
	err := wait.Until(ctx, func() error {
		s := c.readStatus(ctx, ctx)
		return cmp.Or(s.checkFollows(timing), ctx.Err()) // at the end of ctx, each machine seems out of reach
	})
	if err != nil {
		return fmt.Errorf("the timing is stored, but %w", err)
	}
	return nil
}

// checkFollows returns an error if a machine has the store, and has not yet taken the timing.
func (s Status) checkFollows(timing time.Duration) error {
	if s.StoreErr != nil {
		return fmt.Errorf("the store does not answer: %w", s.StoreErr)
	}
	for _, m := range s.Machines {
		i := slices.IndexFunc(s.Fleet.Machines, func(r record.Machine) bool { return r.ID == m.ID })
		switch {
		case m.Err != nil, m.Failures[partStore] != "":
		case m.Timers.Timing != timing:
			return fmt.Errorf("%s still has the timing %v", m.Name, m.Timers.Timing)
		case i >= 0 && s.Fleet.Machines[i].TTL != m.Timers.TTL.Truncate(time.Millisecond):
			return fmt.Errorf("%s is still registered for %v", m.Name, s.Fleet.Machines[i].TTL)
		}
	}
	return nil
}

// withEachTiming runs a callback until ctx ends. If the timers change, it ends the callback and calls it again.
func (n *Node) withEachTiming(ctx context.Context, run func(context.Context, Timers)) {
	for ctx.Err() == nil {
		t := n.timers()
		valid, end := context.WithCancel(ctx)
		var running sync.WaitGroup
		running.Go(func() { run(valid, t) })
		n.awaitOtherTiming(ctx, t.Timing)
		end()
		running.Wait()
	}
}

func (n *Node) awaitOtherTiming(ctx context.Context, timing time.Duration) {
	for changed := n.id.Changed(); n.Timing() == timing; changed = n.id.Changed() {
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
	}
}

// followTiming passes the timers to the agent and the engine. The store follows by itself.
func (n *Node) followTiming(ctx context.Context) error {
	n.withEachTiming(ctx, func(_ context.Context, t Timers) {
		n.units.SetTimers(t.TTL, t.engineInterval())
		n.cfg.Logger.Info("timers in effect", "timing", t.Timing, "ttl", t.TTL, "dead-after", t.DeadAfter, "election-timeout", t.ElectionTimeout)
	})
	return nil
}
