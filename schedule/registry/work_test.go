package registry_test

import (
	"errors"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

func TestARollbackExcusesNoUnitThatHasWorkedSince(t *testing.T) {
	ctx, store := t.Context(), memory.New()
	defer store.Close()
	reg := registry.New(store, registry.Config{})
	check := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	const name = "web.service"
	good, err := unit.Parse([]byte("[Service]\nExecStart=/bin/good\n"))
	check(err)
	bad, err := unit.Parse([]byte("[Service]\nExecStart=/bin/bad\n"))
	check(err)
	_, err = reg.Join(ctx, registry.Machine{ID: "m1"}, "1", time.Hour)
	check(err, reg.CreateUnit(ctx, name, good, registry.Launched), reg.Schedule(ctx, name, "m1"), reg.RollOut(ctx, name, bad))
	u, err := reg.Unit(ctx, name)
	check(err)
	u.Rollout.State = registry.RolloutFailed
	check(reg.SetRollout(ctx, *u.Rollout))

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
		check(reg.PublishState(ctx, registry.UnitState{Unit: name, Machine: "m1", State: state, Health: "does not answer", Run: c.run}, time.Hour))
		o, err := reg.Overview(ctx)
		check(err)
		if got := o.Units[0].Problem; got != c.want {
			t.Errorf("serving %q: got the problem %q, want %q", c.run.Serving, got, c.want)
		}
	}
}
