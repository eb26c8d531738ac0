//go:build linux

package copies

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"net/url"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/internal/data/datamark"
	"github.com/strakeproject/strake/schedule/record"
)

// This file keeps the record.Mark of data.

// afterJobLimit is the time for the snapshots after a job. The next regular one follows anyway.
const afterJobLimit = 10 * time.Second

// Marks keeps the marks of subvolumes. pool.Pool implements and documents it.
type Marks interface {
	ReadMark(name string) ([]byte, error)
	WriteMark(name string, mark []byte) error
}

// markOf reports false for a subvolume without a readable mark. Its data is still of use.
func (k *Keeper) markOf(name string) (m record.Mark, ok bool) {
	text, err := k.Disk.ReadMark(name)
	if err == nil {
		err = json.Unmarshal(text, &m)
	}
	if err == nil {
		return m, true
	}
	if !errors.Is(err, fs.ErrNotExist) {
		k.Logger.Warn("failed to read the mark of the data", "subvolume", name, "err", err)
	}
	return record.Mark{}, false
}

// releasesOf returns Mark.Releases of a subvolume.
func (k *Keeper) releasesOf(name string) map[record.ApplicationName]int {
	m, _ := k.markOf(name)
	return m.Releases
}

// markTags returns the tags for the backup of a subvolume.
func (k *Keeper) markTags(name string) []string {
	if m, ok := k.markOf(name); ok {
		return tagsOf(m)
	}
	return nil
}

func tagsOf(m record.Mark) []string {
	if tag := datamark.Tag(m); tag != "" {
		return []string{tag}
	}
	return nil
}

func (k *Keeper) writeMark(g record.VolumeGroup, m record.Mark) error {
	text, _ := json.Marshal(m) // cannot fail
	return k.Disk.WriteMark(liveOf(g), text)
}

// updateMark brings the mark of live data up to date, and reports whether it has written. Without isFresh, it reads the
// store only if the cache has news. The caller holds the lock.
func (k *Keeper) updateMark(ctx context.Context, g record.VolumeGroup, isFresh bool) (hasWritten bool, _ error) {
	last, isMarked := k.markOf(liveOf(g))
	if cache := k.cache.Load(); isMarked && !isFresh && cache != nil {
		if datamark.Equal(last, datamark.Next(last, g, cache.Units(), cache.Histories())) {
			return false, nil
		}
	}
	// A recovery gives the runs to other data before it ends the epoch, so the order of the reads matters.
	units, errUnits := k.Registry.Units(ctx)
	histories, errHistories := k.Registry.Histories(ctx)
	moves, errMoves := k.Registry.Moves(ctx)
	groups, errGroups := k.Registry.VolumeGroups(ctx)
	if err := cmp.Or(errUnits, errHistories, errMoves, errGroups); err != nil {
		return false, err
	}
	isEnding := groups.WithID(g.ID).Epoch != g.Epoch || slices.ContainsFunc(moves, func(m record.Move) bool {
		return m.Phase == record.MoveStarting && m.Group.ID == g.ID && m.Group.Epoch != g.Epoch
	})
	next := datamark.Next(last, g, units, histories)
	if isEnding || isMarked && datamark.Equal(last, next) {
		return false, nil
	}
	return true, k.writeMark(g, next)
}

// markRelease records that a release is about to run on the live data. The caller holds the lock.
func (k *Keeper) markRelease(g record.VolumeGroup, application record.ApplicationName, number int) {
	last, isMarked := k.markOf(liveOf(g))
	if !isMarked {
		return
	}
	if err := k.writeMark(g, datamark.Began(last, application, number)); err != nil { // updateMark does it after a success
		k.Logger.Warn("failed to write the mark of the data", "group", g.ID, "err", err)
	}
}

// CopyAfter lets the sources take a snapshot of the data on which a job has just succeeded. The holders then follow
// at once. The store must have the run.
func (k *Keeper) CopyAfter(ctx context.Context, job record.Unit) {
	cache := k.cache.Load()
	if cache == nil || len(cache.VolumeGroups()) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, afterJobLimit)
	defer cancel()
	units := datamark.NewUnits(cache.Units())
	for _, g := range cache.VolumeGroups() {
		if _, isUp := cache.Machine(g.Machine); !isUp || !units.MayWorkOn(job, g) {
			continue
		}
		if _, err := k.ask(ctx, g.Machine, afterJobLimit, url.Values{"group": {g.ID}, "take": {"1"}}); err != nil {
			k.Logger.Warn("failed to take a snapshot after a job", "unit", job.Name, "group", g.ID, "err", err)
		}
	}
}
