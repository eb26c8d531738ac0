package recordstore_test

import (
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

var (
	startingRun = record.Run{Known: true, Started: true}
	busyRun     = record.Run{Known: true, Started: true, Serving: record.ServingUnchecked}
)

// problemAfterRollback returns the problem of a unit that has its old file back, and fails its check on each machine.
func problemAfterRollback(t *testing.T, isGlobal bool, runs map[string]record.Run) string {
	t.Helper()
	ctx := t.Context()
	reg := recordstore.New(openStore(t), recordstore.Config{})
	const name = "web.service"
	options := ""
	if isGlobal {
		options = "[X-Fleet]\nGlobal=true\n"
	}
	good := parse(t, "[Service]\nExecStart=/bin/good\n"+options)
	ok(t, reg.CreateUnit(ctx, name, good, record.Launched))
	for machine, run := range runs {
		_, err := reg.Join(ctx, record.Machine{ID: machine}, "1", time.Hour)
		ok(t, err)
		if !isGlobal {
			ok(t, reg.Schedule(ctx, name, machine))
		}
		state := unit.State{Name: name, Hash: good.Hash(), Load: "loaded", Active: "active", Since: time.Now()}
		ok(t, reg.PublishState(ctx, record.UnitState{Unit: name, Machine: machine, State: state, Health: "does not answer", Run: run}, time.Hour))
	}
	ok(t, reg.RollOut(ctx, name, parse(t, "[Service]\nExecStart=/bin/bad\n"+options)))
	u, err := reg.Unit(ctx, name)
	ok(t, err)
	u.Rollout.State = record.RolloutFailed
	ok(t, reg.SetRollout(ctx, *u.Rollout))
	o, err := reg.Overview(ctx)
	ok(t, err)
	return o.Units[0].Problem
}

func TestARollbackExcusesNoUnitThatHasWorkedSince(t *testing.T) {
	for _, c := range []struct {
		name     string
		isGlobal bool
		runs     map[string]record.Run
		want     string
	}{
		{"starting", false, map[string]record.Run{"m1": startingRun}, ""},
		{"busy", false, map[string]record.Run{"m1": busyRun}, "health check failed on m1: it is busy, or hangs"},
		{"global, starting", true, map[string]record.Run{"m1": startingRun, "m2": startingRun}, ""},
		{"global, the first is busy", true, map[string]record.Run{"m1": busyRun, "m2": startingRun}, "health check failed on m1: it is busy, or hangs"},
		{"global, the second is busy", true, map[string]record.Run{"m1": startingRun, "m2": busyRun}, "health check failed on m1"},
	} {
		expect(t, c.name, problemAfterRollback(t, c.isGlobal, c.runs), c.want)
	}
}
