package datamark

import (
	"slices"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file says on which data a job works:
//
//  1. A job works on the volumes that it writes, and on those of the units that it depends on, also through others.
//  2. A job without such a link may still reach a server by its name. Then the data of its neighbours counts, except
//     that of the services that wait for the job. So the uploads of a web server never count for its migration.
//     This is a guess, so it holds only if all that data is replaced together.
//  3. A volume that a restore skips counts only for a job that writes it, and that has no other data by rule 1.

// IsJob reports whether a success keeps a unit from running again.
func IsJob(u record.Unit) bool {
	return (u.Options.Once || u.Profile.Compose.MayEnd) && !u.Global() && !u.Profile.Compose.OneOff
}

// Units are the units of a cluster, with the links between them.
type Units struct {
	all    []record.Unit
	byName map[string]int // by each name that a link may have
}

// NewUnits keeps the slice.
func NewUnits(all []record.Unit) Units {
	us := Units{all: all, byName: map[string]int{}}
	for i, u := range all {
		us.byName[u.Name] = i
		for _, name := range u.Profile.Names {
			us.byName[name] = i
		}
	}
	return us
}

// MayWorkOn reports whether the mark of some data has the runs of a job.
func (us Units) MayWorkOn(job record.Unit, data record.VolumeGroup) bool {
	return us.isNear(job, data, us.writersOf(data))
}

func (us Units) writersOf(data record.VolumeGroup) (writers []record.Unit) {
	for _, u := range us.all {
		if slices.ContainsFunc(written(u), data.Has) {
			writers = append(writers, u)
		}
	}
	return writers
}

// isNear is wider than both rules, because the links may change after a snapshot.
func (us Units) isNear(job record.Unit, data record.VolumeGroup, writers []record.Unit) bool {
	return data.Affects(job) || slices.ContainsFunc(writers, func(w record.Unit) bool { return areNeighbours(job, w) || us.dependsOn(job, w) })
}

func areNeighbours(a, b record.Unit) bool {
	if a.Application != "" || b.Application != "" {
		return a.Application == b.Application
	}
	return slices.ContainsFunc(a.Profile.Shares, func(l unit.Link) bool { return slices.Contains(b.Profile.Shares, l) })
}

func (us Units) dependsOn(u, other record.Unit) bool {
	return slices.ContainsFunc(us.withDependencies(u), func(d record.Unit) bool { return d.Name == other.Name })
}

func (us Units) withDependencies(u record.Unit) []record.Unit {
	found := []record.Unit{u}
	seen := map[string]bool{u.Name: true}
	for i := 0; i < len(found); i++ {
		for _, name := range linksOf(found[i]) {
			if at, exists := us.byName[name]; exists && !seen[us.all[at].Name] {
				seen[us.all[at].Name] = true
				found = append(found, us.all[at])
			}
		}
	}
	return found
}

func linksOf(u record.Unit) []string {
	names := slices.Concat(u.Profile.After, u.Profile.Wants, u.Options.MachineOf)
	for _, l := range u.Profile.Needs {
		if !l.IsTrigger() {
			names = append(names, l.Name)
		}
	}
	for _, d := range u.Profile.Compose.DependsOn {
		names = append(names, d.Unit)
	}
	return names
}

// written returns the names of the volumes that a unit writes on its machine.
func written(u record.Unit) (names []string) {
	for _, v := range u.Profile.Volumes {
		if !v.ReadOnly {
			names = append(names, v.Name)
		}
	}
	return names
}

// replacedVolumes returns the volumes of a job to which a recovery gives other data. In an undo, a job without a link
// goes back with its application.
func (us Units) replacedVolumes(job record.Unit, m record.Move) []string {
	replaced, others := split(us.withDependencies(job), m)
	switch {
	case replaced != nil || others != nil:
		return replaced
	case isUndone(job.Name, m):
		return []string{m.Volumes[0].Name}
	case written(job) != nil: // the restore skips all of them
		return emptiedOf(job, m)
	}
	var servers []record.Unit
	for _, u := range us.all {
		if areNeighbours(job, u) && written(u) != nil && !us.dependsOn(u, job) {
			servers = append(servers, u)
		}
	}
	if replaced, others = split(servers, m); others != nil {
		return nil
	}
	return replaced
}

// replacesAllData reports whether a recovery is known to leave a job no other data. That is never so by rule 2: the job
// may work on a database outside the cluster.
func (us Units) replacesAllData(job record.Unit, m record.Move) bool {
	replaced, others := split(us.withDependencies(job), m)
	return replaced != nil && others == nil
}

// DataOf returns the names of the volumes on which a job works by rule 1.
func (us Units) DataOf(job record.Unit) (names []string) {
	for _, u := range us.withDependencies(job) {
		names = append(names, written(u)...)
	}
	return names
}

// JobsOn returns the names of the jobs that work on the data that a recovery replaces.
func (us Units) JobsOn(m record.Move) (names []string) {
	for _, u := range us.all {
		if IsJob(u) && us.replacedVolumes(u, m) != nil {
			names = append(names, u.Name)
		}
	}
	return names
}

// split returns the volumes of some units that a recovery replaces, and their others.
func split(units []record.Unit, m record.Move) (replaced, others []string) {
	for _, u := range units {
		isAtTheData := m.HasUnit(u.Name) || isUndone(u.Name, m) // another machine may have a volume with the same name
		for _, name := range written(u) {
			switch {
			case slices.Contains(m.Skipped, name):
			case isAtTheData && m.Takes(name):
				replaced = append(replaced, name)
			default:
				others = append(others, name)
			}
		}
	}
	return replaced, others
}

// emptiedOf returns the volumes of a job that begin empty after a restore.
func emptiedOf(job record.Unit, m record.Move) (names []string) {
	for _, name := range written(job) {
		if m.HasUnit(job.Name) && slices.Contains(m.Emptied(), name) {
			names = append(names, name)
		}
	}
	return names
}

func isUndone(name string, m record.Move) bool {
	return m.Group.Undo != nil && slices.ContainsFunc(m.Group.Undo.Units, func(v record.UnitVersion) bool { return v.Unit == name })
}
