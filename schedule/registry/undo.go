package registry

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/unit"
)

// Update makes KeptData a recovery point from before an update. An update is the first load of a new file, for a unit
// that [VolumeGroup.Affects]. It works in these steps:
//
//  1. The old unit stops. Its machine finds that VolumeGroup.Version lacks the new file, and asks the source.
//  2. The source takes a snapshot. One write records it, and puts all requested files into Version.
//  3. The new units load, and need no further snapshot.
//
// A rollback to the previous file takes no snapshot, and changes no data.
type Update struct {
	// Before has all units that ran on the data. After has the units that the update has changed or added.
	Before []UnitVersion `json:"before"`
	After  []UnitVersion `json:"after"`
	// RetryOf names the point from before the first try, if that try had failed. This point may have its damage.
	RetryOf string `json:"retryOf,omitempty"`
	// Closed is true if a restore or an undo has replaced the data since.
	Closed bool `json:"closed,omitempty"`
	// Expires is when the point is old enough to go. It counts only if IsDated, which means that it is from an [AgreedTime].
	Expires time.Time `json:"expires"`
	IsDated bool      `json:"dated,omitempty"`
	// Runs has the runs of jobs that the data has seen, see [Unit.EndedRuns]. It is nil for a point of release 0.4.0.
	Runs []string `json:"runs,omitzero"`
}

// UnitVersion is a unit with one of its files.
type UnitVersion struct {
	Unit        string `json:"name"`
	Hash        string `json:"hash,omitempty"`
	State       State  `json:"state,omitempty"`
	Application string `json:"application,omitempty"`
	// Gone is the time since which the unit is destroyed. An update that follows soon has replaced it.
	Gone time.Time `json:"gone,omitzero"`
}

// Undo is the part of a restore that brings back the units from before an update.
type Undo struct {
	// Units get these files. A unit without a Hash is from after the update, and is unloaded.
	Units []UnitVersion `json:"units"`
	// Changed names the units that do not have that file now.
	Changed []string `json:"changed,omitempty"`
	// Runs is as in Update.
	Runs []string `json:"runs,omitzero"`
}

// Affects reports whether a new file of a unit may change the data: the unit runs beside it, or belongs to the
// same application. The unit of "fleetctl run" is no part of a version.
func (g VolumeGroup) Affects(u Unit) bool {
	if u.Profile.Compose.OneOff {
		return false
	}
	application := u.application()
	isRelated := application != "" && hasApplication(g.Version, application)
	return isRelated || slices.Contains(g.Units, u.Name)
}

func hasApplication(units []UnitVersion, name string) bool {
	return slices.ContainsFunc(units, func(v UnitVersion) bool { return v.Application == name })
}

func versionOf(units []UnitVersion, name string) (UnitVersion, bool) {
	if i := slices.IndexFunc(units, func(v UnitVersion) bool { return v.Unit == name }); i >= 0 {
		return units[i], true
	}
	return UnitVersion{}, false
}

// UndoPoint returns the point from before the last update. If that update was a retry, it returns the point from
// before the first try. It reports false if there is none, or if the data has been restored since.
func (g VolumeGroup) UndoPoint() (RecoveryPoint, bool) {
	return g.undoPoint(func(*Update) bool { return true })
}

// UndoPoint is like [VolumeGroup.UndoPoint], for the update that has given a file to a unit. It reports false if a
// later update has given the unit another file: the point is then from before an earlier rollout. It also reports
// false if the machine with the point is down. The callback gets a machine ID.
func (all VolumeGroups) UndoPoint(name, hash string, isUp func(machine string) bool) (RecoveryPoint, bool) {
	for _, g := range all {
		last := g.lastUpdateOf(name)
		if last == nil {
			continue
		}
		if v, _ := versionOf(last.After, name); v.Hash != hash {
			continue
		}
		if p, ok := g.undoPoint(func(u *Update) bool { return u == last }); ok && isUp(p.Machine) {
			return p, true
		}
	}
	return RecoveryPoint{}, false
}

// LastRetry returns the point from before the last retry of the update that has left a point, if there was a retry.
// It keeps the writes between the tries, and also any damage from the earlier ones.
func (all VolumeGroups) LastRetry(first RecoveryPoint) (RecoveryPoint, bool) {
	for _, g := range all {
		for _, k := range slices.Backward(g.Kept) {
			isOpenRetry := k.Update != nil && !k.Update.Closed && k.Update.RetryOf != ""
			if isOpenRetry && k.Update.RetryOf == first.Name {
				p := g.keptPoint(k)
				p.Volume = first.Volume
				return p, true
			}
		}
	}
	return RecoveryPoint{}, false
}

// lastUpdateOf returns the last update with a point that has changed a unit, or nil.
func (g VolumeGroup) lastUpdateOf(name string) *Update {
	for _, k := range slices.Backward(g.Kept) {
		if k.Update == nil {
			continue
		}
		if _, ok := versionOf(k.Update.After, name); ok {
			return k.Update
		}
	}
	return nil
}

func (g VolumeGroup) undoPoint(matches func(*Update) bool) (RecoveryPoint, bool) {
	for _, k := range slices.Backward(g.Kept) {
		isOpen := k.Update != nil && !k.Update.Closed
		if !isOpen || !matches(k.Update) || len(g.Volumes) == 0 {
			continue
		}
		if first, _, err := (VolumeGroups{g}).Kept(k.Update.RetryOf); err == nil {
			k = first
		}
		p := g.keptPoint(k)
		p.Volume = g.Volumes[0].Name
		return p, true
	}
	return RecoveryPoint{}, false
}

// planUndo returns the files that go with a point.
func (l *Layout) planUndo(g VolumeGroup, update *Update) *Undo {
	undo := &Undo{Runs: update.Runs}
	for _, v := range update.Before {
		hasSibling := slices.ContainsFunc(l.sorted, func(u *member) bool { return areSiblings(u.Name, v.Unit) })
		if l.members[v.Unit] != nil || !hasSibling { // an instance that scaling has removed stays away
			undo.Units = append(undo.Units, v)
		}
	}
	g.Version = update.Before
	for _, u := range l.sorted {
		_, isOld := versionOf(update.Before, u.Name)
		if isOld || !g.Affects(u.Unit) || u.DesiredState == Inactive {
			continue
		}
		next := UnitVersion{Unit: u.Name, Application: u.application(), State: u.DesiredState}
		if i := slices.IndexFunc(update.Before, func(v UnitVersion) bool { return areSiblings(v.Unit, u.Name) }); i >= 0 {
			next.Hash = update.Before[i].Hash
		}
		undo.Units = append(undo.Units, next)
	}
	for _, v := range undo.Units {
		if u := l.members[v.Unit]; u == nil || u.Hash.String() != v.Hash {
			undo.Changed = append(undo.Changed, v.Unit)
		}
	}
	return undo
}

// areSiblings reports whether two units are instances of one template.
func areSiblings(a, b string) bool {
	areInstances := unit.Name(a).Instance() != "" && unit.Name(b).Instance() != ""
	return areInstances && unit.Name(a).Template() == unit.Name(b).Template()
}

// switchWithUnits is switchGroup for an undo. The engine has swapped the files of the units that exist. A unit that
// the update has destroyed comes back, and must not start before the switch.
func (r *Registry) switchWithUnits(ctx context.Context, l *Layout, m Move) (err error) {
	if _, err := r.CurrentMove(ctx, m); err != nil {
		return err
	}
	var missing []string
	for _, v := range m.Group.Undo.Units {
		if u := l.members[v.Unit]; u != nil {
			err = errors.Join(err, r.forgetRuns(ctx, u.Unit, v.Hash, m.Group))
			if u.Rollout != nil && u.Rollout.New.String() == v.Hash {
				err = errors.Join(err, r.takeBackTemplate(ctx, *u.Rollout))
			}
		} else if v.Hash != "" {
			missing = append(missing, v.Unit)
		}
	}
	if err != nil {
		return err
	}
	if missing == nil {
		return r.switchGroup(ctx, l, m)
	}
	held := slices.Concat(m.Units, missing)
	if err := r.Hold(ctx, held); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.Release(context.WithoutCancel(ctx), held)) }()
	if err := r.switchGroup(ctx, l, m); err != nil {
		return err
	}
	for _, name := range missing {
		v, _ := versionOf(m.Group.Undo.Units, name)
		if template := l.members[unit.Name(name).Template()]; template != nil && template.Application == v.Application {
			v.Application = "" // the instance inherits it
		}
		err = errors.Join(err, r.recreate(ctx, v))
	}
	return err
}

func (r *Registry) recreate(ctx context.Context, v UnitVersion) error {
	h, err := unit.ParseHash(v.Hash)
	if err != nil {
		return err
	}
	f, err := r.File(ctx, h)
	if err != nil {
		return about("unit "+v.Unit, err)
	}
	if err := r.CreateUnit(ctx, v.Unit, f, v.State); err != nil || v.Application == "" {
		return err
	}
	return r.SetApplication(ctx, v.Unit, v.Application)
}

// hasSeen reports whether the data of an undo has had a run. A point of release 0.4.0 has only its time for that.
func (m GroupMove) hasSeen(run JobRun) bool {
	if m.Undo.Runs != nil {
		return slices.Contains(m.Undo.Runs, run.id())
	}
	return !run.Started.IsZero() && run.Started.Before(m.Time.Add(-MaxClockOffset))
}

// forgetRuns deletes the runs of other files that the restored data has not seen. Otherwise a migration with Once=yes
// would count as done at the next update.
func (r *Registry) forgetRuns(ctx context.Context, u Unit, keptHash string, undo GroupMove) error {
	next := jobRuns{Runs: slices.DeleteFunc(slices.Clone(u.Runs), func(run JobRun) bool {
		return run.Hash != keptHash && !undo.hasSeen(run)
	})}
	if len(next.Runs) == len(u.Runs) {
		return nil
	}
	value := kv.KeepUnknownFields(u.Stored.Runs.Value, encode(jobRuns{Runs: u.Runs}), encode(next), "hash")
	_, err := r.compareAndSwap(ctx, r.keys.key(unitsDir, u.Name, runsKey), value, kv.Condition{PrevIndex: u.Stored.Runs.Index}, 0)
	return about("runs of unit "+u.Name, err)
}

// versions returns the files that an undo may need.
func (g VolumeGroup) versions() []UnitVersion {
	all := slices.Clone(g.Version)
	for _, k := range g.Kept {
		if k.Update != nil {
			all = append(all, k.Update.Before...)
		}
	}
	return all
}
