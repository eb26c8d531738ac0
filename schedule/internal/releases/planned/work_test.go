package planned_test

import (
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/releases/planned"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

var (
	now              = time.Unix(1_800_000_000, 0)
	oldFile, newFile = unit.Hash{1}, unit.Hash{2}
)

// answers names each question that is true for the work on web, which may take db down.
func answers(u record.Unit) string {
	var yes []string
	ask := func(question string, answer bool) {
		if answer {
			yes = append(yes, question)
		}
	}
	ask("occupies", planned.Any(u, planned.Work.Occupies))
	isLeftAlone := planned.Any(u, func(w planned.Work) bool { return w.SuspendsHealing(false) })
	ask("suspends-healing", isLeftAlone)
	ask("heals-only-the-first-copy", !isLeftAlone && planned.Any(u, func(w planned.Work) bool { return w.SuspendsHealing(true) }))
	ask("holds-web", planned.Any(u, func(w planned.Work) bool { return w.HoldsRequests("web") }))
	ask("holds-db", planned.Any(u, func(w planned.Work) bool { return w.HoldsRequests("db") }))
	w, exists := planned.Excusing(u, now)
	excuses := func(kind record.Kind) bool {
		return exists && w.ExcusesProblem(record.UnitSummary{Unit: u}, record.Verdict{Kind: kind}, now)
	}
	ask("excuses-start", excuses(record.Starting))
	ask("excuses-failure", excuses(record.Failing))
	return strings.Join(yes, " ")
}

func TestWhatAMoveMeansInEachPhase(t *testing.T) {
	causes := map[record.MoveCause]string{
		record.MoveDrain:     "holds-web holds-db excuses-start",
		record.MoveReturn:    "holds-web holds-db excuses-start",
		record.MoveRebalance: "holds-web holds-db excuses-start",
		record.MoveRestart:   "holds-web holds-db excuses-start",
		record.MoveVolume:    "holds-web holds-db excuses-start",
		record.MoveRollout:   "holds-web holds-db excuses-start",
		record.MoveRestore:   "holds-web holds-db",
		record.MoveHeal:      "holds-db",
		record.MoveFailover:  "",
	}
	for cause, whileDown := range causes {
		whileJudged := strings.Replace(whileDown, "excuses-start", "excuses-start excuses-failure", 1)
		for phase, want := range map[record.MovePhase]string{
			record.MovePending:     "",
			record.MovePreparing:   "occupies",
			record.MoveOverlapping: "occupies heals-only-the-first-copy",
			record.MoveStopping:    "occupies " + whileJudged,
			record.MoveCopying:     "occupies " + whileJudged,
			record.MoveStarting:    "occupies suspends-healing " + whileJudged,
			record.MoveReturning:   "occupies " + whileJudged,
			record.MoveRestoring:   "occupies suspends-healing " + whileDown,
		} {
			m := record.Move{Cause: cause, Phase: phase, From: "m1", To: "m2", Units: []string{"web"}, Keeps: []string{"db"}, Changed: now}
			if got := answers(record.Unit{Name: "web", Move: &m}); got != strings.TrimSpace(want) {
				t.Errorf("%s, %s: got %q, want %q", cause, phase, got, want)
			}
		}
	}
}

func TestWhatARolloutMeansInEachState(t *testing.T) {
	const underWay = "occupies suspends-healing holds-web holds-db"
	for _, c := range []struct {
		name  string
		state record.RolloutState
		file  unit.Hash
		age   time.Duration
		want  string
	}{
		{"pending", record.RolloutPending, oldFile, 0, ""},
		{"stopping", record.RolloutUpdating, oldFile, 0, underWay + " excuses-start excuses-failure"},
		{"on trial", record.RolloutUpdating, newFile, 0, underWay + " excuses-start excuses-failure"},
		{"slow", record.RolloutUpdating, newFile, 5*time.Minute - time.Second, underWay + " excuses-start excuses-failure"},
		{"stuck", record.RolloutUpdating, newFile, 5 * time.Minute, underWay},
		{"complete", record.RolloutComplete, newFile, 0, ""},
		{"rolling back", record.RolloutFailed, newFile, 0, underWay + " excuses-start excuses-failure"},
		{"just rolled back", record.RolloutFailed, oldFile, 0, "excuses-start"},
		{"rolled back long ago", record.RolloutFailed, oldFile, time.Hour, ""},
	} {
		r := record.Rollout{Unit: "web", State: c.state, Old: oldFile, New: newFile, Stored: stored.Rollout{Keeps: []string{"db"}, Changed: now.Add(-c.age)}}
		if got := answers(record.Unit{Name: "web", Hash: c.file, Rollout: &r}); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}
