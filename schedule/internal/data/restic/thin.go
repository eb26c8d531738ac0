//go:build linux

package restic

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/host/command"
)

// forgetBatch bounds the command line of restic.
const forgetBatch = 500

// Thin deletes the backups that a history does not need, and counts them, also beside an error. Of other
// histories it deletes only the images that no backup names.
// Most machines must agree on the time now. The policy of restic itself would go by the stamps alone.
// It soon fails with ErrLocked while another restic works.
func (r Repository) Thin(ctx context.Context, history string, now time.Time) (deleted int, _ error) {
	r.patience = thinningLimit
	all, err := r.list(ctx, command.NoLimit, hostFlag(history))
	if err != nil {
		return 0, err
	}
	forget := func(ids []string) error {
		for batch := range slices.Chunk(ids, forgetBatch) {
			if err := r.forget(ctx, batch...); err != nil {
				return err
			}
			deleted += len(batch)
		}
		return nil
	}
	if err := forget(needless(all, history, now)); err != nil {
		return deleted, err
	}
	images, errImages := r.unnamedImages(ctx)
	if err := forget(images); err != nil {
		return deleted, err
	}
	// With "forget --prune", version 0.18.0 also prunes the data of the backups that it has failed to delete.
	return deleted, errors.Join(errImages, r.run(ctx, command.NoLimit, command.Stream{}, "prune"))
}

// needless returns the IDs of the backups that Thin deletes by age. The backups of each path are a series of their own.
func needless(all []Snapshot, history string, now time.Time) (ids []string) {
	all = slices.DeleteFunc(slices.Clone(all), func(s Snapshot) bool { return s.History != cmp.Or(history, FirstHistory) || s.Image() != "" })
	valid, replaced := splitReplaced(all)
	for _, s := range replaced {
		ids = append(ids, s.ID)
	}
	Sort(valid, time.Time{})
	byPath := map[string][]Snapshot{}
	for _, s := range valid {
		byPath[s.path] = append(byPath[s.path], s)
	}
	stays := map[string]bool{}
	for _, series := range byPath {
		keepLastDay(series, stays)
		for _, p := range periods() {
			p.keep(series, now, stays)
		}
	}
	for _, s := range valid {
		isUnplaced := s.IsMisplaced(now) // it may be the latest
		if !stays[s.ID] && !isUnplaced {
			ids = append(ids, s.ID)
		}
	}
	return ids
}

// maxPause is the most that the time between two backups counts. A longer pause may be the jump of a clock.
const maxPause = 12 * time.Hour

// keepLastDay keeps all backups of the day before the latest one.
func keepLastDay(series []Snapshot, stays map[string]bool) {
	var age time.Duration
	for i, s := range series {
		if i > 0 {
			age += min(series[i-1].Time.Sub(s.Time).Abs(), maxPause)
		}
		if age > 24*time.Hour {
			return
		}
		stays[s.ID] = true
	}
}

// period is a rule such as "14 daily backups".
type period struct {
	layout string // names a period
	length time.Duration
	count  int
}

func periods() []period {
	const day = 24 * time.Hour
	return []period{
		{"2006-01-02 15", time.Hour, 24},
		{"2006-01-02", day, 14},
		{"2006-01", 31 * day, 12},
	}
}

// keep keeps the last backup of a period if it has one of two claims:
//
//   - The period is among the latest ones that have backups. So no stamp and no jump makes a fresh backup old.
//   - The period is among the latest ones of the calendar. So wrong stamps push no good backup out.
func (p period) keep(series []Snapshot, now time.Time, stays map[string]bool) {
	seen := map[string]bool{}
	later := ""
	for _, s := range series {
		name := s.Time.UTC().Format(p.layout)
		seen[name] = true
		age := now.Sub(s.Time)
		isInCalendar := age >= 0 && age < time.Duration(p.count)*p.length
		if name != later && (len(seen) <= p.count || isInCalendar) {
			stays[s.ID] = true
		}
		later = name
	}
}
