package recordstore

import (
	"context"
	"errors"

	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
)

// This file has the writes with which the engine carries out a release. Each of them is safe to repeat.

// TakeStep gives a unit the file and the desired state of next, or starts it again. isUndo says that the unit has had
// this file before.
func (r *Registry) TakeStep(ctx context.Context, s release.Step, next record.Unit, isUndo bool) error {
	if s.IsDown {
		return ignoreMissingUnit(r.RequestStart(ctx, s.Unit))
	}
	old, err := r.Unit(ctx, s.Unit)
	switch {
	case errors.Is(err, ErrUnitNotFound):
		err = r.CreateUnit(ctx, s.Unit, next.File, next.DesiredState)
	case errors.Is(err, errCorrupt):
		err = r.replaceUnit(ctx, s.Unit, next.File, next.DesiredState, isUndo)
	case err != nil:
	case release.CanRollOut(old, next.DesiredState, next.File) && (old.RollingOut() || old.Hash != next.Hash):
		err = r.rollOut(ctx, s.Unit, next.File, isUndo)
	case old.Hash != next.Hash || old.RollingOut():
		err = r.replaceUnit(ctx, s.Unit, next.File, next.DesiredState, isUndo)
	case old.DesiredState != next.DesiredState:
		err = r.SetDesiredState(ctx, s.Unit, next.DesiredState)
	}
	if err != nil || old.OwnApplication == next.OwnApplication || next.OwnApplication == "" {
		return err
	}
	return r.SetApplication(ctx, s.Unit, string(next.OwnApplication))
}

func ignoreMissingUnit(err error) error {
	if errors.Is(err, ErrUnitNotFound) {
		return nil
	}
	return err
}

// WriteSecrets gives the secrets in the work of a release their values from its content.
func (r *Registry) WriteSecrets(ctx context.Context, e release.Entry, c release.Content, cluster []record.Unit) error {
	for _, name := range e.Work.Secrets {
		if c.Secrets[name] == "" { // it is from an overtaken release
			continue
		}
		value, err := r.keptSecret(ctx, name, c.Secrets[name])
		if err == nil {
			err = r.replaceSecret(ctx, name, value, cluster)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// CompleteRelease ends the present release of a history with success, and records the images of its units.
func (r *Registry) CompleteRelease(ctx context.Context, h release.History, c release.Content, units []record.Unit) error {
	c, err := r.withImages(ctx, c, units)
	if err == nil {
		err = r.keepContent(ctx, c)
	}
	if err != nil {
		return err
	}
	e := h.Present()
	e.State = record.ReleaseSucceeded
	e.Content = c.ID()
	return r.SetHistory(ctx, h.WithPresent(e))
}
