package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// upkeep does the work of a leader for which no unit waits. It reads the cache of the leader. Each of its
// three tasks has a goroutine:
//
//   - chooseStandbys asks a second machine to get the images of each unit that can fail over. A copyWatch
//     shares its goroutine.
//   - collect deletes the files of old versions.
//   - update rolls out new images for AutoUpdate=registry, each day at 00:00 UTC.
type upkeep struct {
	Config
	history *history
	wake    chan struct{} // capacity 1; has an element after a plan
	garbage chan struct{} // capacity 1; has an element if a file may have become unused
}

const (
	// standbyDelay is the least time between two choices of standbys. It grows with the time that a choice takes.
	standbyDelay = 200 * time.Millisecond
	// maxStandbys is the number of further machines that keep the images of a unit. The second one saves a pull
	// while the first one reboots.
	maxStandbys = 2
)

func newUpkeep(e *Engine, h *history) *upkeep {
	return &upkeep{Config: e.cfg, history: h, wake: make(chan struct{}, 1), garbage: make(chan struct{}, 1)}
}

// run returns when ctx ends.
func (k *upkeep) run(ctx context.Context) {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	tasks.Go(func() { k.collect(ctx) })
	tasks.Go(func() {
		for k.Host.Images != nil && wait.Sleep(ctx, wait.UntilBeat(24*time.Hour)) == nil {
			k.update(ctx)
		}
	})
	var files map[unit.Hash]bool
	copies := copyWatch{reg: k.records(), since: map[groupTimer]time.Time{}}
	for delay := standbyDelay; ; {
		var due <-chan time.Time
		if !copies.next.IsZero() {
			due = time.After(time.Until(copies.next))
		}
		select {
		case <-due:
		case <-ctx.Done():
			return
		case <-k.wake:
		}
		_ = wait.Sleep(ctx, delay)
		begin, cache := time.Now(), k.history.cache.Load()
		units := cache.Units()
		if now := filesOf(units); !maps.Equal(now, files) {
			files = now
			wait.Notify(k.garbage)
		}
		err := errors.Join(copies.tend(ctx, cache, units), k.chooseStandbys(ctx, cache, units))
		if delay = max(standbyDelay, 10*time.Since(begin)); err != nil && ctx.Err() == nil {
			k.Logger.Warn("holders or standbys cannot be chosen, retrying", "err", err)
			delay = k.Interval
			wait.Notify(k.wake)
		}
	}
}

func filesOf(units []record.Unit) map[unit.Hash]bool {
	files := map[unit.Hash]bool{}
	for _, u := range units {
		if files[u.Hash] = true; u.Rollout != nil {
			files[u.Rollout.Old], files[u.Rollout.New] = true, true
		}
	}
	return files
}

// collect also runs each hour, for the files of writes that have failed.
func (k *upkeep) collect(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-k.garbage:
		case <-wait.Beat(time.Hour):
		}
		var unused map[string]uint64
		for isFirst := true; (isFirst || len(unused) > 0) && wait.Sleep(ctx, recordstore.CollectDelay) == nil; isFirst = false {
			var err error
			if unused, err = k.records().Collect(ctx, unused); err != nil && ctx.Err() == nil {
				k.Logger.Warn("old unit files cannot be deleted, retrying", "err", err)
			}
		}
	}
}

// chooseStandbys asks the machine that would get a unit if its machine were lost. A machine that lacks
// something is out of the next such plan, so the search goes on until one has it all.
func (k *upkeep) chooseStandbys(ctx context.Context, cache *recordstore.Cache, units []record.Unit) (err error) {
	if !slices.ContainsFunc(units, func(u record.Unit) bool { return u.Stored.Supplies != nil }) {
		return nil
	}
	layout := cache.LayoutOf(units)
	targets := map[string]map[string]string{} // by lost machine and unit
	for _, u := range units {
		for _, id := range holdersOf(layout, u) {
			err = errors.Join(err, k.askForSupply(ctx, cache, u, id))
		}
		if !layout.NeedsStandby(u.Name) {
			for _, id := range surplus(cache, layout, u) {
				err = errors.Join(err, k.records().RemoveSupply(ctx, u.Name, id))
			}
			continue
		}
		if targets[u.Machine] == nil {
			targets[u.Machine] = k.planLoss(layout, u.Machine)
		}
		err = errors.Join(err, k.askForSupply(ctx, cache, u, targets[u.Machine][u.Name]))
	}
	return err
}

func (k *upkeep) askForSupply(ctx context.Context, cache *recordstore.Cache, u record.Unit, machine string) error {
	m, _ := cache.Machine(machine)
	if _, isAsked := u.Stored.Supplies[machine]; m.Supplies && !isAsked {
		if err := k.records().SetSupply(ctx, u.Name, machine, stored.Supply{}); !errors.Is(err, recordstore.ErrUnitNotFound) {
			return err
		}
	}
	return nil
}

// planLoss returns the next machines of the units if a machine were lost.
func (k *upkeep) planLoss(layout *layout.Layout, lost string) map[string]string {
	c := layout.Cluster()
	c.Machines = slices.DeleteFunc(c.Machines, func(m schedule.Machine) bool { return m.ID == lost })
	plan, _ := schedule.Compute(c, schedule.Options{Strategy: k.Schedule.Strategy}) // the registry has only valid entries
	targets := map[string]string{}
	for _, s := range plan.Steps {
		targets[s.Unit] = s.To
	}
	return targets
}

// surplus returns the machines that need not keep the images of a unit.
func surplus(cache *recordstore.Cache, layout *layout.Layout, u record.Unit) (ids []string) {
	if u.Move != nil {
		return nil
	}
	rank := func(id string) string {
		m, up := cache.Machine(id)
		return fmt.Sprint(!up, m.State != schedule.Open, u.IsSupplied(id), id) // a machine that was just asked comes first
	}
	home, standbys := layout.Home(u.Name), maxStandbys
	isBound := home.Reason != "" && u.Machine != ""
	for _, id := range slices.SortedFunc(maps.Keys(u.Stored.Supplies), func(a, b string) int { return cmp.Compare(rank(a), rank(b)) }) {
		_, isKnown := layout.Names[id]
		switch {
		case u.RunsOn(id) || id == home.Machine || slices.Contains(holdersOf(layout, u), id):
		case !isKnown || isBound || u.Global() || !u.Profile.NeedsSupply():
			ids = append(ids, id)
		case u.Stored.Supplies[id].Lacks != "":
		case standbys > 0:
			standbys--
		default:
			ids = append(ids, id)
		}
	}
	return ids
}

// update pulls the images of each file once, and then makes one release for each application.
func (k *upkeep) update(ctx context.Context) {
	cache := k.history.cache.Load()
	if cache == nil {
		return
	}
	latest := map[string]unit.Images{} // by file and names
	updates := map[record.ApplicationName][]record.Unit{}
	for _, u := range cache.Units() {
		isActive := u.DesiredState == record.Launched || u.DesiredState == record.Loaded && u.Profile.Job
		if !isActive || u.RollingOut() || !slices.ContainsFunc(u.Profile.Images, func(use unit.ImageUse) bool { return use.AutoUpdate }) {
			continue
		}
		present, err := k.records().Images(ctx, u, "") // with them, the machine asks no registry for an own image
		maps.DeleteFunc(present, func(_ string, image unit.Image) bool { return !image.IsOwn() })
		key := fmt.Sprint(u.Hash, u.Profile.Images, present)
		if latest[key] == nil && err == nil {
			latest[key], err = k.Host.Images.PullImages(ctx, u.Machine, unit.Unit{Name: u.Name, File: u.File.WithImages(present)})
		}
		if err == nil {
			u, err = k.withLatestImages(ctx, u, latest[key])
		}
		if err == nil && u.File != nil {
			updates[u.Application] = append(updates[u.Application], u)
		}
		k.reportUpdate(ctx, u.Name, err)
	}
	for application, units := range updates {
		k.reportUpdate(ctx, units[0].Name, k.records().UpdateImages(ctx, application, units))
	}
}

func (k *upkeep) reportUpdate(ctx context.Context, name string, err error) {
	if err != nil && ctx.Err() == nil {
		k.Logger.Warn("automatic update failed", "unit", name, "err", err)
		k.history.recorder.Add(record.Event{Kind: record.EventRollout, Unit: name, Problem: true, Text: "the automatic update of " + name + " has failed: " + err.Error()})
	}
}

// withLatestImages returns a unit with its next File, but its present Hash. The File is nil if the unit has the images
// already, or if its last rollout has tried them.
func (k *upkeep) withLatestImages(ctx context.Context, u record.Unit, latest unit.Images) (record.Unit, error) {
	present, err := k.records().Images(ctx, u, "")
	if err != nil {
		return u, err
	}
	next := maps.Clone(present)
	for _, use := range u.Profile.Images {
		if use.AutoUpdate && !present[use.Name].IsOwn() {
			next[use.Name] = latest[use.Name]
		}
	}
	u.File = u.File.WithImages(next)
	if r := u.Rollout; present.Has(next) || r != nil && (r.New == u.File.Hash() || r.Old == u.File.Hash()) {
		u.File = nil
	}
	return u, nil
}
