package registry

import (
	"context"

	"github.com/strakeproject/strake/internal/level"
)

// This file keeps the last backup of a volume known while the volume enters or leaves a group. The repository still has
// that backup. A restored cluster makes no further one until its backups are turned on, and a drill never does.

// LastBackup returns the state of the backups of a volume. It is like the Backup of [VolumeGroups.For], but until the
// first backup at the present place of the volume, it has the last one from the former place.
func (all VolumeGroups) LastBackup(v Volume) Backup {
	g := all.For(v)
	b := g.Backup
	earlier := v.Backup.InGroup
	switch isPooled := g.ID != ""; {
	case isPooled && !b.Time.IsZero(), !isPooled && earlier.Time.IsZero():
		return b
	case earlier.Time.IsZero():
		earlier = v.Backup.Backup
	}
	b.Time = earlier.Time
	b.Data = earlier.Data
	b.Tested = earlier.Tested
	b.Unreadable = earlier.Unreadable
	b.Lacks = earlier.Time
	return b
}

// handOverBackup copies the last backup of a group to the records of the volumes for which a change drops it. The
// copy is also true if that change then fails.
func (r *Registry) handOverBackup(ctx context.Context, before, after VolumeGroup) error {
	last := Backup{
		Time:       before.Backup.Time,
		Data:       before.Backup.Data,
		Tested:     before.Backup.Tested,
		Unreadable: before.Backup.Unreadable,
	}
	for _, v := range before.Volumes {
		isKept := after.Has(v.Name) && !after.Backup.Time.IsZero()
		if isKept || last.Time.IsZero() {
			continue
		}
		if clusterLevel, err := r.Level(ctx); err != nil || clusterLevel < level.SafeDefaults {
			return err
		}
		if err := r.UpdateInPlaceBackup(ctx, v.Name, before.Machine, func(b *InPlaceBackup) { b.InGroup = last }); err != nil {
			return err
		}
	}
	return nil
}
