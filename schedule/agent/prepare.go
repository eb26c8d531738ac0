package agent

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// recordWait is how long a unit waits until the engine records its volumes, or moves it away.
const recordWait = 3 * time.Second

var errUnrecorded = errors.New("waiting for the record of its volumes")

// prepare provides what a unit needs from the registry before it is loaded or started:
//
//  1. supplies.use and consult make all checks that can keep the unit off this machine, before anything
//     changes here.
//  2. The secrets and the Runner get ready.
//  3. A job gets its stamp or its permit. This comes last, because a permit claims the only run.
func (r *reconciler) prepare(ctx context.Context, op operation, u desiredUnit) error {
	var values map[string][]byte
	images, err := r.supplies.use(op, u, r.assignment[u.Name], r.runner)
	if err == nil {
		values, err = r.consult(ctx, op, u)
	}
	if err == nil {
		err = r.secrets.write(u, values)
	}
	if preparer, ok := r.runner.(unit.Preparer); ok && err == nil {
		err = preparer.Prepare(ctx, unit.Unit{Name: u.Name, File: u.File}, values)
	}
	if err == nil {
		err = errors.Join(r.jobs.restoreStamp(u), r.jobs.prepareOnce(ctx, op, u))
	}
	if r.history(u.Name).prepared = err == nil; err == nil {
		r.remember(u, values, images)
	}
	return err
}

// consult checks that a unit may run on this machine, and returns its secrets.
func (r *reconciler) consult(ctx context.Context, op operation, u desiredUnit) (map[string][]byte, error) {
	if r.alone {
		return r.assignment[u.Name].Secrets, nil
	}
	if op == load {
		if err := r.checkPlacement(ctx, u); err != nil {
			return nil, err
		}
	}
	if op == load || !r.history(u.Name).prepared {
		if err := r.checkVolumes(ctx, u, op != load); err != nil {
			return nil, err
		}
	}
	values, err := r.secrets.read(ctx, op, u.Unit)
	if err == nil && op == load {
		err = r.checkPool(ctx, u)
	}
	return values, err
}

// checkVolumes keeps a unit from starting away from its data. A new file reaches the agent and the
// engine at the same time, so the placement alone proves nothing.
//
// The agent writes the records itself for a global unit, for a unit that is loaded already, and if the
// engine is of a version that does not write them.
func (r *reconciler) checkVolumes(ctx context.Context, u desiredUnit, isLoaded bool) error {
	if len(u.Profile.Volumes) == 0 {
		return nil
	}
	if err := r.checkUnlocked(ctx, u); err != nil {
		return err
	}
	volumes, err := r.registry.Volumes(ctx)
	if err != nil {
		return err
	}
	h := r.history(u.Name)
	layout := registry.NewLayout([]registry.Unit{u.Unit}, []registry.Machine{r.machine}, volumes)
	home := layout.Home(u.Name)
	isAway := home.Reason != "" && home.Machine != r.machine.ID
	isMissing := slices.ContainsFunc(u.Profile.Volumes, func(v unit.Volume) bool {
		return !v.ReadOnly && !slices.ContainsFunc(volumes, func(c registry.Volume) bool {
			return c.Name == v.Name && c.Machine == r.machine.ID && c.UsedBy(u.Name) && !c.Forgotten
		})
	})
	if !isLoaded && !u.Global() && (isAway || isMissing) {
		if h.unrecorded = cmp.Or(h.unrecorded, time.Now()); time.Since(h.unrecorded) < recordWait {
			return errUnrecorded
		}
		if layout, err = r.registry.Layout(ctx); err != nil { // the rules of other units may allow a second copy
			return err
		}
		if id := layout.Schedulable(u.Name).MachineID; isAway && !strings.HasPrefix(r.machine.ID, id) {
			return &unit.RunError{Op: "load", Unit: u.Name, Err: errors.New(home.Reason)}
		}
		if now, err := r.registry.Unit(ctx, u.Name); err != nil || now.Hash != u.stored || now.Machine != r.machine.ID {
			return cmp.Or(err, errUnrecorded)
		}
	}
	h.unrecorded = time.Time{}
	return r.registry.RecordVolumes(ctx, layout, u.Name, r.machine.ID)
}
