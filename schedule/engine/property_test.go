package engine_test

import (
	"fmt"
	"maps"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// TestClusterIsValidAfterRandomEvents applies random events to machines, units and engines.
// Some minutes later all placements must be valid, and a new plan must be empty.
func TestClusterIsValidAfterRandomEvents(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t)
			defer w.end()
			must(t, w.startEngine("e1"))
			must(t, w.startEngine("e2"))
			for range rapid.IntRange(1, 40).Draw(rt, "events") {
				w.event(t, rt)
			}
			for _, e := range w.engines {
				e.outage.set(false)
			}
			time.Sleep(3 * time.Minute) // leases and missing machines expire
			synctest.Wait()
			c, err := w.cluster()
			must(t, err)
			// A lost machine that takes no units keeps those that are active. Compute shows that no other can take them.
			cache, err := w.reg.Follow(w.ctx, recordstore.Scope{})
			must(t, err)
			defer cache.Close()
			maps.DeleteFunc(c.Placed, func(name, id string) bool {
				u, _ := cache.Unit(name)
				_, up := cache.Machine(id)
				return !up && cache.KeepsUnits(id) && u.DesiredState != record.Inactive
			})
			if faults := schedule.Check(c); len(faults) > 0 {
				rt.Fatalf("placements that may not be: %v\n%s", faults, w.takeLog())
			}
			p, err := schedule.Compute(c, schedule.Options{})
			must(t, err)
			if len(p.Steps) > 0 {
				rt.Fatalf("left to do:\n%s\n%s", p, w.takeLog())
			}
		})
	})
}

// event applies one random event. Events that are impossible have no effect.
func (w *world) event(t *testing.T, rt *rapid.T) {
	id := rapid.SampledFrom([]string{"m1", "m2", "m3", "m4"}).Draw(rt, "machine")
	name := fmt.Sprintf("u@%d.service", rapid.IntRange(1, 6).Draw(rt, "unit"))
	m := w.machines[id]
	switch rapid.IntRange(0, 11).Draw(rt, "event") {
	case 0:
		if m == nil {
			cpu := rapid.SampledFrom([]string{"cpu=1", "cpu=2", "disk=ssd"}).Draw(rt, "kind")
			must(t, w.join(id, []string{cpu}))
		}
	case 1:
		if m != nil {
			m.die()
			must(t, m.presence.Leave(w.ctx))
			delete(w.machines, id)
		}
	case 2:
		if m != nil {
			m.muted.Store(!m.muted.Load())
		}
	case 3:
		state := rapid.SampledFrom([]schedule.MachineState{schedule.Open, schedule.Open, schedule.Cordoned, schedule.Draining})
		must(t, w.reg.SetMachineState(w.ctx, id, state.Draw(rt, "state")))
	case 4, 5, 6, 7:
		options := rapid.SampledFrom([]string{
			"", "CPU=500m", "CPU=1", "Pin=first", "Ports=80", "Ports=dynamic:1", "MaxPerMachine=1", "Conflicts=u@1.service",
			"Require=disk=ssd", "Movable=no", "MachineOf=u@1.service", "Global=yes", "Priority=5",
		})
		f, err := unit.Parse([]byte("[X-Fleet]\n" + options.Draw(rt, "options") + "\n"))
		must(t, err)
		_ = w.reg.CreateUnit(w.ctx, name, f, record.Launched) // fails if the unit exists
	case 8:
		_ = w.reg.DestroyUnit(w.ctx, name) // fails if the unit does not exist
	case 9:
		state := rapid.SampledFrom([]record.State{record.Inactive, record.Launched})
		_ = w.reg.SetDesiredState(w.ctx, name, state.Draw(rt, "target"))
	case 10:
		engine := rapid.SampledFrom([]string{"e1", "e2"}).Draw(rt, "engine")
		w.engines[engine].outage.set(rapid.Bool().Draw(rt, "outage"))
	case 11:
		_ = w.reg.RequestRebalance(w.ctx, schedule.Rebalance{Budget: 2}) // fails if another request is pending
	}
	time.Sleep(rapid.SampledFrom([]time.Duration{0, time.Second, 15 * time.Second, 40 * time.Second}).Draw(rt, "pause"))
}
