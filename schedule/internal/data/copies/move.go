//go:build linux

package copies

import (
	"context"
	"errors"
	"time"

	"github.com/strakeproject/strake/schedule/internal/layout/procedure"
	"github.com/strakeproject/strake/schedule/record"
)

// Copy does the tasks of the target of a move, see record.GroupMove. It implements agentparts.Copier.
func (k *Keeper) Copy(ctx context.Context, m record.Move, progress func(record.MoveProgress)) error {
	report := func(bytes int64) { progress(record.MoveProgress{Done: bytes}) }
	switch procedure.StepOf(m).Task {
	case procedure.CatchUp:
		return k.catchUp(ctx, m.Group.ID, report)
	case procedure.CopyRest:
		return k.pull(ctx, m.Group.ID, true, report, func(snapshot string) error { return k.stage(ctx, m, snapshot) })
	case procedure.ReadPoint:
		return k.restore(ctx, m, progress)
	case procedure.Fence:
		if m.Group.ID == "" {
			return k.locked(ctx, filesLock, func() error { return k.installFiles(ctx, m) })
		}
		if err := k.fence(ctx, m, progress); err != nil || !mayLackVolumes(m) {
			return err
		}
		return k.addNewVolumes(ctx, m)
	case procedure.FenceAndUse:
		if err := k.fence(ctx, m, progress); err != nil {
			return err
		}
		if m.Group.Unsteady {
			k.tryLastWrites(ctx, m)
		}
		return k.useCopy(ctx, m)
	}
	return nil
}

// mayLackVolumes reports whether addNewVolumes completes the data of a move. That is so for each restore that says
// which data it needs. One that a machine with 0.4.0 has planned does not, so it needs all volumes.
func mayLackVolumes(m record.Move) bool {
	return m.Group.Volume != "" || m.Group.Undo != nil || m.Group.Source != nil
}

// lastWritesLimit is how long a fail-over waits for a source that may be back for a moment.
const lastWritesLimit = 3 * time.Second

// tryLastWrites renews the copy from a source that no longer writes. If that fails, the source keeps these writes.
func (k *Keeper) tryLastWrites(ctx context.Context, m record.Move) {
	ctx, cancel := context.WithTimeout(ctx, lastWritesLimit)
	defer cancel()
	if err := k.pull(ctx, m.Group.ID, true, func(int64) {}, func(string) error { return nil }); err != nil {
		k.Logger.Info("the fail-over goes on without the last writes", "err", err)
	}
}

// useCopy makes the next epoch of a fail-over.
func (k *Keeper) useCopy(ctx context.Context, m record.Move) error {
	return k.current(ctx, m.Group.ID, func(g record.VolumeGroup) error {
		if g.Holder(k.self) == nil {
			return errors.New("the target has no copy")
		}
		return k.stage(ctx, m, g.Holder(k.self).Snapshot)
	})
}

// catchUp copies until a round is quick, or is no shorter than the one before.
func (k *Keeper) catchUp(ctx context.Context, id string, report func(int64)) error {
	for last := time.Duration(0); ; {
		begin := time.Now()
		err := k.pull(ctx, id, true, report, func(string) error { return nil })
		took := time.Since(begin)
		hasStalled := last > 0 && took > last*9/10
		if err != nil || took < quickRound || hasStalled {
			return err
		}
		last = took
	}
}

// stage makes the next epoch of a move from a snapshot.
func (k *Keeper) stage(ctx context.Context, m record.Move, snapshot string) error {
	if parse(snapshot).name == "" {
		return errors.New("the target has no copy")
	}
	return k.makeNext(ctx, m, snapshot, parse(snapshot).time, func(next string) error { return k.Disk.Clone(ctx, snapshot, next, false) })
}

// makeNext lets a function fill the next epoch, checks the result, and names its origin in the move.
func (k *Keeper) makeNext(ctx context.Context, m record.Move, origin string, at time.Time, fill func(next string) error) error {
	next := nextOf(m.Group.ID, m.Group.Epoch)
	groups, err := k.Registry.VolumeGroups(ctx)
	if err == nil {
		_, err = k.Registry.CurrentMove(ctx, m) // in a later phase, next may be the data
	}
	if err == nil {
		err = k.Disk.Delete(ctx, next)
	}
	if err == nil {
		err = fill(next)
	}
	mustBeComplete := procedure.KindOf(m) != procedure.Extract && !mayLackVolumes(m)
	if err == nil && mustBeComplete {
		err = k.checkComplete(next, groups.WithID(m.Group.ID).Volumes)
	}
	if err != nil {
		return err
	}
	marks := map[string]record.Mark{}
	if mark, ok := k.markOf(next); ok && m.IsRecovery() {
		for _, v := range m.Volumes {
			marks[v.Name] = mark
		}
	}
	return k.nameOrigin(ctx, m, origin, at, marks)
}

// nameOrigin records the data that the target of a move has chosen.
func (k *Keeper) nameOrigin(ctx context.Context, m record.Move, origin string, at time.Time, marks map[string]record.Mark) error {
	m, err := k.Registry.CurrentMove(ctx, m)
	if err != nil {
		return err
	}
	m.Group.Snapshot = origin
	m.Group.Time = at.UTC()
	m.Group.Marks = marks
	return k.Registry.SetMove(ctx, m)
}
