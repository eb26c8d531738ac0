package agent

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const (
	// A series of failures ends when the unit has worked for minRecovery. This time doubles with each
	// series up to maxRecovery, and starts again after a day without a failure.
	minRecovery = time.Minute
	maxRecovery = time.Hour
	// A series has an event for its first failure, for failure number loopFailures, and then at most one
	// in reminderInterval.
	loopFailures     = 3
	reminderInterval = time.Hour
)

// failureSeries limits the events of one unit, so that a crash loop does not flood the history.
type failureSeries struct {
	isSeen   bool
	restarts int       // at the last observation
	isDown   bool      // at the last observation
	goodRun  time.Time // begin of the last run that has worked

	failures int       // in the present series; 0 if there is none
	isHealed bool      // the series has an event for a restart by the agent
	recorded time.Time // of the last event for a failure
	working  time.Time // since when the unit works again; zero if it does not
	ended    int       // counts the recent series
}

// recordFailures records when a unit fails, is healed, and works again.
func (r *reconciler) recordFailures(u desiredUnit, rec unitReport) {
	s, state, now := &r.history(u.Name).series, rec.state, time.Now()
	// A unit with a long delay may end on purpose. If it fails, the verdict says so during the delay.
	hasRestarted := s.isSeen && state.Restarts > s.restarts && u.Profile.RestartDelay < 10*time.Second
	s.isSeen, s.restarts = true, state.Restarts
	trigger := ""
	if u.DesiredState != record.Launched && (state.Active == "failed" || s.failures > 0) {
		trigger = cmp.Or(r.triggersOf(u)...)
	}
	if u.DesiredState != record.Launched && trigger == "" || u.paused || r.powerOff.begun.Load() {
		s.failures, s.isDown = 0, false
		return
	}
	v := r.judge(u, rec, trigger)
	if v.OK {
		s.goodRun = state.Since
	}
	isWarmingUp := v.Kind == record.Unhealthy && !s.goodRun.Equal(state.Since) && !r.isPast(state.Since.Add(u.StartLimit()))
	wasDown := s.isDown
	s.isDown = !v.OK && v.Kind != record.Starting && !isWarmingUp
	// The restart after a failure that was counted is no further failure, except in a crash loop.
	if s.isDown && !wasDown || hasRestarted && (s.isDown || !wasDown) {
		r.recordFailure(u.Name, s, v, state)
	}
	if rec.run.Heals > 0 && s.failures > 0 && !s.isHealed {
		s.isHealed = true
		r.record(record.Event{Kind: record.EventRestart, Unit: u.Name, Text: fmt.Sprintf("%s is restarted on %s to heal it", u.Name, r.machine.Name())})
	}
	if s.failures > 0 && trigger != "" && !s.isDown && (!v.OK || v.Cause == record.CauseJob) {
		return // the next run of a job neither ends nor interrupts its recovery
	}
	if s.failures == 0 || !v.OK || v.Cause == record.CauseJob {
		s.working = time.Time{}
		return
	}
	if s.working = cmp.Or(s.working, now); r.isPast(s.working.Add(doubled(minRecovery, s.ended, maxRecovery))) {
		text := fmt.Sprintf("%s works again on %s", u.Name, r.machine.Name())
		if s.failures > 1 {
			text += fmt.Sprintf(", after %d failures", s.failures)
		}
		r.record(record.Event{Time: s.working, Kind: record.EventRecovery, Unit: u.Name, Text: text})
		s.failures, s.isHealed, s.ended = 0, false, s.ended+1
	}
}

func (r *reconciler) recordFailure(name string, s *failureSeries, v record.Verdict, state unit.State) {
	if time.Since(s.recorded) > 24*time.Hour {
		s.ended = 0
	}
	s.failures, s.working = s.failures+1, time.Time{}
	if s.failures != 1 && s.failures != loopFailures && time.Since(s.recorded) < reminderInterval {
		return
	}
	s.recorded = time.Now()
	e := record.Event{Kind: record.EventFailure, Unit: name, Problem: true}
	if !s.isDown {
		v = record.Verdict{Reason: "has ended and was restarted"}
	}
	if e.Text = name + " " + v.On(r.machine.Name()); v.Cause == record.CauseExit && !state.Since.IsZero() {
		e.ID = fmt.Sprint("failure ", name, " ", r.machine.ID, " ", state.Since.UnixMicro()) // the next agent finds the same failure
	}
	if state.Result == "exit-code" && state.ExitCode != 0 {
		e.Text += fmt.Sprint("; exit code ", state.ExitCode)
	}
	if s.failures > 1 {
		e.Text += fmt.Sprintf("; %d failures in a row", s.failures)
	}
	r.record(e)
}

// triggersOf returns the launched timers, sockets and paths that start a unit.
func (r *reconciler) triggersOf(u desiredUnit) (names []string) {
	starts := func(l unit.Link) bool { return l.Key == "Unit" && slices.Contains(u.Profile.Names, l.Name) }
	for name, other := range r.desired {
		if other.DesiredState == record.Launched && slices.ContainsFunc(other.Profile.Needs, starts) {
			names = append(names, name)
		}
	}
	return names
}

func (r *reconciler) record(e record.Event) {
	e.Machine, e.MachineName = r.machine.ID, r.machine.Name()
	r.events.Add(e)
}
