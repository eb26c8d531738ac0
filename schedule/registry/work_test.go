package registry_test

import (
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

func TestARollbackExcusesNoUnitThatHasWorkedSince(t *testing.T) {
	ctx := t.Context()
	reg := registry.New(openStore(t), registry.Config{})
	const name = "web.service"
	good := parse(t, "[Service]\nExecStart=/bin/good\n")
	_, err := reg.Join(ctx, registry.Machine{ID: "m1"}, "1", time.Hour)
	ok(t, err)
	ok(t, reg.CreateUnit(ctx, name, good, registry.Launched))
	ok(t, reg.Schedule(ctx, name, "m1"))
	ok(t, reg.RollOut(ctx, name, parse(t, "[Service]\nExecStart=/bin/bad\n")))
	u, err := reg.Unit(ctx, name)
	ok(t, err)
	u.Rollout.State = registry.RolloutFailed
	ok(t, reg.SetRollout(ctx, *u.Rollout))

	starting := registry.Run{Known: true, Started: true}
	busy := starting
	busy.Serving = registry.ServingUnchecked
	for _, c := range []struct {
		run  registry.Run
		want string
	}{
		{starting, ""},
		{busy, "health check failed on m1: it is busy, or hangs"},
	} {
		state := unit.State{Name: name, Hash: good.Hash(), Load: "loaded", Active: "active", Since: time.Now()}
		ok(t, reg.PublishState(ctx, registry.UnitState{Unit: name, Machine: "m1", State: state, Health: "does not answer", Run: c.run}, time.Hour))
		o, err := reg.Overview(ctx)
		ok(t, err)
		if got := o.Units[0].Problem; got != c.want {
			t.Errorf("serving %q: got the problem %q, want %q", c.run.Serving, got, c.want)
		}
	}
}
