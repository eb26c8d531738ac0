package registry

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/backupfault"
	"github.com/strakeproject/strake/schedule/internal/groupname"
)

// Backup is the state of the backups of a VolumeGroup, or of the store.
type Backup struct {
	// Time is when the last backup has begun, and Tested when a restore has last given the same data.
	Time   time.Time `json:"time,omitzero"`
	Tested time.Time `json:"tested,omitzero"`
	// Data is the time of the snapshot in the last backup of a group. It is zero below cluster level 6.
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
	// Round grows when a user asks for backups and their tests at once.
	Round int    `json:"round,omitempty"`
	Store Backup `json:"store,omitzero"`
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

// Repository reads the record of the backups.
func (r *Registry) Repository(ctx context.Context) (Repository, error) {
	return readPart(ctx, r, (*Cache).Repository, r.keys.key(groupsDir))
}

// Repository is like [Registry.Repository].
func (c *Cache) Repository() Repository {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.records.groups.repository
}

// Repository returns the record of the backups.
func (l *Layout) Repository() Repository { return l.repository }

// UpdateRepository is like UpdateVolumeGroup.
func (r *Registry) UpdateRepository(ctx context.Context, change func(*Repository)) error {
	return update(ctx, r, r.keys.key(groupsDir, repositoryKey), func(v *Repository) (time.Duration, error) { change(v); return 0, nil })
}

const (
	// A backup is old if writes have waited for oldBackup, and untested after oldTest.
	oldBackup = 3 * time.Hour
	oldTest   = 9 * 24 * time.Hour
)

// Describe returns the state of the backups in a few words, such as "12m0s old, tested 3h0m0s ago".
func (b Backup) Describe(now time.Time) string {
	age := func(t time.Time) string { return max(now.Sub(t), 0).Round(time.Second).String() }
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

// groupBackupNotices returns the findings about the backups of a group.
func (l *Layout) groupBackupNotices(g VolumeGroup, now time.Time) []Notice {
	if l.repository.IsOn() {
		return g.Backup.notices(g.Volumes[0].Name, now)
	}
	if l.repository.History.Drill {
		return nil
	}
	advice := "Run: strake backup --to " + shellWord(cmp.Or(l.repository.Address, "REPOSITORY"))
	if l.repository.Address != "" {
		advice += "\n  Add --env-file PATH if the repository needs a login."
	}
	return []Notice{{
		Code:    code.BackupOff,
		Subject: g.Volumes[0].Name,
		Text:    "volume " + groupname.Of(g.Volumes) + " gets no backups",
		Advice:  advice,
	}}
}

// otherBackupNotices returns the findings about the backups of the store, and about the volumes outside the pool.
func (l *Layout) otherBackupNotices(now time.Time) (all []Notice) {
	if l.repository.History.Drill {
		all = append(all, drillNotice(l.repository.History.Confinement))
	}
	if !l.repository.IsOn() {
		return all
	}
	if !l.repository.KeyFetched {
		all = append(all, Notice{
			Code:   code.BackupNoKey,
			Text:   "the cluster does not know that you have its recovery key, without which no backup can be restored",
			Advice: "Run this, and keep the file outside the cluster: strake recovery-key >key",
		})
	}
	if reason := l.repository.ThinError; reason != "" {
		all = append(all, Notice{
			Code: code.BackupThinFailed,
			Text: "old backups cannot be deleted, so the repository grows: " + reason,
			Advice: "Let the login delete files, and run: strake backup --now\n  " +
				"If the repository is append-only, run \"strake backup --to\" again, with --append-only",
		})
	}
	all = append(all, l.inPlaceNotices(now)...)
	return append(all, l.repository.Store.notices("", now)...)
}

// notices returns the findings about the backup of a volume, or of the store if the name is empty.
func (b Backup) notices(volume string, now time.Time) (all []Notice) {
	saved := "the store"
	if volume != "" {
		saved = "volume " + volume
	}
	add := func(kind FindingCode, state, reason, cause string) {
		all = append(all, Notice{
			Code:    kind,
			Subject: volume,
			Text:    strings.TrimSuffix("the backup of "+saved+" "+state+": "+reason, ": "),
			Advice:  backupAdvice(cause, volume),
			Problem: kind != code.BackupFailed,
		})
	}
	if !b.Lacks.IsZero() && now.Sub(b.Lacks) > oldBackup {
		add(code.BackupOld, "is old: it lacks the writes after "+timeText(b.Lacks), b.Error, b.Cause)
	}
	if b.Cause == backupfault.Changing || b.Cause == backupfault.Unsavable {
		add(code.BackupNotWhole, "cannot be made whole", b.Error, b.Cause)
	}
	if b.Unreadable != "" {
		add(code.BackupIncomplete, "lacks unreadable files", b.Unreadable, backupfault.BadFile)
	}
	isExplained := b.Unreadable != "" && b.TestCause == backupfault.BadFile
	if b.TestError != "" && !isExplained {
		add(code.BackupTestFailed, "fails its test", b.TestError, b.TestCause)
	}
	switch {
	case all != nil: // these explain the lesser faults
	case !b.Tested.IsZero() && now.Sub(b.Tested) > oldTest:
		add(code.BackupUntested, "is untested since "+timeText(b.Tested), b.Error, b.Cause)
	case b.Error != "":
		add(code.BackupFailed, "fails", b.Error, b.Cause)
	case b.Tested.IsZero():
		all = append(all, Notice{
			Code:    code.BackupUntested,
			Subject: volume,
			Text:    saved + " has no tested backup yet",
			Advice:  "Wait for the first one. See: fleetctl volume list",
		})
	}
	return all
}

// backupAdvice returns the step that mends a cause from package backupfault.
func backupAdvice(cause, volume string) string {
	const retry = "run: strake backup --now"
	switch cause {
	case backupfault.Unreachable:
		return "Check that this machine has restic, its login or SSH key, and a route to the repository. Then " + retry
	case backupfault.Damaged:
		return "New backups there would use the damaged data again. Keep the repository for its old backups, and run: strake backup --to NEW-REPOSITORY"
	case backupfault.BadFile:
		return "Check the disk of the machine that cannot read the files, and replace or delete them. Then " + retry +
			"\n  To get them from an earlier backup: fleetctl volume restore " + shellWord(volume) + " --at TIME --to DIR"
	case backupfault.BadCopy:
		return "Check the disk of that machine. When \"fleetctl volume list\" shows the copy as current, " + retry
	case backupfault.Changing:
		return backupfault.ChangingAdvice
	case backupfault.Unsavable:
		return "Bring its files back, or give the unit a volume of Podman or a folder. Then " + retry +
			"\n  If the files are lost: fleetctl volume restore " + shellWord(volume) +
			"\n  If the data needs no backup, set Copies=0 for its unit"
	case backupfault.NoRoom:
		return "The test needs room for the volumes a second time. Free some space on that machine, and " + retry
	}
	return "The cluster retries. To try at once, " + retry
}

// relevantRisks omits the second writer in a drill, which shares no data with the old machines.
func (r Repository) relevantRisks(all []Risk) []Risk {
	return slices.DeleteFunc(all, func(risk Risk) bool { return r.History.Drill && risk.Kind == RiskTwoWriters })
}
