//go:build linux

package copies

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/internal/data/transfer"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// These are the values of MoveProgress.Step.
const (
	stepLooking     = "looking for the backup in the repository"
	stepDownloading = "downloading"
	stepRetrying    = "waiting for the repository, which does not answer"
	stepVerifying   = "verifying"
	stepExtracting  = "copying the files into the folder"
)

// restore makes the next epoch from kept data or from a backup.
func (k *Keeper) restore(ctx context.Context, m record.Move, progress func(record.MoveProgress)) error {
	groups, err := k.Registry.VolumeGroups(ctx)
	if err != nil {
		return err
	}
	g := groups.WithID(m.Group.ID)
	switch {
	case m.Group.Source != nil:
		return k.restoreFrom(ctx, m, groups, progress)
	case m.Group.ID == "":
		return k.locked(ctx, filesLock, func() error { return k.fetchFiles(ctx, m, groups, progress) })
	case g.ID == "" && m.Group.Dir != "":
		return k.extractFiles(ctx, m, progress)
	}
	if m.From != m.To {
		for _, v := range g.Volumes {
			if err := k.Disk.Expect(ctx, v); err != nil {
				return err
			}
		}
		if err := k.checkSourceIsOff(ctx, g); err != nil { // the fence would fail after the whole download
			return err
		}
	}
	var loss error
	if m.Group.Kept == "" {
		loss, err = k.restoreBackup(ctx, m, g, progress)
	} else {
		err = k.restoreKept(ctx, m, groups)
	}
	if err != nil || m.Group.Dir == "" {
		return err
	}
	report := func(bytes int64) { progress(record.MoveProgress{Step: stepExtracting, Done: bytes}) }
	if err := k.Disk.Extract(ctx, nextOf(m.Group.ID, m.Group.Epoch), m.Group.Dir, report); err != nil {
		return errors.Join(err, loss)
	}
	return explainLoss(m, loss)
}

func (k *Keeper) restoreKept(ctx context.Context, m record.Move, groups record.VolumeGroups) error {
	kept, _, err := groups.Kept(m.Group.Kept)
	if err != nil {
		return err
	}
	return k.stage(ctx, m, kept.Snapshot)
}

// Backups returns all backups that a restore of a group may take, newest first. They are from the history of this
// cluster, or from its ancestors. Snapshot.Tags has the transfer.Folder of each volume in a backup.
//
// A volume may have been in another group before. The backups of that group count if they are older than all
// backups of the volume in this group, and if no other group has a volume with that name now.
func (k *Keeper) Backups(ctx context.Context, g record.VolumeGroup) ([]restic.Snapshot, error) {
	if g.ID == "" {
		return k.backupsOfPlace(ctx, g)
	}
	groups, err := k.Registry.VolumeGroups(ctx)
	if err != nil {
		return nil, err
	}
	repository, rec, err := k.repository(ctx)
	if err != nil {
		return nil, err
	}
	tags := []string{GroupTag(g)}
	for _, v := range g.Volumes {
		hasName := func(o record.VolumeGroup) bool { return o.ID != g.ID && o.Has(v.Name) }
		if !slices.ContainsFunc(groups, hasName) {
			tags = append(tags, transfer.Folder(v.Name))
		}
	}
	all, err := k.snapshotsOf(ctx, repository, g, tags...)
	if err != nil {
		return nil, err
	}
	var usable []restic.Snapshot
	hasJoined := map[string]bool{} // by tag: an older backup of this group has the volume
	for _, s := range slices.Backward(all) {
		if !continues(rec.History, s) {
			continue
		}
		isOwn := s.HasTag(GroupTag(g))
		isEarlier := func(tag string) bool { return s.HasTag(tag) && !hasJoined[tag] }
		if isOwn || slices.ContainsFunc(tags, isEarlier) {
			usable = append(usable, s)
		}
		for _, tag := range s.Tags {
			hasJoined[tag] = hasJoined[tag] || isOwn
		}
	}
	slices.Reverse(usable)
	return usable, nil
}

// snapshotsOf lists the backups of all histories that have one of some tags, the latest first.
func (k *Keeper) snapshotsOf(ctx context.Context, repository Repository, g record.VolumeGroup, tags ...string) ([]restic.Snapshot, error) {
	all, err := repository.Snapshots(ctx, tags...)
	if err != nil {
		return nil, k.explainUnreadable(err)
	}
	// A stamp is from the future only if neither this machine nor the last backup has come so far.
	restic.Sort(all, slices.MaxFunc([]time.Time{k.Registry.Now(), g.Backup.Time}, time.Time.Compare))
	return all, nil
}

func (k *Keeper) explainUnreadable(err error) error {
	const next = "Bring the repository back, or mend the login or the route of that machine, and repeat the command"
	return fmt.Errorf("%s cannot read the repository: %w. %s", k.Machine.Name(), err, next)
}

// continues reports whether a backup is from a history, or from an ancestor before its end.
func continues(history record.BackupHistory, s restic.Snapshot) bool {
	for h := &history; h != nil; h = h.Parent {
		isInTime := h.End.IsZero() || !s.Time.After(h.End)
		if h.EndNumber > 0 && s.Number() > 0 {
			isInTime = s.Number() < h.EndNumber
		}
		if isInTime && s.History == cmp.Or(h.Name, restic.FirstHistory) {
			return true
		}
	}
	return false
}

// findBackup returns the backup for a restore, and the last whole one up to it, if there is one.
func (k *Keeper) findBackup(ctx context.Context, m record.Move, g record.VolumeGroup) (found, whole restic.Snapshot, _ error) {
	volume := m.Volumes[0] // with Dir, it may be inside a volume of the group, or have left the group
	for _, v := range g.Volumes {
		if v.Overlaps(volume.Name) {
			volume = v
		}
	}
	g.Volumes = []unit.Volume{volume}
	all, err := k.Backups(ctx, g)
	if err != nil {
		return found, whole, err
	}
	tag := transfer.Folder(volume.Name)
	found, err = restic.Find(all, tag, m.Group.At)
	if err != nil {
		return found, whole, err
	}
	earlier := all[slices.IndexFunc(all, func(s restic.Snapshot) bool { return s.ID == found.ID }):]
	earlier = slices.DeleteFunc(earlier, func(s restic.Snapshot) bool { return len(s.Lacks) > 0 })
	whole, _ = restic.Find(earlier, tag, time.Time{}) // it only adds to an advice
	return found, whole, nil
}

// restoreBackup makes the next epoch. It returns an accepted loss of files.
func (k *Keeper) restoreBackup(ctx context.Context, m record.Move, g record.VolumeGroup, progress func(record.MoveProgress)) (loss, _ error) {
	progress(record.MoveProgress{Step: stepLooking})
	r, err := k.beginReading(ctx, m, g, unit.Volume{Name: cmp.Or(m.Group.Volume, m.Volumes[0].Name)}, false)
	if err != nil {
		return nil, err
	}
	err = k.makeNext(ctx, m, r.backup.ID, r.backup.Time, func(next string) error { return r.read(ctx, k.subvolume(next), progress) })
	return r.loss, err
}

// checkSourceIsOff fails if the lost source of a group without Failover= may be writing. A drill runs beside it.
func (k *Keeper) checkSourceIsOff(ctx context.Context, g record.VolumeGroup) error {
	rec, errRecord := k.Registry.Repository(ctx)
	machines, err := k.Registry.Machines(ctx)
	if err = cmp.Or(err, errRecord); err != nil {
		return err
	}
	isInCluster := slices.ContainsFunc(machines, func(o record.Machine) bool { return o.Endpoint == g.Endpoint })
	isHarmless := g.Failover > 0 || isInCluster || rec.History.Drill
	if isHarmless || !k.Answers(ctx, g.Endpoint) {
		return nil
	}
	const fault = "the old machine still answers, so its units may be writing: turn it off, or bring it back into the cluster"
	if rec.History.Parent == nil {
		return errors.New(fault)
	}
	return errors.New(fault + `. For a drill, run "strake leave --force" here, and then "strake restore" with --drill`)
}

// fence returns nil when the source of a recovery cannot write. With Failover=, it takes the leases of all units,
// and the agent continues them. Otherwise a user has confirmed that a silent source is off.
func (k *Keeper) fence(ctx context.Context, m record.Move, progress func(record.MoveProgress)) error {
	groups, err := k.Registry.VolumeGroups(ctx)
	if err != nil || m.From == k.self {
		return err
	}
	g := groups.WithID(m.Group.ID)
	if g.Failover == 0 {
		return k.checkSourceIsOff(ctx, g)
	}
	var leases []*recordstore.UnitLease
	for _, name := range g.Units {
		leases = append(leases, k.Registry.UnitLease(name, k.Machine))
	}
	return wait.Until(ctx, func() error {
		for i, l := range leases {
			err := l.Keep(ctx, unit.MinLease)
			held, isHeld := errors.AsType[*recordstore.LeaseHeldError](err)
			switch {
			case isHeld && held.MachineID == m.From:
				progress(record.MoveProgress{Step: "waiting until the old machine loses the lease of " + g.Units[i]})
				return err
			case err != nil && !isHeld:
				return err
			}
		}
		return nil
	})
}
