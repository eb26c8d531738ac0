package registry_test

import (
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

var (
	startingRun = registry.Run{Known: true, Started: true}
	busyRun     = registry.Run{Known: true, Started: true, Serving: registry.ServingUnchecked}
)

// problemAfterRollback returns the problem of a unit that has its old file back, and fails its check on each machine.
func problemAfterRollback(t *testing.T, isGlobal bool, runs map[string]registry.Run) string {
	t.Helper()
	ctx := t.Context()
	reg := registry.New(openStore(t), registry.Config{})
	const name = "web.service"
	options := ""
	if isGlobal {
		options = "[X-Fleet]\nGlobal=true\n"
	}
	good := parse(t, "[Service]\nExecStart=/bin/good\n"+options)
	ok(t, reg.CreateUnit(ctx, name, good, registry.Launched))
	for machine, run := range runs {
		_, err := reg.Join(ctx, registry.Machine{ID: machine}, "1", time.Hour)
		ok(t, err)
		if !isGlobal {
			ok(t, reg.Schedule(ctx, name, machine))
		}
		state := unit.State{Name: name, Hash: good.Hash(), Load: "loaded", Active: "active", Since: time.Now()}
		ok(t, reg.PublishState(ctx, registry.UnitState{Unit: name, Machine: machine, State: state, Health: "does not answer", Run: run}, time.Hour))
	}
	ok(t, reg.RollOut(ctx, name, parse(t, "[Service]\nExecStart=/bin/bad\n"+options)))
	u, err := reg.Unit(ctx, name)
	ok(t, err)
	u.Rollout.State = registry.RolloutFailed
	ok(t, reg.SetRollout(ctx, *u.Rollout))
	o, err := reg.Overview(ctx)
	ok(t, err)
	return o.Units[0].Problem
}

func TestARollbackExcusesNoUnitThatHasWorkedSince(t *testing.T) {
	for _, c := range []struct {
		name     string
		isGlobal bool
		runs     map[string]registry.Run
		want     string
	}{
		{"starting", false, map[string]registry.Run{"m1": startingRun}, ""},
		{"busy", false, map[string]registry.Run{"m1": busyRun}, "health check failed on m1: it is busy, or hangs"},
		{"global, starting", true, map[string]registry.Run{"m1": startingRun, "m2": startingRun}, ""},
		{"global, the first is busy", true, map[string]registry.Run{"m1": busyRun, "m2": startingRun}, "health check failed on m1: it is busy, or hangs"},
		{"global, the second is busy", true, map[string]registry.Run{"m1": startingRun, "m2": busyRun}, "health check failed on m1"},
	} {
		expect(t, c.name, problemAfterRollback(t, c.isGlobal, c.runs), c.want)
	}
}
