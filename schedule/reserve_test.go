package schedule_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/strakeproject/strake/schedule"
)

// queue has two machines with four cores each.
type queue struct {
	*testing.T
	schedule.Cluster
}

func newQueue(t *testing.T) *queue {
	capacity := &schedule.Resources{CPU: 4000, Memory: 1 << 30}
	machines := []schedule.Machine{{ID: "m1", Capacity: capacity}, {ID: "m2", Capacity: capacity}}
	return &queue{t, schedule.Cluster{Machines: machines, Placed: map[string]string{}}}
}

func jobWith(name string, cores, priority int) schedule.Unit {
	return schedule.Unit{Name: name, Active: true, Priority: priority, Request: schedule.Resources{CPU: int64(cores) * 1000}}
}

func (q *queue) runs(u schedule.Unit, machine string) {
	q.Units = append(q.Units, u)
	q.Placed[u.Name] = machine
}

func (q *queue) end(name string) {
	q.Units = slices.DeleteFunc(q.Units, func(u schedule.Unit) bool { return u.Name == name })
	delete(q.Placed, name)
}

func (q *queue) plan(added ...schedule.Unit) schedule.Plan {
	q.Helper()
	q.Units = append(q.Units, added...)
	p, err := schedule.Compute(q.Cluster, schedule.Options{})
	if err != nil {
		q.Fatal(err)
	}
	for _, s := range p.Steps {
		if s.From != "" && s.Cause != schedule.CodeMachineLost {
			q.Errorf("running work stops: %s", s)
		}
		q.Placed[s.Unit] = s.To
	}
	return p
}

func TestALargeJobGetsItsTurn(t *testing.T) {
	for _, besideService := range []bool{false, true} {
		q := newQueue(t)
		if besideService { // the scheduler does not know that it never ends
			q.runs(jobWith("service", 3, 0), "m1")
		}
		for i := range 8 {
			q.plan(jobWith(fmt.Sprintf("job%03d", i), 1, 0))
		}
		q.plan(jobWith("large", 2, 1000))
		for round := 8; q.Placed["large"] == ""; round++ {
			if round == 12 {
				t.Fatalf("the large job waits after four others have ended: %v", q.Placed)
			}
			q.end(slices.Min(slices.Collect(maps.Keys(q.Placed))))
			q.plan(jobWith(fmt.Sprintf("job%03d", round), 1, 0))
		}
	}
}

func TestBothSidesOfAWaitAreExplained(t *testing.T) {
	q := newQueue(t)
	q.runs(jobWith("a", 3, 0), "m1")
	q.runs(jobWith("b", 4, 0), "m2")
	got := q.plan(jobWith("large", 2, 1), jobWith("small", 1, 0)).String()
	for _, want := range []string{"waits: for the end of a on m1, ahead of lower priorities", "reserved       for large"} {
		if !strings.Contains(got, want) {
			t.Errorf("got\n%s\nwant %q in it", got, want)
		}
	}
	if reasons := schedule.WhyNot(q.Cluster, "small", "m1"); len(reasons) != 1 || reasons[0].Code != schedule.CodeReserved {
		t.Errorf("got %v, want only the reservation", reasons)
	}
}

func TestWhatAWaitingUnitDoesNotBlock(t *testing.T) {
	small := jobWith("small", 1, 0)
	for name, change := range map[string]func(q *queue, large, small *schedule.Unit){
		"it never fits":           func(_ *queue, large, _ *schedule.Unit) { large.Request.CPU = 5000 },
		"no machine accepts it":   func(_ *queue, large, _ *schedule.Unit) { large.MachineID = "m3" },
		"it needs the other one":  func(_ *queue, large, _ *schedule.Unit) { large.MachineID = "m2" },
		"the priorities are even": func(_ *queue, large, _ *schedule.Unit) { large.Priority = 0 },
		"only services run":       func(q *queue, _, _ *schedule.Unit) { q.Units[0].Lasting = true },
		"another resource":        func(_ *queue, _, small *schedule.Unit) { small.Request = schedule.Resources{Memory: 1} },
		"a fail-over":             func(q *queue, _, _ *schedule.Unit) { q.Placed["small"] = "lost" },
		"a sidekick":              func(_ *queue, _, small *schedule.Unit) { small.MachineOf = []string{"a"} },
	} {
		q := newQueue(t)
		q.runs(jobWith("a", 3, 0), "m1")
		q.runs(jobWith("b", 4, 0), "m2")
		large, small := jobWith("large", 2, 1), small
		change(q, &large, &small)
		if p := q.plan(large, small); q.Placed["small"] != "m1" {
			t.Errorf("%s: got\n%s\nwant small on m1", name, p)
		}
	}
}

func TestTheEndOfAWaitLetsTheOthersIn(t *testing.T) {
	q := newQueue(t)
	q.runs(jobWith("a", 3, 0), "m1")
	q.runs(jobWith("b", 4, 0), "m2")
	q.plan(jobWith("large", 2, 1), jobWith("small", 1, 0))
	s := schedule.New(schedule.Options{KeepExplanations: true})
	if err := s.Reset(q.Cluster); err != nil || len(s.Plan().Steps) > 0 {
		t.Fatalf("got %v, or a step", err)
	}
	s.RemoveUnit("large")
	if p := s.Plan(); len(p.Steps) != 1 || p.Steps[0].To != "m1" {
		t.Errorf("got\n%s\nwant small on m1", p)
	}
}
