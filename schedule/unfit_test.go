package schedule_test

import (
	"fmt"
	"testing"

	"github.com/strakeproject/strake/schedule"
)

func TestAnUnfitMachineIsTheLastChoice(t *testing.T) {
	s := schedule.New(schedule.Options{})
	set := func(id string, unfit bool) {
		if err := s.SetMachine(schedule.Machine{ID: id, Unfit: unfit, Metadata: map[string]string{"zone": id}}); err != nil {
			t.Fatal(err)
		}
	}
	add := func(u schedule.Unit) {
		u.Active = true
		if err := s.SetUnit(u); err != nil {
			t.Fatal(err)
		}
	}
	want := func(p schedule.Plan, want string) {
		t.Helper()
		to := map[string]int{}
		for _, step := range p.Steps {
			to[step.To]++
		}
		if got := fmt.Sprint(to); got != want || len(p.Unplaced) > 0 {
			t.Errorf("got the steps %s and %d unplaced units, want %s", got, len(p.Unplaced), want)
		}
	}
	set("a", true)
	set("b", false)
	for i := range 6 {
		add(schedule.Unit{Name: fmt.Sprint("web@", i), Spread: schedule.Spread{Keys: []string{"zone"}}})
	}
	want(s.Plan(), "map[b:6]")
	if why := s.Why("web@0"); len(why) != 2 || why[0].Machine != "b" || !why[1].Unfit {
		t.Errorf("got the candidates %v, want the unfit one last", why)
	}
	want(s.Rebalance(schedule.Rebalance{Budget: 10}), "map[]")
	for i := range 2 {
		add(schedule.Unit{Name: fmt.Sprint("db@", i), Conflicts: []string{"db@*"}})
	}
	want(s.Plan(), "map[a:1 b:1]")
	set("b", true)
	want(s.Plan(), "map[]")
	set("a", false)
	want(s.Rebalance(schedule.Rebalance{Budget: 1}), "map[a:1]")
}
