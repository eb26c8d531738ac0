// Package trial decides from a series of verdicts whether a unit has started well. Rollouts and moves
// use a [Set]. The commands that wait for units use a [Trial] for each, because they have their own time limit.
package trial

import (
	"cmp"
	"fmt"
	"time"

	"github.com/strakeproject/strake/schedule/record"
)

// DefaultGrace is the default of the option HealthGrace.
const DefaultGrace = 5 * time.Second

// BriefGrace is its default for a file that has run before, see record.Move.IsBrief.
const BriefGrace = time.Second

// Patience is the time for which a unit may crash while it waits for another one, such as its database.
const Patience = 15 * time.Second

// arrival is the time in which a missing unit may still reach the machine. A global unit is there first.
const arrival = 2 * time.Second

// Trial watches one unit on one machine. It reads no clock.
type Trial struct {
	// Grace is the time for which the unit must work without a restart.
	Grace time.Duration
	// Until Strict, the trial tolerates failures that a retry can end.
	Strict time.Time

	good     time.Time // since when the unit works; zero if it does not
	active   time.Time // when it became active, by the clock of its machine
	refused  time.Time // first refusal of its start
	restarts int
	observed bool
}

// Observe reports whether the unit has passed, or returns the verdict with which it has failed. The
// caller sets the time limit for all other cases.
func (t *Trial) Observe(now time.Time, v record.Verdict) (passed bool, failure *record.Verdict) {
	isUp := v.Kind == record.Working && v.Cause != record.CauseJob || v.Kind == record.Unhealthy
	restart := ""
	switch {
	case isUp && !t.active.IsZero() && !v.Since.Equal(t.active):
		restart = fmt.Sprintf("has ended and was restarted after %v", v.Since.Sub(t.active).Round(time.Millisecond))
	case t.observed && v.Restarts > t.restarts:
		restart = "has ended and was restarted"
	}
	if t.observed, t.restarts = true, v.Restarts; isUp {
		t.active = v.Since
	} else if v.Kind == record.Failing { // the restart that follows is no news
		t.active = time.Time{}
	}
	if restart != "" || !Works(v) {
		t.good = time.Time{}
	}
	isStrict := !now.Before(t.Strict)
	if v.Cause == record.CauseRefused {
		t.refused = cmp.Or(t.refused, now)
	}
	switch {
	case v.Cause == record.CauseRefused && (isStrict || now.Sub(t.refused) >= arrival),
		v.Cause == record.CauseLoad, v.Cause == record.CauseExit, v.Kind == record.Stopped && !v.OK,
		isStrict && (v.Cause == record.CauseRestart || v.Cause == record.CauseDependency || restart != "" && v.Kind == record.Failing):
		return false, &v
	case isStrict && restart != "":
		v.Kind, v.OK, v.Cause, v.Reason = record.Failing, false, record.CauseRestart, restart
		return false, &v
	case !Works(v):
		return false, nil
	case t.good.IsZero():
		t.good = now
	}
	return v.Kind != record.Working || now.Sub(t.good) >= t.Grace, nil
}

// Next returns when the result can change without a new verdict. The time may be in the past.
func (t *Trial) Next() time.Time {
	if t.good.IsZero() {
		return t.Strict
	}
	return t.good.Add(t.Grace)
}

// Grace returns the time for which a unit must work without a restart.
func Grace(u record.Unit) time.Duration { return GraceIn(u.Move, u) }

// GraceIn is Grace in the trial of a move, which may be nil.
func GraceIn(m *record.Move, u record.Unit) time.Duration {
	if m != nil && m.IsBrief {
		return cmp.Or(u.Options.HealthGrace, BriefGrace)
	}
	return cmp.Or(u.Options.HealthGrace, DefaultGrace)
}

// Works reports whether a unit is as desired, and is no job whose result is open.
func Works(v record.Verdict) bool { return v.OK && v.Cause != record.CauseJob }
