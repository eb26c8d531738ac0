package record

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
)

// Verdict says whether a unit works, and if not, why and since when.
type Verdict struct {
	Kind Kind `json:"kind"`
	// OK is true if the unit is as desired. A unit that the user has stopped is OK.
	OK    bool  `json:"ok"`
	Cause Cause `json:"cause,omitempty"`
	// Code is set if the finding about the unit has a more exact code than "unit-down".
	Code FindingCode `json:"code,omitempty"`
	// Result is set for CauseExit. It is the result of the run, such as "exit-code" or "timeout".
	Result string `json:"result,omitempty"`
	// Reason completes a sentence about the unit: "has failed (exit-code)". Detail may add to it.
	Reason string `json:"reason,omitempty"`
	Detail string `json:"detail,omitempty"`
	// Machine is the ID of the machine that the verdict is about, or "".
	Machine string `json:"machineID,omitempty"`
	// Since is by the clock of that machine. It is zero if no machine has reported the unit.
	Since    time.Time `json:"since,omitzero"`
	Restarts int       `json:"restarts,omitempty"`
}

// Kind is a Verdict in one word.
type Kind string

// The kinds of verdict.
const (
	Working   Kind = "working"   // active, and healthy if it has a check; or a job that is running
	Starting  Kind = "starting"  // on its way to a machine, or to the state active
	Finished  Kind = "finished"  // a job that has run with success, or a timer that has elapsed
	Waiting   Kind = "waiting"   // for its trigger or its time
	Unhealthy Kind = "unhealthy" // active, but its health check fails
	Failing   Kind = "failing"   // see Cause
	Stopped   Kind = "stopped"
	Unplaced  Kind = "unplaced" // no machine can run it
	Unknown   Kind = "unknown"  // its machine does not report, or its entry is unreadable
)

// Cause tells programs more than Kind.
type Cause string

// The causes. All but the first four are for the kind Failing.
const (
	CauseJob        Cause = "job"         // the job is running, so its result is open
	CauseCopy       Cause = "copy"        // the start waits for a copy of data, which may take any time
	CauseOutdated   Cause = "outdated"    // see UnitState.Outdated
	CauseFirstCheck Cause = "first-check" // a Compose service runs, but has not been healthy yet
	CauseLoad       Cause = "load"        // the machine cannot load the unit
	CauseRefused    Cause = "refused"     // the start is refused, for example because a required unit is missing
	CauseDependency Cause = "dependency"  // the start has failed on another unit
	CauseExit       Cause = "exit"        // the unit has failed, and systemd does not restart it
	CauseRestart    Cause = "restart"     // the unit has ended, and waits for its restart
	CauseCrashLoop  Cause = "crash-loop"  // the unit runs, but its last runs were short
	CauseHung       Cause = "hung"        // the start takes longer than Unit.StartLimit
)

// crashLoop is the number of short runs that make a loop.
const crashLoop = 2

// StartLimit is the time in which a unit must complete its start and become healthy.
func (u Unit) StartLimit() time.Duration {
	return cmp.Or(u.Options.HealthTimeout, max(2*time.Minute, u.Profile.StartTimeout))
}

// Pauses reports whether a unit ends on purpose and waits for its next run, in the manner of a timer.
func (u Unit) Pauses(s UnitState) bool {
	return strings.HasPrefix(s.State.Sub, "auto-restart") && s.State.Result == "success" && u.Profile.RestartDelay >= 10*time.Second
}

// Judge returns the verdict on a unit on one machine. It is the only definition of "the unit works".
// If the machine has published no state, set only s.Machine. The trigger is the name of a launched
// timer, socket or path that starts the unit, or "".
func Judge(u Unit, s UnitState, trigger string) Verdict {
	v := judgeOnce(u, s.State, judge(u, s, trigger))
	if v.Kind == Working && s.Run.Heals >= crashLoop {
		v = Verdict{Kind: Failing, Cause: CauseCrashLoop, Reason: fmt.Sprintf("keeps failing (%d restarts)", s.Run.Heals)}
	}
	if u.DesiredState == Launched && (v.Kind == Failing || v.Kind == Stopped || s.Run.Done) && s.Run.Known && s.Run.Request < u.Stored.StartRequest {
		v = Verdict{Kind: Starting, Reason: "waits for its start"}
	}
	v.Machine, v.Since, v.Restarts = s.Machine, cmp.Or(v.Since, s.State.Since), s.State.Restarts
	v.OK = v.Kind == Working || v.Kind == Finished || v.Kind == Waiting || v.Kind == Stopped && u.DesiredState != Launched
	looksWell := v.OK || v.Kind == Starting
	if looksWell && s.Outdated != "" {
		return Verdict{Kind: Unknown, Cause: CauseOutdated, Reason: s.Outdated, Machine: v.Machine, Restarts: v.Restarts}
	}
	if !v.OK {
		v.Code = cmp.Or(v.Code, FindingCode(s.Run.BlockedBy))
	}
	return v
}

func judge(u Unit, s UnitState, trigger string) Verdict {
	state, hash, launched := s.State, u.Hash, u.DesiredState == Launched
	if u.Rollout != nil {
		hash = cmp.Or(u.Rollout.Machines[s.Machine], hash)
	}
	started := s.Run.Started || !s.Run.Known && (u.Global() || u.LaunchedOn == s.Machine || state.Active != "inactive")
	isRestarting := strings.HasPrefix(state.Sub, "auto-restart")
	isTimer := strings.HasSuffix(u.Name, ".timer")
	runningJob := Verdict{Kind: Working, Cause: CauseJob, Reason: "has not finished"}
	failing := func(cause Cause, reason string) Verdict {
		return Verdict{Kind: Failing, Cause: cause, Reason: reason, Detail: state.Error}
	}
	switch {
	case u.DesiredState == Inactive:
		return Verdict{Kind: Stopped}
	case s.Run.Serving == stored.ServingWithdrawn:
		return Verdict{Kind: Starting, Reason: "finishes its connections before a stop"}
	case u.PausedOn(s.Machine):
		return Verdict{Kind: Starting, Reason: "is stopped for a " + string(u.Move.Cause)}
	case s.Run.Finishing && isTimer && state.Hash == hash && state.Load == "loaded":
		return Verdict{Kind: Waiting, Reason: "waits for the end of its job"}
	case s.Run.Finishing && !isTimer && state.Hash != hash:
		return Verdict{Kind: Working, Cause: CauseJob, Reason: "finishes a run with its previous file"}
	case state.Hash != hash && u.Stored.Leaving != "":
		return Verdict{Kind: Starting, Reason: "waits until its old run has stopped"}
	case state.Hash != hash && u.Profile.Images != nil && u.Machine == s.Machine && u.Stored.Supplies[s.Machine].Hash != hash.String():
		return Verdict{Kind: Starting, Code: code.UnitNoImage, Reason: "waits for its images"}
	case state.Hash != hash:
		return Verdict{Kind: Starting, Reason: "is not loaded yet"}
	case s.Run.Copying:
		return Verdict{Kind: Starting, Cause: CauseCopy, Code: code.UnitCopying, Reason: "waits while its data enters or leaves the pool"}
	case state.Load == "error" && s.Run.Data.Volume != "":
		v := failing(CauseLoad, "waits for its data")
		v.Code = FindingCode(s.Run.Data.Code)
		return v
	case state.Load == "error":
		return failing(CauseLoad, "cannot be loaded")
	case s.Run.NoLease != "" && !state.IsActive() && (launched || trigger != "" || state.Load != "loaded"):
		return Verdict{Kind: Starting, Code: code.UnitNoLease, Reason: "waits for its lease", Detail: s.Run.NoLease}
	case !launched && trigger == "" && state.IsActive(): // another unit requires it
		return Verdict{Kind: Working}
	case !launched && trigger == "" && u.Profile.Oneshot && state.Active == "activating": // its timer may have been stopped
		return runningJob
	case !launched && trigger == "":
		return Verdict{Kind: Stopped}
	case state.Result == string(CauseRefused):
		return failing(CauseRefused, "cannot start")
	case s.Run.Done:
		return Verdict{Kind: Finished}
	case s.Run.BlockedBy == code.UnitWaits && state.Result == string(CauseDependency):
		return failing(CauseDependency, "cannot start")
	case s.Run.BlockedBy == code.UnitWaits:
		return Verdict{Kind: Starting, Reason: "has not started", Detail: state.Error}
	case u.Pauses(s):
		return Verdict{Kind: Waiting, Reason: "waits for its next run"}
	case s.Run.Crashes >= crashLoop && !state.IsDown():
		v := failing(CauseCrashLoop, fmt.Sprintf("crashes in a loop (%d restarts)", state.Restarts))
		if v.Since = s.Run.FirstCrash; isRestarting {
			v.Cause = CauseRestart
		}
		return v
	case isRestarting:
		return failing(CauseRestart, "has ended ("+state.Result+") and is restarted")
	case u.Profile.Oneshot && (state.Active == "activating" && state.Sub != "start-pre" || state.Active == "deactivating"):
		return runningJob
	case s.Run.Stall != "":
		return failing(CauseHung, s.Run.Stall)
	case s.Run.Hung && u.Profile.Compose.IsPatient(u.Options) && (state.Sub == "start" || s.Run.Unchecked):
		v := failing(CauseHung, fmt.Sprintf("has not become healthy within %v", u.StartLimit()))
		v.Code = code.UnitSlowStart
		v.Detail = "it keeps running, because a stop could cut its first start short; see: fleetctl status " + u.Name
		return v
	case s.Run.Hung:
		return failing(CauseHung, fmt.Sprintf("hangs in its start (%s) for over %v", state.Sub, u.StartLimit()))
	case state.Sub == "start" && u.Profile.Compose.IsSet() && u.Profile.StartTimeout > 0:
		return Verdict{Kind: Starting, Reason: "is not healthy yet"}
	case state.Active == "activating":
		return Verdict{Kind: Starting, Reason: "is starting (" + state.Sub + ")", Detail: state.Error}
	case state.Active != "deactivating" && state.Pending || launched && !started:
		return Verdict{Kind: Starting, Reason: "waits for its start"}
	case state.IsActive() && s.Run.Unchecked && u.Profile.Compose.IsPatient(u.Options):
		return Verdict{Kind: Starting, Cause: CauseFirstCheck, Reason: "waits for its first health check"}
	case state.IsActive() && s.Health != "" && s.Health != Healthy:
		return Verdict{Kind: Unhealthy, Reason: "fails its health check"} // its output may be confidential
	case state.IsActive() && s.Health == "" && (s.Run.Unchecked || (u.Options.HealthCheck != "" || u.Options.Routes != nil) && hash == u.Hash):
		return Verdict{Kind: Starting, Reason: "waits for its first health check"}
	case state.IsActive() && state.Sub == "waiting":
		return Verdict{Kind: Waiting}
	case state.IsActive() && state.Sub == "elapsed":
		return Verdict{Kind: Finished}
	case state.IsActive():
		return Verdict{Kind: Working}
	case state.Result == string(CauseDependency) && !state.Pending:
		return failing(CauseDependency, "cannot start")
	case state.Active == "failed":
		return failedWith(state.Result, state.Error)
	case trigger != "" && !state.Pending:
		return Verdict{Kind: Waiting, Reason: "waits for " + trigger}
	case state.Active == "deactivating": // the next state tells whether it fails, stops or restarts
		return Verdict{Kind: Starting, Reason: "is stopping (" + state.Sub + ")", Detail: state.Error}
	case u.Profile.Job:
		return Verdict{Kind: Finished}
	}
	return Verdict{Kind: Stopped, Reason: "has ended", Detail: cmp.Or(state.Error, "it has exited, was stopped, or has an unmet condition")}
}

func failedWith(result, detail string) Verdict {
	return Verdict{Kind: Failing, Cause: CauseExit, Result: result, Reason: "has failed (" + result + ")", Detail: detail}
}

// IsSlow reports whether the unit has worked, and now answers too slowly for its check. Such a unit still gets
// requests. The state is the one that the verdict is about.
func (v Verdict) IsSlow(s UnitState) bool {
	return v.Kind == Unhealthy && s.Run.Serving == stored.ServingUnchecked
}

// String returns the reason with the detail.
func (v Verdict) String() string { return v.On("") }

// On is like String, but also names the machine: "cannot start on m1: Unit db.service not found."
func (v Verdict) On(machine string) string {
	text := cmp.Or(v.Reason, "is "+string(v.Kind))
	if machine != "" {
		text += " on " + machine
	}
	return strings.TrimSuffix(text+": "+v.Detail, ": ")
}
