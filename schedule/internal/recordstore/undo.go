package recordstore

import (
	"context"
	"errors"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// switchWithUnits is switchGroup for an undo. The engine has swapped the files of the units that exist. A unit that
// the update has destroyed comes back, and must not start before the switch.
func (r *Registry) switchWithUnits(ctx context.Context, l *layout.Layout, m record.Move) (err error) {
	if _, err := r.CurrentMove(ctx, m); err != nil {
		return err
	}
	var missing []string
	for _, v := range m.Group.Undo.Units {
		if u := l.Members[v.Unit]; u != nil {
			if u.Rollout != nil && u.Rollout.New.String() == v.Hash {
				err = errors.Join(err, r.takeBackTemplate(ctx, *u.Rollout))
			}
		} else if v.Hash != "" {
			missing = append(missing, v.Unit)
		}
	}
	if err != nil {
		return err
	}
	if missing == nil {
		return r.switchGroup(ctx, l, m)
	}
	batch := slices.Concat(m.Units, missing)
	if err := r.BeginBatch(ctx, batch); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.EndBatch(context.WithoutCancel(ctx), batch)) }()
	if err := r.switchGroup(ctx, l, m); err != nil {
		return err
	}
	for _, v := range m.Group.Undo.Units {
		if !slices.Contains(missing, v.Unit) {
			continue
		}
		if record.ApplicationOf(v.Unit, l.OwnApplication) == v.Application {
			v.Application = "" // the instance inherits it
		}
		err = errors.Join(err, r.recreate(ctx, v))
	}
	if err != nil {
		return err
	}
	units, err := r.Units(ctx)
	if err != nil {
		return err
	}
	return r.settleRuns(ctx, units, m, func(u record.Unit) bool { return slices.Contains(missing, u.Name) })
}

func (r *Registry) recreate(ctx context.Context, v record.UnitVersion) error {
	h, err := unit.ParseHash(v.Hash)
	if err != nil {
		return err
	}
	f, err := r.File(ctx, h)
	if err != nil {
		return about("unit "+v.Unit, err)
	}
	if err := r.CreateUnit(ctx, v.Unit, f, v.State); err != nil || v.Application == "" {
		return err
	}
	return r.SetApplication(ctx, v.Unit, string(v.Application))
}

// versionsOf returns the files that an undo may need.
func versionsOf(g record.VolumeGroup) []record.UnitVersion {
	all := slices.Clone(g.Version)
	for _, k := range g.Kept {
		if u := k.AsUpdate(); u != nil {
			all = append(all, u.Before...)
		}
	}
	return all
}
