package status_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

func TestABaselineTellsWhichUnitsAreWorse(t *testing.T) {
	file, timer := parse(t, "[Service]\nExecStart=/bin/app\n"), parse(t, "[Timer]\nOnCalendar=minutely\n")
	// A scene is the desired and the actual state of app.service, and more words.
	overview := func(scene string) status.Overview {
		words := strings.Fields(scene)
		app, err := record.Unit{Name: "app.service", Machine: "m1", DesiredState: record.State(words[0])}.WithFile(file)
		ok(t, err)
		if slices.Contains(words, "healed") {
			app.Machine, app.Moved = "m2", []record.Move{{Units: []string{app.Name}, Cause: record.MoveHeal, From: "m1"}}
		}
		units := []record.Unit{app}
		if slices.Contains(words, "timer") {
			trigger, err := record.Unit{Name: "app.timer", Machine: "m1", DesiredState: record.Launched}.WithFile(timer)
			ok(t, err)
			units = append(units, trigger)
		}
		state := record.UnitState{
			Unit: app.Name, Machine: app.Machine, State: unit.State{Hash: app.Hash, Load: "loaded", Active: words[1]},
			Run: stored.Run{Known: !slices.Contains(words, "old"), Started: true},
		}
		if slices.Contains(words, "unhealthy") {
			state.Health = "refused"
		}
		return status.New(layout.New(units, []record.Machine{{ID: "m1"}, {ID: "m2"}}, nil), []record.UnitState{state}, time.Now())
	}
	for _, c := range []struct {
		before, after string
		broken        bool
	}{
		{"launched active", "launched active", false},
		{"launched active", "launched inactive", true},
		{"launched active", "launched activating", true},
		{"launched active", "launched active unhealthy", true},
		{"launched active old", "launched active unhealthy", false},
		{"launched active", "launched active healed", true},
		{"launched failed", "launched failed", false},
		{"launched active", "loaded inactive", false},
		{"loaded active", "loaded failed", true},
		{"loaded inactive timer", "loaded activating timer", false},
		{"loaded inactive timer", "loaded failed timer", true},
	} {
		if got := status.Broken(overview(c.after).Overview, status.BaselineOf(overview(c.before).Overview)); len(got) > 0 != c.broken {
			t.Errorf("from %q to %q: got %v, want broken=%v", c.before, c.after, got, c.broken)
		}
	}
}
