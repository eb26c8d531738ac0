package record

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/base/wording"
	"github.com/strakeproject/strake/unit"
)

// RecoveryPoint is the data of a VolumeGroup at one time, with its place. A fail-over, a restore and an undo each
// take one.
type RecoveryPoint struct {
	Kind PointKind `json:"kind"`
	Time time.Time `json:"time"`
	// Volume is the first volume of the group. It stands for all of them.
	Volume string `json:"volume"`
	// Machine is the ID of the machine that has the data. It is empty for a backup.
	Machine string `json:"machineID,omitempty"`
	// Name names the KeptData. It is empty for a copy and for a backup.
	Name string `json:"name,omitempty"`
	// Snapshot names the data in a pool. It has the counters that order the points. It is empty if they are unknown.
	Snapshot string `json:"snapshot,omitempty"`
	// Size is the number of bytes in its files, see [Sizes]. It is 0 if that is unknown.
	Size int64 `json:"size,omitempty"`
	// Releases is from the [Mark] of the data, if that is known.
	Releases map[ApplicationName]int `json:"releases,omitempty"`
	// Updated has the units that the update has changed, for PointUpdate.
	Updated []string `json:"updated,omitempty"`
	// IsBack is as in Update. Such a point is set aside.
	IsBack bool `json:"back,omitempty"`
	// SetAside is true if a command has made the group go on without this data. No advice prefers such a point.
	SetAside bool `json:"setAside,omitempty"`
	// Obstacle is the reason why the group cannot or should not simply go on with the point now, or "".
	Obstacle string `json:"obstacle,omitempty"`
}

// PointKind is the origin of a RecoveryPoint.
type PointKind string

// The kinds of recovery points. Of two points with the same data, the earlier kind comes first.
const (
	PointCopy   PointKind = "copy"
	PointUpdate PointKind = "before-update"
	PointKept   PointKind = "kept"
	PointBackup PointKind = "backup"
)

// Command returns the line that makes the group go on with the point. The function returns the name of a machine.
func (p RecoveryPoint) Command(name func(id string) string) string {
	volume := wording.ShellWord(p.Volume)
	switch p.Kind {
	case PointCopy:
		return fmt.Sprintf("fleetctl volume failover %s %s", volume, wording.ShellWord(name(p.Machine)))
	case PointUpdate:
		return fmt.Sprintf("fleetctl volume undo %s --kept %s", volume, p.Name)
	case PointKept:
		return fmt.Sprintf("fleetctl volume restore %s --kept %s", volume, p.Name)
	}
	return fmt.Sprintf("fleetctl volume restore %s --at %s", volume, p.Time.UTC().Format(time.RFC3339))
}

// Describe returns words such as "the copy on m2 from 2026-03-01 22:00:00 UTC". The function is as for Command.
func (p RecoveryPoint) Describe(name func(id string) string) string {
	switch p.Kind {
	case PointCopy:
		return fmt.Sprintf("the copy on %s from %s", name(p.Machine), wording.Time(p.Time))
	case PointUpdate:
		if p.IsBack {
			return fmt.Sprintf("the data on %s from before the rollback at %s", name(p.Machine), wording.Time(p.Time))
		}
		return fmt.Sprintf("the data on %s from before the update at %s", name(p.Machine), wording.Time(p.Time))
	case PointKept:
		return fmt.Sprintf("the kept data on %s from %s", name(p.Machine), wording.Time(p.Time))
	}
	return "the backup from " + wording.Time(p.Time)
}

// IsAdvisable reports whether advice may lead to the point.
func (p RecoveryPoint) IsAdvisable() bool { return p.Obstacle == "" && !p.SetAside }

// RecoveryPoints returns the points of a group, newest first. The backups must have that order. The record knows only
// the last backup, which stands in if backups is nil. The callback gets a machine ID.
func (g VolumeGroup) RecoveryPoints(backups []RecoveryPoint, isUp func(machine string) bool) (all []RecoveryPoint) {
	if len(g.Volumes) == 0 {
		return nil
	}
	for _, h := range g.Holders {
		if h.Snapshot != "" {
			all = append(all, g.copyPoint(h))
		}
	}
	for _, k := range g.Kept {
		all = append(all, g.keptPoint(k))
	}
	if backups == nil && !g.Backup.Time.IsZero() {
		backups = []RecoveryPoint{g.backupPoint()}
	}
	all = g.sortPoints(all, backups)
	for i, p := range all {
		all[i].Volume = g.Volumes[0].Name
		if p.Machine != "" && !isUp(p.Machine) {
			all[i].Obstacle = "its machine is down"
		}
	}
	return all
}

func (g VolumeGroup) copyPoint(h Holder) RecoveryPoint {
	p := RecoveryPoint{Kind: PointCopy, Time: h.Time, Machine: h.Machine, Snapshot: h.Snapshot, Releases: h.Releases}
	switch {
	case h.Damaged:
		p.Obstacle = "it differs from its original"
	case h.Filling && h.Error != "":
		p.Obstacle = "its pool has failed: " + h.Error
	case h.Filling:
		p.Obstacle = "it is from before the last restore, fail-over or new volume"
	}
	return p
}

func (g VolumeGroup) keptPoint(k KeptData) RecoveryPoint {
	p := RecoveryPoint{Kind: PointKept, Time: k.Time, Machine: k.Machine, Name: k.Name, Snapshot: k.Snapshot, Releases: k.Releases}
	if k.IsMissing {
		p.Obstacle = "its machine has lost it"
	}
	if k.Update != nil {
		p.Kind = PointUpdate
		p.SetAside = k.Update.Closed || k.Update.IsBack
		p.IsBack = k.Update.IsBack
		for _, v := range k.Update.After {
			p.Updated = append(p.Updated, v.Unit)
		}
		return p
	}
	p.SetAside = !g.isStranger(k) && k.LostAfter.IsZero()
	missing := slices.IndexFunc(g.Volumes, func(v unit.Volume) bool { return !slices.Contains(k.Volumes, v.Name) })
	switch {
	case k.IsMissing:
	case k.Snapshot == "":
		p.Obstacle = "its machine has not found it so far"
	case missing >= 0:
		p.Obstacle = "it lacks volume " + g.Volumes[missing].Name
	case g.isStranger(k):
		p.Obstacle = "its origin is unknown, and it may be much older: look at its files first"
	}
	return p
}

// isStranger reports whether kept data is of an epoch that the record has never had. A restored cluster finds such
// data on an old machine, or after a drill. Its time is only when it was found.
func (g VolumeGroup) isStranger(k KeptData) bool {
	made := epoch.Of(k.Snapshot)
	isKnown := made == g.Epoch || slices.ContainsFunc(g.Covered, func(name string) bool { return epoch.Of(name) == made })
	return !isKnown && k.LostAfter.IsZero() && k.Update == nil
}

func (g VolumeGroup) backupPoint() RecoveryPoint {
	p := RecoveryPoint{Kind: PointBackup, Time: g.backupTime()}
	if epoch.IsFrom(g.Backup.Snapshot, g.Backup.Data) {
		p.Snapshot = g.Backup.Snapshot
	}
	if g.Backup.Unreadable != "" {
		p.Obstacle = "it lacks " + g.Backup.Unreadable
	}
	return p
}

// backupTime returns the time of the data in the last backup.
func (g VolumeGroup) backupTime() time.Time {
	if !g.Backup.Data.IsZero() {
		return g.Backup.Data
	}
	// Earlier versions record only when the backup has begun.
	bounds := []time.Time{g.Backup.Time, cmp.Or(g.Backup.Lacks, g.Backup.Time)}
	for _, h := range g.Holders {
		hasAllWrites := h.Lacks.IsZero() && !h.Filling
		if hasAllWrites {
			bounds = append(bounds, h.Time)
		}
	}
	return slices.MinFunc(bounds, time.Time.Compare)
}

// IsInFuture reports whether the time of the point is after now, so that one of the two clocks is wrong.
func (p RecoveryPoint) IsInFuture(now time.Time) bool { return stored.IsInFuture(p.Time, now) }
