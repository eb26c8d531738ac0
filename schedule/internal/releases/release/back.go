package release

import (
	"cmp"
	"maps"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file has the rules for the way back to an earlier release.

// Version is a unit with its images.
type Version struct {
	record.Unit
	Images unit.Images
	// Verdict is set for a unit of the cluster.
	Verdict record.Verdict
}

// Target returns the release to which a rollback leads. An error is a [*record.InvalidError].
func (h History) Target(q record.Rollback) (Entry, error) {
	present := h.Present()
	number := q.To
	switch {
	case number != 0:
	case present.Cause.GoesBack() && q.Data && !present.WithData && present.Like != 0:
		number = present.Like
	case present.Cause.GoesBack():
		return Entry{}, invalid.Errorf("%s has gone back already: to go further, give the number of a release", present)
	case present.Base == 0:
		return Entry{}, invalid.Errorf("%s is the first one", present)
	default:
		number = present.Base
	}
	target := h.Numbered(number)
	if target.Number == 0 {
		return Entry{}, invalid.Errorf("%s has no release %d; its releases are from %d to %d", h.Application, number, h.Entries[0].Number, present.Number)
	}
	return target, nil
}

// MustNotReturn reports whether the base of a release is no way back. That base has failed, or the data has gone back
// from it.
func (e Entry) MustNotReturn() bool {
	return e.Cause == record.ByFailure || e.WithData && e.HasReached(record.ReleaseClearing)
}

// LaterOnData returns the Origin of a later release whose work the present one leaves on the data as it goes back, or 0.
func (h History) LaterOnData() int {
	e := h.Present()
	later := max(h.Origin(e.Base), h.Origin(e.Number-1)) // an overtaken release may have reached the data
	if !e.Cause.GoesBack() || e.WithData || later <= h.Origin(e.Number) {
		return 0
	}
	return later
}

// Upgraded returns the sorted names of the present units that work on their data with an image that the target lacks.
// The earlier image may not understand that data any more. A service counts only if all its instances have got so far.
func Upgraded(present, target []Version) (names []string) {
	byName := map[string]Version{}
	for _, v := range target {
		byName[v.Name] = v
	}
	isBehind := map[string]bool{}
	for _, now := range present {
		then, isSameUnit := byName[now.Name]
		if !isSameUnit {
			then = formerWriter(now, present, target)
		}
		isServer := !now.Profile.Job && !now.Profile.Oneshot && now.Verdict.Kind != record.Finished && !unit.Name(now.Name).IsTemplate()
		if !isServer || then.Name == "" || !overlap(WrittenData(now.Unit), WrittenData(then.Unit)) {
			continue
		}
		hasItsFile := transition.NextFile(now.Unit) == now.Hash
		if hasItsFile && hasOtherImage(now, then) && (isSameUnit || now.Verdict.OK) {
			names = append(names, now.Name)
		} else if now.DesiredState == record.Launched {
			isBehind[record.SiteOwner(now.Name)] = true
		}
	}
	slices.Sort(names)
	return slices.DeleteFunc(names, func(name string) bool { return isBehind[record.SiteOwner(name)] })
}

// Switch is a unit that writes one volume in place of another.
type Switch struct{ Unit, From, To string }

// Switches returns the units that leave data which the target no longer writes, for a volume that no present unit writes.
func Switches(present, target []record.Unit) (all []Switch) {
	writtenBy := func(units []record.Unit) map[string]bool {
		written := map[string]bool{}
		for _, u := range units {
			for _, name := range WrittenData(u) {
				written[name] = true
			}
		}
		return written
	}
	before := writtenBy(present)
	after := writtenBy(target)
	byName := ByName(target)
	for _, now := range present {
		left := slices.DeleteFunc(WrittenData(now), func(name string) bool { return after[name] })
		entered := slices.DeleteFunc(WrittenData(byName[now.Name]), func(name string) bool { return before[name] })
		if len(left) > 0 && len(entered) > 0 {
			all = append(all, Switch{Unit: now.Name, From: left[0], To: entered[0]})
		}
	}
	return all
}

// formerWriter returns the unit of the target whose data a unit with a new name has taken over, or the zero value.
func formerWriter(now Version, present, target []Version) Version {
	for _, then := range target {
		isGone := func() bool { return !slices.ContainsFunc(present, func(v Version) bool { return v.Name == then.Name }) }
		if overlap(WrittenData(now.Unit), WrittenData(then.Unit)) && isGone() {
			return then
		}
	}
	return Version{}
}

// hasOtherImage compares by name where the content of an image is unknown.
func hasOtherImage(now, then Version) bool {
	for _, use := range now.Profile.Images {
		image := now.Images[use.Name]
		isSame := slices.ContainsFunc(then.Profile.Images, func(old unit.ImageUse) bool {
			if image.IsLocal() || then.Images[old.Name].IsLocal() {
				return old.Name == use.Name
			}
			return image.Same(then.Images[old.Name])
		})
		if !isSame {
			return true
		}
	}
	return false
}

// Keeping returns the units of a target, in which the services of the named units are as they are now. A service has
// its template and all instances. The other units that exist keep their desired states, unless was has one.
func Keeping(keep []string, present, target []Version, was map[string]record.State) (units []record.Unit) {
	service := func(name string) string { return record.SiteOwner(name) + unit.Name(name).Suffix() }
	isKept := map[string]bool{}
	for _, name := range keep {
		isKept[service(name)] = true
	}
	byName := map[string]record.Unit{}
	for _, then := range target {
		byName[then.Name] = then.Unit
	}
	for _, now := range present {
		then, stays := byName[now.Name]
		switch {
		case stays:
			then.DesiredState = now.DesiredState
			byName[now.Name] = then
		case isKept[service(now.Name)]:
			delete(byName, formerWriter(now, present, target).Name)
		}
	}
	maps.DeleteFunc(byName, func(name string, _ record.Unit) bool { return isKept[service(name)] })
	for name, u := range byName {
		u.DesiredState = cmp.Or(was[name], u.DesiredState)
		byName[name] = u
	}
	for _, now := range present {
		if isKept[service(now.Name)] {
			byName[now.Name] = now.Unit
		}
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		units = append(units, byName[name])
	}
	return units
}

// Undone returns a content with the files that go with the points of some restores. It is for points without a release.
func Undone(present Content, restores []record.Move) Content {
	members := map[string]Member{}
	for _, m := range present.Units {
		members[m.Name] = m
	}
	for _, restore := range restores {
		for _, v := range restore.Group.Undo.Units {
			old, exists := members[v.Unit]
			switch {
			case v.Hash == "":
				delete(members, v.Unit)
			case exists:
				old.Hash = v.Hash
				members[v.Unit] = old
			case v.Application != "":
				members[v.Unit] = Member{Name: v.Unit, Hash: v.Hash, State: v.State}
			}
		}
	}
	undone := Content{Secrets: present.Secrets}
	for _, name := range slices.Sorted(maps.Keys(members)) {
		undone.Units = append(undone.Units, members[name])
	}
	return undone
}
