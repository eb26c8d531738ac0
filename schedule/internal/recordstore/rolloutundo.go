package recordstore

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Undo takes back the last rollout of a unit. A retry is safe.
//
// An application with releases goes back as a whole, see release.History.UndoTarget. Each other unit gets its previous
// file by a rollout. When the last instance works with that file, a template with the undone file gets it, too.
//
// Undo fails with an [*InvalidError] if there is no previous file, with ErrRolloutChanged if the unit has a later file
// than q.Hash, and with the errors of RollBack.
func (r *Registry) Undo(ctx context.Context, name string, q record.UndoRequest, author string, check ImageCheck) (result record.UndoResult, _ error) {
	u, err := r.Unit(ctx, name)
	if err != nil {
		return result, err
	}
	if hasFailedRollout(u) && q.With == nil {
		return result, invalid.Errorf("rollout of unit %s has failed, so the unit keeps its previous file", name)
	}
	result, err = r.planUndo(ctx, u, q.With)
	switch {
	case err != nil, result.IsRepeated:
		return result, err
	case q.Hash != "" && q.Hash != transition.NextFile(u).String():
		return result, fmt.Errorf("unit %s has got a later file: %w", name, ErrRolloutChanged)
	case q.DryRun:
		return result, nil
	case result.Rollback == nil:
		return result, r.rollOutPrevious(ctx, u)
	}
	result.Plan, err = r.RollBack(ctx, *result.Rollback, author, check)
	if errors.Is(err, record.ErrStaleRelease) { // the other half of a double click may have come first
		if again, _ := r.planUndo(ctx, u, q.With); again.IsRepeated {
			return again, nil
		}
	}
	return result, err
}

func hasFailedRollout(u record.Unit) bool {
	return u.Rollout != nil && u.Rollout.State == record.RolloutFailed
}

// planUndo chooses between a rollback and a rollout.
func (r *Registry) planUndo(ctx context.Context, u record.Unit, with []string) (result record.UndoResult, _ error) {
	alone := record.UndoResult{IsRepeated: release.IsUndone(u) && with == nil}
	hasReleases, err := r.HasReleases(ctx)
	if err != nil || !hasReleases || u.Application == "" {
		return alone, err
	}
	d, err := r.newDraft(ctx, u.Application)
	if err != nil {
		return result, err
	}
	contents, err := r.contents(ctx, d.Entries[:max(0, len(d.Entries)-1)])
	if err != nil {
		return result, err
	}
	contents[d.Present().Number] = d.content // the store may lack this one
	isOther := func(o record.Unit) bool { return o.Name != u.Name && !slices.Contains(with, o.Name) }
	units := slices.DeleteFunc(release.MembersOf(d.cluster, u.Application), isOther)
	to, isRepeated := d.UndoTarget(units, contents)
	switch {
	case isRepeated:
		return record.UndoResult{IsRepeated: true}, nil
	case to == 0:
		return alone, nil
	}
	result.Rollback = &record.Rollback{Application: u.Application, Seen: d.Present().Number, To: to}
	return result, nil
}

// rollOutPrevious requests the rollout for a unit that goes back alone.
func (r *Registry) rollOutPrevious(ctx context.Context, u record.Unit) (err error) {
	last := u.Rollout
	if last == nil && unit.Name(u.Name).Instance() != "" {
		last, err = r.rolloutBefore(ctx, u)
	}
	switch {
	case err != nil:
		return err
	case last == nil || last.Old == last.New || hasFailedRollout(u):
		return invalid.Errorf("unit %s has no previous file", u.Name)
	}
	f, err := r.File(ctx, last.Old)
	if err != nil {
		return about("unit "+u.Name, err)
	}
	previous, _ := u.WithFile(f) // see addFiles
	if err := r.admitWayBack(ctx, u.Application, []record.Unit{previous}, nil); err != nil {
		return err
	}
	return r.rollOutAfter(ctx, u.Name, f, true, last.New)
}

// rolloutBefore returns a rollout that gave another instance the file of u before u was created, or nil. So an
// instance that was added after a rollout has the previous file of the others, as long as one of these is not undone.
func (r *Registry) rolloutBefore(ctx context.Context, u record.Unit) (*record.Rollout, error) {
	all, err := r.Units(ctx)
	for _, other := range all {
		past := other.Rollout
		if past == nil || !layout.AreSiblings(other.Name, u.Name) || release.IsUndone(other) {
			continue
		}
		if past.State == record.RolloutComplete && past.New == u.Hash && past.Stored.Index < u.Created {
			return past, nil
		}
	}
	return nil, err
}
