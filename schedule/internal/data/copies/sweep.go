//go:build linux

package copies

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// findStrays gives a record to the data of a group that the store does not know, as after its restore.
func (k *Keeper) findStrays(ctx context.Context, _ record.VolumeGroup) error {
	names, err := k.Disk.List(ctx)
	for _, name := range names {
		if id := parse(name).group; k.cache.Load().VolumeGroups().WithID(id).ID != id {
			err = errors.Join(err, k.Registry.UpdateVolumeGroup(ctx, id, func(g *record.VolumeGroup) error {
				transition.Found(g, id)
				return nil
			}))
		}
	}
	return err
}

// sweep is one pass over the subvolumes of a group. It collects the evidence for fateOf, and carries out the result.
type sweep struct {
	*Keeper
	g        record.VolumeGroup
	moves    []record.Move
	removals []record.Removal
	all      map[string]subvolume
	// orphans has the monotonic time since which a snapshot is the last of its epoch, or a point has no record. The
	// source of such a snapshot usually keeps a later one.
	orphans map[string]time.Time
}

// sweeps returns the job that sweeps a group.
func (k *Keeper) sweeps() job {
	orphans := map[string]time.Time{}
	return func(ctx context.Context, g record.VolumeGroup) error {
		return k.locked(ctx, g.ID, func() error {
			all, err := k.list(ctx, g.ID)
			keepsData := slices.ContainsFunc(g.Kept, func(kept record.KeptData) bool { return kept.Machine == k.self })
			if len(all) == 0 && g.Holder(k.self) == nil && !keepsData {
				return err
			}
			// A move changes the record before it ends, so one of the two names each epoch on the disk.
			moves, errMoves := k.Registry.Moves(ctx)
			groups, removals, errGroups := k.Registry.GroupsAndRemovals(ctx)
			s := sweep{k, groups.WithID(g.ID), moves, removals, all, orphans}
			if errMoves != nil || errGroups != nil || s.g.ID == "" {
				return cmp.Or(errMoves, errGroups)
			}
			if changed, errCopy := s.correctCopy(ctx, err); changed || err != nil {
				return cmp.Or(err, errCopy)
			}
			err = s.correctKept(ctx)
			for _, name := range slices.Sorted(maps.Keys(all)) {
				err = errors.Join(err, s.visit(ctx, all[name]))
			}
			return err
		})
	}
}

// correctCopy makes the record tell which copy this machine has. It reports whether that was needed.
func (s sweep) correctCopy(ctx context.Context, broken error) (bool, error) {
	var newest subvolume
	for _, o := range s.all {
		if o.kind == "snap" && o.epoch == s.g.Epoch && o.version >= newest.version {
			newest = o
		}
	}
	_, isSourceUp := s.cache.Load().Machine(s.g.Machine)
	isSourceLost := !isSourceUp || s.g.Fault != ""
	h := s.g.Holder(s.self)
	isUnrecorded := h == nil && isSourceLost
	isNewer := h != nil && !h.Damaged && !parse(h.Snapshot).covers(newest)
	isBack := h != nil && isSourceLost && s.hasRecovered(*h)
	isMisrecorded := isUnrecorded || isNewer || isBack
	switch {
	case s.g.Machine == s.self:
	case newest.name != "" && isMisrecorded:
		return true, s.record(ctx, s.g, newest)
	case h != nil && h.Snapshot != "" && s.all[h.Snapshot].name == "":
		return true, s.update(ctx, s.g, func(g *record.VolumeGroup) { transition.CopyLost(g, s.self, textOf(broken)) })
	}
	return false, nil
}

// correctKept makes the record tell which kept data this machine has.
func (s sweep) correctKept(ctx context.Context) error {
	change := func(g *record.VolumeGroup) {
		transition.KeptSought(g, s.self, func(snapshot string) bool { return s.all[snapshot].name != "" })
	}
	after := s.g
	change(&after)
	if slices.EqualFunc(s.g.Kept, after.Kept, func(a, b record.KeptData) bool { return a.IsMissing == b.IsMissing }) {
		return nil
	}
	return s.update(ctx, s.g, change)
}

// hasRecovered reports whether a copy was out of use only while its pool took no writes. With a source, the next
// copy would tell.
func (s sweep) hasRecovered(h record.Holder) bool {
	hasFailed := h.Filling && h.Error != ""
	if !hasFailed || h.Damaged || h.Snapshot == "" {
		return false
	}
	_, err := s.Disk.Version(h.Snapshot)
	return err == nil
}

func (s sweep) visit(ctx context.Context, o subvolume) error {
	switch f := fateOf(s.evidenceOf(ctx, o)); {
	case f == goesAsEnded && !s.wasRecorded(o):
		point, _ := s.describeKept(o.name, o) // the volumes only add to the text
		if err := s.recordEnd(ctx, point, "it has had no record for seven days"); err != nil {
			return err
		}
		return s.Disk.Delete(ctx, o.name)
	case f.deletes():
		return s.Disk.Delete(ctx, o.name)
	case f == becomesLive:
		return s.Disk.Rename(o.name, epoch.Live(s.g.ID, o.epoch))
	case f == becomesKept:
		return s.keepOrphan(ctx, o)
	case f == getsRecord:
		return s.report(ctx, s.g, o, false)
	case f == isTrimmed:
		return s.dropOthers(ctx, s.g)
	case f == isRetired:
		return s.retire(ctx, o)
	}
	return nil
}

func (s sweep) evidenceOf(ctx context.Context, o subvolume) evidence {
	g := s.g
	isMember := g.Machine == s.self || g.Holder(s.self) != nil
	isCopy := slices.ContainsFunc(g.Holders, func(h record.Holder) bool { return h.Snapshot == o.name && !s.startsAnew(g, h.Machine) })
	isRecorded := isCopy || o.name == g.Latest
	removal := s.removalFor(o)
	return evidence{
		kind:          o.kind,
		isInUse:       s.isInUse(o),
		isNamed:       isMember && isRecorded,
		isOfThisEpoch: o.epoch == g.Epoch,
		isOnSource:    g.Machine == s.self,
		hasFault:      g.Fault != "",
		isAwaited:     s.isMoving(o.epoch),
		hasBegun:      slices.Contains(g.Covered, epoch.Live(g.ID, o.epoch)),
		isForgotten:   slices.Contains(g.Covered, o.name),
		isSuperseded:  o.kind == "snap" && s.isSuperseded(ctx, o),
		hasEnded:      s.hasEnded(o),
		isRemoved:     removal.IsReady,
		awaitsRemoval: removal.ID != "" && !removal.IsReady,
	}
}

// removalFor returns the removal that deletes a subvolume, or the zero value.
func (s sweep) removalFor(o subvolume) record.Removal {
	if len(s.removals) == 0 || !o.isData() || transition.HasKept(s.g, o.name) {
		return record.Removal{}
	}
	volumes, err := s.Disk.Volumes(o.name)
	if err != nil { // no proof
		return record.Removal{}
	}
	return s.removalOf(s.removals, s.g, volumes)
}

// hasEnded reports whether the time of a point is over.
func (s sweep) hasEnded(o subvolume) bool {
	if o.kind != "undo" || transition.HasKept(s.g, o.name) {
		return false
	}
	if s.wasRecorded(o) {
		return true
	}
	s.orphans[o.name] = cmp.Or(s.orphans[o.name], time.Now())
	return time.Since(s.orphans[o.name]) > transition.PointLife
}

// wasRecorded is false for a point that is newer than the record, as after a restore of the store.
func (s sweep) wasRecorded(o subvolume) bool {
	isLater := func(k record.KeptData) bool { return k.Update != nil && parse(k.Snapshot).covers(o) }
	return slices.ContainsFunc(s.g.Kept, isLater) || !o.time.After(s.g.LastUpdate)
}

// isInUse first forgets the parents that no machine needs any more.
func (s sweep) isInUse(o subvolume) (isUsed bool) {
	s.with(s.g.ID, func(l *local) {
		maps.DeleteFunc(l.sent, func(machine, name string) bool {
			h := s.g.Holder(machine)
			hasRefused := h != nil && h.Snapshot == "" && h.Error == errNoSpareRoom.Error()
			getsCopies := h != nil && !hasRefused || s.isMoving("")
			return !getsCopies || s.startsAnew(s.g, machine) || parse(name).epoch != s.g.Epoch
		})
		isParent := o.kind == "snap" && slices.Contains(slices.Collect(maps.Values(l.sent)), o.name)
		isUsed = isParent || s.pins[o.name] > 0
	})
	return isUsed || slices.ContainsFunc(s.moves, func(m record.Move) bool { return isLent(o, m) })
}

// keepOrphan waits for one interval, see sweep.orphans.
func (s sweep) keepOrphan(ctx context.Context, o subvolume) error {
	s.orphans[o.name] = cmp.Or(s.orphans[o.name], time.Now())
	if time.Since(s.orphans[o.name]) < s.Interval {
		return nil
	}
	if err := s.Disk.Rename(o.name, o.as("kept")); err != nil {
		return err
	}
	return s.report(ctx, s.g, parse(o.as("kept")), true)
}

// isMoving reports whether an unfinished move of the group leads to an epoch, or to any if that is empty.
func (s sweep) isMoving(epoch string) bool {
	return slices.ContainsFunc(s.moves, func(m record.Move) bool {
		return !m.Finished() && m.Group.ID == s.g.ID && m.Group.Epoch == cmp.Or(epoch, m.Group.Epoch)
	})
}

func (s sweep) isSuperseded(ctx context.Context, o subvolume) bool {
	for _, other := range s.all {
		isLater := other.kind == "live" || other.version > o.version
		lasts := other.kind != "undo"
		if other.epoch == o.epoch && isLater && lasts {
			return true
		}
	}
	covers := func(name string) bool { return parse(name).covers(o) }
	isInReach := func(kept record.KeptData) bool {
		m, isUp := s.cache.Load().Machine(kept.Machine)
		// A dead machine counts as up until its lease ends.
		return isUp && (kept.Machine == s.self || s.Answers(ctx, m.Endpoint))
	}
	if slices.ContainsFunc(s.g.Covered, covers) {
		return true
	}
	for _, kept := range s.g.Kept {
		lasts := kept.Update == nil && !kept.IsMissing
		if lasts && covers(kept.Snapshot) && isInReach(kept) {
			return true
		}
	}
	return false
}

// retire deletes the live data of a past epoch when its units have stopped. It keeps a snapshot of unsent writes.
func (s sweep) retire(ctx context.Context, live subvolume) error {
	volumes, err := s.Disk.Volumes(live.name)
	if err = cmp.Or(err, s.checkUnused(ctx, live.name, volumes)); err != nil {
		return err
	}
	for _, v := range volumes {
		err = errors.Join(err, s.Disk.Detach(ctx, live.name, v))
	}
	if err == nil {
		live.version, err = s.Disk.Version(live.name)
	}
	isSame := func(name string) bool { return parse(name).covers(live) && live.covers(parse(name)) }
	isKept := func(k record.KeptData) bool { return k.Machine == s.self && k.Update == nil && isSame(k.Snapshot) }
	switch {
	case err != nil, s.removalFor(live).IsReady:
	case slices.ContainsFunc(s.g.Covered, isSame):
		err = s.endLoss(ctx, live.epoch)
	case !slices.ContainsFunc(s.g.Kept, isKept):
		_, err = s.keep(ctx, s.g, live.name)
	}
	if err != nil {
		return err
	}
	return s.Disk.Delete(ctx, live.name)
}

// checkUnused fails while a unit may write some volumes of live data. The volumes of a destroyed unit are unknown.
func (k *Keeper) checkUnused(ctx context.Context, live string, volumes []unit.Volume) error {
	writes := func(v unit.Volume) bool {
		return !v.ReadOnly && record.VolumeGroup{Volumes: volumes}.Has(v.Name) && k.Disk.Shows(ctx, live, v) == nil
	}
	states, err := k.Runner.States(ctx)
	for _, state := range states {
		if state.IsDown() {
			continue
		}
		if u, err := k.Registry.Unit(ctx, state.Name); err != nil || slices.ContainsFunc(u.Profile.Volumes, writes) {
			return fmt.Errorf("%s has not stopped yet", state.Name)
		}
	}
	return err
}

// endLoss ends the report of a fail-over whose copy had all writes.
func (s sweep) endLoss(ctx context.Context, epoch string) error {
	i := slices.IndexFunc(s.g.Kept, func(k record.KeptData) bool { return transition.IsAwaitedLoss(k, epoch) })
	if i < 0 {
		return nil
	}
	text := fmt.Sprintf("the fail-over of volume %s has lost nothing: %s had sent all writes", cmp.Or(s.g.Kept[i].Volumes...), s.Machine.Name())
	return errors.Join(
		s.Registry.RecordEvent(ctx, record.Event{ID: "whole " + epoch, Time: time.Now(), Kind: record.EventData, Machine: s.self, MachineName: s.Machine.Name(), Text: text}),
		s.update(ctx, s.g, func(g *record.VolumeGroup) { transition.NothingLost(g, epoch) }),
	)
}

// keep makes kept data of live data, and returns its snapshot. The caller holds the lock.
func (k *Keeper) keep(ctx context.Context, g record.VolumeGroup, live string) (string, error) {
	name, err := k.snapshot(ctx, live, "kept")
	if err != nil {
		return "", err
	}
	return name, k.report(ctx, g, parse(name), false)
}

// report records kept data. It completes the record of a fail-over, if there is one.
func (k *Keeper) report(ctx context.Context, g record.VolumeGroup, s subvolume, isCopy bool) error {
	kept, err := k.describeKept(fmt.Sprint(s.epoch, "-", s.version), s)
	kept.IsCopy = isCopy
	if err != nil || transition.HasKept(g, s.name) {
		return err
	}
	return k.update(ctx, g, func(g *record.VolumeGroup) { transition.Kept(g, s.epoch, kept) })
}

// describeKept returns the entry for a snapshot of this machine.
func (k *Keeper) describeKept(name string, s subvolume) (record.KeptData, error) {
	kept := record.KeptData{Name: name, Machine: k.self, Snapshot: s.name, Time: s.time, Releases: k.releasesOf(s.name)}
	volumes, err := k.Disk.Volumes(s.name)
	for _, v := range volumes {
		kept.Volumes = append(kept.Volumes, v.Name)
	}
	return kept, err
}

// dropOthers takes the volumes out of live data that have left its group, and keeps them. The caller holds the lock.
func (k *Keeper) dropOthers(ctx context.Context, g record.VolumeGroup) error {
	others, err := k.Disk.Volumes(liveOf(g))
	others = slices.DeleteFunc(others, func(v unit.Volume) bool {
		return slices.ContainsFunc(g.Volumes, func(o unit.Volume) bool { return o.Name == v.Name })
	})
	var isKept bool // an earlier Drop has failed
	k.with(g.ID, func(l *local) { isKept, l.dropping = slices.Equal(l.dropping, others), nil })
	if len(others) > 0 && !isKept {
		if err := k.checkUnused(ctx, liveOf(g), others); err != nil {
			return err
		}
		if err := k.keepUnlessRemoved(ctx, g, others); err != nil {
			return err
		}
	}
	for i := 0; err == nil && i < len(others); i++ {
		if err = k.Disk.Drop(ctx, liveOf(g), others[i]); err != nil {
			k.with(g.ID, func(l *local) { l.dropping = others[i:] })
		}
	}
	return err
}

// keepUnlessRemoved keeps the live data before it loses some volumes, unless a user has deleted all of those.
func (k *Keeper) keepUnlessRemoved(ctx context.Context, g record.VolumeGroup, leaving []unit.Volume) error {
	removals, err := k.Registry.Removals(ctx)
	switch removal := k.removalOf(removals, g, leaving); {
	case err != nil, removal.IsReady:
		return err
	case removal.ID != "":
		return errors.New("the removal of an application is being recorded")
	}
	_, err = k.keep(ctx, g, liveOf(g))
	return err
}
