package registry

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/backupfault"
	"github.com/strakeproject/strake/unit"
)

// Coverage tells how the backups treat a volume while they are on.
type Coverage int

// The kinds of coverage.
const (
	// NotCovered is for Copies=0, NoBackup=, Pin=no, the folders of the system, and forgotten records.
	NotCovered Coverage = iota
	// CoveredInPool means that the backups of a VolumeGroup have the volume.
	CoveredInPool
	// CoveredInPlace means that the machine reads the files where they are. Such a backup counts only if no file has
	// changed meanwhile.
	CoveredInPlace
	// CoverageUndecided is for an outside folder that neither Backup= nor NoBackup= names. It gets no backups.
	CoverageUndecided
)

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

// Coverage returns the coverage of a record.
func (l *Layout) Coverage(v Volume) Coverage {
	return v.coverage(l.groups, func(name string) (Unit, bool) {
		if m := l.members[name]; m != nil {
			return m.Unit, true
		}
		return Unit{}, false
	})
}

// coverage lets the present writers decide, and one refusal wins. Without writers, the last choice stays.
func (v Volume) coverage(groups VolumeGroups, find func(name string) (Unit, bool)) Coverage {
	if v.Forgotten {
		return NotCovered
	}
	if groups.Of(v.Name, v.Machine).ID != "" {
		return CoveredInPool
	}
	writers := v.writers(find)
	isAsked := func(u Unit) bool { return !u.Profile.IsOutside(v.Name) || u.Options.AsksFor(v.Name) }
	wasSaved := v.Backup.ID != ""
	if len(writers) == 0 {
		wasLeftOut := slices.ContainsFunc(v.Users, func(u VolumeUser) bool { return u.NoBackup })
		wasNeverChosen := strings.HasPrefix(v.Name, "/") && !wasSaved
		if !v.binds() || wasLeftOut || wasNeverChosen {
			return NotCovered
		}
		return CoveredInPlace
	}
	writers = slices.DeleteFunc(writers, func(u Unit) bool { return u.Profile.Unpinned })
	switch {
	case len(writers) == 0, slices.ContainsFunc(writers, func(u Unit) bool { return u.Options.LeavesOut(v.Name) }):
		return NotCovered
	case slices.ContainsFunc(writers, isAsked):
		return CoveredInPlace
	case unit.IsSystemFolder(v.Name):
		return NotCovered
	case wasSaved:
		return CoveredInPlace
	}
	return CoverageUndecided
}

// writers returns the users that exist, and still have the volume in their file.
func (v Volume) writers(find func(name string) (Unit, bool)) (all []Unit) {
	isWritten := func(m unit.Volume) bool { return m.Name == v.Name && !m.ReadOnly }
	for _, user := range v.Users {
		if u, exists := find(user.Unit); exists && !user.Left && slices.ContainsFunc(u.Profile.Volumes, isWritten) {
			all = append(all, u)
		}
	}
	return all
}

// InPlace returns the coverage of a volume of a machine. With CoveredInPlace it also returns the volumes that are saved
// at one moment with it, sorted by name. With CoverageUndecided it returns only the volume itself.
func (c *Cache) InPlace(name, machine string) (Coverage, []Volume) {
	groups := c.VolumeGroups()
	coverageOf := func(v Volume) Coverage { return v.coverage(groups, c.Unit) }
	return inPlace(c.volumesOn(machine), name, coverageOf)
}

func (c *Cache) volumesOn(machine string) (here []Volume) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, copies := range c.records.volumes {
		for _, v := range copies {
			if v.Machine == machine {
				here = append(here, v)
			}
		}
	}
	return here
}

// inPlace gets the records of one machine. Volumes belong together if one unit writes them, as a database does with
// its tables and its log, or if one lies inside the other.
func inPlace(here []Volume, name string, coverageOf func(Volume) Coverage) (_ Coverage, set []Volume) {
	first := slices.IndexFunc(here, func(v Volume) bool { return v.Name == name })
	if first < 0 {
		return NotCovered, nil
	}
	set = []Volume{here[first]}
	if coverage := coverageOf(here[first]); coverage != CoveredInPlace {
		return coverage, set
	}
	for i := 0; i < len(set); i++ {
		for _, v := range here {
			sharesUser := slices.ContainsFunc(v.Users, func(u VolumeUser) bool { return set[i].UsedBy(u.Unit) })
			isRelated := sharesUser || unit.Volume{Name: v.Name}.Overlaps(set[i].Name)
			isKnown := slices.ContainsFunc(set, func(o Volume) bool { return o.Name == v.Name })
			if isRelated && !isKnown && coverageOf(v) == CoveredInPlace {
				set = append(set, v)
			}
		}
	}
	slices.SortFunc(set, func(a, b Volume) int { return strings.Compare(a.Name, b.Name) })
	return CoveredInPlace, set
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

// BackupsOf is like [VolumeGroups.For], with [VolumeGroups.LastBackup]. It returns the zero value for a volume that
// gets no backups.
func (l *Layout) BackupsOf(v Volume) VolumeGroup {
	if coverage := l.Coverage(v); coverage != CoveredInPool && coverage != CoveredInPlace {
		return VolumeGroup{}
	}
	g := l.groups.For(v)
	g.Backup = l.groups.LastBackup(v)
	return g
}

// UpdateInPlaceBackup changes Volume.Backup with compare-and-swap, unless the record is gone or forgotten.
func (r *Registry) UpdateInPlaceBackup(ctx context.Context, name, machine string, change func(*InPlaceBackup)) error {
	_, err := r.updateVolume(ctx, name, func(copies []Volume) ([]Volume, error) {
		for i, v := range copies {
			if v.Machine == machine && !v.Forgotten {
				change(&copies[i].Backup)
			}
		}
		return copies, nil
	})
	return err
}

// WhyNotPooled returns why the files of a volume of the unit are not where a volume of Podman has them, or "".
func (u Unit) WhyNotPooled(v unit.Volume) string {
	switch {
	case v.IsFolder(), strings.HasPrefix(v.Name, "/"):
		return ""
	case u.HasDockerVolume():
		return "it belongs to Docker"
	case unit.IsOnDevice(u.Name, u.File, v):
		return "Podman mounts it from a Device="
	}
	return ""
}

// inPlaceNotices returns the findings about the volumes outside the pool, while backups are on.
func (l *Layout) inPlaceNotices(now time.Time) (all []Notice) {
	for _, v := range l.Volumes() {
		switch coverage := l.Coverage(v); {
		case coverage == CoverageUndecided:
			text, advice := backupfault.Undecided(v.Name, v.Backup.Size)
			all = append(all, Notice{Code: code.BackupPartial, Subject: v.Name, Machine: l.MachineName(v.Machine), Text: text, Advice: advice})
		case coverage != CoveredInPlace:
		case l.isUp(v.Machine):
			all = append(all, v.Backup.notices(v.Name, now)...)
		case v.binds(): // a global unit goes on without its machine
			all = append(all, l.outOfReachNotice(v))
		}
	}
	return all
}

func (l *Layout) outOfReachNotice(v Volume) Notice {
	host := l.MachineName(v.Machine)
	next := "It has no backup. To give it up: fleetctl volume forget " + shellWord(v.Name)
	if v.Backup.ID != "" {
		next = fmt.Sprintf("To go on with the backup from %s: fleetctl volume restore %s", timeText(v.Backup.Time), shellWord(v.Name))
	}
	return Notice{
		Code:    code.VolumeUnreachable,
		Subject: v.Name,
		Text:    fmt.Sprintf("volume %s gets no backups, because it is out of reach on %s: the machine is down", v.Name, host),
		Advice:  cmp.Or(l.adviceDuringRecovery(v.Name), "Bring "+host+" back. "+next),
		Problem: true,
	}
}

// asFiles lets the volumes of a move travel as plain files if they are not one group that the target can take. That is
// possible for volumes that are in the pool only by default. Their units may bring them into the pool of the target.
func (l *Layout) asFiles(m Move) Move {
	isOneGroup := true
	for _, v := range m.Volumes {
		g := l.groups.Of(v.Name, m.From)
		if g.ID != "" && !g.Auto {
			return m
		}
		isOneGroup = isOneGroup && g.ID == m.Group.ID
	}
	if m.From != m.To && (!isOneGroup || l.machines[m.To].Facts[PoolFact] == "") {
		m.Group.ID = ""
	}
	return m
}

// skippedVolumes returns Move.Skipped for a restore as plain files.
func (l *Layout) skippedVolumes(m Move) (skipped []string) {
	here := slices.DeleteFunc(l.Volumes(), func(v Volume) bool { return v.Machine != m.From })
	_, set := inPlace(here, m.Volumes[0].Name, l.Coverage)
	for _, v := range here {
		coverage := l.Coverage(v)
		isRestored := coverage == CoveredInPool || coverage == CoveredInPlace
		if m.From == m.To { // the other volumes are intact
			isRestored = slices.ContainsFunc(set, func(o Volume) bool { return o.Name == v.Name })
		}
		if !isRestored && slices.ContainsFunc(m.Volumes, func(o unit.Volume) bool { return o.Name == v.Name }) {
			skipped = append(skipped, v.Name)
		}
	}
	return skipped
}
