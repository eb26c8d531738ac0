package engine

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// defaultMachineTTL is the TTL of machines that do not publish it: the default of fleet 1.0.
const defaultMachineTTL = 30 * time.Second

// While the store is down, machines cannot send heartbeats, so healthy machines expire too. If
// the engine moved their units immediately, the first machine to return would get all of them.
// Therefore the engine treats an expired machine either as missing or as lost. The units of a
// missing machine stay scheduled to it, and it gets no new ones. The units of a lost machine
// move to other machines.
//
// An expired machine is missing for one machine TTL in these cases:
//
//  1. The store has failed, or the lease of the engine's own machine has lapsed. The time counts from the last failure.
//  2. The machine had already expired when the engine started. The time counts from the
//     start.
//  3. More than half of all machines have expired within one interval.
//
// In all other cases, and when this time is over, the machine is lost. A machine that calls
// Leave is never missing.

// takeChanges waits a moment after an expiry. Machines that expire together are separate events, and the
// units of the first must not move to the second.
func (l *leader) takeChanges(ctx context.Context) recordstore.Changes {
	c := l.cache.TakeChanges()
	if len(c.Expired) == 0 {
		return c
	}
	_ = wait.Sleep(ctx, 20*time.Millisecond)
	more := l.cache.TakeChanges()
	union := func(a, b []string) []string { return slices.Compact(slices.Sorted(slices.Values(append(a, b...)))) }
	c.Units, c.Machines, c.Expired = union(c.Units, more.Units), union(c.Machines, more.Machines), union(c.Expired, more.Expired)
	c.Moves = c.Moves || more.Moves
	return c
}

// storeHealth records when the engine could not reach the store. It is safe for concurrent
// use.
type storeHealth struct {
	registration func() *recordstore.Registration // may return nil

	mu      sync.Mutex
	started time.Time // start of the engine; guarded by mu
	failed  time.Time // last failure, or zero; guarded by mu
}

func (h *storeHealth) start() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.started = time.Now()
}

func (h *storeHealth) recordFailure() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.failed = time.Now()
}

// lastFailure returns the time of the last failure, or zero.
func (h *storeHealth) lastFailure() time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	if reg := h.registration(); reg != nil && reg.Lapsed().After(h.failed) {
		return reg.Lapsed()
	}
	return h.failed
}

// reliableSince returns the time of the last failure, or of the engine's start if there was
// none.
func (h *storeHealth) reliableSince() time.Time {
	failed := h.lastFailure()
	h.mu.Lock()
	defer h.mu.Unlock()
	if failed.After(h.started) {
		return failed
	}
	return h.started
}

// missingMachines are the machines that have expired and may return.
type missingMachines struct {
	until   map[string]time.Time // when the machine is lost, by machine ID
	ttl     time.Duration        // longest TTL of all machines
	expired []time.Time          // when machines expired, within the last interval
}

// updateTTL sets ttl to the longest TTL of the given machines.
func (m *missingMachines) updateTTL(machines []record.Machine) {
	longest := time.Duration(0)
	for _, machine := range machines {
		longest = max(longest, cmp.Or(machine.TTL, defaultMachineTTL))
	}
	if longest > 0 {
		m.ttl = longest
	}
}

// deadline returns the end of the grace period for machines that have just expired, or the zero
// time if they get none. It takes the numbers of newly expired and of still registered
// machines, to detect that a majority has expired.
func (m *missingMachines) deadline(expired, remaining int, interval time.Duration, storeFailed time.Time) time.Time {
	now := time.Now()
	recent := m.expired[:0]
	for _, at := range m.expired {
		if now.Sub(at) < interval {
			recent = append(recent, at)
		}
	}
	for range expired {
		recent = append(recent, now)
	}
	m.expired = recent
	if len(recent) > remaining {
		return now.Add(m.ttl)
	}
	if until := storeFailed.Add(m.ttl); !storeFailed.IsZero() && now.Before(until) {
		return until
	}
	return time.Time{}
}

// next returns the earliest time at which a missing machine is lost. It reports false if no
// machine is missing.
func (m *missingMachines) next() (time.Time, bool) {
	var first time.Time
	for _, until := range m.until {
		if first.IsZero() || until.Before(first) {
			first = until
		}
	}
	return first, !first.IsZero()
}

// placeholder represents a missing machine in the scheduler. It keeps its units and gets no
// new ones.
func placeholder(id string) schedule.Machine {
	return schedule.Machine{ID: id, State: schedule.Cordoned}
}

// pinned changes a unit of a missing machine so that the scheduler leaves the unit there.
// It removes all requirements, because the placeholder has no metadata and no resources.
func pinned(u schedule.Unit) schedule.Unit {
	u.MachineID, u.Metadata, u.Require, u.DynamicPorts, u.Ports, u.Given = "", nil, nil, 0, nil, nil
	u.Request, u.Estimate = schedule.Resources{}, schedule.Resources{}
	u.NotMovable, u.Hold = true, true
	return u
}
