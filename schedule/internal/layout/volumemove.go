package layout

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// OwnApplication returns the stored application of a unit, or "".
func (l *Layout) OwnApplication(name string) record.ApplicationName {
	if m := l.Members[name]; m != nil {
		return m.OwnApplication
	}
	return ""
}

// ApplicationOf returns Volume.Application with a further user. Of two applications, the first one stays.
func (l *Layout) ApplicationOf(v record.Volume, user *Member) record.ApplicationName {
	application := user.Application
	if application == "" || application == v.Application ||
		v.Application != "" && slices.ContainsFunc(l.Sorted, func(m *Member) bool { return m.Application == v.Application }) {
		return v.Application
	}
	return application
}

// PlanVolumeMove returns the move of a volume with all that must stay beside it: its users, their groups,
// the other volumes of those units, and so on. Unloaded and destroyed units count, because they could not
// start again with their data on two machines. An [*InvalidError] tells why the move is not possible.
func (l *Layout) PlanVolumeMove(name, from, to string) (record.Move, error) {
	m, err := l.GatherVolumes(name, from, to)
	if err != nil {
		return m, err
	}
	m = l.AsFiles(m)
	return m, cmp.Or(l.CheckUp(from), l.CheckVolumeMove(m), l.checkOwnerIDs(m))
}

func (l *Layout) Volumes() (all []record.Volume) {
	for _, name := range slices.Sorted(maps.Keys(l.VolumesByName)) {
		all = append(all, l.VolumesByName[name]...)
	}
	return all
}

// GatherVolumes is PlanVolumeMove without the checks of the machines.
func (l *Layout) GatherVolumes(name, from, to string) (record.Move, error) {
	m, all := record.Move{Cause: record.MoveVolume, From: from, To: to}, l.Volumes()
	here := slices.DeleteFunc(slices.Clone(all), func(c record.Volume) bool { return c.Machine != from || !c.Binds() })
	first := slices.IndexFunc(here, func(c record.Volume) bool { return c.Name == name })
	if first < 0 {
		return m, invalid.Errorf("%s has no volume %s that binds a unit", l.MachineName(from), name)
	}
	ifLoaded, pooled := l.withAllLoaded(), l.Groups.Of(name, from)
	// A pool has the volumes of loaded units. The data and the ties of other units must not block its fail-over.
	hasAllVolumes := pooled.ID != "" && !pooled.Auto
	counts := func(name string) bool {
		return !hasAllVolumes || l.Members[name] != nil && l.Members[name].DesiredState != record.Inactive
	}
	tied := ifLoaded
	if m.Group.ID = pooled.ID; hasAllVolumes {
		tied = l
	}
	l.addVolume(&m, here[first])
	for size := 0; size < len(m.Units)+len(m.Volumes); {
		size = len(m.Units) + len(m.Volumes)
		for _, u := range ifLoaded.Sorted {
			isUser := !u.IsFree() && u.Home == from && slices.ContainsFunc(u.Profile.Volumes, func(v unit.Volume) bool { return m.Carries(v.Name) })
			isHere := u.Machine == from || u.Machine == "" && (u.Home == "" || u.Home == from)
			if isHere && !m.HasUnit(u.Name) && (isUser || slices.ContainsFunc(append(l.Group(u.Name), tied.Group(u.Name)...), m.HasUnit)) {
				m.Units = append(m.Units, u.Name)
			}
		}
		for _, c := range here {
			if m.Carries(c.Name) || pooled.Has(c.Name) || slices.ContainsFunc(m.Units, func(name string) bool { return counts(name) && l.mounts(name, c) }) {
				l.addVolume(&m, c)
			}
		}
	}
	slices.Sort(m.Units)
	return m, nil
}

func (l *Layout) withAllLoaded() *Layout {
	if l.ifLoaded == nil {
		var units []record.Unit
		for _, u := range l.Sorted {
			if loaded := u.Unit; !unit.Name(u.Name).IsTemplate() {
				loaded.DesiredState = record.Launched
				units = append(units, loaded)
			}
		}
		l.ifLoaded = New(units, slices.Collect(maps.Values(l.Machines)), l.Volumes())
	}
	return l.ifLoaded
}

// mounts reports whether a unit has the volume in its file, or had it until it was destroyed.
func (l *Layout) mounts(name string, c record.Volume) bool {
	if u := l.Members[name]; u != nil {
		return !u.IsFree() && slices.ContainsFunc(u.Profile.Volumes, func(v unit.Volume) bool { return v.Overlaps(c.Name) })
	}
	return slices.ContainsFunc(c.Users, func(u record.VolumeUser) bool { return u.Unit == name && !u.Left && !u.Free })
}

// addVolume adds a volume and its destroyed users. A folder and a volume of Podman can have one name.
func (l *Layout) addVolume(m *record.Move, c record.Volume) {
	for _, u := range c.Users {
		v := unit.Volume{Name: c.Name, Source: u.Source}
		if !slices.ContainsFunc(m.Volumes, func(o unit.Volume) bool { return o.Name == v.Name && o.IsFolder() == v.IsFolder() }) {
			m.Volumes = append(m.Volumes, v)
		}
		if l.Members[u.Unit] == nil && l.mounts(u.Unit, c) && !m.HasUnit(u.Unit) {
			m.Units = append(m.Units, u.Unit)
		}
	}
}

func (l *Layout) CheckUp(machine string) error {
	if _, up := l.Machines[machine]; !up {
		return invalid.Errorf("machine %s is out of reach", l.MachineName(machine))
	}
	return nil
}

// IgnoresCordon reports whether a move may end on a machine that takes no units. A cordon is a preference, and the
// units of a fail-over are down.
func IgnoresCordon(m record.Move) bool { return m.Cause == record.MoveFailover }

func (l *Layout) CheckVolumeMove(m record.Move) error {
	isEnd := func(id string) bool { return id == m.From || id == m.To }
	if err := cmp.Or(l.CheckUp(m.To), l.checkPool(m)); err != nil {
		return err
	}
	target := l.MachineName(m.To)
	if l.Machines[m.To].State != schedule.Open && m.To != m.From && !IgnoresCordon(m) {
		return invalid.Errorf("%s takes no units, see: fleetctl uncordon %[1]s", target)
	}
	for _, c := range l.Volumes() {
		if c.Machine == m.To && m.To != m.From && !c.Forgotten && m.Carries(c.Name) {
			return invalid.Errorf("%s has its own data in %s, see: fleetctl volume forget --help", target, c.Name)
		}
	}
	for _, u := range l.Sorted {
		writes := slices.ContainsFunc(u.Profile.Volumes, func(v unit.Volume) bool { return !v.ReadOnly && m.Carries(v.Name) })
		switch {
		case !m.HasUnit(u.Name) && writes && slices.ContainsFunc(l.MachinesOf(u), isEnd):
			return invalid.Errorf("%s writes the data and does not move with it: unload it first", u.Name)
		case !m.HasUnit(u.Name) || m.To == m.From:
		case !l.allowed(u)[m.To]:
			return invalid.Errorf("%w", exclusionError{u.Name, target})
		case HasDockerVolume(u.Unit):
			return invalid.Errorf("%s has a volume of Docker, which must be copied by hand", u.Name)
		case u.Home != "" && u.data == "":
			return invalid.Errorf("%s would have to move, too, but %s", u.Name, u.whyHome())
		case u.Home == "" && u.Machine != "" && !u.IsFree() && len(stored.PossibleData(u.Name, u.File)) > 0:
			return invalid.Errorf("%s would move without its data: add Pin=first to its [X-Fleet] to copy that, too, or Pin=no", u.Name)
		}
	}
	return nil
}

// BusyWith refuses a request about data that an unfinished move changes.
func (l *Layout) BusyWith(m record.Move) error {
	return invalid.Errorf("nothing has changed: first wait for the %s", m.Describe(l.MachineName))
}

// exclusionError means that the rules of a unit do not allow a machine.
type exclusionError struct{ unit, machine string }

func (e exclusionError) Error() string {
	return fmt.Sprintf("the rules of %s exclude %s, see: fleetctl cat %[1]s", e.unit, e.machine)
}
