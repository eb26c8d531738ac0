package engine_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/engine"
	"github.com/strakeproject/strake/schedule/internal/parts/engineparts"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
)

// runLeader starts an engine in a cluster of two machines, m1 with 1 CPU and m2 with 2
// CPUs, and calls steps. It returns the counters after the engine has ended.
func runLeader(t *testing.T, opts schedule.Options, steps func(t *testing.T, w *world, e *engine.Engine)) engineparts.Stats {
	var e *engine.Engine
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.end()
		must(t, w.join("m1", []string{"cpu=1"}))
		must(t, w.join("m2", []string{"cpu=2"}))
		var err error
		e, err = engine.New(engine.Config{Registry: (*registry.Registry)(w.reg), MachineID: "m1", Schedule: opts})
		must(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel() // must run before w.end
		w.running.Go(func() { _ = e.Run(ctx) })
		synctest.Wait()
		steps(t, w, e)
	})
	return friend.Of(e).Stats()
}

func TestStatsTellOfTheClusterWhileTheEngineLeads(t *testing.T) {
	after := runLeader(t, schedule.Options{}, func(t *testing.T, w *world, e *engine.Engine) {
		launch(t, w.reg, "a.service", "CPU=2") // on m2
		synctest.Wait()
		launch(t, w.reg, "b.service", "CPU=1") // on m1
		synctest.Wait()
		launch(t, w.reg, "c.service", "CPU=1")
		launch(t, w.reg, "d.service", "MachineMetadata=disk=ssd")
		must(t, w.reg.SetMachineState(t.Context(), "m2", schedule.Draining))
		synctest.Wait()
		s := friend.Of(e).Stats()
		if s.LeaderSince.IsZero() || s.Elections != 1 || s.PlanTime.Count == 0 {
			t.Errorf("leading: got %+v", s)
		}
		seen := s.Cluster
		if seen.Placed != 2 || seen.Blocked != 1 || len(seen.Unplaced) != 2 || seen.Unplaced[schedule.CodeResource] != 1 || seen.Unplaced[schedule.CodeMetadata] != 1 {
			t.Errorf("units: got %+v, want 2 placed, 1 of them blocked, and 1 unplaced each for resource and metadata", seen)
		}
		if seen.Machines[schedule.Open] != 1 || seen.Machines[schedule.Draining] != 1 || seen.Missing != 0 {
			t.Errorf("machines: got %+v, want one open and one draining", seen)
		}
	})
	if !after.LeaderSince.IsZero() || after.Cluster.Placed != 0 || after.Cluster.Machines != nil || after.LeasesLost != 0 {
		t.Errorf("after the end: got %+v, want no leader, nothing seen, no lease lost", after)
	}
}

func TestStatsCountEvictionsByTheirCause(t *testing.T) {
	s := runLeader(t, schedule.Options{Preempt: true}, func(t *testing.T, w *world, e *engine.Engine) {
		launch(t, w.reg, "small.service", "CPU=1")
		synctest.Wait()
		launch(t, w.reg, "large.service", "CPU=2", "Priority=5") // small moves to m1 if it was on m2
		synctest.Wait()
		launch(t, w.reg, "first.service", "CPU=1", "Priority=9") // evicts small
		synctest.Wait()
		w.machines["m2"].die()
		must(t, w.machines["m2"].presence.Leave(w.ctx)) // no machine has room for large
		time.Sleep(time.Minute)
		synctest.Wait()
		must(t, w.reg.SetDesiredState(w.ctx, "first.service", record.Inactive)) // small is scheduled again
		synctest.Wait()
	})
	preempted, want := s.Evictions[schedule.CodePreempted], map[schedule.Code]uint64{schedule.CodeMachineLost: 1, schedule.CodeInactive: 1}
	for cause, n := range want {
		if s.Evictions[cause] != n {
			t.Errorf("evictions for %s: got %d, want %d of %v", cause, s.Evictions[cause], n, s.Evictions)
		}
	}
	if preempted == 0 || preempted > 2 {
		t.Errorf("pre-emptions: got %d, want 1 or 2 of %v", preempted, s.Evictions)
	}
	if s.Evicted.Done != preempted+2 || s.Placed.Done < 4 || s.WriteTime.Count == 0 || s.Placed.Failed+s.Evicted.Failed > 0 {
		t.Errorf("writes: got %+v, want %d evictions done, 4 placements at least, and none failed", s, preempted+2)
	}
}

func TestStatsCountFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.end()
		must(t, w.join("m1", nil))
		store := &flaky{Store: w.store, before: 3}
		e, err := engine.New(engine.Config{Registry: registry.New(store, registry.Config{}), MachineID: "m1"})
		must(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel() // must run before w.end
		w.running.Go(func() { _ = e.Run(ctx) })
		synctest.Wait()
		launch(t, w.reg, "a.service")
		time.Sleep(time.Minute)
		synctest.Wait()
		if s := friend.Of(e).Stats(); s.Placed != (engineparts.Writes{Done: 1, Failed: 3}) || s.Cluster.Placed != 1 {
			t.Errorf("got %+v, want one placement done at the fourth attempt", s)
		}
	})
}
