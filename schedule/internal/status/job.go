package status

import (
	"cmp"
	"fmt"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/config/calendar"
	"github.com/strakeproject/strake/schedule/internal/base/wording"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file tells when a timer starts its job, and finds the runs that have not begun. The time of a run comes from
// systemd while the timer waits. Otherwise it is the one that the machine has recorded when the timer last elapsed.

const (
	// startMargin is the time in which a due run must begin. It covers a move, a reboot and a fail-over.
	startMargin = 10 * time.Minute
	// overrunMargin is the time for which a run may hold up the next one.
	overrunMargin = time.Hour
)

// addNextRuns sets NextRun of each timer and of its job, and reports the missed runs. It must follow excuseWork.
func (o *Overview) addNextRuns(now time.Time) {
	byService := map[string]*record.UnitSummary{}
	for i, u := range o.Units {
		byService[u.Profile.Service] = &o.Units[i]
	}
	missed := map[string]record.Finding{} // by job
	for i, timer := range o.Units {
		for _, link := range timer.Profile.Needs {
			job := byService[link.Name]
			if link.Key != "Unit" || job == nil || unit.Name(timer.Name).Suffix() != ".timer" {
				continue
			}
			next := nextRun(timer, *job, now)
			o.Units[i].NextRun = next
			isEarlier := !calendar.Earlier(job.NextRun.Time, next.Time).Equal(job.NextRun.Time)
			if job.NextRun.Timer == "" || isEarlier {
				job.NextRun = next
			}
			if next.Missed {
				missed[job.Name] = o.missedRun(timer, *job, next.Time)
			}
		}
	}
	for _, u := range o.Units {
		lacksTimer := u.Profile.Scheduled && u.DesiredState != record.Inactive && u.NextRun.Timer == ""
		if n, hasMissed := missed[u.Name]; hasMissed {
			o.Notices = append(o.Notices, n)
		} else if lacksTimer && !o.ReleaseOf(u.Application).IsUnderWay() {
			o.Notices = append(o.Notices, record.Finding{
				Code:    code.JobMissed,
				Subject: u.Name,
				Text:    u.Name + " has Schedule= and no timer, so it misses each run",
				Advice:  "Apply its folder again. If the job is obsolete, run: fleetctl destroy " + u.Name,
				Problem: true,
			})
		}
	}
}

func nextRun(timer, job record.UnitSummary, now time.Time) record.NextRun {
	next := record.NextRun{Timer: timer.Name}
	state := worstState(timer).State
	recorded := time.Time{}
	if last := timer.LastRun(); last.Hash == timer.Hash.String() {
		recorded = last.Due
	}
	isPast := func(due time.Time, margin time.Duration) bool {
		return !due.IsZero() && now.Sub(due)-slackOf(timer.File) > margin
	}
	switch {
	case timer.DesiredState != record.Launched:
		next.Reason = "the timer is stopped"
	case !timer.Verdict.OK:
		next.Time = recorded
		next.Missed = timer.Problem != "" && isPast(recorded, startMargin) // planned work leaves no Problem
	case !state.NextRun.IsZero():
		next.Time = state.NextRun
		next.Missed = isPast(state.NextRun, startMargin) && isPast(state.Since, startMargin) // a new start makes up for the run
	case job.Verdict.Cause == record.CauseJob && job.Verdict.Since.Before(recorded):
		next.Time = recorded
		next.Missed = isPast(recorded, overrunMargin)
	case job.Verdict.Cause == record.CauseJob, state.Sub == "running":
		next.Reason = "the job is running"
	case timer.Verdict.Kind == record.Finished:
		next.Reason = "the timer has no further time"
	}
	return next
}

// slackOf returns the time by which a timer may elapse late on purpose.
func slackOf(timer *unit.File) (slack time.Duration) {
	for _, key := range []string{"AccuracySec", "RandomizedDelaySec"} {
		d, _ := unit.ParseDuration(cmp.Or(timer.Value("Timer", key), "0")) // systemd ignores an invalid value, too
		slack += min(d, 366*24*time.Hour)
	}
	return slack
}

func (o Overview) missedRun(timer, job record.UnitSummary, due time.Time) record.Finding {
	n := record.Finding{
		Code:    code.JobMissed,
		Subject: job.Name,
		Text:    fmt.Sprintf("%s has missed its run at %s", job.Name, wording.Time(due)),
		Problem: true,
	}
	machine := o.MachineName(timer.Verdict.Machine)
	switch {
	case !timer.Verdict.OK:
		n.Text += fmt.Sprintf(", because %s does not work", timer.Name)
		n.Advice = "The job runs as soon as its timer works again. See: fleetctl status " + timer.Name
	case job.Verdict.Cause == record.CauseJob:
		n.Text += fmt.Sprintf(", because its run from %s has not ended", wording.Time(job.Verdict.Since))
		n.Advice = fmt.Sprintf("See: fleetctl journal %s\n  To end that run, run on %s: systemctl stop %s", job.Name, machine, job.Profile.Service)
	default:
		n.Advice = fmt.Sprintf("On %s, see: timedatectl, and systemctl status %s", machine, timer.Name)
	}
	return n
}
