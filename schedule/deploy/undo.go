package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/record"
)

// ErrUndone means that the last change of a unit has gone back already, so that an undo changes nothing.
var ErrUndone = errors.New("the last change has gone back already")

// UndoRollouts is [NewUndo] and [Undo.Begin]. It fails with record.ErrDowngrade if a service would get an older image
// on its present data. A retry is safe.
func UndoRollouts(ctx context.Context, c *api.Client, names []string) (begun []string, skipped []error, _ error) {
	u, err := NewUndo(ctx, c, names)
	if err != nil {
		return nil, nil, err
	}
	return u.Begin(ctx, c)
}

// Undo takes back the last rollouts of some units.
type Undo struct {
	// Plans has a rollback for each application, as from [NewRollbackPlan]. It leads to the release from before the last
	// change of one of the units, so it may change other units, too.
	Plans []*Plan

	single   []string // the units that go back alone
	rollouts map[string]api.Rollout
	skipped  []error
}

// NewUndo plans the undo for the named units. A unit gets its previous file alone if it has no application,
// or if its rollout is older than the releases.
func NewUndo(ctx context.Context, c *api.Client, names []string) (*Undo, error) {
	status, errStatus := c.Status(ctx)
	rollouts, errRollouts := c.Rollouts(ctx)
	units, errUnits := c.Units(ctx)
	if err := cmp.Or(errStatus, errRollouts, errUnits); err != nil {
		return nil, fmt.Errorf("list rollouts: %w", err)
	}
	u := &Undo{rollouts: map[string]api.Rollout{}}
	for _, r := range rollouts {
		u.rollouts[r.Unit] = r
	}
	applicationOf := map[string]record.ApplicationName{}
	if status.Level >= level.Base { // fleet 1.0 has no releases
		for _, stored := range units {
			applicationOf[stored.Name] = stored.Application
		}
	}
	byApplication := map[record.ApplicationName][]string{}
	for _, name := range distinct.Append([]string{}, names...) {
		byApplication[applicationOf[name]] = append(byApplication[applicationOf[name]], name)
	}
	for _, application := range slices.Sorted(maps.Keys(byApplication)) {
		names := byApplication[application]
		if application == "" || !slices.ContainsFunc(names, u.hasNotFailed) {
			u.single = append(u.single, names...)
		} else if err := u.plan(ctx, c, names); err != nil {
			return nil, fmt.Errorf("rollout of unit %s: %w", names[0], err)
		}
	}
	return u, nil
}

func (u *Undo) hasNotFailed(name string) bool { return u.rollouts[name].State != record.RolloutFailed }

// plan adds the units of one application.
func (u *Undo) plan(ctx context.Context, c *api.Client, names []string) error {
	planned, err := c.Undo(ctx, names[0], record.UndoRequest{With: names, DryRun: true})
	switch {
	case err != nil:
		return err
	case planned.IsRepeated:
		for _, name := range names {
			u.skipped = append(u.skipped, u.whySkipped(name))
		}
		return nil
	case planned.Rollback == nil:
		u.single = append(u.single, names...)
		return nil
	}
	p, err := newRollbackPlan(ctx, c, *planned.Rollback)
	if err != nil {
		return err
	}
	if p.Rollback.request.Seen != planned.Rollback.Seen {
		return record.ErrStaleRelease
	}
	u.Plans = append(u.Plans, p)
	return nil
}

// whySkipped is for a unit that has its previous file.
func (u *Undo) whySkipped(name string) error {
	if u.hasNotFailed(name) {
		return fmt.Errorf("unit %s: %w", name, ErrUndone)
	}
	return &RolloutError{u.rollouts[name]}
}

// Begin commits the Plans, and requests the other rollouts. It returns all units that change, for [WaitForRollouts].
// For more progress, call [Plan.Apply] on each plan instead, and remove the plan before Begin.
//
// It skips a unit whose last rollout has failed, with a [*RolloutError], a unit that has gone back already, with
// [ErrUndone], and a unit without a previous file, with an [*api.Error]. It changes nothing if a plan has Downgrades
// that are not accepted.
func (u *Undo) Begin(ctx context.Context, c *api.Client) (begun []string, skipped []error, _ error) {
	skipped = slices.Clone(u.skipped)
	for _, p := range u.Plans {
		if r := p.Rollback; r.Downgrades != nil && !r.AcceptDowngrades {
			return nil, skipped, fmt.Errorf("%w: %s", record.ErrDowngrade, strings.Join(r.Downgrades, ", "))
		}
	}
	for _, p := range u.Plans {
		changed, err := p.Rollback.begin(ctx, c)
		begun = append(begun, changed...)
		if err != nil {
			return begun, skipped, err
		}
	}
	hasRollout := func(name string) bool { return u.rollouts[name].Unit != "" }
	// New instances come first, because they take the previous file from the rollouts of the others.
	first := slices.DeleteFunc(slices.Clone(u.single), hasRollout)
	for _, name := range distinct.Append(first, u.single...) {
		if !u.hasNotFailed(name) {
			skipped = append(skipped, u.whySkipped(name))
			continue
		}
		result, err := c.Undo(ctx, name, record.UndoRequest{Hash: u.rollouts[name].Hash})
		refusal, ok := errors.AsType[*api.Error](err)
		switch {
		case ok && refusal.Code == http.StatusBadRequest && !hasRollout(name):
			skipped = append(skipped, refusal)
		case err != nil:
			return begun, skipped, fmt.Errorf("rollout of unit %s: %w", name, err)
		case result.IsRepeated:
			skipped = append(skipped, u.whySkipped(name))
		default:
			begun = append(begun, name)
		}
	}
	return begun, skipped, nil
}

// begin commits a rollback, and waits until the engine has requested its rollouts. It returns the units that get
// another file or state.
func (r *Rollback) begin(ctx context.Context, c *api.Client) (changed []string, _ error) {
	q := r.request
	q.Downgrade = r.AcceptDowngrades
	done, err := c.RollBack(ctx, q)
	if err != nil {
		return nil, commitError(q.Application, err)
	}
	for _, s := range done.Steps {
		if s.Verb != record.Restart {
			changed = append(changed, s.Unit)
		}
	}
	return changed, c.WaitForStatus(ctx, maxOutage, func(s api.Status) bool {
		present := s.Releases[q.Application]
		return present.Number != done.Release.Number || present.HasReached(record.ReleaseRolling)
	})
}
