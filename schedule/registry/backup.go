package registry

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
)

// Backup is the state of the backups of a VolumeGroup, or of the store.
type Backup struct {
	// Time is when the last backup has begun, and Tested when a restore has last given the same data.
	Time   time.Time `json:"time,omitzero"`
	Tested time.Time `json:"tested,omitzero"`
	// Data is the time of the snapshot in the last backup of a group. It is zero below cluster level 6.
	Data time.Time `json:"data,omitzero"`
	// Lacks is the time from which writes may be in no backup. It is zero if there are none.
	Lacks time.Time `json:"lacks,omitzero"`
	// Round is the last Repository.Round that it has answered.
	Round int `json:"round,omitempty"`
	// Error is the reason why the last backup has failed, or "". TestError is the same for the last test.
	Error     string `json:"error,omitempty"`
	TestError string `json:"testError,omitempty"`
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
	if b.Error+b.TestError != "" {
		return text + ", failing"
	}
	return text
}

// groupBackupNotices returns the findings about the backups of a group.
func (l *Layout) groupBackupNotices(g VolumeGroup, now time.Time) []Notice {
	if l.repository.IsOn() {
		return g.Backup.notices(g.Volumes[0].Name, now)
	}
	return []Notice{{
		Code:    code.BackupOff,
		Subject: g.Volumes[0].Name,
		Text:    g.subject() + " gets no backups",
		Advice:  "Run: strake backup --to " + shellWord(cmp.Or(l.repository.Address, "REPOSITORY")),
	}}
}

// otherBackupNotices returns the findings about the backups of the store, and about the volumes outside the pool.
func (l *Layout) otherBackupNotices(now time.Time) (all []Notice) {
	if !l.repository.IsOn() {
		return nil
	}
	var unsaved []string
	for _, v := range l.allVolumes() {
		if v.binds() && l.groups.Of(v.Name, v.Machine).ID == "" {
			unsaved = append(unsaved, v.Name)
		}
	}
	if unsaved != nil {
		all = append(all, Notice{
			Code:   code.BackupPartial,
			Text:   "some volumes have no backups: " + strings.Join(unsaved, ", "),
			Advice: "Add Copies=1 to [X-Fleet] of their units",
		})
	}
	return append(all, l.repository.Store.notices("", now)...)
}

// notices returns the findings about the backup of a volume, or of the store if the name is empty.
func (b Backup) notices(volume string, now time.Time) (all []Notice) {
	saved := "the store"
	if volume != "" {
		saved = "volume " + volume
	}
	add := func(kind FindingCode, state, cause string) {
		all = append(all, Notice{
			Code:    kind,
			Subject: volume,
			Text:    strings.TrimSuffix("the backup of "+saved+" "+state+": "+cause, ": "),
			Advice:  "The cluster retries. To try at once, run: strake backup --now",
			Problem: kind != code.BackupFailed,
		})
	}
	if !b.Lacks.IsZero() && now.Sub(b.Lacks) > oldBackup {
		add(code.BackupOld, "is old: it lacks the writes after "+timeText(b.Lacks), b.Error)
	}
	if b.TestError != "" {
		add(code.BackupTestFailed, "fails its test", b.TestError)
	}
	switch {
	case all != nil: // these explain the lesser faults
	case !b.Tested.IsZero() && now.Sub(b.Tested) > oldTest:
		add(code.BackupUntested, "is untested since "+timeText(b.Tested), b.Error)
	case b.Error != "":
		add(code.BackupFailed, "fails", b.Error)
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
