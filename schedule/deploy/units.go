package deploy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file sends the changes that are no release: those of units without an application, a mere start, and all changes
// for fleet 1.0.

// applyUnits sends the changes in the stages of a release, and waits for the units and their sites.
func (p *Plan) applyUnits(ctx context.Context, c *api.Client, o WaitOptions) error {
	if err := p.storeSecrets(ctx, c, o); err != nil {
		return err
	}
	if err := p.recordApplications(ctx, c); err != nil {
		return err
	}
	t := p.newTracker(o)
	var err error
	var undone []Change
	for _, stage := range []record.ReleaseState{record.ReleaseClearing, record.ReleaseSending, record.ReleaseStarting, record.ReleasePruning} {
		changes := slices.DeleteFunc(slices.Clone(p.Changes), func(c Change) bool { return c.step.Stage() != stage })
		if err != nil {
			undone = append(undone, changes...)
			continue
		}
		err = p.sendAll(ctx, c, changes, o, t)
		switch {
		case err != nil:
		case stage == record.ReleaseStarting:
			err = wait(ctx, c, p.goals(o, false), o, t.look)
		case stage == record.ReleasePruning && len(changes) > 0: // a unit may have required a pruned one
			err = p.confirm(ctx, c, o, t.look)
		}
	}
	if err == nil {
		err = p.awaitSites(ctx, c, o, t.look)
	}
	if err = t.finish(ctx, c, p, o, err); err == nil {
		return nil
	}
	p.warnAboutKeptSecrets(o)
	if undone != nil {
		return errors.Join(err, fmt.Errorf("not done because of the error: %v", undone))
	}
	return err
}

// sendAll sends some changes together, waits for their rollouts, and then destroys.
func (p *Plan) sendAll(ctx context.Context, c *api.Client, changes []Change, o WaitOptions, t *tracker) error {
	doomed := slices.DeleteFunc(slices.Clone(changes), func(c Change) bool { return c.Verb != record.Destroy })
	changes = changes[:len(changes)-len(doomed)]
	var names, replaced []string
	for _, change := range changes {
		names = append(names, change.Unit)
		if change.Verb == record.Replace {
			replaced = append(replaced, change.Unit)
		}
	}
	err := c.Together(ctx, names, func() error {
		for _, change := range changes {
			o.report(Event{Change: &change})
			t.changes[change.Unit] = change
			if err := p.send(ctx, c, change); err != nil {
				return fmt.Errorf("%s: %w", change, err)
			}
		}
		return nil
	})
	if err == nil {
		err = waitForRollouts(ctx, c, replaced, slices.Sorted(maps.Keys(p.units)), o, t.look)
	}
	if err != nil || len(doomed) == 0 {
		return err
	}
	return p.prune(ctx, c, doomed, o)
}

// send stores one change. A template keeps its number of instances.
func (p *Plan) send(ctx context.Context, c *api.Client, change Change) error {
	u := p.units[change.Unit]
	if change.step.IsDown {
		return c.RequestStart(ctx, u.Name)
	}
	if unit.Name(u.Name).IsTemplate() {
		_, instances, err := readTemplate(ctx, c, u.Name)
		if err != nil && !errors.Is(err, recordstore.ErrUnitNotFound) {
			return err
		}
		u.File = withScale(u.File, instances)
	}
	next := api.NewUnit(u.Name, u.File, u.DesiredState)
	next.OwnApplication = p.applications[u.Name]
	return c.PutUnit(ctx, next)
}

// destroy destroys the units of some changes, and waits until they have stopped.
func destroy(ctx context.Context, c *api.Client, changes []Change, o WaitOptions) error {
	var names []string
	for _, change := range changes {
		o.report(Event{Change: &change})
		if err := c.DestroyUnit(ctx, change.Unit); err != nil && !errors.Is(err, recordstore.ErrUnitNotFound) {
			return fmt.Errorf("%s: %w", change, err)
		}
		names = append(names, change.Unit)
	}
	return awaitRemoval(ctx, c, names, o)
}

// awaitRemoval waits until no machine reports a state of the named units.
func awaitRemoval(ctx context.Context, c *api.Client, names []string, o WaitOptions) error {
	// systemd kills a unit after 90 s by default.
	ctx, cancel := context.WithTimeoutCause(ctx, max(o.Timeout, 2*time.Minute), fmt.Errorf("timed out waiting for %s to stop", strings.Join(names, ", ")))
	defer cancel()
	return c.WaitForStatus(ctx, maxOutage, func(s api.Status) bool {
		return !slices.ContainsFunc(names, func(name string) bool { return s.States[name] != nil })
	})
}
