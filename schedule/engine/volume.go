package engine

import (
	"context"
	"fmt"
	"slices"

	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// This file has the steps in which a move with volumes differs from other moves.

// admitVolumes is admit for a move with volumes. Only one runs at a time, so no two share a volume, or
// count on the same free space.
func (r *rollouts) admitVolumes(m registry.Move) registry.Move {
	if slices.ContainsFunc(r.moves, func(o registry.Move) bool {
		return o.Cause == registry.MoveVolume && !o.Finished() && o.Phase != registry.MoveRequested
	}) {
		return m
	}
	placed := m
	placed.Units = nil
	for _, u := range r.unitsOf(m) {
		if placed.Units = append(placed.Units, u.Name); u.Move != nil {
			return m
		}
	}
	to, ports := r.relocate(placed, r.layout, func(id string) bool { return id == m.To })
	if m.Ports = ports; to == "" && placed.Units != nil {
		return enter(m, registry.MoveCancelled, r.layout.MachineName(m.To)+" has no room for the units, or has a unit that conflicts with them")
	}
	return enter(m, registry.MovePending, "")
}

// whyKeepVolumes returns why the data of a move must stay where it is, or "".
func (r *rollouts) whyKeepVolumes(m registry.Move) string {
	now, err := r.layout.PlanVolumeMove(m.Volumes[0].Name, m.From, m.To)
	if err != nil {
		return err.Error()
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
	for _, u := range r.unitsOf(m) {
		if !slices.Contains(now.Units, u.Name) {
			return u.Name + " has left the users of the data"
		}
	}
	return ""
}

// awaitCopy ends the phase "copying". A copy may take any time while it makes progress.
func (r *rollouts) awaitCopy(m registry.Move, w *phaseWatch) registry.Move {
	if w.progress != m.Progress {
		w.progress, w.begin = m.Progress, r.now
	}
	switch reason := r.whyCancel(m); {
	case reason != "" || m.Message != "":
		return enter(m, registry.MoveRestoring, reason)
	case m.Done:
		return enter(m, registry.MoveStarting, "")
	case r.isPast(w.begin.Add(taskLimit)):
		return enter(m, registry.MoveRestoring, fmt.Sprintf("the copy has made no progress for %v", taskLimit))
	}
	return m
}

// startOnCopy is confirm for a starting move with volumes. The records change before the placements, and
// before the move can end.
func (r *rollouts) startOnCopy(ctx context.Context, m registry.Move, w *phaseWatch) (registry.Move, error) {
	if !w.switched {
		if err := r.reg.SwitchVolumes(ctx, m); err != nil {
			return m, err
		}
		w.switched = true
	}
	m, err := r.confirm(ctx, m, w)
	if m.Phase == registry.MoveFailed {
		m.Message += fmt.Sprintf("; the data stays there, because it may have changed. To copy it back: fleetctl volume move %s %s", m.Volumes[0].Name, r.layout.MachineName(m.From))
	}
	return m, err
}
