package record

import (
	"net/netip"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/wording"
	"github.com/strakeproject/strake/unit"
)

// Backup is the state of the backups of a VolumeGroup, or of the store.
type Backup struct {
	// Time is when the last backup has begun, and Tested when a restore has last given the same data.
	Time   time.Time `json:"time,omitzero"`
	Tested time.Time `json:"tested,omitzero"`
	// Data is the time of the snapshot in the last backup of a group. It is zero for a backup of version 0.3.0.
	Data time.Time `json:"data,omitzero"`
	// Snapshot names that snapshot. It counts only if it has the time Data, because release 0.4.0 does not renew it.
	Snapshot string `json:"snapshot,omitempty"`
	// Ahead is the time of an earlier backup that claims to be after the last one. Only a wrong clock causes that.
	Ahead time.Time `json:"ahead,omitzero"`
	// Lacks is the time from which writes may be in no backup. It is zero if there are none.
	Lacks time.Time `json:"lacks,omitzero"`
	// Round is the last Repository.Round that it has answered.
	Round int `json:"round,omitempty"`
	// Error is the reason why the last backup has failed, or "". TestError is the same for the last test.
	Error     string `json:"error,omitempty"`
	TestError string `json:"testError,omitempty"`
	// Cause and TestCause select the advice for these errors. They are empty if the cause is unknown.
	Cause     string `json:"cause,omitempty"`
	TestCause string `json:"testCause,omitempty"`
	// TestFailures counts the failed tests in a row, and TestFailed is the time of the last one.
	TestFailures int       `json:"testFailures,omitempty"`
	TestFailed   time.Time `json:"testFailed,omitzero"`
	// Unreadable names the files that the last backup lacks, or is "".
	Unreadable string `json:"unreadable,omitempty"`
}

// Repository records where the backups of a cluster go. It has no Address if there are none.
type Repository struct {
	Address string `json:"address,omitempty"` // without a password
	// Paused is true if the cluster only reads it.
	Paused bool `json:"paused,omitempty"`
	// Round grows when a user asks for backups at once. UntestedRounds counts the last ones that ask for no tests.
	Round          int    `json:"round,omitempty"`
	UntestedRounds int    `json:"untestedRounds,omitempty"`
	Store          Backup `json:"store,omitzero"`
	// StoreVersion identifies the content of the store after its last backup.
	StoreVersion string `json:"storeVersion,omitempty"`
	// AppendOnly is true if the cluster deletes no backups. ThinError is why the last thinning has failed, or "".
	AppendOnly bool   `json:"appendOnly,omitempty"`
	ThinError  string `json:"thinError,omitempty"`
	// History stays when the address changes.
	History BackupHistory `json:"history,omitzero"`
	// KeyFetched is true if a user has got the recovery key. It stays when the address changes.
	KeyFetched bool `json:"keyFetched,omitempty"`
}

// BackupHistory names the backups of one cluster. Each restore of a cluster begins a new history. A cluster saves and
// thins only its own. It restores from its own, and from the ancestors up to their ends:
//
//	strake   ──●──●──●──●──●──●──●──   the live cluster
//	drill               └──●──●        takes the first four, and its own
type BackupHistory struct {
	// Name is the host name for restic. It is empty for "strake", the history of a cluster that no restore has made.
	Name string `json:"name,omitempty"`
	// Drill is true if the cluster only tries a restore. It then leaves the cluster of its parent undisturbed.
	Drill bool `json:"drill,omitempty"`
	// Confinement is nil outside of a drill, and in a drill whose units can act on the outside. It must not be modified.
	Confinement *Confinement `json:"confinement,omitempty"`
	// Beside names the machines of the parent's cluster that were running at the restore, unless it was a Drill. If
	// there were any, later restores take the backups for a drill's. Warn the user of that.
	Beside string `json:"beside,omitempty"`
	// Parent is the history that the cluster was restored from, or nil. It must not be modified.
	Parent *BackupHistory `json:"parent,omitempty"`
	// End is set in a Parent. Its later backups are not from an ancestor of this cluster.
	End time.Time `json:"end,omitzero"`
	// EndNumber replaces End for the backups that have a number: it is the first number that does not count. It is 0
	// if the repository had no backup of the Parent.
	EndNumber int64 `json:"endNumber,omitempty"`
	// IsOpen is true in a Parent after a restore from a file. The first use of the repository then sets the end.
	IsOpen bool `json:"open,omitempty"`
}

// IsOn reports whether the cluster makes backups.
func (r Repository) IsOn() bool { return r.Address != "" && !r.Paused }

// Describe returns the state of the backups in a few words, such as "12m old, tested 3h ago".
func (b Backup) Describe(now time.Time) string {
	age := func(t time.Time) string { return wording.Age(now.Sub(t)) }
	text := age(b.Time) + " old, tested " + age(b.Tested) + " ago"
	if b.Time.IsZero() {
		text = "none"
	} else if b.Tested.IsZero() {
		text = age(b.Time) + " old, untested"
	}
	switch {
	case b.Unreadable != "":
		return text + ", incomplete"
	case b.Error+b.TestError != "":
		return text + ", failing"
	}
	return text
}

// InPlaceBackup is the state of the backups of a volume outside the pool. It is set from cluster level 7 on.
type InPlaceBackup struct {
	Backup
	// ID names the last backup in the repository, and Stamp the state of the files in it. ID is empty until the volume
	// has had files.
	ID    string `json:"id,omitempty"`
	Stamp string `json:"stamp,omitempty"`
	// Endpoint is as in VolumeGroup.
	Endpoint string `json:"endpoint,omitempty"`
	// Size is the number of bytes in a folder with CoverageUndecided, or 0 if it is unknown.
	Size int64 `json:"size,omitempty"`
	// InGroup is the last backup that a VolumeGroup has made of the volume, if the group no longer records it. The next
	// backup in place clears it.
	InGroup Backup `json:"inGroup,omitzero"`
}

// For returns the group of a record. For a volume outside the pool it returns a group without an ID, which has only
// this volume and its backups.
func (all VolumeGroups) For(v Volume) VolumeGroup {
	if g := all.Of(v.Name, v.Machine); g.ID != "" {
		return g
	}
	place, _ := v.Place()
	place.Name = v.Name
	return VolumeGroup{Volumes: []unit.Volume{place}, Machine: v.Machine, Endpoint: v.Backup.Endpoint, Backup: v.Backup.Backup}
}

// Confinement keeps the units of a drill from opening connections to the outside.
type Confinement struct {
	// Allow has the networks that the units reach nevertheless.
	Allow []netip.Prefix `json:"allow,omitempty"`
}

// The last backup of a volume stays known while the volume enters or leaves a group. The repository still has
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
