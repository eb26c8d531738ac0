package engine

import (
	"context"
	"errors"
	"fmt"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// awaitUndo ends the phase "copying" of an undo, whose data is ready. It gives the units their files from before the
// update, and waits until no machine has a later one: that would change the old data again. The files get no trial,
// because they may not work on the present data.
func (mv *mover) awaitUndo(ctx context.Context, m record.Move, w *phaseWatch) (record.Move, error) {
	const retry = "; the units may have their old files, but the data is unchanged: repeat the command"
	if !mv.isUp(m.To) {
		return fail(m, mv.layout.MachineName(m.To)+" is out of reach"+retry), nil
	}
	var err error
	var late string
	for _, v := range m.Group.Undo.Units {
		u, exists := mv.cache.Unit(v.Unit)
		if !exists {
			continue
		}
		isReady, failure := mv.putBack(ctx, u, v)
		err = errors.Join(err, failure)
		if !isReady || mv.runsOtherFile(v) {
			late = v.Unit
		}
	}
	switch {
	case late == "":
		return succeed(m), nil
	case mv.isPast(w.begin.Add(taskLimit)):
		return fail(m, fmt.Sprintf("%s still has its new file after %v%s", late, taskLimit, retry)), nil
	}
	return m, err
}

// putBack makes the next write for a unit of an undo. It reports true if none was needed.
func (mv *mover) putBack(ctx context.Context, u record.Unit, v record.UnitVersion) (isReady bool, _ error) {
	if v.Hash == "" {
		if u.DesiredState == record.Inactive {
			return true, nil
		}
		return false, mv.reg.SetDesiredState(ctx, u.Name, record.Inactive)
	}
	old, err := unit.ParseHash(v.Hash)
	if err != nil {
		return false, err
	}
	hasRolledBack := u.Rollout != nil && u.Rollout.State == record.RolloutComplete && u.Rollout.New == old
	if u.Rollout != nil && !hasRolledBack {
		next := *u.Rollout
		next.State = record.RolloutComplete
		next.Old = u.Hash
		next.New = old
		next.Stored.IsUndo = true // so that no undo of the rollout brings the update back
		next.Message = ""
		next.Machine = ""
		next.Machines = nil
		next.Journal = nil
		return false, mv.reg.SetRollout(ctx, next)
	}
	if u.Hash != old {
		return false, mv.reg.SwapFile(ctx, u.Name, u.Hash, old)
	}
	return true, nil
}

// runsOtherFile reports whether a machine that is up still has another file of a unit.
func (mv *mover) runsOtherFile(v record.UnitVersion) bool {
	for _, s := range mv.cache.States(v.Unit) {
		if mv.isUp(s.Machine) && s.State.Hash.String() != v.Hash {
			return true
		}
	}
	return false
}
