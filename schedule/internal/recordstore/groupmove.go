package recordstore

import (
	"context"
	"crypto/rand"
	"maps"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// RequestRecovery asks the engine for a move, and returns it. Without Failover=, the caller must know that a
// lost source is off. An [*InvalidError] tells why the move is not possible.
func (r *Registry) RequestRecovery(ctx context.Context, q record.Recovery) (record.Move, error) {
	return r.RequestRecoveryAs(ctx, q, rand.Text())
}

// RequestRecoveryAs is RequestRecovery with a given Move.Batch, so that the caller can find the move again.
func (r *Registry) RequestRecoveryAs(ctx context.Context, q record.Recovery, batch string) (record.Move, error) {
	c, err := r.snapshot(ctx)
	if err != nil {
		return record.Move{}, err
	}
	l := c.Layout()
	m, err := l.PlanRecovery(q)
	if err != nil {
		return m, err
	}
	for _, o := range c.Moves() {
		sharesVolume := slices.ContainsFunc(m.Volumes, func(v unit.Volume) bool { return o.Carries(v.Name) })
		hasSameData := o.Group.ID == m.Group.ID
		if m.Group.ID == "" || o.Group.ID == "" {
			hasSameData = sharesVolume
		}
		if !o.Finished() && hasSameData {
			return m, l.BusyWith(o)
		}
	}
	if q.DryRun {
		volumes := slices.Concat(slices.Collect(maps.Values(l.VolumesByName))...)
		m.Risks = record.RecoveryRisks(m, l.Groups, volumes, l.IsUp)
		m.Risks = status.RelevantRisks(l.Repository, m.Risks)
		return m, nil
	}
	if q.Undo {
		if m.Group.Undo.End, err = r.endOf(ctx, c.Histories(), l.Groups.WithID(m.Group.ID), q); err != nil {
			return m, err
		}
	}
	m.Batch = batch
	return m, r.AddMove(ctx, m)
}

// switchGroup begins the epoch of a starting move.
func (r *Registry) switchGroup(ctx context.Context, l *layout.Layout, m record.Move) error {
	return r.UpdateVolumeGroup(ctx, m.Group.ID, func(g *record.VolumeGroup) error {
		if _, err := r.CurrentMove(ctx, m); err != nil || g.Epoch == m.Group.Epoch {
			return err
		}
		transition.Switched(g, m, l.Machines[m.To].Endpoint, r.Now())
		return nil
	})
}
