package recordstore

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/layout/procedure"
	"github.com/strakeproject/strake/schedule/record"
)

// RequestVolumeMove asks the engine to move a volume between two machines, see [layout.Layout.PlanVolumeMove].
// It returns the Batch of the move, also if that is under way already, and "" if nothing is to do.
func (r *Registry) RequestVolumeMove(ctx context.Context, name, from, to string) (batch string, err error) {
	c, err := r.snapshot(ctx)
	if err != nil {
		return "", err
	}
	if !r.CanMove(c.Machines()) {
		return "", ErrNoMoves
	}
	l := c.Layout()
	for _, m := range c.Moves() {
		switch {
		case m.Finished() || !m.Carries(name):
		case m.To == to && (m.From == from || from == to):
			return m.Batch, nil
		default:
			return "", l.BusyWith(m)
		}
	}
	if from == to {
		return "", nil
	}
	m, err := l.PlanVolumeMove(name, from, to)
	if err != nil {
		return "", err
	}
	m.Batch = rand.Text()
	return m.Batch, r.AddMove(ctx, m)
}

// CurrentMove reads a move again. It fails with ErrMoveChanged if the move has left its phase.
func (r *Registry) CurrentMove(ctx context.Context, m record.Move) (record.Move, error) {
	all, err := r.Moves(ctx)
	if err != nil {
		return m, err
	}
	if i := slices.IndexFunc(all, func(o record.Move) bool {
		return procedure.MoveKey(o) == procedure.MoveKey(m) && o.Batch == m.Batch && o.Phase == m.Phase && o.To == m.To
	}); i >= 0 {
		return all[i], nil
	}
	return m, fmt.Errorf("%s: %w", moveSubject(m), ErrMoveChanged)
}

// RecordSpareCopy adds a forgotten record, before a move puts its copy in place. If the move then fails,
// the next one knows that no unit uses these files. It fails if the machine has data under this name.
func (r *Registry) RecordSpareCopy(ctx context.Context, name, machine string) error {
	_, err := r.updateVolume(ctx, name, func(copies []record.Volume) ([]record.Volume, error) {
		copies, i := withSpare(copies, name, machine)
		if !copies[i].Forgotten {
			return nil, invalid.Errorf("the target has its own data")
		}
		return copies, nil
	})
	return err
}

// SwitchVolumes gives the records and the pins of a starting move to its target, and forgets the copies
// on its source. Repeat it after an error.
func (r *Registry) SwitchVolumes(ctx context.Context, m record.Move) error {
	if m.Phase != record.MoveStarting {
		return invalid.Errorf("the move is %s", m.Phase)
	}
	l, err := r.Layout(ctx)
	if err == nil && awaitsOtherData(l, m) { // only once: afterwards the jobs run on that data
		err = r.settleBeforeSwitch(ctx, l, m)
	}
	switch {
	case err != nil:
	case m.Group.Undo != nil:
		err = r.switchWithUnits(ctx, l, m)
	case m.Group.ID != "":
		err = r.switchGroup(ctx, l, m)
	case m.From != m.To: // see asFiles
		if _, err = r.CurrentMove(ctx, m); err == nil {
			err = r.leaveGroups(ctx, l, m)
		}
	}
	if err != nil || m.From == m.To {
		return err
	}
	return r.switchVolumes(ctx, l, m, func(spare record.Volume) (string, error) {
		_, err := r.CurrentMove(ctx, m) // a frozen engine must not undo a later move
		return cmp.Or(m.Group.Epoch, spare.Epoch), err
	})
}

// awaitsOtherData reports whether the records have yet to switch to the data of a recovery. It is false for volumes
// outside the pool that stay on their machine, see SettleRuns.
func awaitsOtherData(l *layout.Layout, m record.Move) bool {
	switch {
	case !m.IsRecovery():
		return false
	case m.Group.ID != "":
		return l.Groups.WithID(m.Group.ID).Epoch != m.Group.Epoch
	}
	isOnSource := func(v record.Volume) bool { return v.Machine == m.From && !v.Forgotten && m.Takes(v.Name) }
	return m.From != m.To && slices.ContainsFunc(l.Volumes(), isOnSource)
}

// switchVolumes asks a callback for the epoch of each new record. It passes the forgotten record of the target, if any.
func (r *Registry) switchVolumes(ctx context.Context, l *layout.Layout, m record.Move, epochOf func(spare record.Volume) (string, error)) (err error) {
	for _, name := range slices.Sorted(maps.Keys(l.VolumesByName)) {
		if !m.Takes(name) {
			continue
		}
		_, err := r.updateVolume(ctx, name, func(copies []record.Volume) ([]record.Volume, error) {
			var spare record.Volume
			if i := slices.IndexFunc(copies, func(c record.Volume) bool { return c.Machine == m.To }); i >= 0 {
				spare = copies[i]
			}
			next, err := epochOf(spare)
			i := slices.IndexFunc(copies, func(c record.Volume) bool { return c.Machine == m.From && !c.Forgotten })
			if err != nil || i < 0 {
				return copies, err
			}
			moved := copies[i]
			moved.Machine, moved.Host, moved.Users, moved.Epoch = m.To, l.Names[m.To].Name, slices.Clone(moved.Users), next
			forgetVolume(&copies[i])
			return append(slices.DeleteFunc(copies, func(c record.Volume) bool { return c.Machine == m.To }), moved), nil
		})
		if err != nil {
			return err
		}
	}
	for _, u := range l.Sorted {
		if err == nil && u.Pinned == m.From && m.HasUnit(u.Name) {
			err = r.Repin(ctx, u.Name, m.To)
		}
	}
	return err
}
