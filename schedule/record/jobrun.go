package record

import (
	"cmp"
	"slices"
	"time"

	"github.com/strakeproject/strake/unit"
)

// JobRun is one run of a job, or the last time at which a Persistent= timer has elapsed. The times are by
// the clock of the machine.
type JobRun struct {
	Machine string `json:"machineID"`
	Hash    string `json:"hash"` // of the unit file
	// Result is JobSucceeded or another constant of its group, or systemd's word for a failure, such as "exit-code".
	Result   string    `json:"result"`
	ExitCode int       `json:"exitCode,omitempty"`
	Started  time.Time `json:"started,omitzero"`
	Finished time.Time `json:"finished,omitzero"`
	// Successor is the hash of a file that the unit has got during the run, or "".
	Successor string `json:"successor,omitempty"`
	// Due is the first time of a timer's OnCalendar= after Started. It is zero if there is none, or if it is unknown.
	Due time.Time `json:"due,omitzero"`
	// SupersededBy is the later release from which a rollback has brought the file back, if no later run of the unit
	// tells of it. The result is then a success, even if the file has never run.
	SupersededBy int `json:"supersededBy,omitempty"`
}

// Results of a JobRun.
const (
	JobClaimed     = "claimed"  // the machine has the right to run a job with Once=yes
	JobReleased    = "released" // it has given up that right without a run
	JobRunning     = "running"
	JobBegun       = "begun" // a Compose service has started with a new file, and no success is known
	JobSucceeded   = "success"
	JobInterrupted = "interrupted" // the job was stopped, or its machine was lost
	JobWorked      = "worked"      // a Compose service has been healthy, or has run for long
	TimerStamped   = "stamped"     // the timer has elapsed, or was started for the first time
)

// IsOpen reports whether the result is still to come.
func (r JobRun) IsOpen() bool { return r.Result == JobClaimed || r.Result == JobRunning }

// LastRun returns the last run of the unit, or the zero JobRun. Global units have none.
func (u Unit) LastRun() JobRun {
	if len(u.Runs) == 0 {
		return JobRun{}
	}
	return u.Runs[0]
}

// RunOf is like LastRun, for one file of the unit.
func (u Unit) RunOf(file unit.Hash) JobRun {
	if i := slices.IndexFunc(u.Runs, func(r JobRun) bool { return r.Hash == file.String() }); i >= 0 {
		return u.Runs[i]
	}
	return JobRun{}
}

// longestUndeclaredRun is the time after which a Compose service may be a server, unless another one waits for its end.
const longestUndeclaredRun = 10 * time.Minute

// CauseSuperseded is the cause of the verdict Finished for a Compose service for which [Unit.IsSuperseded] is true.
const CauseSuperseded Cause = "superseded"

// IsSuperseded reports whether a job has an earlier file back, while its data has the [Mark] of a later one. Such a job
// is done on each machine: many tools refuse a schema that is newer than they are, and others take it back.
//
// This ends with an update of the job, and with data that lacks the later run. A run that has failed counts, because
// it may have done a part of its work.
func (u Unit) IsSuperseded() bool {
	run := u.RunOf(u.Hash)
	hasLaterRun := run != u.LastRun() && !u.hasFileFromUpdate()
	switch {
	case !hasLaterRun && run.SupersededBy == 0:
		return false
	case u.Options.Once:
		return run.Result == JobSucceeded
	case !u.Profile.Compose.MayEnd:
		return false
	case u.Profile.Oneshot:
		return run.Result == JobSucceeded || run.Result == JobReleased
	}
	return run.Result == JobSucceeded && run.Finished.Sub(run.Started) < longestUndeclaredRun
}

// hasFileFromUpdate reports whether a rollout has brought the present file, and was no way back.
func (u Unit) hasFileFromUpdate() bool {
	r := u.Rollout
	if r == nil || r.State == RolloutFailed || r.Stored.IsUndo {
		return false
	}
	return r.New == u.Hash && r.Old != r.New
}

// MayRunOnce reports whether a job with Once=yes is due: its file has never run, or a user has requested
// a start since it has failed. A Compose service that may end is also due after a request since its success.
func (u Unit) MayRunOnce() bool {
	run := u.RunOf(u.Hash)
	isFinal := run.Result == JobSucceeded && !u.Profile.Compose.MayEnd
	return run.Result == "" || run.Result == JobReleased || !isFinal && !run.IsOpen() && u.Stored.StartRequest > u.Stored.Runs.Index
}

// NextRun says when a timer starts its job. It is zero for a unit that is no timer, and has none.
type NextRun struct {
	// Timer is the name of the timer. Of several timers of a job, it is the one that is due first.
	Timer string `json:"timer"`
	// Time is by the clock of the machine. It may have passed, if the timer or the previous run holds up the job.
	Time time.Time `json:"time,omitzero"`
	// Missed is true if Time has long passed, and no run has begun.
	Missed bool `json:"missed,omitempty"`
	// Reason may tell people why Time is zero.
	Reason string `json:"reason,omitempty"`
}

// String returns the time in the local zone, or the reason why there is none.
func (n NextRun) String() string {
	text := n.Time.Local().Format("Mon 2006-01-02 15:04:05 MST")
	switch {
	case n.Time.IsZero():
		return cmp.Or(n.Reason, "unknown")
	case n.Missed:
		return "overdue since " + text
	}
	return text
}

// judgeOnce corrects the verdict on a job that is down, and that has Once=yes or is superseded. Its run may have been
// elsewhere.
func judgeOnce(u Unit, s unit.State, v Verdict) Verdict {
	// Each start of a unit that requires the job also starts the job, whose condition then skips it.
	willSkip := s.Hash == u.Hash && (s.Sub == "condition" || s.Pending && s.Active == "inactive")
	switch run := u.RunOf(u.Hash); {
	case !u.Options.Once && v.Kind == Finished && u.IsSuperseded():
		return Verdict{Kind: Finished, Cause: CauseSuperseded}
	case u.Options.Once && u.DesiredState == Launched && run.Result == JobSucceeded && willSkip:
		return Verdict{Kind: Finished}
	case u.Options.Once && v.Kind == Finished && run.IsOpen(): // a loss of the machine would still make it an interrupted one
		return Verdict{Kind: Starting, Reason: "waits for the record of its run"}
	case !u.Options.Once || v.Cause != CauseExit && v.Kind != Finished || run.IsOpen() || u.MayRunOnce():
	case run.Result == JobSucceeded:
		return Verdict{Kind: Finished}
	default:
		detail := "it has Once=yes, and its run has the result " + run.Result + "; fleetctl start or apply repeats it"
		return failedWith(run.Result, detail)
	}
	return v
}
