package recordstore

import (
	"context"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// SetEpoch records the mark that an agent has put on its files. It changes no record that has an epoch, unless
// that is forgotten. For the copy of a move, it adds a forgotten record as RecordSpareCopy does.
func (r *Registry) SetEpoch(ctx context.Context, name, machine, mark string) error {
	_, err := r.updateVolume(ctx, name, func(copies []record.Volume) ([]record.Volume, error) {
		copies, i := withSpare(copies, name, machine)
		if copies[i].Forgotten || epoch.IsOpen(copies[i].Epoch) {
			copies[i].Epoch = mark
		}
		return copies, nil
	})
	return err
}

// ReplaceEpoch is like SetEpoch, but changes any record. Call it after the files have been replaced.
func (r *Registry) ReplaceEpoch(ctx context.Context, name, machine, mark string) error {
	_, err := r.updateVolume(ctx, name, func(copies []record.Volume) ([]record.Volume, error) {
		copies, i := withSpare(copies, name, machine)
		copies[i].Epoch = mark
		return copies, nil
	})
	return err
}

// withSpare adds a forgotten record if the machine has none, and returns the index of its record.
func withSpare(copies []record.Volume, name, machine string) ([]record.Volume, int) {
	if i := slices.IndexFunc(copies, func(c record.Volume) bool { return c.Machine == machine }); i >= 0 {
		return copies, i
	}
	return append(copies, record.Volume{Name: name, Machine: machine, Users: []record.VolumeUser{}, Forgotten: true}), len(copies)
}

// AcceptVolume declares that the files on the machine to are the data of a volume that the machine from has by
// its record. It copies and deletes nothing. If both machines are the same, the units start on all that it has, even
// on nothing. Otherwise they go to the other machine with all volumes of [layout.Layout.PlanVolumeMove], which must exist
// there. It fails with an [*InvalidError] if a unit still writes them. A retry is safe.
func (r *Registry) AcceptVolume(ctx context.Context, name, from, to string) error {
	c, err := r.snapshot(ctx)
	if err != nil {
		return err
	}
	l := c.Layout()
	for _, m := range c.Moves() {
		if !m.Finished() && m.Carries(name) {
			return l.BusyWith(m)
		}
	}
	m, err := l.GatherVolumes(name, from, to)
	if err != nil {
		return err
	}
	g := l.Groups.WithID(m.Group.ID)
	hasCopy := slices.ContainsFunc(g.Holders, func(h record.Holder) bool { return h.Snapshot != "" && l.CheckUp(h.Machine) == nil })
	if g.ID != "" && (from == to || hasCopy || g.Fault == "" && l.CheckUp(from) == nil) {
		return invalid.Errorf("volume %s is in the pool of %s. For other data, use fleetctl volume failover or restore; to start empty, forget it", name, l.MachineName(from))
	}
	if from == to {
		return r.ReplaceEpoch(ctx, name, from, epoch.Any)
	}
	for _, u := range l.Sorted {
		isRunning := slices.ContainsFunc(c.States(u.Name), func(s record.UnitState) bool { return s.Machine == from && !s.State.IsDown() })
		if isRunning && slices.ContainsFunc(u.Profile.Volumes, func(v unit.Volume) bool { return !v.ReadOnly && m.Carries(v.Name) }) {
			return invalid.Errorf("%s writes the data on %s: stop it first, or see: fleetctl volume move --help", u.Name, l.MachineName(from))
		}
	}
	if err := l.CheckVolumeMove(l.AsFiles(m)); err != nil {
		return err
	}
	if err := r.leaveGroups(ctx, l, m); err != nil {
		return err
	}
	return r.switchVolumes(ctx, l, m, func(record.Volume) (string, error) { return epoch.Present, nil })
}
