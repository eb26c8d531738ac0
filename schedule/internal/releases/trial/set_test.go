package trial_test

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/record"
)

var start = time.Unix(1_000_000, 0)

// step is the verdict on a unit from a second on.
type step struct {
	second  int
	verdict record.Verdict
}

var (
	starting = record.Verdict{Kind: record.Starting, Machine: "m1"}
	homeless = record.Verdict{Kind: record.Unplaced}
	working  = record.Verdict{Kind: record.Working, OK: true, Machine: "m1"}
	running  = record.Verdict{Kind: record.Working, OK: true, Cause: record.CauseJob, Machine: "m1"}
	finished = record.Verdict{Kind: record.Finished, OK: true, Machine: "m1"}
	crashed  = record.Verdict{Kind: record.Failing, Cause: record.CauseRestart, Machine: "m1"}
	failed   = record.Verdict{Kind: record.Failing, Cause: record.CauseExit, Machine: "m1"}
)

// run observes the units a, b, ... only when a verdict changes or the set asks for it, as the engine does.
func run(first trial.Unit, lives ...[]step) string {
	var set trial.Set
	for now := start; ; {
		var next time.Time
		wake := func(t time.Time) {
			if t.After(now) && (next.IsZero() || t.Before(next)) {
				next = t
			}
		}
		units := make([]trial.Unit, len(lives))
		units[0] = first
		for i, life := range lives {
			units[i].Name = string(rune('a' + i))
			for _, s := range slices.Backward(life) {
				since := start.Add(time.Duration(s.second) * time.Second)
				if !since.After(now) {
					units[i].Verdict, units[i].Verdict.Since = s.verdict, since
					break
				}
				wake(since)
			}
		}
		switch passed, f := set.Observe(now, units, wake); {
		case f != nil:
			return fmt.Sprintf("%s fails at %v, limit %v", f.Name, now.Sub(start), f.After)
		case passed:
			return fmt.Sprint("passes at ", now.Sub(start))
		case next.IsZero():
			return "waits"
		}
		now = next
	}
}

func TestRolloutsAndMovesHaveOneTrial(t *testing.T) {
	for _, c := range []struct {
		name          string
		lives         [][]step
		rollout, move string // "" if the move has the same result
	}{
		{"a start", [][]step{{{0, starting}, {3, working}}}, "passes at 8s", ""},
		{"no start", [][]step{{{0, starting}}}, "a fails at 2m0s, limit 2m0s", ""},
		{"a late start", [][]step{{{0, starting}, {119, working}}}, "passes at 2m4s", ""},
		{"no machine", [][]step{{{0, homeless}}}, "a fails at 5s, limit 5s", ""},
		{"a crash alone", [][]step{{{0, working}, {2, crashed}, {3, working}}}, "a fails at 2s, limit 0s", ""},
		{"an early crash in a set", [][]step{{{0, working}, {2, crashed}, {3, working}}, {{0, working}}}, "passes at 8s", ""},
		{"a late crash in a set", [][]step{{{0, starting}, {14, working}, {16, crashed}}, {{0, working}}}, "a fails at 16s, limit 0s", ""},
		{"a long job", [][]step{{{0, running}}}, "a fails at 2m0s, limit 2m0s", "passes at 2m0s"},
		{"a kept job succeeds", [][]step{{{0, working}}, {{0, starting}, {1, running}, {60, finished}}}, "passes at 1m0s", ""},
		{"a kept job fails", [][]step{{{0, working}}, {{0, starting}, {1, running}, {60, failed}}}, "b fails at 1m0s, limit 0s", ""},
		{"a kept job is long", [][]step{{{0, working}}, {{0, starting}, {1, running}}}, "passes at 2m5s", "passes at 2m0s"},
		{"a kept job is not interrupted", [][]step{{{0, working}}, {{0, running}}}, "passes at 5s", "passes at 2m0s"},
		{"a kept unit waits", [][]step{{{0, starting}, {100, working}}, {{0, crashed}, {110, working}}}, "passes at 1m55s", "b fails at 15s, limit 0s"},
		{"a kept unit stays down", [][]step{{{0, starting}, {10, working}}, {{0, starting}}}, "b fails at 2m15s, limit 2m0s", "b fails at 2m0s, limit 2m0s"},
	} {
		if got := run(trial.Unit{Changed: true}, c.lives...); got != c.rollout {
			t.Errorf("rollout with %s: got %q, want %q", c.name, got, c.rollout)
		}
		if got, want := run(trial.Unit{}, c.lives...), cmp.Or(c.move, c.rollout); got != want {
			t.Errorf("move with %s: got %q, want %q", c.name, got, want)
		}
	}
}

func TestATrialWaitsForTheConfirmationOfTheMachine(t *testing.T) {
	moving := record.Unit{Move: &record.Move{}}
	steady := record.UnitState{Run: stored.Run{Steady: true}}
	for name, c := range map[string]struct {
		unit trial.Unit
		want string
	}{
		"changed":                {trial.Unit{Changed: true, Confirms: true}, "waits"},
		"moving":                 {trial.Unit{Unit: moving, Confirms: true}, "waits"},
		"confirmed":              {trial.Unit{Changed: true, Confirms: true, State: steady}, "passes at 5s"},
		"old agent":              {trial.Unit{Changed: true}, "passes at 5s"},
		"no rollout and no move": {trial.Unit{Confirms: true}, "passes at 5s"},
	} {
		if got := run(c.unit, []step{{0, working}}); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestALongMigrationHasTimeForTheVerdictOnItsEnd(t *testing.T) {
	var set trial.Set
	u := trial.Unit{Changed: true, Verdict: starting}
	u.Profile.Compose.Name = "migrate"
	u.Profile.Compose.Project = "shop"
	observe := func(second int, active, sub string) *trial.Failure {
		u.State.State.Active = active
		u.State.State.Sub = sub
		_, failure := set.Observe(start.Add(time.Duration(second)*time.Second), []trial.Unit{u}, func(time.Time) {})
		return failure
	}
	if f := cmp.Or(observe(0, "activating", "start"), observe(200, "activating", "start"), observe(300, "inactive", "dead")); f != nil {
		t.Errorf("got the failure %+v just after the end", f)
	}
	if observe(500, "inactive", "dead") == nil {
		t.Error("got no failure for a verdict that never comes")
	}
}
