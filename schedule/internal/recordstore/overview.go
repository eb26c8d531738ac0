package recordstore

import (
	"context"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Overview reads all machines, units and states.
func (r *Registry) Overview(ctx context.Context) (o status.Overview, err error) {
	c, err := r.snapshot(ctx)
	if err != nil {
		return o, err
	}
	downSince, err := r.departures(ctx, c)
	if err != nil {
		return o, err
	}
	return c.overview(downSince), nil
}

// departures returns Layout.downSince. It reads the events only while a group with Failover= lacks its machine.
func (r *Registry) departures(ctx context.Context, c *Cache) (map[string]time.Time, error) {
	awaitsFailover := func(g record.VolumeGroup) bool {
		_, isUp := c.Machine(g.Machine)
		return g.Failover > 0 && !isUp
	}
	if !slices.ContainsFunc(c.VolumeGroups(), awaitsFailover) {
		return nil, nil
	}
	events, err := r.Events(ctx, time.Time{})
	downSince := map[string]time.Time{}
	for _, e := range events {
		switch e.Kind {
		case record.EventMachineLost, record.EventMachineDown:
			downSince[e.Machine] = e.Time
		case record.EventMachineUp:
			delete(downSince, e.Machine)
		}
	}
	for _, g := range c.VolumeGroups() {
		counted := r.Now().Add(-g.Outage)
		if since, isDown := downSince[g.Machine]; isDown && counted.Before(since) {
			downSince[g.Machine] = counted
		}
	}
	return downSince, err
}

// Overview is like [Registry.Overview]. The cache needs Scope.States.
func (c *Cache) Overview() status.Overview { return c.overview(nil) }

func (c *Cache) overview(downSince map[string]time.Time) status.Overview {
	var unreadable []record.UnitSummary
	c.mu.Lock() // units, states and moves are from one moment
	units := c.allUnits(func(name string, err error) {
		v := record.Verdict{Kind: record.Unknown, Reason: err.Error()}
		unreadable = append(unreadable, record.UnitSummary{Unit: record.Unit{Name: name}, Problem: v.Reason, Verdict: v, Verdicts: []record.Verdict{v}})
	})
	states, moves := c.allStates(), c.records.moves.sorted()
	c.mu.Unlock()
	l := c.LayoutOf(units)
	l.DownSince = downSince
	var releases []record.Releases
	for _, h := range c.Histories() {
		releases = append(releases, h.Releases())
	}
	o := status.New(l, states, time.Now(), releases...)
	o.Units, o.Moves = append(o.Units, unreadable...), moves
	slices.SortFunc(o.Units, func(a, b record.UnitSummary) int { return strings.Compare(a.Name, b.Name) })
	return o
}

// readPart reads some keys or directories into a cache that does not watch the store, and returns a part of it.
func readPart[T any](ctx context.Context, r *Registry, part func(*Cache) T, keys ...string) (none T, err error) {
	c := r.newSnapshot()
	reads, ctx := errgroup.WithContext(ctx)
	for _, key := range keys {
		reads.Go(func() error { return c.load(ctx, key) })
	}
	if err := reads.Wait(); err != nil {
		return none, err
	}
	return part(c), nil
}

// newSnapshot returns an empty cache that does not watch the store.
func (r *Registry) newSnapshot() *Cache {
	c := newCache(r, Scope{States: true})
	r.mu.Lock()
	defer r.mu.Unlock()
	c.lender = r.sharedCache()
	return c
}

// lendFile returns a unit file if the cache has it. The cache may be nil.
func (c *Cache) lendFile(h unit.Hash) (*unit.File, bool) {
	if c == nil {
		return nil, false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.files[h], c.files[h] != nil
}

// lendOptions returns the options and the profile of a unit if the cache has the same version of it, and else nil.
// The cache may be nil.
func (c *Cache) lendOptions(wanted *unitRecord) (*unit.Options, *unit.Profile) {
	if c == nil {
		return nil, nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	rec := c.records.units[wanted.name]
	if _, err := c.unit(wanted.name); err != nil || rec.source != wanted.source || rec.hash("") != wanted.hash("") {
		return nil, nil
	}
	return rec.options, rec.profile
}

// snapshot reads all that a Layout and an Overview need.
func (r *Registry) snapshot(ctx context.Context) (*Cache, error) {
	k := r.keys
	return readPart(ctx, r, func(c *Cache) *Cache { return c }, k.machines(), k.units(), k.key(volumesDir), k.key(movesDir), k.key(groupsDir), k.key(applicationsDir), k.states())
}
