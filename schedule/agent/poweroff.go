package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// partingWait limits each use of the store in PreparePowerOff: all machines may be shutting down.
const partingWait = 5 * time.Second

// powerOff connects PreparePowerOff with the reconciler.
type powerOff struct {
	announced atomic.Bool // see Agent.Withdraw
	begun     atomic.Bool
	wake      chan struct{} // capacity 1
	once      sync.Once
	stopped   chan struct{} // closed when all services have stopped
	units     []string      // launched units, without the global ones; set before stopped is closed
	down      time.Time     // since when the services are down; owned by the reconciler
}

// PreparePowerOff hands the units over before the host shuts down. Call it while Run is running:
//
//  1. It stops all units. The machine stays registered, so no other machine starts them yet.
//  2. It ends Run, and removes the machine from the registry.
//  3. It waits some seconds for other machines to start the units: the quorum may end with this machine.
//
// If ctx ends in step 1, the registration is left to expire. Unlike Shutdown, it keeps the units for the next boot.
func (a *Agent) PreparePowerOff(ctx context.Context) error {
	a.powerOff.begun.Store(true)
	wait.Notify(a.powerOff.wake)
	a.mu.Lock()
	reg, endRun := a.registration, a.cancel
	a.mu.Unlock()
	if reg == nil {
		return nil
	}
	select {
	case <-a.powerOff.stopped:
	case <-a.done:
		return errors.New("units have not stopped: the agent has ended")
	case <-ctx.Done():
		return fmt.Errorf("units have not stopped: %w", ctx.Err())
	}
	if a.cfg.Host.Pool != nil { // a fail-over may follow
		flushing, cancel := context.WithTimeout(ctx, partingWait)
		defer cancel()
		if err := a.cfg.Host.Pool.Flush(flushing); err != nil {
			a.cfg.Logger.Warn("failed to copy the last writes", "err", err)
		}
	}
	endRun()
	<-a.done
	leaving, cancel := context.WithTimeout(ctx, partingWait)
	defer cancel()
	a.leases.releaseAll(leaving)
	err := wait.Until(leaving, func() error { return errors.Join(a.publisher.removeAll(leaving, nil), reg.Leave(leaving)) })
	if err != nil {
		return err
	}
	ctx, cancel = context.WithTimeout(ctx, partingWait)
	defer cancel()
	return wait.Until(ctx, func() error {
		o, err := a.cfg.records().Overview(ctx)
		for _, u := range o.Units {
			if slices.Contains(a.powerOff.units, u.Name) && (u.Verdict.Kind == record.Starting || u.Machine == a.cfg.Machine.ID) {
				return fmt.Errorf("unit %s %s", u.Name, u.Verdict)
			}
		}
		return err
	})
}

// stopAll replaces the tasks of an iteration during a power-off. It waits only for services, because
// systemd stops sockets, timers and mounts after this program.
func (r *reconciler) stopAll(ctx context.Context, actual map[string]unit.State) {
	r.heals = false
	var stops []task
	p, isDown := r.powerOff, true
	for name, s := range actual {
		if s.IsDown() {
			continue
		}
		if _, isStopping := r.unloading[name]; !isStopping {
			stops = append(stops, task{stop, name, "the machine shuts down"})
		}
		isDown = isDown && unit.Name(name).Suffix() != ".service" && !unit.Name(name).IsQuadlet()
	}
	waiting := r.withdraw(ctx, stops, actual)
	stops = slices.DeleteFunc(stops, func(t task) bool { return waiting[t.unit] })
	for _, t := range stops {
		r.unloading[t.unit] = actual[t.unit].Started
	}
	r.do(ctx, stop, stops, actual)
	if !isDown {
		return
	}
	if p.down = cmp.Or(p.down, time.Now()); r.jobs.hasUnrecordedRun("") && !r.isPast(p.down.Add(partingWait)) {
		return
	}
	p.once.Do(func() {
		for name, u := range r.desired {
			if u.DesiredState == record.Launched && !u.Global() {
				p.units = append(p.units, name)
			}
		}
		close(p.stopped)
	})
}
