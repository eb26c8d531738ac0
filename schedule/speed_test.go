package schedule_test

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule"
)

func benchmarkPlan(b *testing.B, c schedule.Cluster) {
	b.ReportAllocs()
	start := time.Now()
	for b.Loop() {
		p, err := schedule.Compute(c, schedule.Options{})
		if err != nil || len(p.Steps) == 0 {
			b.Fatal(len(p.Steps), err)
		}
	}
	b.ReportMetric(float64(len(c.Units))*float64(b.N)/time.Since(start).Seconds(), "units/s")
}

// BenchmarkComputePlain places 10,000 units without constraints on 1,000 machines.
func BenchmarkComputePlain(b *testing.B) {
	c := schedule.Cluster{}
	for i := range 1000 {
		c.Machines = append(c.Machines, schedule.Machine{ID: fmt.Sprintf("m%04d", i)})
	}
	for i := range 10000 {
		c.Units = append(c.Units, schedule.Unit{Name: fmt.Sprintf("u%05d.service", i), Active: true})
	}
	benchmarkPlan(b, c)
}

// BenchmarkComputeConstrained places 10,000 units with constraints on 1,000 machines.
func BenchmarkComputeConstrained(b *testing.B) {
	benchmarkPlan(b, newFullFleet(1800, 1801, 1000, 400).cluster())
}

// BenchmarkComputeLarge places 100,000 units with constraints on 10,000 machines.
func BenchmarkComputeLarge(b *testing.B) {
	benchmarkPlan(b, newFullFleet(1800, 1801, 10000, 4000).cluster())
}

// BenchmarkComputeUnchanged plans for a cluster that needs no change.
func BenchmarkComputeUnchanged(b *testing.B) {
	c := newFleet(1800, 1801, 1000, 400).cluster()
	p, err := schedule.Compute(c, schedule.Options{})
	if err != nil {
		b.Fatal(err)
	}
	for _, s := range p.Steps {
		c.Placed[s.Unit] = s.To
	}
	b.ReportAllocs()
	for b.Loop() {
		if p, err := schedule.Compute(c, schedule.Options{}); err != nil || len(p.Steps) > 0 {
			b.Fatal(len(p.Steps), err)
		}
	}
}

// BenchmarkSchedulerMachineLost removes one of 1,000 machines, plans, and adds it again.
func BenchmarkSchedulerMachineLost(b *testing.B) {
	e := newFleet(1800, 1801, 1000, 400)
	s := schedule.New(schedule.Options{})
	must(s.Reset(e.cluster()))
	s.Plan()
	b.ReportAllocs()
	moved, i := 0, 0
	for b.Loop() {
		m := e.machines[i%len(e.machines)]
		s.RemoveMachine(m.ID)
		moved += len(s.Plan().Steps)
		must(s.SetMachine(m))
		s.Plan()
		i++
	}
	b.ReportMetric(float64(moved)/float64(b.N), "units/op")
}

// BenchmarkSchedulerUnitStarted starts and stops a unit in a cluster of 10,000 units.
func BenchmarkSchedulerUnitStarted(b *testing.B) {
	s := schedule.New(schedule.Options{})
	must(s.Reset(newFleet(1800, 1801, 1000, 400).cluster()))
	s.Plan()
	b.ReportAllocs()
	for b.Loop() {
		must(s.SetUnit(schedule.Unit{Name: "extra.service", Active: true}))
		s.Plan()
		must(s.SetUnit(schedule.Unit{Name: "extra.service"}))
		s.Plan()
	}
}

// BenchmarkComputeUnplaced explains 10,000 units that no machine admits.
func BenchmarkComputeUnplaced(b *testing.B) {
	c := newFleet(1800, 1801, 1000, 400).cluster()
	for i := range c.Units {
		c.Units[i].Metadata = map[string][]string{"disk": {"tape"}}
	}
	b.ReportAllocs()
	for b.Loop() {
		if p, err := schedule.Compute(c, schedule.Options{}); err != nil || len(p.Unplaced) == 0 {
			b.Fatal(len(p.Steps), err)
		}
	}
}

// BenchmarkSchedulerBacklog adds a small unit to a full cluster, in which 390 units have no
// machine.
func BenchmarkSchedulerBacklog(b *testing.B) {
	s := schedule.New(schedule.Options{KeepExplanations: true})
	must(s.Reset(newFullFleet(1800, 1801, 250, 400).cluster()))
	if p := s.Plan(); p.Stats.Unplaced < 100 {
		b.Fatalf("got %d units without a machine", p.Stats.Unplaced)
	}
	b.ReportAllocs()
	i := 0
	for b.Loop() {
		i++
		must(s.SetUnit(schedule.Unit{Name: fmt.Sprintf("small%d.service", i), Active: true, Request: schedule.Resources{Memory: 1}}))
		s.Plan()
	}
}

func TestExplanationsAreKeptUntilTheMachinesChange(t *testing.T) {
	s := schedule.New(schedule.Options{KeepExplanations: true})
	detailAfter := func(err error) string { must(err); return s.Plan().Unplaced[0].Rejected[0].Detail }
	must(s.SetMachine(schedule.Machine{ID: "m", Capacity: &schedule.Resources{CPU: 2000}}))
	got := [3]string{
		detailAfter(s.SetUnit(schedule.Unit{Name: "large", Active: true, Request: schedule.Resources{CPU: 8000}})),
		detailAfter(s.SetUnit(schedule.Unit{Name: "small", Active: true, Request: schedule.Resources{CPU: 1000}})),
		detailAfter(s.SetMachine(schedule.Machine{ID: "m", Capacity: &schedule.Resources{CPU: 4000}})),
	}
	if want := [3]string{"cpu: needs 8, 2 free", "cpu: needs 8, 2 free", "cpu: needs 8, 3 free"}; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// BenchmarkChange measures how long single events take with 10,000 machines and 102,850
// units: the change of the Scheduler and the plan after it.
func BenchmarkChange(b *testing.B) {
	for _, strategy := range []schedule.Strategy{schedule.Balance, schedule.LeastLoaded, schedule.Pack} {
		d := newHistory(newFullFleet(1900, 1901, 10000, 4000), 1902, schedule.Options{Strategy: strategy})
		d.world.apply(d.world.live.Plan())
		for _, kind := range []string{"lost", "back", "flipped", "new"} {
			b.Run(strategyName(strategy)+"/"+kind, func(b *testing.B) { benchmarkEvents(b, d, kind) })
		}
	}
}

// benchmarkEvents makes random events and measures those of one kind.
func benchmarkEvents(b *testing.B, d *history, kind string) {
	var wall, cpu []time.Duration
	for b.Loop() {
		for event := ""; !strings.HasPrefix(event, kind); {
			var p schedule.Plan
			var clock time.Duration
			used := timed(func() {
				start := time.Now()
				event = d.next()
				p = d.world.live.Plan()
				clock = time.Since(start)
			})
			b.StopTimer()
			d.world.apply(p)
			if strings.HasPrefix(event, kind) {
				wall, cpu = append(wall, clock), append(cpu, used)
			}
			b.StartTimer()
		}
	}
	for name, took := range map[string][]time.Duration{"wall": wall, "cpu": cpu} {
		slices.Sort(took)
		b.ReportMetric(float64(took[len(took)/2].Nanoseconds()), "p50-"+name+"-ns")
		b.ReportMetric(float64(took[len(took)*99/100].Nanoseconds()), "p99-"+name+"-ns")
	}
	b.ReportMetric(0, "ns/op") // of which other events are a part
}

// BenchmarkPreempt places a large unit of high priority on each of some full machines.
func BenchmarkPreempt(b *testing.B) {
	for _, machines := range []int{100, 500} {
		full := filledByPriority(machines)
		b.Run(fmt.Sprintf("machines=%d", machines), func(b *testing.B) {
			b.ReportAllocs()
			var took time.Duration
			for b.Loop() {
				b.StopTimer()
				s := full.Clone()
				runtime.GC()
				b.StartTimer()
				var p schedule.Plan
				took += timed(func() { p = s.Plan() })
				if p.Stats.New != machines {
					b.Fatalf("got %d units placed, want %d", p.Stats.New, machines)
				}
			}
			b.ReportMetric(float64(took.Nanoseconds())/float64(b.N)/float64(machines), "cpu-ns/unit")
		})
	}
}
