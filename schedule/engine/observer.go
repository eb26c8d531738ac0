package engine

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// observer is the view of the cluster that rollouts and moves share. It judges units and sites, and writes nothing.
// The goroutine of rollouts owns it.
type observer struct {
	reg      *recordstore.Registry
	interval time.Duration // before a failed request is retried
	log      *slog.Logger
	store    *storeHealth
	history  *history

	cache  *recordstore.Cache
	layout *layout.Layout // of this iteration
	now    time.Time      // begin of this iteration
	units  []record.Unit  // of this iteration
	files  map[fileOfUnit]record.Unit
	busy   map[string]int // units with a move or a rollout under way, by groupOf
	sites  siteTrials
	lulls  map[string]*lull            // by unit
	passed map[unitOnMachine]time.Time // the begin of each second run that has passed its trial
	next   time.Time                   // of the next iteration if nothing changes; zero if there is none
}

type fileOfUnit struct {
	unit string
	hash unit.Hash
}

func newObserver(e *Engine, h *history) *observer {
	return &observer{
		reg:      e.cfg.records(),
		interval: e.interval(),
		log:      e.log,
		store:    &e.store,
		history:  h,
		sites:    siteTrials{visits: e.cfg.Host.Visits, self: e.cfg.MachineID},
	}
}

// continueAt requests an iteration at time t, even if nothing changes.
func (ob *observer) continueAt(t time.Time) {
	if t.After(ob.now) && (ob.next.IsZero() || t.Before(ob.next)) {
		ob.next = t
	}
}

// isPast reports whether a time has come. If not, it requests an iteration at that time.
func (ob *observer) isPast(t time.Time) bool {
	ob.continueAt(t)
	return !ob.now.Before(t)
}

func (ob *observer) isUp(machine string) bool {
	_, up := ob.cache.Machine(machine)
	return up
}

// isMissing reports whether an outage of the store can explain why a machine is not registered.
func (ob *observer) isMissing(machine string) bool {
	if ob.isUp(machine) {
		return false
	}
	missing := missingMachines{ttl: defaultMachineTTL}
	missing.updateTTL(ob.cache.Machines())
	return !ob.isPast(ob.store.reliableSince().Add(missing.ttl))
}

// unitsOf returns the units of a move that a user has not unloaded or destroyed since.
func (ob *observer) unitsOf(m record.Move) (all []record.Unit) {
	for _, name := range m.Units {
		if u, ok := ob.cache.Unit(name); ok && u.DesiredState != record.Inactive && (u.Machine != "" || u.Global() || m.IsRecovery()) {
			all = append(all, u)
		}
	}
	return all
}

// verdictOn judges a unit on one machine.
func (ob *observer) verdictOn(name, machine string) record.Verdict {
	if u, _ := ob.cache.Unit(name); u.Machine != machine && u.RunsOn(machine) {
		return ob.judgeSecondRun(u)
	}
	for _, v := range ob.layout.Judge(name, ob.cache.States(name)) {
		if v.Machine == machine {
			return v
		}
	}
	return record.Verdict{Kind: record.Starting, Reason: "is not loaded yet", Machine: machine}
}

// states returns the states of a unit by machine.
func (ob *observer) states(u record.Unit) map[string]record.UnitState {
	states := map[string]record.UnitState{}
	for _, s := range ob.cache.States(u.Name) {
		states[s.Machine] = s
	}
	return states
}

// file returns a launched unit with a file from the registry. It has no machine.
func (ob *observer) file(ctx context.Context, name string, h unit.Hash) (record.Unit, error) {
	key := fileOfUnit{name, h}
	if u, ok := ob.files[key]; ok {
		return u, nil
	}
	u := record.Unit{Name: name, DesiredState: record.Launched}
	f, err := ob.reg.File(ctx, h)
	if err == nil {
		u, err = u.WithFile(f)
	}
	if err != nil {
		return u, fmt.Errorf("unit %s: %w", name, err)
	}
	ob.files[key] = u
	return u, nil
}
