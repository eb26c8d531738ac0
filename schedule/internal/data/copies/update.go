//go:build linux

package copies

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"reflect"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/parts/agentparts"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const (
	// pointLimit is the time in which a source must take the snapshot for an update.
	pointLimit = 2 * time.Minute
	// pointRetry is the pause before a machine asks again, while the unit or the group is changing.
	pointRetry = 250 * time.Millisecond
)

// KeepPoints returns nil when each group that a new file of a unit may change has a point from before it. See
// record.Update. It fails at once if a pool refuses the snapshot. A bad link or a slow store gets pointLimit.
func (k *Keeper) KeepPoints(ctx context.Context, u record.Unit) error {
	var firstFailure time.Time
	for pause := time.Duration(0); ; pause = pointRetry {
		if err := wait.Sleep(ctx, pause); err != nil {
			return err
		}
		// An undo puts its files into the version before it ends, so the moves come first.
		moves, errMoves := k.Registry.Moves(ctx)
		groups, errGroups := k.Registry.VolumeGroups(ctx)
		machines, errMachines := k.Registry.Machines(ctx)
		if err := cmp.Or(errMoves, errGroups, errMachines); err != nil { // the unit waits for the store, and does not fail
			if pause == 0 {
				k.Logger.Warn("an update waits for its recovery point, because the store fails", "unit", u.Name, "err", err)
			}
			continue
		}
		groups = slices.DeleteFunc(groups, func(g record.VolumeGroup) bool { return !transition.NeedsPoint(g, u) })
		if len(groups) == 0 || isPartOfUndo(u, moves) {
			return nil
		}
		for _, g := range groups {
			err := k.askForPoint(ctx, g, u, machines)
			if err == nil {
				continue
			}
			firstFailure = cmp.Or(firstFailure, time.Now())
			if _, isRefused := errors.AsType[refusedError](err); isRefused || time.Since(firstFailure) >= pointLimit {
				return fmt.Errorf("volume %s: %w", g.Volumes[0].Name, err)
			}
		}
	}
}

// refusedError means that the pool of a source takes no snapshot. The source sends refusedAnswer before the error.
type refusedError struct{ error }

const refusedAnswer = "refused"

func isPartOfUndo(u record.Unit, moves []record.Move) bool {
	return slices.ContainsFunc(moves, func(m record.Move) bool {
		return !m.Finished() && m.Group.Undo != nil && transition.Has(m.Group.Undo.Units, u.Name, u.Hash)
	})
}

// askForPoint lets the update go on without a point if the group can get none. The status has a problem for such a
// group, and the update may be its cure. A broken pool heals without it, so the update waits.
func (k *Keeper) askForPoint(ctx context.Context, g record.VolumeGroup, u record.Unit, machines []record.Machine) error {
	isUp := slices.ContainsFunc(machines, func(m record.Machine) bool { return m.ID == g.Machine })
	reason := g.WhyNoSnapshot("its machine", isUp)
	if reason == "" || reason == agentparts.ErrPoolBroken.Error() {
		ctx, cancel := context.WithTimeout(ctx, pointLimit)
		defer cancel()
		answer, err := k.ask(ctx, g.Machine, pointLimit, url.Values{"group": {g.ID}, "before": {u.Name}, "file": {u.Hash.String()}})
		if err != nil && (answer == refusedAnswer || ctx.Err() != nil) {
			return refusedError{err}
		}
		return err
	}
	units, err := k.Registry.Units(ctx)
	if err != nil {
		return err
	}
	now := k.Registry.Now()
	err = k.Registry.RecordEvent(ctx, record.Event{
		ID:      "no point " + g.ID + u.Name + u.Hash.String(),
		Time:    now,
		Kind:    record.EventData,
		Unit:    u.Name,
		Problem: true,
		Text:    fmt.Sprintf("the update of %s leaves no recovery point of volume %s: %s", u.Name, g.Volumes[0].Name, reason),
	})
	if err != nil {
		return err
	}
	return ignoreMove(k.update(ctx, g, func(g *record.VolumeGroup) {
		transition.UpdateBegan(g, units, record.KeptData{Time: now}, transition.Cause{})
	}))
}

// ignoreMove is for the calls that KeepPoints repeats until the record is right.
func ignoreMove(err error) error {
	if errors.Is(err, errMoved) {
		return nil
	}
	return err
}

// takePoint is the part of KeepPoints on the source. It does nothing if the request is outdated.
func (k *Keeper) takePoint(ctx context.Context, id, name, file string) error {
	return ignoreMove(k.current(ctx, id, func(g record.VolumeGroup) error {
		units, err := k.Registry.Units(ctx)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(units, func(u record.Unit) bool { return u.Name == name && transition.NextFile(u).String() == file })
		if i < 0 || g.Machine != k.self {
			return nil
		}
		next := units[i]
		next.Hash = transition.NextFile(next)
		if len(g.Version) == 0 {
			transition.UnitsSeen(&g, units, k.Registry.Now())
		}
		if !transition.NeedsPoint(g, next) {
			return k.update(ctx, g, func(g *record.VolumeGroup) { transition.UnitsSeen(g, units, k.Registry.Now()) })
		}
		cause, err := k.Registry.CauseOf(ctx, g, next)
		if err != nil {
			return err
		}
		point := record.KeptData{Time: k.Registry.Now()}
		if !transition.HasPointBy(g, cause.Application, cause.By) {
			if point, err = k.snapshotBeforeUpdate(ctx, g); err != nil {
				return err
			}
		}
		err = k.update(ctx, g, func(g *record.VolumeGroup) { transition.UpdateBegan(g, units, point, cause) })
		if err == nil && cause.By != 0 && !cause.IsBack {
			k.markRelease(g, cause.Application, cause.Origin)
		}
		return err
	}))
}

// snapshotBeforeUpdate returns the new point, without its Update. The caller holds the lock.
func (k *Keeper) snapshotBeforeUpdate(ctx context.Context, g record.VolumeGroup) (point record.KeptData, _ error) {
	if _, err := k.openWithMark(ctx, g, true); err != nil {
		return point, err
	}
	// Two snapshots of unchanged data differ only in their second.
	if err := wait.Sleep(ctx, min(g.LastUpdate.Add(time.Second).Sub(k.Registry.Now()), time.Second)); err != nil {
		return point, err
	}
	name, err := k.snapshot(ctx, liveOf(g), "undo")
	if err != nil {
		return point, refusedError{err}
	}
	return k.describeKept(epoch.Name(), parse(name))
}

// followUnits is the job of a source that keeps record.VolumeGroup.Version up to date.
func (k *Keeper) followUnits(ctx context.Context, g record.VolumeGroup) error {
	cached := g
	transition.UnitsSeen(&cached, k.cache.Load().Units(), k.Registry.Now())
	if reflect.DeepEqual(cached.Version, g.Version) {
		return nil
	}
	return k.current(ctx, g.ID, func(g record.VolumeGroup) error {
		units, err := k.Registry.Units(ctx)
		if err != nil {
			return err
		}
		return k.update(ctx, g, func(g *record.VolumeGroup) { transition.UnitsSeen(g, units, k.Registry.Now()) })
	})
}

// addNewVolumes completes the next epoch of a restore. The volumes that its data lacks keep their present files.
// The units have stopped.
func (k *Keeper) addNewVolumes(ctx context.Context, m record.Move) error {
	groups, err := k.Registry.VolumeGroups(ctx)
	if err != nil {
		return err
	}
	g := groups.WithID(m.Group.ID)
	next := nextOf(g.ID, m.Group.Epoch)
	has, err := k.Disk.Volumes(next)
	missing := slices.DeleteFunc(slices.Clone(g.Volumes), func(v unit.Volume) bool {
		return slices.ContainsFunc(has, func(o unit.Volume) bool { return o.Name == v.Name })
	})
	if err != nil || len(missing) == 0 {
		return err
	}
	add := func(from string) error {
		for _, v := range missing {
			if err := k.Disk.CopyVolume(ctx, from, next, v); err != nil {
				return fmt.Errorf("keep the files of volume %s: %w", v.Name, err)
			}
		}
		if _, err := k.Disk.Version(next); err != nil {
			return err
		}
		return k.recordSkipped(ctx, m, missing)
	}
	_, isUp := k.cache.Load().Machine(g.Machine)
	switch h := g.Holder(k.self); {
	case g.Machine == k.self:
		return add(liveOf(g))
	case isUp && g.Fault == "":
		return k.pull(ctx, g.ID, true, func(int64) {}, add)
	case h != nil && h.Snapshot != "":
		return k.locked(ctx, g.ID, func() error { return add(h.Snapshot) })
	}
	return fmt.Errorf("volume %s is newer than the point, and is out of reach: bring it back, or forget it", missing[0].Name)
}

// recordSkipped names the volumes that have kept their present files in a restore.
func (k *Keeper) recordSkipped(ctx context.Context, m record.Move, volumes []unit.Volume) error {
	m, err := k.Registry.CurrentMove(ctx, m)
	if err != nil {
		return err
	}
	m.Skipped = slices.Clone(m.Skipped)
	for _, v := range volumes {
		m.Skipped = distinct.Append(m.Skipped, v.Name)
	}
	return k.Registry.SetMove(ctx, m)
}
