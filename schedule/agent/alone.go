package agent

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/parts/agentparts"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// RunAlone runs the bound units of Config.Host.StateFile, see [recordstore.AssignedUnit], if the store does not
// answer after agentparts.AloneAfter. It leaves all other units as they are, and returns when ctx ends.
//
// Run does this by itself. Call RunAlone only while you delay Run, and let it return first.
func (a plumbing) RunAlone(ctx context.Context) {
	for hasStore := true; hasStore; {
		if wait.Sleep(ctx, agentparts.AloneAfter) != nil {
			return
		}
		if len(a.saved.units()) > 0 {
			_, err := a.cfg.records().Machines(ctx)
			hasStore = err == nil || ctx.Err() != nil
		}
	}
	a.cfg.Logger.Warn("no quorum, running the units that are bound to this machine")
	defer a.waiting.Store(nil)
	a.runReconciler(ctx, a.cfg.Machine, nil, nil)
}

// WaitingAlone names the units that RunAlone does not start, because their data is not as recorded. No state in
// the store tells that.
func (a plumbing) WaitingAlone() []record.Finding {
	if all := a.waiting.Load(); all != nil {
		return *all
	}
	return nil
}

// startAlone calls RunAlone in the background. The result ends it, and can be called again.
func (a *Agent) startAlone(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { friend.Of(a).RunAlone(ctx) })
	return func() { cancel(); running.Wait() }
}

// ActiveUnits returns the launched units of Config.Host.StateFile that are active. It needs no store.
func (a plumbing) ActiveUnits(ctx context.Context) (active []record.Unit, err error) {
	states, err := a.cfg.Runner.States(ctx)
	saved := a.saved.units()
	for _, s := range states {
		if u := saved[s.Name].Unit; s.IsActive() && u.DesiredState == record.Launched {
			active = append(active, u)
		}
	}
	return active, err
}

// stateFile is Config.Host.StateFile. It is safe for concurrent use.
type stateFile struct {
	registry *recordstore.Registry
	path     string

	mu         sync.Mutex
	data       []byte                 // as on the disk
	assignment recordstore.Assignment // of data
}

func (f *stateFile) read() (err error) {
	if f.data, err = os.ReadFile(f.path); len(f.data) > 0 {
		f.assignment, err = f.registry.DecodeAssignment(f.data)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// units returns a copy of the content.
func (f *stateFile) units() recordstore.Assignment {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Collect(maps.All(f.assignment))
}

// write replaces the file if its content changes.
func (f *stateFile) write(a recordstore.Assignment) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	data, err := f.registry.EncodeAssignment(a, f.data)
	if err == nil && !bytes.Equal(data, f.data) {
		err = atomicfile.Write(f.path, bytes.NewReader(data), atomicfile.Options{Mode: 0o600, Sync: true})
	}
	if err == nil {
		f.data, f.assignment = data, maps.Clone(a)
	}
	return err
}

// clear empties the file. This also works on a full disk.
func (f *stateFile) clear() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.data, f.assignment = nil, nil
	file, err := os.OpenFile(f.path, os.O_WRONLY|os.O_TRUNC, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return errors.Join(file.Sync(), file.Close())
}

// save updates the state file. It reports false if the file may still have a unit that is leaving.
func (r *reconciler) save() bool {
	if r.alone || !r.unsaved || r.saved.path == "" {
		return true
	}
	for name, e := range r.assignment {
		if u := r.desired[name]; u.stored != e.Unit.Hash || u.paused && u.Move.Cause != record.MoveRestart {
			delete(r.assignment, name)
		} else {
			if c := r.data.byUnit[name]; c != nil {
				e.Epochs = c.last.epochs
			}
			e.Unit = forStateFile(u, r.machine.ID)
			r.assignment[name] = e
		}
	}
	r.assignment.Bind(r.machine)
	for name, e := range r.assignment { // another machine may have taken over
		e.Bound = e.Bound && r.pooling.wishes[name].Copies < 2 && !twin.IsStandIn(name)
		r.assignment[name] = e
	}
	err := r.saved.write(r.assignment)
	if r.unsaved = err != nil; err == nil {
		return true
	}
	r.log.Warn("failed to save the units for a boot without a quorum", "err", err)
	r.isPast(time.Now().Add(time.Minute))
	return r.saved.clear() == nil
}

// remember adds a prepared unit to the next state file.
func (r *reconciler) remember(u desiredUnit, secrets map[string][]byte, images unit.Images) {
	if !r.alone && r.saved.path != "" {
		r.assignment[u.Name], r.unsaved = recordstore.AssignedUnit{Unit: u.original(), Secrets: secrets, Images: images}, true
	}
}

// boundUnits returns the desired units of a machine that is alone.
func (r *reconciler) boundUnits() map[string]desiredUnit {
	desired := map[string]desiredUnit{}
	for name, e := range r.assignment {
		if e.Bound {
			desired[name] = desire(e.Unit, r.machine.ID)
		}
	}
	return desired
}

// returnWait is the time that the engine has to give a returning machine its units back.
const returnWait = 30 * time.Second

// keepReturning holds the saved units that have no machine when the agent starts. The engine has
// unscheduled them while this machine was away, and a stop would be needless. The channel signals the
// time for the next check.
func (r *reconciler) keepReturning(ctx context.Context) (recheck <-chan time.Time) {
	ctx, cancel := context.WithTimeout(ctx, maxRetry)
	defer cancel()
	for name, e := range r.returning {
		u := e.Unit
		keep := !u.Global() && r.desired[name].Name == "" && time.Since(r.begun) < returnWait
		if keep {
			now, err := r.registry.Unit(ctx, name)
			keep = !errors.Is(err, recordstore.ErrUnitNotFound) &&
				(err != nil || now.DesiredState != record.Inactive && (now.Machine == "" || now.Machine == r.machine.ID))
		}
		if !keep {
			delete(r.returning, name)
			continue
		}
		u.Stored.InBatch = true
		r.desired[name], recheck = desire(u, r.machine.ID), time.After(time.Second)
	}
	return recheck
}

// onlyAdditions removes the tasks that stop or replace a unit: the Runner may be ahead of the state file.
func onlyAdditions(tasks []task, desired map[string]desiredUnit, actual map[string]unit.State) []task {
	return slices.DeleteFunc(tasks, func(t task) bool {
		s, isLoaded := actual[t.unit]
		return t.op == stop || isLoaded && (s.Hash != desired[t.unit].Hash || s.Hash.IsZero())
	})
}
