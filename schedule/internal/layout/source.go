package layout

import (
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file plans a restore that takes its data from another application, see record.RestoreSource.

// AreCounterparts reports whether two names differ only in the name of their application, as staging_data and shop_data.
func AreCounterparts(a string, ofA record.ApplicationName, b string, ofB record.ApplicationName) bool {
	for i := range len(a) {
		if rest, has := strings.CutPrefix(a[i:], string(ofA)); has && a[:i]+string(ofB)+rest == b {
			return true
		}
	}
	return false
}

// planRestoreFrom is PlanRecovery with a source.
func (l *Layout) planRestoreFrom(q record.Recovery) (record.Move, error) {
	hasOtherOption := q.Undo || q.Partial || q.Dir != ""
	switch staysHere := q.To == "" || q.To == q.From; {
	case q.Cause != record.MoveRestore || hasOtherOption || !staysHere:
		return record.Move{}, invalid.Errorf("a restore from another application takes only a time or kept data")
	case len(q.Source.Pairs) == 0 || q.Source.Pairs[0].Volume != q.Volume:
		return record.Move{}, invalid.Errorf("the first pair of the source must have the volume %s", q.Volume)
	}
	m, err := l.GatherReplaced(q.From, *q.Source)
	if err != nil {
		return m, err
	}
	for _, p := range q.Source.Pairs {
		if err := l.checkSource(q, p); err != nil {
			return m, err
		}
	}
	m.Group.RestoreOptions = q.RestoreOptions
	return m, nil
}

// GatherReplaced returns the move that replaces some volumes of a machine. It stops only the units of their application,
// and those that mount them. It fails if a unit or a volume of the source would be a part of the move.
func (l *Layout) GatherReplaced(machine string, source record.RestoreSource) (record.Move, error) {
	m := record.Move{Cause: record.MoveRestore, From: machine, To: machine}
	g := l.Groups.Of(source.Pairs[0].Volume, machine)
	m.Group.ID = g.ID
	var tied []string
	var applications []record.ApplicationName
	for _, p := range source.Pairs {
		all, err := l.GatherVolumes(p.Volume, machine, machine)
		if err != nil {
			return m, err
		}
		v, _ := record.FindVolume(l.VolumesByName[p.Volume], p.Volume, machine) // GatherVolumes has found it
		place, _ := v.Place()
		isWhole := g.ID == "" || slices.ContainsFunc(g.Volumes, func(o unit.Volume) bool { return o.Name == p.Volume })
		if !isWhole || m.Carries(p.Volume) || l.Groups.Of(p.Volume, machine).ID != g.ID {
			return m, invalid.Errorf("volume %s lies inside another one, or has changed its place", p.Volume)
		}
		if err := l.checkPlain(v); err != nil {
			return m, err
		}
		m.Volumes = append(m.Volumes, place)
		tied = append(tied, all.Units...)
		applications = append(applications, v.Application)
	}
	for _, v := range g.Volumes {
		if !m.Takes(v.Name) {
			m.Volumes = append(m.Volumes, v)
			m.Skipped = append(m.Skipped, v.Name)
		}
	}
	for _, name := range slices.Sorted(slices.Values(tied)) {
		u := l.Members[name]
		if u == nil || slices.Contains(applications, u.Application) || u.mountsAny(m) {
			m.Units = distinct.Append(m.Units, name)
		}
	}
	if err := l.checkApart(m, source.Application); err != nil {
		return m, err
	}
	return m, l.CheckVolumeMove(m)
}

func (u *Member) mountsAny(m record.Move) bool {
	return slices.ContainsFunc(u.Profile.Volumes, func(v unit.Volume) bool { return m.Carries(v.Name) })
}

// checkApart fails if a move would touch an application.
func (l *Layout) checkApart(m record.Move, source record.ApplicationName) error {
	const advice = "The source is only read, so the two applications must share no volume and no group, see: fleetctl volume list"
	for _, v := range l.Volumes() {
		if v.Machine == m.From && !v.Forgotten && v.Application == source && m.Carries(v.Name) {
			return invalid.Errorf("volume %s of %s is in one group with %s. %s", v.Name, source, m.Volumes[0].Name, advice)
		}
	}
	for _, u := range l.Sorted {
		mountsItHere := u.mountsAny(m) && slices.Contains(l.MachinesOf(u), m.From)
		if u.Application == source && (m.HasUnit(u.Name) || mountsItHere) {
			return invalid.Errorf("%s of %s would have to stop with volume %s. %s", u.Name, source, m.Volumes[0].Name, advice)
		}
	}
	return nil
}

// checkPlain fails unless the cluster can reach the files of a volume.
func (l *Layout) checkPlain(v record.Volume) error {
	for _, user := range v.Users {
		if u := l.Members[user.Unit]; u != nil {
			if reason := WhyNotPooled(u.Unit, unit.Volume{Name: v.Name, Source: user.Source}); reason != "" {
				return invalid.Errorf("volume %s must be copied by hand: %s", v.Name, reason)
			}
		}
	}
	return nil
}

// checkSource fails unless the data for a volume is within reach, and its units could read the files.
func (l *Layout) checkSource(q record.Recovery, p record.VolumePair) error {
	from, exists := record.FindVolume(l.VolumesByName[p.From], p.From, p.Machine)
	target, _ := record.FindVolume(l.VolumesByName[p.Volume], p.Volume, q.From) // GatherReplaced has found it
	ids := func(v record.Volume) []string { return slices.Sorted(maps.Values(v.OwnerIDs)) }
	kept, _, errKept := l.Groups.Kept(q.Kept)
	switch {
	case !exists || from.Forgotten || from.Application != q.Source.Application:
		return invalid.Errorf("%s has no volume %s on %s", q.Source.Application, p.From, l.MachineName(p.Machine))
	case !slices.Equal(ids(from), ids(target)):
		return invalid.Errorf("the units of volume %s could not read the files of %s: give both the same Owner=, with the same IDs", p.Volume, p.From)
	case q.Kept != "" && errKept != nil:
		return errKept
	case kept.IsMissing:
		return l.errMissing(kept)
	case q.Kept != "" && (kept.Snapshot == "" || !l.IsUp(kept.Machine)):
		return invalid.Errorf("the kept data is on %s, which has not returned", l.MachineName(kept.Machine))
	case q.Kept != "" && !slices.Contains(kept.Volumes, p.From):
		return invalid.Errorf("the kept data %s has only %s", q.Kept, strings.Join(kept.Volumes, ", "))
	case q.Kept != "":
		return nil
	case !q.At.IsZero() && l.Repository.Address == "":
		return invalid.Errorf("the cluster has no backups, see: strake backup --help")
	case q.At.IsZero() && !l.IsUp(p.Machine):
		return invalid.WithFlagf("volume %s is on %s, which is out of reach. To take its latest backup, {ask for the present time|add --at 0s}", p.From, l.MachineName(p.Machine))
	}
	return l.checkPlain(from)
}
