package status_test

import (
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// night is a job on m1 that has run yesterday, with a timer that waits for the time due.
type night struct {
	job, timer           record.Unit
	jobState, timerState record.UnitState
	machines             []record.Machine
	releases             []record.Releases
}

var due = time.Date(2027, 1, 9, 3, 0, 0, 0, time.UTC)

func newNight(t *testing.T, timerLines string) *night {
	yesterday := due.Add(-24 * time.Hour)
	job, err := record.Unit{Name: "job.service", Machine: "m1", DesiredState: record.Loaded, Application: "shop"}.
		WithFile(parse(t, "[Service]\nType=oneshot\nExecStart=/bin/job\n[X-Fleet]\nSchedule=03:00\n"))
	ok(t, err)
	timer, err := record.Unit{Name: "job.timer", Machine: "m1", DesiredState: record.Launched}.WithFile(parse(t, "[Timer]\nOnCalendar=03:00 UTC\n"+timerLines))
	ok(t, err)
	timer.Runs = []record.JobRun{{Machine: "m1", Hash: timer.Hash.String(), Result: record.TimerStamped, Started: yesterday, Due: due}}
	n := &night{job: job, timer: timer, machines: []record.Machine{{ID: "m1"}, {ID: "m2"}}}
	n.jobState = record.UnitState{Unit: job.Name, Machine: "m1", Run: stored.Run{Known: true}}
	n.jobState.State = unit.State{Hash: job.Hash, Load: "loaded", Active: "inactive", Since: yesterday}
	n.timerState = record.UnitState{Unit: timer.Name, Machine: "m1", Run: stored.Run{Known: true, Started: true}}
	n.timerState.State = unit.State{Hash: timer.Hash, Load: "loaded", Active: "active", Sub: "waiting", Since: yesterday, NextRun: due}
	return n
}

func (n *night) run(since time.Time) {
	n.jobState.State.Active = "activating"
	n.jobState.State.Since = since
	n.timerState.State.Sub = "running"
	n.timerState.State.NextRun = time.Time{}
}

func TestARunThatHasNotBegunIsAFinding(t *testing.T) {
	const missed = "job.service has missed its run at 2027-01-09 03:00:00 UTC"
	loseMachine := func(n *night) { n.machines = n.machines[1:] }
	overrun := func(n *night) { n.run(due.Add(-24 * time.Hour)) }
	loseTimer := func(n *night) { n.timer.Name = "" }
	for _, c := range []struct {
		name, timerLines string
		change           func(*night)
		late             time.Duration
		next             time.Time
		finding          string
	}{
		{name: "before its time", late: -time.Hour, next: due},
		{name: "within the margin", late: 9 * time.Minute, next: due},
		{name: "systemd does not start it", late: 11 * time.Minute, next: due, finding: missed},
		{name: "the timer may be late", timerLines: "AccuracySec=1h", late: time.Hour, next: due},
		{name: "systemd's time wins", change: func(n *night) { n.timerState.State.NextRun = due.Add(2 * time.Hour) }, late: time.Hour, next: due.Add(2 * time.Hour)},
		{name: "the timer has just started", change: func(n *night) { n.timerState.State.Since = due.Add(time.Hour) }, late: time.Hour, next: due},
		{name: "a short outage", change: loseMachine, late: 9 * time.Minute, next: due},
		{name: "a long outage", change: loseMachine, late: 11 * time.Minute, next: due, finding: missed + ", because job.timer does not work"},
		{name: "the recorded time is of another file", change: func(n *night) {
			loseMachine(n)
			n.timer.Runs[0].Hash = unit.Hash{1}.String()
		}, late: time.Hour},
		{name: "a user has stopped the timer", change: func(n *night) { n.timer.DesiredState = record.Loaded }, late: time.Hour},
		{name: "the run has begun", change: func(n *night) { n.run(due) }, late: 5 * time.Hour},
		{name: "the previous run is slow", change: overrun, late: 59 * time.Minute, next: due},
		{name: "the previous run hangs", change: overrun, late: 61 * time.Minute, next: due, finding: missed + ", because its run from 2027-01-08 03:00:00 UTC has not ended"},
		{name: "the timer is destroyed", change: loseTimer, finding: "job.service has Schedule= and no timer, so it misses each run"},
		{name: "a release has not made the timer yet", change: func(n *night) {
			loseTimer(n)
			n.releases = []record.Releases{{{Application: "shop", Number: 1, State: record.ReleaseRolling, Time: due}}}
		}},
	} {
		n := newNight(t, c.timerLines)
		if c.change != nil {
			c.change(n)
		}
		units := []record.Unit{n.job}
		if n.timer.Name != "" {
			units = append(units, n.timer)
		}
		o := status.New(layout.New(units, n.machines, nil), []record.UnitState{n.jobState, n.timerState}, due.Add(c.late), n.releases...)
		var got []string
		for _, f := range o.Findings() {
			if f.Code == "job-missed" && f.Problem && f.Subject == "job.service" {
				got = append(got, f.Text)
			}
		}
		if next := o.Units[0].NextRun; !next.Time.Equal(c.next) || strings.Join(got, "; ") != c.finding {
			t.Errorf("%s: got the next run %v and the findings %q, want %v and %q", c.name, next.Time, got, c.next, c.finding)
		}
	}
}
