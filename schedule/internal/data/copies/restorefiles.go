//go:build linux

package copies

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/data/datamark"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/internal/data/transfer"
	"github.com/strakeproject/strake/schedule/record"
)

// This file has the restores that need no pool. For a move without a group, the target:
//
//  1. Downloads the backup of each volume beside its place, while the units run.
//  2. Exchanges the files after the units have stopped, and gives them new epochs.
//  3. Removes the downloads of a move that has failed in between.

// backupsOfPlace is Backups for a volume outside the pool. The backups from its time in a pool or on another machine
// count, too, unless several machines have a volume with its name.
func (k *Keeper) backupsOfPlace(ctx context.Context, g record.VolumeGroup) ([]restic.Snapshot, error) {
	records, errRecords := k.Registry.Volumes(ctx)
	repository, rec, err := k.repository(ctx)
	if err := cmp.Or(errRecords, err); err != nil {
		return nil, err
	}
	name := g.Volumes[0].Name
	all, err := k.snapshotsOf(ctx, repository, g, transfer.Folder(name))
	hasNamesake := slices.ContainsFunc(records, func(v record.Volume) bool { return v.Name == name && v.Machine != g.Machine && !v.Forgotten })
	return slices.DeleteFunc(all, func(s restic.Snapshot) bool {
		isOfNamesake := hasNamesake && !s.HasTag(machineTag(g.Machine))
		return isOfNamesake || !continues(rec.History, s)
	}), err
}

// restoredVolumes returns the records on the source for which a move reads backups, and the others of the move.
func (k *Keeper) restoredVolumes(ctx context.Context, m record.Move) (restored, skipped []record.Volume, _ error) {
	all, err := k.Registry.Volumes(ctx)
	for _, v := range all {
		switch {
		case v.Machine != m.From || v.Forgotten || !m.Takes(v.Name):
		case slices.Contains(m.Skipped, v.Name):
			skipped = append(skipped, v)
		default:
			restored = append(restored, v)
		}
	}
	return restored, skipped, err
}

// hasNeverHadFiles is true for a volume outside the pool whose unit has never started.
func hasNeverHadFiles(v record.Volume, groups record.VolumeGroups) bool {
	return v.Epoch == "" && v.Backup.ID == "" && groups.For(v).ID == ""
}

// checkSourcesAreOff is checkSourceIsOff for the volumes of a move.
func (k *Keeper) checkSourcesAreOff(ctx context.Context, m record.Move, restored []record.Volume, groups record.VolumeGroups) error {
	for _, v := range restored {
		if g := groups.For(v); g.Endpoint != "" && m.From != m.To {
			return k.checkSourceIsOff(ctx, g)
		}
	}
	return nil
}

// fetchFiles does step 1.
func (k *Keeper) fetchFiles(ctx context.Context, m record.Move, groups record.VolumeGroups, progress func(record.MoveProgress)) error {
	restored, _, err := k.restoredVolumes(ctx, m)
	if err != nil {
		return err
	}
	if err := k.checkSourcesAreOff(ctx, m, restored, groups); err != nil {
		return err
	}
	progress(record.MoveProgress{Step: stepLooking})
	var readings []*reading
	volumes := outermost(restored)
	for _, v := range volumes { // a missing backup must fail the move before the first download
		r, err := k.beginReading(ctx, m, groups.For(v), placeOf(v), true)
		switch {
		case errors.Is(err, restic.ErrNoBackup) && hasNeverHadFiles(v, groups) && v.Name != m.Volumes[0].Name:
		case errors.Is(err, restic.ErrNoBackup):
			return fmt.Errorf("volume %s has no backup. To go on without its data, see: fleetctl volume forget --help", v.Name)
		case err != nil:
			return fmt.Errorf("volume %s: %w", v.Name, err)
		}
		readings = append(readings, r)
	}
	var oldest restic.Snapshot
	marks := map[string]record.Mark{}
	for i, r := range readings {
		if r == nil {
			continue
		}
		fetch := func(ctx context.Context, report func(int64), fill transfer.Filler) error {
			return k.Disk.Fetch(ctx, placeOf(volumes[i]), m.From != m.To, report, fill)
		}
		if err := r.read(ctx, fetch, progress); err != nil {
			return fmt.Errorf("volume %s: %w", volumes[i].Name, err)
		}
		if oldest.ID == "" || r.backup.Time.Before(oldest.Time) {
			oldest = r.backup
		}
		if mark, ok := datamark.FromTags(r.backup.Tags); ok {
			marks[volumes[i].Name] = mark
		}
	}
	return k.nameOrigin(ctx, m, oldest.ID, oldest.Time, marks)
}

// installFiles does step 2. On another machine, the skipped volumes begin with whatever it has.
func (k *Keeper) installFiles(ctx context.Context, m record.Move) error {
	groups, errGroups := k.Registry.VolumeGroups(ctx)
	restored, skipped, err := k.restoredVolumes(ctx, m)
	if err := cmp.Or(errGroups, err); err != nil {
		return err
	}
	if err := k.checkSourcesAreOff(ctx, m, restored, groups); err != nil {
		return err
	}
	if m.From != m.To {
		for _, v := range slices.Concat(restored, skipped) { // a later try then knows that no unit uses these files
			if err := k.Registry.SetEpoch(ctx, v.Name, k.self, epoch.Any); err != nil {
				return err
			}
		}
	}
	volumes := outermost(restored)
	for i, v := range volumes {
		records := slices.DeleteFunc(slices.Concat(restored, skipped), func(o record.Volume) bool { return !strings.HasPrefix(o.Name+"/", v.Name+"/") })
		err := k.Disk.Install(ctx, placeOf(v), records)
		staysEmpty := errors.Is(err, fs.ErrNotExist) && hasNeverHadFiles(v, groups)
		if err != nil && !staysEmpty {
			return errors.Join(fmt.Errorf("volume %s: %w", v.Name, err), k.settleRuns(ctx, m, volumes[:i]))
		}
	}
	return k.settleRuns(ctx, m, volumes)
}

// settleRuns is for the volumes that a restore has replaced on their own machine. No record switches these, so their
// units start with the next phase, also after a failure.
func (k *Keeper) settleRuns(ctx context.Context, m record.Move, replaced []record.Volume) error {
	if m.From != m.To || len(replaced) == 0 {
		return nil
	}
	m.Volumes = nil
	for _, v := range replaced {
		m.Volumes = append(m.Volumes, placeOf(v))
	}
	return wait.Until(ctx, func() error { return k.Registry.SettleRuns(ctx, m) })
}

// discards returns the job for step 3.
func (k *Keeper) discards() job {
	isClean := map[string]bool{} // by batch
	return func(ctx context.Context, _ record.VolumeGroup) (err error) {
		for _, m := range k.cache.Load().Moves() {
			hasFailed := m.Finished() && m.Phase != record.MoveComplete
			if !hasFailed || !k.restoresFiles(m) || isClean[m.Batch] {
				continue
			}
			err = errors.Join(err, k.locked(ctx, filesLock, func() (err error) {
				isClean[m.Batch], err = k.discard(ctx, m)
				return err
			}))
		}
		return err
	}
}

func (k *Keeper) restoresFiles(m record.Move) bool {
	return m.Cause == record.MoveRestore && m.Group.ID == "" && m.To == k.self
}

// discard removes the downloads of a move, unless a retry may be using the same folders.
func (k *Keeper) discard(ctx context.Context, m record.Move) (isDone bool, _ error) {
	moves, err := k.Registry.Moves(ctx)
	if err != nil || slices.ContainsFunc(moves, func(o record.Move) bool { return !o.Finished() && k.restoresFiles(o) }) {
		return false, err
	}
	for _, v := range m.Volumes {
		err = errors.Join(err, k.Disk.Discard(ctx, v))
	}
	return err == nil, err
}

// filesLock stands in for the ID of a group. Each step holds this lock.
const filesLock = "files"

// extractFiles puts a backup of a volume outside the pool into a folder.
func (k *Keeper) extractFiles(ctx context.Context, m record.Move, progress func(record.MoveProgress)) error {
	progress(record.MoveProgress{Step: stepLooking})
	g := record.VolumeGroup{Machine: cmp.Or(m.Group.Of, m.From)}
	r, err := k.beginReading(ctx, m, g, m.Volumes[0], false)
	if err != nil {
		return err
	}
	unpack := func(ctx context.Context, report func(int64), fill transfer.Filler) error {
		return k.Disk.Unpack(ctx, m.Group.Dir, report, fill)
	}
	if err := r.read(ctx, unpack, progress); err != nil {
		return err
	}
	return cmp.Or(k.nameOrigin(ctx, m, r.backup.ID, r.backup.Time, nil), explainLoss(m, r.loss))
}
