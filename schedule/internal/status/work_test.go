package status_test

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

var (
	startingRun = stored.Run{Known: true, Started: true}
	busyRun     = stored.Run{Known: true, Started: true, Serving: stored.ServingUnchecked}
)

// problemAfterRollback returns the problem of a unit that has its old file back, and fails its check on each machine.
func problemAfterRollback(t *testing.T, isGlobal bool, runs map[string]stored.Run) string {
	t.Helper()
	now := time.Unix(1_800_000_000, 0)
	options := ""
	if isGlobal {
		options = "[X-Fleet]\nGlobal=true\n"
	}
	u, err := record.Unit{Name: "web.service", DesiredState: record.Launched}.WithFile(parse(t, "[Service]\nExecStart=/bin/good\n"+options))
	ok(t, err)
	u.Rollout = &record.Rollout{Unit: u.Name, State: record.RolloutFailed, Old: u.Hash, New: unit.Hash{1}, Stored: stored.Rollout{Changed: now}}
	var machines []record.Machine
	var states []record.UnitState
	for _, machine := range slices.Sorted(maps.Keys(runs)) {
		machines = append(machines, record.Machine{ID: machine})
		if !isGlobal {
			u.Machine = machine
		}
		state := unit.State{Name: u.Name, Hash: u.Hash, Load: "loaded", Active: "active", Since: now}
		states = append(states, record.UnitState{Unit: u.Name, Machine: machine, State: state, Health: "does not answer", Run: runs[machine]})
	}
	return status.New(layout.New([]record.Unit{u}, machines, nil), states, now).Units[0].Problem
}

func TestARollbackExcusesNoUnitThatHasWorkedSince(t *testing.T) {
	for _, c := range []struct {
		name     string
		isGlobal bool
		runs     map[string]stored.Run
		want     string
	}{
		{"starting", false, map[string]stored.Run{"m1": startingRun}, ""},
		{"busy", false, map[string]stored.Run{"m1": busyRun}, "health check failed on m1: it is busy, or hangs"},
		{"global, starting", true, map[string]stored.Run{"m1": startingRun, "m2": startingRun}, ""},
		{"global, the first is busy", true, map[string]stored.Run{"m1": busyRun, "m2": startingRun}, "health check failed on m1: it is busy, or hangs"},
		{"global, the second is busy", true, map[string]stored.Run{"m1": startingRun, "m2": busyRun}, "health check failed on m1"},
	} {
		if got := problemAfterRollback(t, c.isGlobal, c.runs); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}
