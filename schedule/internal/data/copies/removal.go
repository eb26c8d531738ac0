//go:build linux

package copies

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file does the part of a machine in a record.Removal:
//
//  1. It waits until the units have stopped, and removes their containers.
//  2. It waits until the sweeps have deleted the data in the pool.
//  3. It deletes the files at the place of each volume, and then its record.
//  4. It removes the networks and the images.

// removalPatience is the time after which a machine reports why it fails. The stop of a unit may take 90 seconds.
const removalPatience = 2 * time.Minute

// Podman removes what nothing uses. The plumbing of quadlet.Runner implements and documents it.
type Podman interface {
	RemoveNetwork(ctx context.Context, name string) error
	RemoveImages(ctx context.Context, ids []string) error
}

// removals returns the job for one removal.
func (k *Keeper) removals(id string) job {
	begun := time.Now()
	return func(ctx context.Context, _ record.VolumeGroup) error {
		err := k.remove(ctx, id)
		if err == nil || ctx.Err() != nil || time.Since(begun) < removalPatience {
			return err
		}
		return errors.Join(err, k.updatePart(ctx, id, func(p *record.RemovalPart) { p.Error = textOf(err) }))
	}
}

func (k *Keeper) updatePart(ctx context.Context, id string, change func(*record.RemovalPart)) error {
	return k.Registry.UpdateRemovalPart(ctx, id, k.self, func(p *record.RemovalPart) bool {
		change(p)
		return false
	})
}

func (k *Keeper) remove(ctx context.Context, id string) error {
	groups, all, err := k.Registry.GroupsAndRemovals(ctx)
	i := slices.IndexFunc(all, func(r record.Removal) bool { return r.ID == id })
	if i < 0 {
		return err
	}
	r := all[i]
	part, isPending := r.Pending[k.self]
	if !isPending {
		return nil
	}
	hasPodman, err := k.hasPodman(ctx)
	if err != nil {
		return err
	}
	if err := k.removeContainers(ctx, r, hasPodman); err != nil {
		return err
	}
	if !part.IsSwept {
		if err := k.checkSwept(ctx, r, groups); err != nil {
			return err
		}
		if err := k.updatePart(ctx, id, func(p *record.RemovalPart) { p.IsSwept = true }); err != nil {
			return err
		}
	}
	for _, v := range part.Volumes {
		if failed := k.erase(ctx, id, v); failed != nil {
			err = errors.Join(err, fmt.Errorf("volume %s: %w", v.Name, failed))
		}
	}
	if hasPodman {
		err = cmp.Or(err, k.removeNetworksAndImages(ctx, r))
	}
	if err != nil {
		return err
	}
	return k.Registry.UpdateRemovalPart(ctx, id, k.self, func(*record.RemovalPart) bool { return true })
}

// hasPodman reads the registration of this machine, because the agent adds the facts of its Runner.
func (k *Keeper) hasPodman(ctx context.Context) (bool, error) {
	all, err := k.Registry.Machines(ctx)
	i := slices.IndexFunc(all, func(m record.Machine) bool { return m.ID == k.self })
	if i < 0 {
		return false, cmp.Or(err, errors.New("this machine is not registered"))
	}
	return all[i].Facts["podman"] != "", nil
}

// removeContainers does step 1. The volumes of a destroyed unit are unknown. A new unit may have the name of an old one.
func (k *Keeper) removeContainers(ctx context.Context, r record.Removal, hasPodman bool) error {
	states, err := k.Runner.States(ctx)
	if err != nil {
		return err
	}
	mayHaveData := func(name string) bool {
		u, errRead := k.Registry.Unit(ctx, twin.Original(name))
		isGone := errors.Is(errRead, recordstore.ErrUnitNotFound)
		if !isGone {
			err = cmp.Or(err, errRead)
		}
		return isGone || slices.ContainsFunc(u.Profile.Volumes, func(v unit.Volume) bool { return r.Erases(v.Name, k.self) })
	}
	for _, state := range states {
		if !state.IsDown() && mayHaveData(state.Name) {
			return fmt.Errorf("%s has not stopped yet", state.Name)
		}
	}
	if containers, ok := k.Runner.(unit.Containers); ok && hasPodman {
		errRemove := containers.RemoveContainers(ctx, mayHaveData)
		return cmp.Or(err, errRemove)
	}
	return err
}

// checkSwept does step 2.
func (k *Keeper) checkSwept(ctx context.Context, r record.Removal, groups record.VolumeGroups) error {
	names, err := k.Disk.List(ctx)
	for _, name := range names {
		s := parse(name)
		if !s.isData() {
			continue
		}
		g := groups.WithID(s.group)
		volumes, err := k.Disk.Volumes(name)
		if name == liveOf(g) { // see dropOthers
			volumes = slices.DeleteFunc(volumes, sparedBy(r, g))
		}
		mustGo := isRemovedBy(r, g, volumes) && !transition.HasKept(g, name)
		if err != nil || mustGo {
			return cmp.Or(err, fmt.Errorf("the pool still has %s; for the reason, see the journal of strake", name))
		}
	}
	return err
}

// isData is false for the subvolume of a job, which goes with it.
func (s subvolume) isData() bool { return s.name != "" && s.kind != "work" }

// sparedBy selects the volumes of a group that a removal leaves alone. A new application may have brought a name back.
func sparedBy(r record.Removal, g record.VolumeGroup) func(unit.Volume) bool {
	return func(v unit.Volume) bool { return !slices.Contains(r.Volumes, v.Name) || g.Has(v.Name) }
}

// isRemovedBy reports whether a removal deletes all of some volumes.
func isRemovedBy(r record.Removal, g record.VolumeGroup, volumes []unit.Volume) bool {
	return len(volumes) > 0 && !slices.ContainsFunc(volumes, sparedBy(r, g))
}

// removalOf returns the removal for which this machine deletes some volumes of a group, or the zero value.
func (k *Keeper) removalOf(all []record.Removal, g record.VolumeGroup, volumes []unit.Volume) (found record.Removal) {
	for _, r := range all {
		part, isPending := r.Pending[k.self]
		mustSweep := isPending && !part.IsSwept
		if mustSweep && !found.IsReady && isRemovedBy(r, g, volumes) {
			found = r
		}
	}
	return found
}

// erase does step 3. It spares a place to which a user has brought other data since.
func (k *Keeper) erase(ctx context.Context, id string, v unit.Volume) error {
	moves, errMoves := k.Registry.Moves(ctx) // first: the records change before a move ends
	records, errRecords := k.Registry.Volumes(ctx)
	if err := cmp.Or(errMoves, errRecords); err != nil {
		return err
	}
	if slices.ContainsFunc(moves, func(m record.Move) bool { return !m.Finished() && m.To == k.self && m.Carries(v.Name) }) {
		return errors.New("a move is bringing other data to its place")
	}
	hasOtherData := slices.ContainsFunc(records, func(r record.Volume) bool {
		return r.Machine == k.self && v.Overlaps(r.Name) && !r.Forgotten && !epoch.MayBeEmpty(r.Epoch)
	})
	if !hasOtherData {
		if err := k.locked(ctx, filesLock, func() error { return k.Disk.Erase(ctx, v) }); err != nil {
			return err
		}
		if err := k.Registry.DropVolume(ctx, v.Name, k.self); err != nil {
			return err
		}
	}
	return k.updatePart(ctx, id, func(p *record.RemovalPart) {
		p.Volumes = slices.DeleteFunc(p.Volumes, func(o unit.Volume) bool { return o == v })
	})
}

// removeNetworksAndImages does step 4. It spares those that a unit has by now.
func (k *Keeper) removeNetworksAndImages(ctx context.Context, r record.Removal) error {
	units, errUnits := k.Registry.Units(ctx)
	ids, err := k.Registry.UnneededImages(ctx, r.Images)
	if err := cmp.Or(errUnits, err); err != nil {
		return err
	}
	for _, name := range r.Networks {
		if !slices.ContainsFunc(units, func(u record.Unit) bool { return slices.Contains(u.Profile.MadeNetworks, name) }) {
			err = errors.Join(err, k.Podman.RemoveNetwork(ctx, name))
		}
	}
	if len(ids) == 0 {
		return err
	}
	return errors.Join(err, k.Podman.RemoveImages(ctx, ids))
}
