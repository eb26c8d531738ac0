package recordstore

import (
	"context"

	"github.com/strakeproject/strake/schedule/record"
)

// handOverBackup copies the last backup of a group to the records of the volumes for which a change drops it. The
// copy is also true if that change then fails.
func (r *Registry) handOverBackup(ctx context.Context, before, after record.VolumeGroup) error {
	last := record.Backup{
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
		if err := r.UpdateInPlaceBackup(ctx, v.Name, before.Machine, func(b *record.InPlaceBackup) { b.InGroup = last }); err != nil {
			return err
		}
	}
	return nil
}
