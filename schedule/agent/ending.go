package agent

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file decides what follows the end of a Compose service that systemd does not restart. The last run in the
// registry has one of these results:
//
//   - JobBegun: a service with MayEnd= has started with a new file. So its data may have the work of that file.
//   - JobSucceeded: it has exited with 0. It does not run again on this machine, also not after a reboot.
//   - JobReleased: a user has since started, stopped or restarted it, or it has had a move, or its data has been replaced.
//     It runs again, and healing may repeat it, because its file has succeeded before.
//   - JobWorked: it has worked, so healing may start it after a failure. A first run that fails may have done half
//     of its work, such as an import that the second run would skip.
//
// A superseded service is done, whatever its own run says. See [record.Unit.IsSuperseded].

// provenAfter is the time after which a service without a health check has worked.
const provenAfter = 10 * time.Minute

// hasEndings reports whether this file applies to a unit.
func hasEndings(u desiredUnit) bool {
	return u.Profile.Compose.IsSet() && !twin.IsStandIn(u.Name) && !u.Profile.Job && !u.Options.Once && u.File.Value("Service", "Restart") != "always"
}

// lastEnding returns the run that counts for the present file. A success does not count once another file has run.
func lastEnding(u desiredUnit) record.JobRun {
	run := u.RunOf(u.stored)
	if run.Result == record.JobSucceeded && run != u.LastRun() {
		return record.JobRun{}
	}
	return run
}

// isDone reports whether a service has succeeded or is superseded, and must not start.
func (js *jobs) isDone(u desiredUnit) bool {
	if !hasEndings(u) || u.DesiredState != record.Launched {
		return false
	}
	run := js.job(u).run
	hasSucceededHere := run.Result == record.JobSucceeded && run.Machine == js.machine
	return hasSucceededHere || u.original().IsSuperseded()
}

// prepareEnding comes before the start of a service. It records that a new file begins, if that supersedes another one.
func (js *jobs) prepareEnding(ctx context.Context, u desiredUnit) error {
	// A recovery may have changed the runs, and the cache gets the changes of moves and units in any order.
	isRecovering := u.Move != nil && u.Move.IsRecovery()
	needsStore := isRecovering || supersedesOnStart(u.original())
	if js.alone || !hasEndings(u) || !needsStore {
		return nil
	}
	now, err := js.registry.Unit(ctx, u.Name)
	switch {
	case err != nil:
		return err
	case now.Hash != u.stored, now.Created != u.Created, now.IsSuperseded():
		return errors.New("the unit has changed")
	case !supersedesOnStart(now):
		return nil
	}
	run := js.newRun(u, record.JobBegun, time.Now())
	if err := js.registry.SetRun(ctx, now, run); err != nil {
		return err
	}
	j := js.job(u)
	j.run = run
	j.recorded = run
	return nil
}

// supersedesOnStart reports whether a service is about to follow another file that has ended well.
func supersedesOnStart(u record.Unit) bool {
	isServer := u.RunOf(u.Hash).Result == record.JobWorked
	return !isServer && u.LastRun().Hash != u.Hash.String() && slices.ContainsFunc(u.Runs, hasEndedWell)
}

// forStateFile returns a unit for a boot without a quorum. That file keeps only a success, so a superseded job gets one.
func forStateFile(u desiredUnit, machine string) record.Unit {
	saved := u.original()
	if saved.IsSuperseded() {
		saved.Runs = []record.JobRun{{Machine: machine, Hash: u.stored.String(), Result: record.JobSucceeded}}
	}
	return saved
}

// release lets a service that is done run again.
func (j *job) release() {
	if j.run.Result == record.JobSucceeded {
		j.run.Result = record.JobReleased
	}
}

// observeEnding releases a service that is no longer meant to run here. Now is its unit, if the machine has one.
func (js *jobs) observeEnding(j *job, now desiredUnit) {
	isOff := now.DesiredState != record.Launched || now.paused
	if isOff && j.run.Machine == js.machine {
		j.release()
	}
	if j.Global() { // the registry has no runs for each machine
		j.recorded = j.run
	}
}

// settle notes the success of a started service. It reports whether the service is done.
func (r *reconciler) settle(u desiredUnit, s unit.State) bool {
	if !u.Profile.Compose.MayEnd || !hasEndings(u) {
		return false
	}
	h := r.history(u.Name)
	j := r.jobs.job(u)
	// A server also exits with 0 when the machine shuts down. h.ended rules that out.
	isOwnEnd := h.ended || u.Profile.Oneshot
	switch {
	case s.Started && s.IsActive(), s.Started && s.Active == "activating":
		j.release()
	case r.jobs.isDone(u), h.again != "", r.powerOff.begun.Load():
	case s.Started && hasExited(s) && isOwnEnd && !u.paused:
		j.run = r.jobs.newRun(u, "", cmp.Or(s.LastStart, s.Since))
		j.finish(record.JobSucceeded, s)
		r.isPast(time.Now().Add(time.Millisecond)) // the next iteration stores the run
	}
	return r.jobs.isDone(u)
}

func hasExited(s unit.State) bool {
	return s.IsDown() && s.Active == "inactive" && s.Result == "success"
}

// withEnding corrects the Run of a service that may end.
func (r *reconciler) withEnding(u desiredUnit, s unit.State, run stored.Run) stored.Run {
	switch {
	case r.settle(u, s):
		j := r.jobs.job(u)
		run.Done = j.run == j.recorded || r.alone // until then, a reboot would repeat the run
		run.Started = run.Done
	case u.Profile.Compose.MayEnd && hasExited(s) && r.history(u.Name).lacks == "":
		run.Started = false // it is no fault, but not known to be a success yet
	}
	return run
}

// noteWork records that a service has worked.
func (r *reconciler) noteWork(u desiredUnit, rec unitReport, v record.Verdict) {
	if !hasEndings(u) || v.Kind != record.Working || r.jobs.hasWorked(u) {
		return
	}
	proof := provenAfter
	if rec.health == record.Healthy {
		proof = trial.Grace(u.Unit)
	}
	if r.isPast(rec.state.Since.Add(proof)) {
		r.jobs.job(u).run = r.jobs.newRun(u, record.JobWorked, rec.state.Since)
		r.isPast(time.Now().Add(time.Millisecond))
	}
}

// hasWorked reports whether healing may repeat a unit that has failed.
func (js *jobs) hasWorked(u desiredUnit) bool {
	return !hasEndings(u) || js.job(u).run.Result == record.JobWorked
}

// hasSucceeded is like hasWorked, for a service that has once ended well, and now runs again. So has a job that a
// rollback brings back, although its run may have gone with other data.
func hasSucceeded(u desiredUnit) bool {
	if !hasEndings(u) {
		return false
	}
	isBack := u.Profile.Oneshot && release.IsUndone(u.Unit)
	return hasEndedWell(u.RunOf(u.stored)) || isBack
}

func hasEndedWell(run record.JobRun) bool {
	return run.Result == record.JobSucceeded || run.Result == record.JobReleased
}
