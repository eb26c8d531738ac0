//go:build linux

package copies

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/schedule/registry"
)

const (
	// firstComparison spares a machine that has just started, and comes before the next of its daily reboots.
	firstComparison = time.Hour
	// sumLimit is the time in which another machine must read a snapshot.
	sumLimit = 12 * time.Hour
)

// comparisons returns the job that compares the copy of this machine with the source. With backups, their test does that.
func (k *Keeper) comparisons() job {
	next := time.Now().Add(firstComparison)
	return func(ctx context.Context, g registry.VolumeGroup) error {
		if time.Now().Before(next) {
			return nil
		}
		var unpin func()
		err := k.current(ctx, g.ID, func(now registry.VolumeGroup) error {
			if h := now.Holder(k.self); now.Epoch == g.Epoch && h != nil && h.IsCurrent() {
				g.Holders, unpin = []registry.Holder{*h}, k.pin(h.Snapshot)
			}
			return nil
		})
		if unpin == nil {
			return err
		}
		defer unpin()
		_, err = k.compareCopies(ctx, g, g.Holders[0].Snapshot, g.Holders[0].Snapshot)
		if next = time.Now().Add(testInterval); err != nil {
			next = time.Now().Add(testPause)
		}
		return err
	}
}

// compareCopies returns the sum of a snapshot, of which this machine has a clone, or "" if the clone is bad. The
// holders whose snapshot differs from the source's begin again.
func (k *Keeper) compareCopies(ctx context.Context, g registry.VolumeGroup, snapshot, clone string) (string, error) {
	machines := []string{g.Machine}
	for _, h := range g.Holders {
		if h.IsCurrent() {
			machines = append(machines, h.Machine)
		}
	}
	sums, errs := make([]string, len(machines)), make([]error, len(machines))
	var asking sync.WaitGroup
	for i, id := range machines {
		query := url.Values{"group": {g.ID}, "sum": {snapshot}}
		if id == k.self {
			query.Set("sum", clone)
		}
		if _, isUp := k.cache.Load().Machine(id); isUp || id == k.self {
			asking.Go(func() { sums[i], errs[i] = k.ask(ctx, id, sumLimit, query) })
		}
	}
	asking.Wait()
	own := slices.Index(machines, k.self)
	if own < 0 || ctx.Err() != nil {
		return "", errMoved
	}
	for i, id := range machines {
		if errs[0] == nil && sums[0] != "" && sums[i] != sums[0] && (sums[i] != "" || i == own) {
			errs[i] = errors.Join(fmt.Errorf("the copy on %s differs from the source, and is made again", k.cache.Load().MachineName(id)),
				k.update(ctx, g, func(g *registry.VolumeGroup) {
					if h := g.Holder(id); h != nil {
						h.Damaged, h.Filling = true, true
					}
				}))
		}
	}
	if errs[own] != nil {
		sums[own] = ""
	}
	return sums[own], errors.Join(errs...)
}
