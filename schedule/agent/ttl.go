package agent

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// machineTTL is the TTL of the machine, with the timers that derive from it. A change has these steps:
//
//  1. SetTTL sets the wanted value. From now on, the timers suit the shorter of the two values.
//  2. keepDescribing registers the machine with the wanted value, which gives it a new lease.
//  3. The publisher moves the states to that lease, before the old lease ends.
//
// A machine that is cut off stays in step 1, and expires after its old TTL.
type machineTTL struct {
	want, have atomic.Int64
	changing   chan struct{} // capacity 1; has an element if the next heartbeat may be due earlier
}

func newMachineTTL(d time.Duration) *machineTTL {
	t := &machineTTL{changing: make(chan struct{}, 1)}
	t.want.Store(int64(d))
	t.setRegistered(d)
	return t
}

// SetTTL replaces Config.TTL, but not by less than its minimum. The units and their states stay as they are.
// The leases of units with AtMostOnce= do not depend on the TTL.
func (a plumbing) SetTTL(d time.Duration) {
	d = max(d, time.Second)
	if a.ttl.want.Swap(int64(d)) != int64(d) {
		wait.Notify(a.ttl.changing)
		wait.Notify(a.asked)
	}
}

// update publishes the description of the machine, with its TTL.
func (a *Agent) update(ctx context.Context, reg *recordstore.Registration, m record.Machine) error {
	if err := reg.Update(ctx, m); err != nil {
		return err
	}
	if m.TTL != a.ttl.registered() {
		a.ttl.setRegistered(m.TTL)
		wait.Notify(a.ttl.changing)
		wait.Notify(a.publisher.changed)
	}
	return nil
}

func (t *machineTTL) wanted() time.Duration         { return time.Duration(t.want.Load()) }
func (t *machineTTL) registered() time.Duration     { return time.Duration(t.have.Load()) }
func (t *machineTTL) setRegistered(d time.Duration) { t.have.Store(int64(d)) }
func (t *machineTTL) shortest() time.Duration       { return min(t.wanted(), t.registered()) }

func (t *machineTTL) untilHeartbeat() time.Duration {
	third := t.shortest() / 3
	return wait.UntilBeat(cmp.Or(third.Truncate(time.Second), third))
}

// retryDelay returns the time between a failed access to the registry and the next attempt.
func (t *machineTTL) retryDelay() time.Duration { return min(t.shortest()/12, 3*time.Second) }

// refreshPeriod returns the time between two renewals of the states, in a store without leases.
func (t *machineTTL) refreshPeriod() time.Duration {
	ttl := t.registered()
	if ttl <= 10*time.Second {
		return ttl / 2
	}
	return ttl * 4 / 5
}
