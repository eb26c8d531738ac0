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

	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/record"
)

const (
	// firstComparison spares a machine that has just started, and comes before the next of its daily reboots.
	firstComparison = time.Hour
	// comparisonPause follows a failed comparison.
	comparisonPause = 6 * time.Hour
	// sumLimit is the time in which another machine must read a snapshot.
	sumLimit = 12 * time.Hour
)

// comparisons returns the job that compares the copy of this machine with the source. With backups, their test does that.
func (k *Keeper) comparisons() job {
	next := time.Now().Add(firstComparison)
	return func(ctx context.Context, g record.VolumeGroup) error {
		if time.Now().Before(next) {
			return nil
		}
		var unpin func()
		err := k.current(ctx, g.ID, func(now record.VolumeGroup) error {
			if h := now.Holder(k.self); now.Epoch == g.Epoch && h != nil && h.IsCurrent() {
				g.Holders, unpin = []record.Holder{*h}, k.pin(h.Snapshot)
			}
			return nil
		})
		if unpin == nil {
			return err
		}
		defer unpin()
		snapshot := g.Holders[0].Snapshot
		_, damaged, err := k.askForSums(ctx, g, snapshot).finish(ctx, snapshot)
		err = errors.Join(err, k.markDamaged(ctx, g, damaged))
		if next = time.Now().Add(testInterval); err != nil {
			next = time.Now().Add(comparisonPause)
		}
		return err
	}
}

// comparison collects the sums of one snapshot on the source and on the current holders.
type comparison struct {
	*Keeper
	group    string
	machines []string // the source comes first
	asking   sync.WaitGroup
	// These have an element for each machine. A machine that is down, or lacks the snapshot, has an empty sum.
	sums []string
	errs []error
}

// askForSums lets the other machines begin to read a snapshot. They end with ctx.
func (k *Keeper) askForSums(ctx context.Context, g record.VolumeGroup, snapshot string) *comparison {
	c := &comparison{Keeper: k, group: g.ID, machines: []string{g.Machine}}
	for _, h := range g.Holders {
		if h.IsCurrent() {
			c.machines = append(c.machines, h.Machine)
		}
	}
	c.sums = make([]string, len(c.machines))
	c.errs = make([]error, len(c.machines))
	for i, id := range c.machines {
		if _, isUp := k.cache.Load().Machine(id); isUp && id != k.self {
			c.asking.Go(func() { c.read(ctx, i, snapshot) })
		}
	}
	return c
}

func (c *comparison) read(ctx context.Context, i int, name string) {
	sum, err := c.ask(ctx, c.machines[i], sumLimit, url.Values{"group": {c.group}, "sum": {name}})
	c.sums[i] = sum
	if err != nil {
		c.errs[i] = asBadFile(fmt.Errorf("%s cannot read its data: %w", c.cache.Load().MachineName(c.machines[i]), err))
	}
}

// finish reads the clone that this machine has of the snapshot. It returns the sum, or "" if the clone is bad, and the
// holders whose snapshot differs from the source's.
func (c *comparison) finish(ctx context.Context, clone string) (sum string, damaged []string, _ error) {
	own := slices.Index(c.machines, c.self)
	if own >= 0 {
		c.read(ctx, own, clone)
	}
	c.asking.Wait()
	if own < 0 || ctx.Err() != nil {
		return "", nil, errMoved
	}
	hasOriginal := c.errs[0] == nil && c.sums[0] != ""
	for i, id := range c.machines {
		hasAnswered := c.sums[i] != "" || i == own
		if hasOriginal && hasAnswered && c.sums[i] != c.sums[0] {
			damaged = append(damaged, id)
			c.errs[i] = badCopyError{fmt.Errorf("the copy on %s differs from the source, and is made again", c.cache.Load().MachineName(id))}
		}
	}
	if c.errs[own] == nil {
		sum = c.sums[own]
	}
	return sum, damaged, errors.Join(c.errs...)
}

// markDamaged lets some holders begin again.
func (k *Keeper) markDamaged(ctx context.Context, g record.VolumeGroup, holders []string) (err error) {
	for _, id := range holders {
		err = errors.Join(err, k.update(ctx, g, func(g *record.VolumeGroup) { transition.CopyDamaged(g, id) }))
	}
	return err
}
