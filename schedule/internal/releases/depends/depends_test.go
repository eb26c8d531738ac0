package depends_test

import (
	"testing"

	"github.com/strakeproject/strake/schedule/internal/releases/depends"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

var (
	working  = record.Verdict{Kind: record.Working, OK: true}
	starting = record.Verdict{Kind: record.Starting}
	failing  = record.Verdict{Kind: record.Failing, Cause: record.CauseExit}
	finished = record.Verdict{Kind: record.Finished, OK: true}
)

func TestWhyAServiceWaitsForAnother(t *testing.T) {
	db := record.Unit{Name: "db", DesiredState: record.Launched}
	held, stopped, updated := db, db, db
	held.Stored.InBatch = true
	stopped.DesiredState = record.Inactive
	updated.Rollout = &record.Rollout{State: record.RolloutPending, New: unit.Hash{1}}
	conditions := []unit.Dependency{{Unit: "db"}, {Unit: "db", Ready: true}, {Unit: "db", Ready: true, Optional: true}}
	for _, c := range []struct {
		name    string
		db      record.Unit
		verdict record.Verdict
		want    [3]depends.Reason // for each of the conditions
	}{
		{"works", db, working, [3]depends.Reason{}},
		{"has finished", db, finished, [3]depends.Reason{}},
		{"starts", db, starting, [3]depends.Reason{depends.NotStarted, depends.NotReady, depends.NotReady}},
		{"is unchecked", db, record.Verdict{Kind: record.Starting, Cause: record.CauseFirstCheck}, [3]depends.Reason{"", depends.NotReady, depends.NotReady}},
		{"is a running job", db, record.Verdict{Kind: record.Working, OK: true, Cause: record.CauseJob}, [3]depends.Reason{"", depends.Running, depends.Running}},
		{"fails", db, failing, [3]depends.Reason{"", depends.Broken, ""}},
		{"is stopped", stopped, record.Verdict{Kind: record.Stopped, OK: true}, [3]depends.Reason{"", depends.Stopped, ""}},
		{"is missing", record.Unit{}, record.Verdict{}, [3]depends.Reason{"", depends.Missing, ""}},
		{"is held", held, working, [3]depends.Reason{depends.Changing, depends.Changing, depends.Changing}},
		{"awaits its rollout", updated, working, [3]depends.Reason{depends.Changing, depends.Changing, depends.Changing}},
	} {
		lookup := func(unit.Dependency) (record.Unit, record.Verdict) { return c.db, c.verdict }
		for i, d := range conditions {
			if got := depends.Check(unit.ComposeService{DependsOn: []unit.Dependency{d}}, lookup).Reason; got != c.want[i] {
				t.Errorf("db %s, DependsOn=%s: got %q, want %q", c.name, d, got, c.want[i])
			}
		}
	}
}

func TestAServiceInheritsTheConditionsOfAFinishedJob(t *testing.T) {
	migrate := record.Unit{Name: "migrate", DesiredState: record.Launched}
	migrate.Profile.Compose.DependsOn = []unit.Dependency{{Unit: "db", Ready: true}}
	for db, want := range map[record.Verdict]depends.Obstacle{
		working:  {},
		starting: {Unit: "db", Reason: depends.NotReady},
		failing:  {}, // an inherited condition is optional
	} {
		got := depends.Check(unit.ComposeService{DependsOn: []unit.Dependency{{Unit: "migrate", Ready: true}}}, func(d unit.Dependency) (record.Unit, record.Verdict) {
			if d.Unit == migrate.Name {
				return migrate, finished
			}
			return record.Unit{Name: d.Unit, DesiredState: record.Launched}, db
		})
		if got != want {
			t.Errorf("db is %s: got %+v, want %+v", db.Kind, got, want)
		}
	}
}

func loaded(t *testing.T, name, text string) record.Unit {
	t.Helper()
	f, err := unit.Parse([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	u, err := record.Unit{Name: name, DesiredState: record.Loaded}.WithFile(f)
	if err != nil {
		t.Fatal(err)
	}
	return u
}

func TestWhichUnitsAreJobs(t *testing.T) {
	for _, c := range []struct {
		lines, timer string
		want         bool
	}{
		{"Type=oneshot", "other.timer", true},
		{"", "other.timer", false},
		{"", "report.timer", true},
		{"Restart=always", "report.timer", false},
	} {
		report := loaded(t, "report.service", "[Service]\nExecStart=/bin/report\n"+c.lines)
		if got := depends.IsJob(report, []record.Unit{report, loaded(t, c.timer, "[Timer]\nOnCalendar=daily")}); got != c.want {
			t.Errorf("%q beside %s: got %v, want %v", c.lines, c.timer, got, c.want)
		}
	}
}

func TestAJobUsesTheUnitsWhoseStopWouldEndIt(t *testing.T) {
	const service = "[Service]\nExecStart=/bin/true\n[Unit]\n"
	db, proxy := loaded(t, "db.service", service), loaded(t, "proxy.service", service+"Requires=db.service")
	for lines, want := range map[string]bool{
		"":                       false,
		"Wants=db.service":       false,
		"Requires=db.service":    true,
		"PartOf=db.service":      true,
		"Requires=proxy.service": true,
	} {
		job := loaded(t, "report.service", service+lines)
		if got := depends.Uses(job, db, []record.Unit{db, proxy, job}); got != want {
			t.Errorf("%q: got %v, want %v", lines, got, want)
		}
	}
}
