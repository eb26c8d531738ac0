package schedule_test

import (
	"flag"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/strakeproject/strake/schedule"
)

var (
	acceptance = flag.Bool("schedule.acceptance", false, "run TestAcceptance with large clusters and print the table (takes minutes)")
	base       = flag.Uint64("schedule.base", 1000, "first seed of the generated clusters; the limits of TestAcceptance apply to 1000")
)

// TestAcceptance compares the quality and the speed of plans with fixed limits. The flag
// adds the large clusters and prints a table of all results:
//
//	go test ./schedule -run Acceptance -v -schedule.acceptance
//
// The test fails if a limit is exceeded, except for times, since these depend on the
// machine. Times are processor time.
func TestAcceptance(t *testing.T) {
	for name, measure := range map[string]func(*scoreboard){
		"packing": measurePacking, "density": measureDensity, "evenness": measureEvenness,
		"constraints": measureConstraints, "online": measureOnline, "emptying": measureEmptying,
		"preemption": measurePreemption, "change": measureChange, "speed": measureSpeed, "memory": measureMemory,
	} {
		t.Run(name, func(t *testing.T) {
			b := &scoreboard{t: t, long: *acceptance}
			measure(b)
			b.print()
		})
	}
}

// scoreboard is the table of limits and results.
type scoreboard struct {
	t    *testing.T
	long bool
	rows [][4]string
}

// most records a result that must not exceed a limit.
func (b *scoreboard) most(what string, asked, reached float64) {
	b.t.Helper()
	b.rows = append(b.rows, [4]string{what, "<= " + number(asked), number(reached), b.verdict(reached <= asked, what, asked, reached)})
}

func (b *scoreboard) verdict(ok bool, what string, asked, reached float64) string {
	b.t.Helper()
	if ok {
		return "yes"
	}
	if *base == 1000 {
		b.t.Errorf("%s: got %s, want at most %s", what, number(reached), number(asked))
	}
	return "NO"
}

func number(x float64) string {
	return strings.TrimSuffix(strings.TrimRight(fmt.Sprintf("%.1f", x), "0"), ".")
}

// within records a time. It never fails the test.
func (b *scoreboard) within(what string, asked, took time.Duration) {
	verdict := "yes"
	if took > asked {
		verdict = "NO"
	}
	b.rows = append(b.rows, [4]string{what, "<= " + asked.String(), took.Round(took / 100).String(), verdict})
}

func (b *scoreboard) print() {
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "result\tlimit\treached\tmet")
	for _, r := range b.rows {
		fmt.Fprintln(w, strings.Join(r[:], "\t"))
	}
	if err := w.Flush(); err != nil {
		b.t.Error(err)
	}
	b.t.Log("\n" + text.String())
}

// timed returns the processor time of f, garbage collection included.
func timed(f func()) time.Duration {
	used := func() time.Duration {
		var u syscall.Rusage
		must(syscall.Getrusage(syscall.RUSAGE_SELF, &u))
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	start := used()
	f()
	return used() - start
}

// median returns the median processor time of five runs.
func median(f func()) time.Duration {
	var took [5]time.Duration
	for i := range took {
		runtime.GC()
		took[i] = timed(f)
	}
	slices.Sort(took[:])
	return took[2]
}

// plan computes the plan of a cluster and records its steps in Placed.
func plan(t *testing.T, c schedule.Cluster, strategy schedule.Strategy) schedule.Plan {
	t.Helper()
	p, err := schedule.Compute(c, schedule.Options{Strategy: strategy})
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range p.Steps {
		c.Placed[s.Unit] = s.To
	}
	return p
}

func usedMachines(c schedule.Cluster) int {
	used := map[string]bool{}
	for _, id := range c.Placed {
		used[id] = true
	}
	return len(used)
}

func strategyName(s schedule.Strategy) string {
	return [...]string{"Balance", "LeastLoaded", "Pack"}[s]
}

// large returns 10,000 machines and 100,000 units that request resources.
func large(classes int, equal bool) schedule.Cluster {
	return schedule.Cluster{Machines: machinesOf(*base+601, 10000, equal), Units: unitsOf(*base+602, 100000, classes), Placed: map[string]string{}}
}

// everything returns 10,000 machines and 102,850 units with constraints of all kinds.
func everything() schedule.Cluster {
	return newFullFleet(*base+800, *base+801, 10000, 4000).cluster()
}

// measureSpeed measures plans of clusters whose units have constraints of all kinds, and
// one of units that have nothing in common.
func measureSpeed(b *scoreboard) {
	if !b.long {
		return
	}
	for _, row := range []struct {
		machines, services int
		asked              time.Duration
	}{
		{1000, 400, 20 * time.Millisecond},
		{10000, 4000, time.Second},
	} {
		c := newFullFleet(*base+800, *base+801, row.machines, row.services).cluster()
		for _, strategy := range []schedule.Strategy{schedule.Balance, schedule.LeastLoaded, schedule.Pack} {
			b.within(fmt.Sprintf("%d units of all kinds, %d machines: %s", len(c.Units), row.machines, strategyName(strategy)), row.asked, median(func() { compute(b.t, c, strategy) }))
		}
	}
	c := schedule.Cluster{Machines: machinesOf(*base+601, 1000, true), Units: unitsOf(*base+602, 10000, 0)}
	b.within("10,000 distinct requests, 1,000 machines: Balance", 100*time.Millisecond, median(func() { compute(b.t, c, schedule.Balance) }))
}

func compute(t *testing.T, c schedule.Cluster, strategy schedule.Strategy) {
	if p, err := schedule.Compute(c, schedule.Options{Strategy: strategy}); err != nil || p.Stats.Unplaced > 0 {
		t.Fatal(p.Stats, err)
	}
}

// measureMemory measures the memory of a Scheduler without its input.
func measureMemory(b *scoreboard) {
	if !b.long {
		return
	}
	for _, row := range []struct {
		name string
		c    schedule.Cluster
	}{{"with requests", large(0, true)}, {"with constraints of all kinds", everything()}} {
		before := heap()
		s := schedule.New(schedule.Options{})
		must(s.Reset(schedule.Cluster{Machines: row.c.Machines}))
		s.Plan()
		machines := heap() - before
		must(s.Reset(row.c))
		s.Plan()
		all := heap() - before
		b.most("bytes a unit, "+row.name, 450, float64(all-machines)/float64(len(row.c.Units)))
		b.most("bytes a machine, "+row.name, 1024, float64(machines)/float64(len(row.c.Machines)))
		b.most("allocations of a plan with nothing to do", 0, testing.AllocsPerRun(10, func() { s.Plan() }))
		runtime.KeepAlive(row.c)
	}
}

func heap() int64 {
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// measureChange measures plans after single events.
func measureChange(b *scoreboard) {
	sizes := [][2]int{{60, 10}}
	if b.long {
		sizes = [][2]int{{1000, 400}, {10000, 4000}}
	}
	for _, size := range sizes {
		for _, strategy := range []schedule.Strategy{schedule.Balance, schedule.LeastLoaded, schedule.Pack} {
			change(b, size[0], size[1], strategy)
		}
	}
}

func change(b *scoreboard, machines, services int, strategy schedule.Strategy) {
	e := newFullFleet(*base+900, *base+901, machines, services)
	d := newHistory(e, *base+902, schedule.Options{Strategy: strategy})
	d.world.apply(d.world.live.Plan())
	events := 100
	if b.long {
		events = 300
	}
	var lost, all []time.Duration
	moved, violations, unplaced, needless := 0, 0, 0, 0
	for i := range events {
		event := d.next()
		if event == "" {
			continue
		}
		madeRoom := map[string]bool{}
		var p schedule.Plan
		took := timed(func() { p = d.world.live.Plan() })
		all = append(all, took)
		if strings.HasPrefix(event, "lost") {
			lost = append(lost, took)
		}
		// Check is slow, so large clusters are checked only from time to time.
		checked := machines <= 100 || machines <= 1000 && i%30 == 0
		if checked {
			for _, v := range schedule.Check(d.world.cluster()) {
				madeRoom[v.Unit] = true
			}
		}
		d.world.apply(p)
		for _, s := range p.Steps {
			if s.From == "" {
				continue
			}
			moved++
			if checked && !madeRoom[s.Unit] && s.Cause != schedule.CodePeer && s.Cause != schedule.CodeGlobal {
				needless++
			}
		}
		unplaced += p.Stats.Unplaced
		if checked {
			violations += len(schedule.Check(d.world.cluster()))
		}
	}
	violations += len(schedule.Check(d.world.cluster()))
	name := fmt.Sprintf("%d events, %d machines, %s: ", events, machines, strategyName(strategy))
	b.most(name+"violations", 0, float64(violations))
	b.most(name+"unplaced", 0, float64(unplaced))
	b.most(name+"moved for no reason", 0, float64(needless))
	if b.long {
		slices.Sort(lost)
		b.within(name+"machine lost, median", time.Millisecond, lost[len(lost)/2])
		b.t.Logf("%smoved %d, the slowest of all plans %s", name, moved, slices.Max(all))
	}
}
