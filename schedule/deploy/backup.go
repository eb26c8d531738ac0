package deploy

import (
	"slices"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file has the safe defaults of backups, see defaults.go.

// poolOwnData lets the own volumes of a unit enter the pool. It does not wait for backups to be on: by then a
// database is running, and could enter only with a stop.
func poolOwnData(next, stored record.Unit) safeDefault {
	o := next.Options
	isOwn := func(v unit.Volume) bool { return !next.Profile.IsOutside(v.Name) && !o.LeavesOut(v.Name) }
	hasData := slices.ContainsFunc(writtenVolumes(next), isOwn)
	if next.Profile.Compose.IsSet() && !next.Profile.Job { // only a later step of the plan finds the volumes of its image
		wasCompleted := stored.Profile.Compose.IsSet() // false for a new service, and for one of version 0.3.0
		hadData := stored.Options.AutoPool || slices.ContainsFunc(writtenVolumes(stored), isOwn)
		hasData = hasData || hadData || !wasCompleted
	}
	switch {
	case o.Global, next.Profile.Unpinned, o.Copies > 0, o.NoCopies, !hasData:
		return safeDefault{}
	case next.Profile.Job && stored.Name != "" && !stored.Options.AutoPool: // a new line would run it again
		return safeDefault{}
	}
	d := safeDefault{value: unit.PoolAuto, needsGuard: true}
	if stored.Name != "" && stored.Options.Copies == 0 && writtenVolumes(stored) != nil {
		d.note = "its volumes now enter the pool, for backups of one moment and a recovery point before each update: " +
			"their units stop for one local copy; to avoid that, set the option Pool to no"
	}
	return d
}

// saveNewFolders includes the outside folders of a unit in the backups. It leaves the choice to the user if the
// stored unit has such a folder without backups, so that no upgrade uploads it.
func saveNewFolders(next, stored record.Unit) safeDefault {
	hasFolder := func(u record.Unit) bool {
		return slices.ContainsFunc(writtenVolumes(u), func(v unit.Volume) bool {
			return u.Profile.IsOutside(v.Name) && !unit.IsSystemFolder(v.Name) && !u.Options.LeavesOut(v.Name)
		})
	}
	wasSaved := stored.Options.Copies > 0 || slices.Contains(stored.Options.Backup, unit.BackupAll)
	switch {
	case next.Options.Copies > 0, next.Profile.Unpinned, !hasFolder(next):
		return safeDefault{}
	case hasFolder(stored) && !wasSaved:
		return safeDefault{}
	}
	return safeDefault{value: unit.BackupAll, needsGuard: true}
}

func writtenVolumes(u record.Unit) (all []unit.Volume) {
	for _, v := range u.Profile.WithState().Volumes {
		if !v.ReadOnly {
			all = append(all, v)
		}
	}
	return all
}
