//go:build linux

package copies

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"

	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// timekeepers is the number of machines that look after the age of all points. The machine of a point may be lost,
// and a clock may be wrong.
const timekeepers = 3

// endPoints is the job that drops the points of a group.
func (k *Keeper) endPoints(ctx context.Context, g record.VolumeGroup) error {
	hasPoint := slices.ContainsFunc(g.Kept, func(p record.KeptData) bool { return p.Update != nil && p.Machine == k.self })
	if hasPoint && errors.Is(k.Disk.MakeRoom(ctx, nil), syscall.ENOSPC) {
		err := k.dropPoints(ctx, g, "the pool of "+k.Machine.Name()+" is full", func(g *record.VolumeGroup) { transition.PoolFilled(g, k.self) })
		if err != nil {
			return err
		}
	}
	machines := k.cache.Load().Machines()
	isTimekeeper := slices.ContainsFunc(machines[:min(len(machines), timekeepers)], func(m record.Machine) bool { return m.ID == k.self })
	isInCharge := hasPoint || isTimekeeper
	if !transition.NeedsTime(g, k.Registry.Now()) || !isInCharge { // each look at the clock also notices its jumps
		return nil
	}
	now, err := k.Registry.AgreedTime(ctx)
	if errors.Is(err, recordstore.ErrClocksDiffer) { // the status names the clock
		return nil
	}
	if err != nil {
		return err
	}
	return k.dropPoints(ctx, g, "it is seven days old", func(g *record.VolumeGroup) { transition.PointsAged(g, now) })
}

// dropPoints makes a change that may drop points. The events come first, so that no deletion lacks its event.
func (k *Keeper) dropPoints(ctx context.Context, g record.VolumeGroup, reason string, change func(*record.VolumeGroup)) error {
	after := g
	change(&after)
	if slices.EqualFunc(g.Kept, after.Kept, func(a, b record.KeptData) bool { return a.Update == b.Update }) {
		return nil
	}
	for _, p := range g.Kept {
		if p.Update == nil || transition.HasKept(after, p.Snapshot) {
			continue
		}
		if err := k.recordEnd(ctx, p, reason); err != nil {
			return err
		}
	}
	return k.update(ctx, g, change)
}

func (k *Keeper) recordEnd(ctx context.Context, p record.KeptData, reason string) error {
	const format = "the recovery point %s of volume %s is deleted: %s"
	return k.Registry.RecordEvent(ctx, record.Event{
		ID:          "end of " + p.Snapshot,
		Kind:        record.EventData,
		Machine:     p.Machine,
		MachineName: k.cache.Load().MachineName(p.Machine),
		Text:        fmt.Sprintf(format, p.Name, cmp.Or(p.Volumes...), reason),
	})
}

// thin deletes the old backups of a history. It leaves them for the next test if the clocks differ.
func (k *Keeper) thin(ctx context.Context, repository Repository, history string) error {
	now, err := k.Registry.AgreedTime(ctx)
	if err != nil {
		k.Logger.Warn("old backups stay until the next test", "err", err)
		return nil
	}
	deleted, err := repository.Thin(ctx, history, now.Now)
	if deleted == 0 {
		return err
	}
	event := record.Event{Kind: record.EventData, Text: fmt.Sprintf("the thinning has deleted %d of the old backups", deleted)}
	if err := k.Registry.RecordEvent(ctx, event); err != nil {
		k.Logger.Warn("failed to record an event", "event", event.Text, "err", err)
	}
	return err
}
