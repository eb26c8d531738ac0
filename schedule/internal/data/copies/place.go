//go:build linux

package copies

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// originalsInterval is the time between two looks at the files from before the pool.
const originalsInterval = time.Hour

// Originals keeps the files that volumes had before they entered the pool. transfer.Pooled implements and documents it.
type Originals interface {
	SetOriginalAside(ctx context.Context, v unit.Volume) error
	Original(ctx context.Context, v unit.Volume) (time.Time, error)
	DeleteOriginal(ctx context.Context, v unit.Volume) error
}

// settlements returns the job that calls Disk.Settle for each volume of the live data, until that is done.
func (k *Keeper) settlements() job {
	var settled []unit.Volume
	return func(ctx context.Context, g record.VolumeGroup) error {
		settled = slices.DeleteFunc(settled, func(v unit.Volume) bool { return !slices.Contains(g.Volumes, v) })
		if len(settled) == len(g.Volumes) || g.Latest == "" || g.Fault != "" {
			return nil
		}
		if clusterLevel, err := k.Registry.Level(ctx); err != nil || clusterLevel < level.VolumeMounts {
			return err
		}
		return k.locked(ctx, g.ID, func() error {
			for _, v := range g.Volumes {
				if slices.Contains(settled, v) {
					continue
				}
				isDone, err := k.Disk.Settle(ctx, liveOf(g), v)
				if err != nil {
					return fmt.Errorf("volume %s: %w", v.Name, err)
				}
				if isDone {
					settled = append(settled, v)
				}
			}
			return nil
		})
	}
}

// originalsEnd returns the job that deletes the files from before the pool, by the rule for recovery points.
func (k *Keeper) originalsEnd() job {
	var next time.Time
	return func(ctx context.Context, _ record.VolumeGroup) (err error) {
		isFull := k.lastHealth().isFull
		if time.Now().Before(next) && !isFull {
			return nil
		}
		next = time.Now().Add(originalsInterval)
		cache := k.cache.Load()
		for _, rec := range cache.Volumes() {
			v, hasPlace := rec.Place()
			mayBeTheLastData := cache.VolumeGroups().Of(rec.Name, k.self).Fault != ""
			if rec.Machine == k.self && hasPlace && !mayBeTheLastData {
				err = errors.Join(err, k.endOriginal(ctx, v, isFull))
			}
		}
		return err
	}
}

func (k *Keeper) endOriginal(ctx context.Context, v unit.Volume, isFull bool) error {
	since, err := k.Disk.Original(ctx, v)
	if err != nil || since.IsZero() {
		return err
	}
	reason := "the pool is full"
	if !isFull {
		now, err := k.Registry.AgreedTime(ctx)
		if errors.Is(err, recordstore.ErrClocksDiffer) { // the status names the clock
			return nil
		}
		if err != nil || now.Age(since) <= transition.PointLife {
			return err
		}
		reason = "they are seven days old"
	}
	err = k.Registry.RecordEvent(ctx, record.Event{
		ID:          fmt.Sprint("end of the original ", v.Name, k.self, since.Unix()),
		Kind:        record.EventData,
		Machine:     k.self,
		MachineName: k.Machine.Name(),
		Text:        fmt.Sprintf("the files that volume %s had before it entered the pool are deleted: %s", v.Name, reason),
	})
	if err != nil {
		return err
	}
	return k.Disk.DeleteOriginal(ctx, v)
}
