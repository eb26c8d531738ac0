package engine

import (
	"cmp"
	"context"
	"errors"
	"reflect"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/layout/procedure"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/releases/planned"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file has the steps of a move that starts first, see record.Move.StartFirst.

// startsFirst reports whether a move takes a working served unit to another machine, and may run two copies.
func (mv *mover) startsFirst(m record.Move) bool {
	units := mv.unitsOf(m)
	return m.From != m.To && m.Volumes == nil && planned.WhyOneMachine(mv.units, units) == "" && slices.ContainsFunc(units, mv.isServing)
}

func (ob *observer) isServing(u record.Unit) bool { return ob.states(u)[u.Machine].Run.Serving != "" }

// overlap runs the units as second runs on To, until they have passed their trial.
func (mv *mover) overlap(ctx context.Context, m record.Move, w *phaseWatch) (record.Move, error) {
	units := mv.unitsOf(m)
	hasSecondRuns := !slices.ContainsFunc(units, func(u record.Unit) bool { return !isSecondRunOf(m, u) })
	if !mv.isUp(m.From) && mv.isUp(m.To) && hasSecondRuns { // the second runs are all that is left
		return enter(m, record.MoveStarting, ""), nil
	}
	if reason := mv.whyCancel(m); reason != "" {
		return enter(m, record.MoveCancelled, reason), nil
	}
	if !hasSecondRuns {
		return m, mv.addSecondRuns(ctx, m)
	}
	if procedure.KindOf(m) == procedure.StandIn {
		return mv.tryStandIn(m, w), nil
	}
	for _, u := range units { // asSecondRun needs the files
		if _, err := mv.file(ctx, u.Name, u.Stored.SecondRun.Hash); err != nil {
			return m, err
		}
	}
	switch passed, problem := mv.observeMove(m, m.To, w); {
	case problem != "":
		return fail(m, problem), nil
	case passed:
		for _, u := range units {
			mv.passed[unitOnMachine{u.Name, m.To}] = mv.judgeSecondRun(u).Since
		}
		return succeed(m), nil
	}
	return m, nil
}

// isSecondRunOf reports whether a unit has the second run that a move needs. The stand-in of an earlier rollout has another file.
func isSecondRunOf(m record.Move, u record.Unit) bool {
	g := u.Stored.SecondRun
	return g != nil && g.Machine == m.To && (!g.IsBeside || g.Hash.String() == m.Hash)
}

// addSecondRuns gives To the group as a whole.
func (mv *mover) addSecondRuns(ctx context.Context, m record.Move) (err error) {
	if len(m.Units) > 1 {
		if err := mv.reg.BeginBatch(ctx, m.Units); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, mv.reg.EndBatch(context.WithoutCancel(ctx), m.Units)) }()
	}
	for _, u := range mv.unitsOf(m) {
		g := stored.SecondRun{Machine: m.To, Hash: u.Hash, IsBeside: m.To == m.From}
		if m.Cause == record.MoveRollout && u.Name == m.Units[0] {
			if g.Hash, err = unit.ParseHash(m.Hash); err != nil {
				return err
			}
		}
		if ports := m.Ports[u.Name]; ports != nil {
			if err := mv.reg.SetPorts(ctx, u.Name, m.To, ports); err != nil {
				return err
			}
		}
		if err := mv.reg.SetSecondRun(ctx, u.Name, g); err != nil {
			return err
		}
	}
	return nil
}

// removeSecondRuns removes the second runs that no move needs. It reports whether it must look again.
func (mv *mover) removeSecondRuns(ctx context.Context) (unfinished bool) {
	for _, u := range mv.units {
		if g, m := u.Stored.SecondRun, u.Move; g == nil || m != nil && m.To == g.Machine && m.Allows(m.To) && u.Machine != m.To {
			continue
		}
		if u.Stored.SecondRun.IsBeside && mv.needsStandIn(u) {
			unfinished = true
			continue
		}
		if err := mv.reg.ClearSecondRun(ctx, u.Name); err != nil && ctx.Err() == nil {
			mv.log.Warn("second run of a unit cannot be removed, retrying", "unit", u.Name, "err", err)
			mv.continueAt(time.Now().Add(mv.interval))
			unfinished = true
		}
	}
	return unfinished
}

// asSecondRun returns a unit with the file of its second run.
func (ob *observer) asSecondRun(u record.Unit) record.Unit {
	if f, ok := ob.files[fileOfUnit{u.Name, u.Stored.SecondRun.Hash}]; ok {
		u.File, u.Hash, u.Options, u.Profile = f.File, f.Hash, f.Options, f.Profile
	}
	return u
}

func (ob *observer) judgeSecondRun(u record.Unit) record.Verdict {
	state := cmp.Or(ob.states(u)[u.Stored.SecondRun.Machine], record.UnitState{Machine: u.Stored.SecondRun.Machine})
	return record.Judge(ob.asSecondRun(u), state, "")
}

// isLastInstance reports whether clients would lack an instance while a unit restarts in place.
func (r *rollouts) isLastInstance(u record.Unit, group []record.Unit, unavailable shortfall) bool {
	return u.Hash != u.Rollout.New && r.isServing(u) && !slices.ContainsFunc(group, func(other record.Unit) bool {
		isSibling := other.Name != u.Name && unit.Name(other.Name).Prefix() == unit.Name(u.Name).Prefix()
		return isSibling && unavailable[other.Name] == available && r.states(other)[other.Machine].Run.Serving == stored.ServingReady
	})
}

// moveForRollout returns the move that starts the new file of a unit on another machine, or why there is none.
func (r *rollouts) moveForRollout(ctx context.Context, u record.Unit) (m record.Move, obstacle string, err error) {
	f, err := r.file(ctx, u.Name, u.Rollout.New)
	if err != nil {
		return m, "", err
	}
	next, _ := u.WithFile(f.File) // r.file has checked it
	m = record.Move{
		Units: slices.Concat([]string{u.Name}, onMachine(r.cache, r.layout.Group(u.Name), u.Machine)), Cause: record.MoveRollout,
		From: u.Machine, Phase: record.MovePreparing, StartFirst: true, Hash: next.Hash.String(),
	}
	units := append(r.unitsOf(m), next)
	switch obstacle = cmp.Or(r.layout.Home(u.Name).Reason, planned.WhyOneMachine(r.units, units)); {
	case obstacle != "":
		return m, obstacle, nil
	case !reflect.DeepEqual(u.Profile.Links, next.Profile.Links):
		return m, "the new file has other ties", nil
	case slices.ContainsFunc(units, func(u record.Unit) bool { return u.Options.NotMovable }):
		return m, "it has Movable=no", nil
	case !r.reg.CanMove(r.cache.Machines()):
		return m, recordstore.ErrNoMoves.Error(), nil
	}
	all := slices.Clone(r.units)
	all[slices.IndexFunc(all, func(other record.Unit) bool { return other.Name == u.Name })] = next
	if m.To, m.Ports = r.mover.relocate(m, r.cache.LayoutOf(all), func(string) bool { return true }); m.To == "" {
		return m, "no other machine can take a second run", nil
	}
	return m, "", nil
}

// awaitsMove reports whether the rollout of a unit still needs a move.
func awaitsMove(u record.Unit, m record.Move) bool {
	return u.Name == m.Units[0] && u.RollingOut() && u.Rollout.State == record.RolloutPending && u.Rollout.New.String() == m.Hash
}

// failRollout fails the rollout of a move whose next phase is a failure. It comes before the write of that
// phase, so that the rollout does not ask for another move.
func (r *rollouts) failRollout(ctx context.Context, m, next record.Move) error {
	hasFailed := next.Phase == record.MoveReturning || next.Phase == record.MoveFailed
	if m.Cause != record.MoveRollout || !hasFailed || next.Phase == m.Phase {
		return nil
	}
	u, _ := r.cache.Unit(m.Units[0])
	if !awaitsMove(u, m) {
		return nil
	}
	if u.Stored.SecondRun.IsOn(m.To) && r.judgeSecondRun(u).Kind == record.Unhealthy { // the page shows a rollout's message only after a login
		next.Message += ": " + r.states(u)[m.To].Health
	}
	return r.failGroup(ctx, u, r.groups()[groupOf(u)], m.To, next.Message)
}
