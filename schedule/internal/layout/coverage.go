package layout

import (
	"cmp"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/record"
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

// Coverage returns the coverage of a record.
func (l *Layout) Coverage(v record.Volume) Coverage {
	return CoverageOf(v, l.Groups, func(name string) (record.Unit, bool) {
		if m := l.Members[name]; m != nil {
			return m.Unit, true
		}
		return record.Unit{}, false
	})
}

// CoverageOf lets the present writers decide, and one refusal wins. Without writers, the last choice stays.
func CoverageOf(v record.Volume, groups record.VolumeGroups, find func(name string) (record.Unit, bool)) Coverage {
	if v.Forgotten {
		return NotCovered
	}
	if groups.Of(v.Name, v.Machine).ID != "" {
		return CoveredInPool
	}
	writers := writersOf(v, find)
	isAsked := func(u record.Unit) bool { return !u.Profile.IsOutside(v.Name) || u.Options.AsksFor(v.Name) }
	wasSaved := v.Backup.ID != ""
	if len(writers) == 0 {
		wasLeftOut := slices.ContainsFunc(v.Users, func(u record.VolumeUser) bool { return u.NoBackup })
		wasNeverChosen := strings.HasPrefix(v.Name, "/") && !wasSaved
		if !v.Binds() || wasLeftOut || wasNeverChosen {
			return NotCovered
		}
		return CoveredInPlace
	}
	writers = slices.DeleteFunc(writers, func(u record.Unit) bool { return u.Profile.Unpinned })
	switch {
	case len(writers) == 0, slices.ContainsFunc(writers, func(u record.Unit) bool { return u.Options.LeavesOut(v.Name) }):
		return NotCovered
	case slices.ContainsFunc(writers, isAsked):
		return CoveredInPlace
	case stored.IsSystemFolder(v.Name):
		return NotCovered
	case wasSaved:
		return CoveredInPlace
	}
	return CoverageUndecided
}

// writersOf returns the users that exist, and still have the volume in their file.
func writersOf(v record.Volume, find func(name string) (record.Unit, bool)) (all []record.Unit) {
	isWritten := func(m unit.Volume) bool { return m.Name == v.Name && !m.ReadOnly }
	for _, user := range v.Users {
		if u, exists := find(user.Unit); exists && !user.Left && slices.ContainsFunc(u.Profile.Volumes, isWritten) {
			all = append(all, u)
		}
	}
	return all
}

// InPlace gets the records of one machine. Volumes belong together if one unit writes them, as a database does with
// its tables and its log, or if one lies inside the other.
func InPlace(here []record.Volume, name string, coverageOf func(record.Volume) Coverage) (_ Coverage, set []record.Volume) {
	first := slices.IndexFunc(here, func(v record.Volume) bool { return v.Name == name })
	if first < 0 {
		return NotCovered, nil
	}
	set = []record.Volume{here[first]}
	if coverage := coverageOf(here[first]); coverage != CoveredInPlace {
		return coverage, set
	}
	for i := 0; i < len(set); i++ {
		for _, v := range here {
			sharesUser := slices.ContainsFunc(v.Users, func(u record.VolumeUser) bool { return set[i].UsedBy(u.Unit) })
			isRelated := sharesUser || unit.Volume{Name: v.Name}.Overlaps(set[i].Name)
			isKnown := slices.ContainsFunc(set, func(o record.Volume) bool { return o.Name == v.Name })
			if isRelated && !isKnown && coverageOf(v) == CoveredInPlace {
				set = append(set, v)
			}
		}
	}
	slices.SortFunc(set, func(a, b record.Volume) int { return strings.Compare(a.Name, b.Name) })
	return CoveredInPlace, set
}

// BackupsOf is like [record.VolumeGroups.For], with [record.VolumeGroups.LastBackup]. It returns the zero value for a volume that
// gets no backups.
func (l *Layout) BackupsOf(v record.Volume) record.VolumeGroup {
	if coverage := l.Coverage(v); coverage != CoveredInPool && coverage != CoveredInPlace {
		return record.VolumeGroup{}
	}
	g := l.Groups.For(v)
	g.Backup = l.Groups.LastBackup(v)
	return g
}

// AsFiles lets the volumes of a move travel as plain files if they are not one group that the target can take. That is
// possible for volumes that are in the pool only by default. Their units may bring them into the pool of the target.
func (l *Layout) AsFiles(m record.Move) record.Move {
	isOneGroup := true
	for _, v := range m.Volumes {
		g := l.Groups.Of(v.Name, m.From)
		if g.ID != "" && !g.Auto {
			return m
		}
		isOneGroup = isOneGroup && g.ID == m.Group.ID
	}
	if m.From != m.To && (!isOneGroup || l.Machines[m.To].Facts[label.PoolFact] == "") {
		m.Group.ID = ""
	}
	return m
}

// skippedVolumes returns Move.Skipped for a restore as plain files.
func (l *Layout) skippedVolumes(m record.Move) (skipped []string) {
	here := slices.DeleteFunc(l.Volumes(), func(v record.Volume) bool { return v.Machine != m.From })
	_, set := InPlace(here, m.Volumes[0].Name, l.Coverage)
	for _, v := range here {
		coverage := l.Coverage(v)
		isRestored := coverage == CoveredInPool || coverage == CoveredInPlace
		if m.From == m.To { // the other volumes are intact
			isRestored = slices.ContainsFunc(set, func(o record.Volume) bool { return o.Name == v.Name })
		}
		if !isRestored && slices.ContainsFunc(m.Volumes, func(o unit.Volume) bool { return o.Name == v.Name }) {
			skipped = append(skipped, v.Name)
		}
	}
	return skipped
}

// PoolLack returns a sentence that says why the machine can keep no pool, or "" if it can.
func PoolLack(m record.Machine) string {
	if m.Facts[label.PoolFact] != "" {
		return ""
	}
	const unknown = "btrfs-progs, btrfs in the kernel, or loop devices" // an older release does not tell
	return m.Name() + " lacks " + cmp.Or(m.Facts[label.PoolLacksFact], unknown)
}

// WhyNotPooled returns why the files of a volume of the unit are not where a volume of Podman has them, or "".
func WhyNotPooled(u record.Unit, v unit.Volume) string {
	switch {
	case v.IsFolder(), strings.HasPrefix(v.Name, "/"):
		return ""
	case HasDockerVolume(u):
		return "it belongs to Docker"
	case unit.IsOnDevice(u.Name, u.File, v):
		return "Podman mounts it from a Device="
	}
	return ""
}
