package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/layout/procedure"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// fetchLimit is the time for the images of one unit.
const fetchLimit = 15 * time.Minute

// chores runs slow work beside the reconciler. A chore runs once, and ends when an iteration no longer
// asks for it.
type chores struct {
	changed chan struct{}
	running sync.WaitGroup
	byKey   map[any]*chore // owned by the reconciler
}

type chore struct {
	cancel context.CancelFunc
	wanted bool
	done   atomic.Bool
	err    error // set before done
}

// result starts a chore unless it exists, and returns its result if it has ended. The key must be comparable.
func (cs *chores) result(ctx context.Context, key any, work func(context.Context) error) (done bool, err error) {
	c := cs.byKey[key]
	if c == nil {
		c = &chore{}
		ctx, c.cancel = context.WithCancel(ctx)
		cs.byKey[key] = c
		cs.running.Go(func() {
			c.err = work(ctx)
			c.done.Store(true)
			wait.Notify(cs.changed)
		})
	}
	if c.wanted = true; !c.done.Load() {
		return false, nil
	}
	return true, c.err
}

// sweep ends the chores that no call of result has asked for since the last sweep.
func (cs *chores) sweep() {
	for key, c := range cs.byKey {
		if !c.wanted {
			c.cancel()
			delete(cs.byKey, key)
		}
		c.wanted = false
	}
}

// serveMoves does the tasks that moves have for this machine, see procedure.Actor.
func (r *reconciler) serveMoves(ctx context.Context, actual map[string]unit.State) {
	for _, m := range r.moves {
		if r.hasLeftCopies(m) {
			_, _ = r.chores.result(ctx, fmt.Sprint("left ", m.Batch, m.Phase), func(ctx context.Context) error { return r.data.markLeft(ctx, m) })
		}
		if procedure.Actor(m) != r.machine.ID || m.Done {
			continue
		}
		isHere := func(name string) bool {
			u, isDesired := r.desired[name]
			isLoaded := actual[name].Name != "" || actual[twin.StandIn(name)].Name != ""
			return isLoaded || isDesired && !u.paused || r.jobs.hasUnrecordedRun(name)
		}
		if procedure.StepOf(m).Task.Stops() && slices.ContainsFunc(m.Units, isHere) {
			continue
		}
		_, _ = r.chores.result(ctx, fmt.Sprint(procedure.MoveKey(m), m.Batch, m.Phase, m.To), func(ctx context.Context) error { return r.finishTask(ctx, m) })
	}
}

// finishTask is a chore.
func (r *reconciler) finishTask(ctx context.Context, m record.Move) error {
	task := procedure.StepOf(m).Task
	if task.IsAboutData() && m.Message == "" {
		m = r.copyVolumes(ctx, m)
	} else if task == procedure.StopSource {
		if err := r.data.checkSource(ctx, m); err != nil {
			m.Message = err.Error()
		}
	}
	if m.Phase == record.MovePreparing && m.Message == "" {
		err := r.prepareUnits(ctx, m)
		if err != nil && !r.rescuesData(ctx, m) {
			m.Message = err.Error()
		}
	}
	return persist(ctx, func() error {
		now, err := r.registry.CurrentMove(ctx, m) // reports of progress change the record
		if err != nil {
			return err
		}
		now.Done = true
		now.Message = m.Message
		now.Progress = m.Progress
		return r.registry.SetMove(ctx, now)
	})
}

// prepareUnits fetches what the units of a move need, up to the first unit that lacks something.
func (r *reconciler) prepareUnits(ctx context.Context, m record.Move) error {
	for i, name := range m.Units {
		err := r.fetch(ctx, m.Volumes, func() (record.Unit, error) {
			u, err := r.registry.Unit(ctx, name)
			if err == nil && u.DesiredState == record.Inactive { // it will not start
				err = recordstore.ErrUnitNotFound
			}
			if err == nil && i == 0 && m.Cause == record.MoveRollout && u.RollingOut() {
				return withFile(ctx, r.registry, u, u.Rollout.New)
			}
			return u, err
		})
		if err != nil && !errors.Is(err, recordstore.ErrUnitNotFound) {
			return fmt.Errorf("%s cannot be prepared: %w", name, err)
		}
	}
	return nil
}

// rescuesData reports whether a user has asked to go on without a machine that is down. The data then comes back even
// if a unit cannot start: the units are down already, and a rollout that mends them needs the data for its trial.
func (r *reconciler) rescuesData(ctx context.Context, m record.Move) bool {
	if !m.IsRecovery() || m.Group.Automatic {
		return false
	}
	var machines []record.Machine
	err := persist(ctx, func() (err error) {
		machines, err = r.registry.Machines(ctx)
		return err
	})
	return err == nil && !slices.ContainsFunc(machines, func(up record.Machine) bool { return up.ID == m.From })
}

// isSteady returns Run.Steady.
func (r *reconciler) isSteady(u desiredUnit, rec unitReport) bool {
	h := r.history(u.Name)
	if u.Move == nil && !u.RollingOut() || !rec.state.IsActive() || rec.run.Unchecked || rec.health != "" && rec.health != record.Healthy {
		h.steadyAt = time.Time{}
		return false
	}
	if h.steadyAt.IsZero() || !h.steadyRun.Equal(rec.state.Since) {
		h.steadyRun, h.steadyAt = rec.state.Since, time.Now().Add(trial.Grace(u.Unit))
	}
	return r.isPast(h.steadyAt)
}

// fetchNext fetches what the next file of a unit needs, and adds the result to its Run. The engine waits
// for it before it replaces the file.
func (r *reconciler) fetchNext(ctx context.Context, u desiredUnit, run *stored.Run) {
	if !u.RollingOut() || u.Rollout.State != record.RolloutPending || u.Rollout.Stored.ID == "" {
		return
	}
	done, err := r.chores.result(ctx, u.Name+u.Rollout.Stored.ID, func(ctx context.Context) error {
		var next record.Unit
		err := r.fetch(ctx, nil, func() (_ record.Unit, err error) {
			next, err = withFile(ctx, r.registry, u.Unit, u.Rollout.New)
			return next, err
		})
		if err == nil {
			err = r.checkNextPool(ctx, next)
		}
		rules := func(o unit.Options) string { return fmt.Sprint(o.MachineID, o.MachineMetadata, o.MachineOf, o.Require) }
		if lack, ok := errors.AsType[*unit.LackError](err); ok && lack.Path && rules(next.Options) != rules(u.Options) {
			return nil // the path may be on the next machine
		}
		if err == nil && u.Options.Routes != nil && !r.hasMemoryForBoth(ctx, u.Name) {
			return errNoMemoryForBoth
		}
		return err
	})
	if done {
		run.Fetched = u.Rollout.Stored.ID
		run.LacksMemory = errors.Is(err, errNoMemoryForBoth)
	}
	if err != nil && !run.LacksMemory {
		run.FetchError = err.Error()
	}
}

var errNoMemoryForBoth = errors.New("the machine cannot hold the unit twice")

// hasMemoryForBoth reports whether the free memory would hold a running unit once more. An unknown size is no obstacle.
func (r *reconciler) hasMemoryForBoth(ctx context.Context, name string) bool {
	meter, canMeasure := r.runner.(unit.Meter)
	if !canMeasure || r.host.FreeMemory == nil {
		return true
	}
	used, errUsed := meter.Usage(ctx)
	free, errFree := r.host.FreeMemory()
	return errUsed != nil || errFree != nil || used[name].Memory < free
}

// withFile returns a unit with another file of the registry.
func withFile(ctx context.Context, reg *recordstore.Registry, u record.Unit, h unit.Hash) (record.Unit, error) {
	f, err := reg.File(ctx, h)
	if err != nil {
		return u, err
	}
	return u.WithFile(f)
}

// fetch reads a unit, checks its secrets and paths, and pulls its images. It changes no loaded unit. The
// volumes are about to arrive.
func (r *reconciler) fetch(ctx context.Context, volumes []unit.Volume, read func() (record.Unit, error)) error {
	ctx, cancel := context.WithTimeout(ctx, fetchLimit)
	defer cancel()
	var u record.Unit
	var secrets secretFacts
	err := persist(ctx, func() (err error) {
		if u, err = read(); err == nil {
			secrets, err = r.secrets.read(ctx, u)
		}
		return err
	})
	if secrets.missing != nil {
		return secrets.missing
	}
	var f found
	if r.supplies.supplier != nil && err == nil {
		o := unit.SupplyOptions{Retry: true, Distrust: r.supplies.began}
		for _, v := range volumes {
			o.Coming = append(o.Coming, v.Name)
		}
		err = persist(ctx, func() (err error) { f, err = r.supplies.look(ctx, u, o); return err })
		if f.lack != nil && !f.lack.Doubtful {
			return f.lack
		}
	}
	// Fetch knows whether the units on this machine can still bring a missing image.
	if r.containers != nil && err == nil && (r.supplies.supplier == nil || f.lack != nil && !f.lack.Path) {
		err = r.containers.Fetch(ctx, unit.Unit{Name: u.Name, File: u.File})
	}
	if e, ok := errors.AsType[*unit.RunError](err); ok {
		return e.Err
	}
	return err
}

// persist repeats a request until the registry answers it, or ctx ends.
func persist(ctx context.Context, request func() error) (err error) {
	_ = wait.Until(ctx, func() error {
		if err = ctx.Err(); err == nil {
			err = request()
		}
		if errors.Is(err, recordstore.ErrUnitNotFound) || errors.Is(err, recordstore.ErrMoveChanged) {
			return nil
		}
		return err
	})
	return err
}

// checkPlacement keeps a unit from starting again on the machine that it has left. The end of a move and
// the new placement reach the agent in any order.
func checkPlacement(c *candidate) decision {
	if c.hasLeft {
		return waitQuietly("the unit has moved away")
	}
	return decision{}
}

// hasLeft reports whether a unit has had a move, and the store now places it on another machine.
func (r *reconciler) hasLeft(ctx context.Context, u desiredUnit) (bool, error) {
	if len(u.Moved) == 0 || u.Global() || u.Moved[0].Site() == r.machine.ID {
		return false, nil
	}
	now, err := r.registry.Unit(ctx, u.Name)
	if err != nil {
		return false, err
	}
	return !now.RunsOn(r.machine.ID), nil
}
