package engine

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/layout/procedure"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file has the steps in which a move with volumes differs from other moves.

// admitVolumes is admit for a move with volumes. Only one runs at a time, so no two share a volume, or
// count on the same free space. The move of a group waits only for those of the same group.
func (mv *mover) admitVolumes(m record.Move) record.Move {
	if slices.ContainsFunc(mv.moves, func(o record.Move) bool {
		return changesData(o, m.Group.ID) && o.Phase != record.MoveRequested
	}) {
		return m
	}
	placed := m
	placed.Units = nil
	for _, u := range mv.unitsOf(m) {
		if placed.Units = append(placed.Units, u.Name); u.Move != nil {
			return m
		}
	}
	if m.Group.ID != "" {
		m.Group.Epoch = epoch.Name()
	}
	to, ports := mv.relocate(placed, mv.layout, func(id string) bool { return id == m.To })
	if m.Ports = ports; to != "" || placed.Units == nil || m.From == m.To {
		return enter(m, record.MovePending, "")
	}
	end := record.MoveCancelled
	if m.Cause == record.MoveDrain { // see admit
		end = record.MoveFailed
	}
	return enter(m, end, mv.layout.MachineName(m.To)+" has no room for the units, or has a unit that conflicts with them")
}

// changesData reports whether an unfinished move changes the data of a group, or data outside the pool if the ID is empty.
func changesData(m record.Move, group string) bool {
	hasData := m.Volumes != nil && procedure.KindOf(m) != procedure.Extract
	return hasData && m.Group.ID == group && !m.Finished()
}

// whyKeepVolumes returns why the data of a move must stay where it is, or "".
func (mv *mover) whyKeepVolumes(m record.Move) string {
	if kind := procedure.KindOf(m); kind == procedure.Extract || kind == procedure.WayBack {
		return ""
	}
	g := mv.layout.Groups.Of(m.Volumes[0].Name, m.From)
	now, err := mv.layout.PlanVolumeMove(m.Volumes[0].Name, m.From, m.To)
	if g.ID == "" {
		g = record.VolumeGroup{Machine: m.From, Volumes: m.Volumes[:1]}
	}
	if m.Group.Unsteady {
		g.Fault = cmp.Or(g.Fault, "the machine keeps getting lost")
	}
	if m.Group.Source != nil {
		now, err = mv.layout.GatherReplaced(m.From, *m.Group.Source)
	} else if m.IsRecovery() {
		now, err = mv.layout.PlanGroupMove(g, m.Cause, m.To)
	}
	switch {
	case m.Group.ID != "" && g.ID != m.Group.ID, err == nil && now.Group.ID != m.Group.ID:
		return "the data has changed its place"
	case err != nil:
		return err.Error()
	case m.Group.Automatic && (g.Failover == 0 || !g.Holder(m.To).IsCurrent()):
		return "the copy is no longer fit for an automatic fail-over"
	}
	if mv.layout.AwaitsTies(m.Units) {
		return ""
	}
	for _, name := range now.Units {
		if !slices.Contains(m.Units, name) {
			return name + " has joined the users of the data"
		}
	}
	for _, v := range now.Volumes {
		if !slices.ContainsFunc(m.Volumes, func(o unit.Volume) bool { return o.Name == v.Name }) {
			return "the units have got the new volume " + v.Name
		}
	}
	for _, u := range mv.unitsOf(m) {
		if !slices.Contains(now.Units, u.Name) {
			return u.Name + " has left the users of the data"
		}
	}
	return ""
}

// awaitCopy ends the phase "copying".
func (mv *mover) awaitCopy(m record.Move, w *phaseWatch) record.Move {
	switch reason := mv.whyCancel(m); {
	case reason != "" || m.Message != "":
		return fail(m, reason)
	case m.Done:
		return succeed(m)
	case mv.isPast(w.begin.Add(taskLimit)):
		return fail(m, fmt.Sprintf("the transfer has made no progress for %v", taskLimit))
	}
	return m
}

// startOnCopy is confirm for a starting move with volumes. The records change before the placements, and
// before the move can end.
func (mv *mover) startOnCopy(ctx context.Context, m record.Move, w *phaseWatch) (record.Move, error) {
	if !w.switched {
		if err := mv.reg.SwitchVolumes(ctx, m); err != nil {
			return m, err
		}
		w.switched = true
		mv.history.recordRecovery(m)
	}
	kind := procedure.KindOf(m)
	m, err := mv.confirm(ctx, m, w)
	switch {
	case m.Phase != record.MoveFailed || kind == procedure.WayBack:
	case m.IsRecovery():
		m.Message = "the data from " + m.Group.Time.Format(time.DateTime) + " UTC is back, but " + m.Message
	case kind == procedure.CopyPool && mv.isUp(m.From) && mv.isUp(m.To):
		m = beginWayBack(m)
	default:
		m.Message += procedure.DataStays + fmt.Sprintf(" To copy it back: fleetctl volume move %s %s", m.Volumes[0].Name, mv.layout.MachineName(m.From))
	}
	return m, err
}

// beginWayBack turns a failed move round.
func beginWayBack(m record.Move) record.Move {
	m.Group = record.GroupMove{ID: m.Group.ID, Epoch: epoch.Name(), Back: m.Message}
	m.From, m.To = m.To, m.From
	m.Phase = record.MoveStopping
	m.Message = ""
	m.Ports = nil
	return m
}

// endWayBack returns a move that has gone back as a failed one, in its first direction.
func endWayBack(m record.Move) record.Move {
	result := "; the data is back, with all writes"
	if m.Message != "" {
		result = "; on the way back: " + m.Message
	}
	m.From, m.To, m.Phase, m.Message, m.Group.Back = m.To, m.From, record.MoveFailed, m.Group.Back+result, ""
	return m
}
