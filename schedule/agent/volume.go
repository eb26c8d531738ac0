package agent

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/layout/procedure"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// progressInterval is the time between two writes of Move.Progress in one step.
const progressInterval = 2 * time.Second

// copyVolumes does the part of a task that is about data, and returns the move with its result.
func (r *reconciler) copyVolumes(ctx context.Context, m record.Move) record.Move {
	failure, progress, written := errors.New("the target cannot copy volumes: that needs the mutual TLS of strake"), m.Progress, time.Now()
	copier := r.copier
	if m.Group.ID != "" || m.IsRecovery() {
		copier = r.pooling.pool
	}
	if copier != nil {
		failure = copier.Copy(ctx, m, func(p record.MoveProgress) {
			isNewStep := p.Step != progress.Step
			progress = p
			if !isNewStep && time.Since(written) < progressInterval {
				return
			}
			if now, err := r.registry.CurrentMove(ctx, m); err == nil {
				now.Progress = p
				_ = r.registry.SetMove(ctx, now) // the next report makes up for it
			}
			written = time.Now()
		})
	}
	if failure == nil && m.Phase == record.MoveCopying {
		failure = r.data.markCopies(ctx, m)
	}
	m.Progress = progress
	if progress.Step != "" { // the numbers are those of the step
		m.Progress = record.MoveProgress{}
	}
	if failure != nil {
		m.Message = failure.Error()
	}
	return m
}

// hasLeftCopies reports whether a move may have taken volumes from this machine, and no move is bringing some back.
func (r *reconciler) hasLeftCopies(m record.Move) bool {
	return m.Cause == record.MoveVolume && m.From == r.machine.ID && (m.Phase == record.MoveStarting || m.Finished()) &&
		!slices.ContainsFunc(r.moves, func(o record.Move) bool { return o.Cause == m.Cause && o.To == m.From && !o.Finished() })
}

// recordWait is how long a unit waits until the engine records its volumes, or moves it away.
const recordWait = 3 * time.Second

// volumeFacts is what the store says about the volumes of a unit.
type volumeFacts struct {
	moving  string         // a volume that the unit writes, and a move is copying
	erasing decision       // is set while the machine has yet to delete the former files of a volume
	layout  *layout.Layout // nil if the records were not read
	// isUnrecorded is true if the unit is to be loaded, and the records do not place all its volumes here.
	isUnrecorded bool
	isOverdue    bool   // that has lasted for recordWait; only then are the fields below set
	elsewhere    string // why the unit must run on another machine, or ""
	hasChanged   bool   // the unit has another file or machine by now
}

// checkVolumes keeps a unit from starting away from its data, and from writing data that is being copied. A new
// file reaches the agent and the engine at the same time, so the placement alone proves nothing.
//
// The agent writes the records itself for a global unit, for a unit that is loaded already, and if the
// engine is of a version that does not write them.
func checkVolumes(c *candidate) decision {
	switch v := c.volumes; {
	case v.moving != "":
		return waitQuietly("volume " + v.moving + " is moving")
	case v.erasing.holds():
		return v.erasing
	case v.elsewhere != "":
		return refuse(code.DataElsewhere, v.elsewhere)
	case v.isUnrecorded && !v.isOverdue, v.hasChanged:
		d := waitQuietly("its volumes are not recorded yet")
		d.step = awaitRecords
		return d
	case v.layout != nil:
		return decision{step: recordVolumes}
	}
	return decision{}
}

// readVolumes reads the moves before the records, because the records change before a move ends.
func (r *reconciler) readVolumes(ctx context.Context, u desiredUnit, op operation) (f volumeFacts, err error) {
	if len(u.Profile.Volumes) == 0 {
		return f, nil
	}
	f.moving, err = r.movingVolume(ctx, u)
	if err != nil || f.moving != "" || twin.IsStandIn(u.Name) { // the records of its unit count for a stand-in
		return f, err
	}
	f.erasing, err = r.awaitRemovals(ctx, u)
	if err != nil || f.erasing.holds() {
		return f, err
	}
	records, err := r.registry.Volumes(ctx)
	if err != nil {
		return f, err
	}
	f.layout = layout.New([]record.Unit{u.Unit}, []record.Machine{r.machine}, records)
	if op != load || u.Global() {
		return f, nil
	}
	home := f.layout.Home(u.Name)
	isAway := home.Reason != "" && home.Machine != r.machine.ID
	f.isUnrecorded = isAway || lacksRecord(u, records, r.machine.ID)
	if !f.isUnrecorded {
		return f, nil
	}
	since := r.history(u.Name).unrecorded
	f.isOverdue = !since.IsZero() && time.Since(since) >= recordWait
	if !f.isOverdue {
		return f, nil
	}
	f.layout, err = r.registry.Layout(ctx) // the rules of other units may allow a second copy
	if err != nil {
		return f, err
	}
	if isAway && !strings.HasPrefix(r.machine.ID, f.layout.Schedulable(u.Name).MachineID) {
		f.elsewhere = home.Reason
		return f, nil
	}
	now, err := r.registry.Unit(ctx, u.Name)
	f.hasChanged = now.Hash != u.stored || now.Machine != r.machine.ID
	return f, err
}

// movingVolume returns a volume that a unit must not write now, or "". The unit may be newer than the move.
func (r *reconciler) movingVolume(ctx context.Context, u desiredUnit) (string, error) {
	moves, err := r.registry.Moves(ctx)
	for _, m := range moves {
		for _, v := range u.Profile.Volumes {
			if !v.ReadOnly && procedure.Locks(m, v.Name, r.machine.ID) {
				return v.Name, nil
			}
		}
	}
	return "", err
}

// awaitRemovals keeps a new unit off the files of a deleted application, see record.Removal.
func (r *reconciler) awaitRemovals(ctx context.Context, u desiredUnit) (decision, error) {
	if r.pooling.pool == nil { // such a machine deletes nothing
		return decision{}, nil
	}
	removals, err := r.registry.Removals(ctx)
	for _, removal := range removals {
		for _, v := range u.Profile.Volumes {
			text := "the machine is deleting the former files of volume " + v.Name
			switch failure := removal.Pending[r.machine.ID].Error; {
			case !removal.Erases(v.Name, r.machine.ID):
			case failure != "":
				return refuse(code.DataReplaced, text+", and fails: "+failure), nil
			default:
				return waitQuietly(text), nil
			}
		}
	}
	return decision{}, err
}

// lacksRecord reports whether a unit writes a volume that is not recorded for it on the machine.
func lacksRecord(u desiredUnit, records []record.Volume, machine string) bool {
	return slices.ContainsFunc(u.Profile.Volumes, func(v unit.Volume) bool {
		return !v.ReadOnly && !slices.ContainsFunc(records, func(c record.Volume) bool {
			isHere := c.Machine == machine && !c.Forgotten
			return isHere && c.Name == v.Name && c.UsedBy(u.Name)
		})
	})
}
