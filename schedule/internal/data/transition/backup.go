package transition

import (
	"cmp"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/record"
)

// SavedSnapshot describes a backup of a group that is in the repository.
type SavedSnapshot struct {
	Name string
	// Time is when the source has taken the snapshot, and Begin when the backup has begun.
	Time, Begin time.Time
	// Ahead is as in record.Backup.
	Ahead time.Time
	// Volumes is the number of volumes in the snapshot.
	Volumes int
	// Unreadable names the files that the backup lacks.
	Unreadable string
}

// Saved records a backup, unless it lacks a volume that has just joined.
func Saved(g *record.VolumeGroup, s SavedSnapshot) {
	if s.Volumes < len(g.Volumes) {
		return
	}
	b := &g.Backup
	b.Time = s.Begin
	b.Unreadable = s.Unreadable
	b.Lacks = s.Time
	if g.Latest == s.Name {
		b.Lacks = time.Time{}
	}
	b.Ahead = s.Ahead
	if !hasNewerBackup(*g, s) {
		b.Data = s.Time
		b.Snapshot = s.Name
	}
}

// hasNewerBackup is true if the holder of a lost source has saved an older snapshot.
func hasNewerBackup(g record.VolumeGroup, s SavedSnapshot) bool {
	b := g.Backup
	if !epoch.IsFrom(b.Snapshot, b.Data) { // an earlier release has recorded only the time
		return s.Name != g.Latest && b.Data.After(s.Time) && !b.Data.After(s.Begin)
	}
	known, _ := epoch.Version(b.Snapshot)
	version, _ := epoch.Version(s.Name)
	return epoch.Of(b.Snapshot) == epoch.Of(s.Name) && known > version
}

// Outcome is the end of one try to back up a group or the store.
type Outcome struct {
	Round int
	Time  time.Time
	// IsTest is true if the backup has succeeded, and a test has followed.
	IsTest bool
	// Error is empty after a success. Cause is a constant such as BackupDamaged.
	Error, Cause string
}

// Concluded records an outcome, and so answers its round.
func Concluded(b *record.Backup, o Outcome) {
	b.Round = o.Round
	if !o.IsTest {
		b.Error = o.Error
		b.Cause = o.Cause
		return
	}
	b.Error = ""
	b.Cause = ""
	b.TestError = o.Error
	b.TestCause = o.Cause
	if o.Error != "" {
		b.TestFailed = o.Time
		b.TestFailures++
		return
	}
	b.Tested = o.Time
	b.TestFailed = time.Time{}
	b.TestFailures = 0
}

// SavedInPlace records a whole backup of a volume outside the pool.
func SavedInPlace(b *record.InPlaceBackup, saved record.InPlaceBackup) {
	b.ID = saved.ID
	b.Stamp = saved.Stamp
	b.Endpoint = saved.Endpoint
	b.Time = saved.Time
	b.Data = saved.Time
	b.Ahead = saved.Ahead
	b.Unreadable = saved.Unreadable
	b.Size = 0
	b.InGroup = record.Backup{}
}

// FoundInPlace is BackupFound for a volume outside the pool.
func FoundInPlace(b *record.InPlaceBackup, id string, data time.Time) {
	b.ID = id
	b.Stamp = ""
	b.Time = data
	b.Data = data
	if data.After(b.InGroup.Time) {
		b.InGroup = record.Backup{}
	}
}

// ConcludedInPlace is Concluded for a volume outside the pool. Only a look at its files shows a write, so the backup may
// lack writes from the first failure on.
func ConcludedInPlace(b *record.InPlaceBackup, o Outcome) {
	Concluded(&b.Backup, o)
	if b.Error == "" {
		b.Lacks = time.Time{}
	} else {
		b.Lacks = cmp.Or(b.Lacks, o.Time)
	}
}

// CopyDamaged makes a holder begin again, because its copy differs from the source.
func CopyDamaged(g *record.VolumeGroup, machine string) {
	if h := g.Holder(machine); h != nil {
		h.Damaged = true
		h.Filling = true
	}
}

// SavedDamagedCopy is like CopyDamaged for the holder that has made the last backup. The next machine repeats that
// backup at once, and answers the round.
func SavedDamagedCopy(g *record.VolumeGroup, machine, reason string, snapshotTime time.Time) {
	CopyDamaged(g, machine)
	g.Backup.Error = reason
	g.Backup.Cause = BackupBadCopy
	g.Backup.Lacks = cmp.Or(g.Backup.Lacks, snapshotTime)
	g.Backup.Unreadable = ""
}

// BackupFound records the last backup of a group in a restored cluster, whose store is usually older than that.
func BackupFound(g *record.VolumeGroup, snapshot string, data time.Time) {
	b := &g.Backup
	if len(g.Volumes) == 0 {
		return
	}
	b.Data = data
	b.Snapshot = snapshot
	if data.After(b.Time) {
		b.Time = data
	}
}

// ClusterRestored ends the automatic fail-overs of a group, because its old machines may return with newer data.
func ClusterRestored(g *record.VolumeGroup) {
	for i := range g.Holders {
		g.Holders[i].Behind = true
	}
}
