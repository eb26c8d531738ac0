package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/config/calendar"
	"github.com/strakeproject/strake/schedule/internal/data/datamark"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// jobs follows the runs of jobs and Persistent= timers, and writes them to the registry. It is owned by the
// reconciler. Jobs with Once=yes also have a [gate].
type jobs struct {
	registry  *recordstore.Registry
	machine   string
	alone     bool   // the registry is away
	gatesDir  string // Config.Host.JobsDir
	timersDir string
	keeper    dataKeeper // may be nil
	chores    *chores
	alarm     *alarm
	byKey     map[string]*job // see jobKey
}

// job follows the runs of a job or a Persistent= timer with one file. It outlives the unit on this machine
// until the registry has the last result.
type job struct {
	desiredUnit
	run, recorded record.JobRun
	wasStarted    bool      // the agent has started the open run, not a timer
	wasRunning    bool      // this agent has seen the open run
	claiming      bool      // the response to a claim may have been lost
	down          time.Time // see observeOnce
}

// job returns the job of a desired unit.
func (js *jobs) job(u desiredUnit) *job {
	key := jobKey(u)
	if js.byKey[key] == nil {
		run := u.LastRun()
		if u.Options.Once {
			run = u.RunOf(u.stored)
		} else if hasEndings(u) {
			run = lastEnding(u)
		}
		js.byKey[key] = &job{run: run, recorded: run}
	}
	js.byKey[key].desiredUnit = u
	return js.byKey[key]
}

func jobKey(u desiredUnit) string { return fmt.Sprint(u.Created, "-", u.stored) }

func (js *jobs) newRun(u desiredUnit, result string, started time.Time) record.JobRun {
	return record.JobRun{Machine: js.machine, Hash: u.stored.String(), Result: result, Started: started.UTC()}
}

// exitTerminated is the exit code after SIGTERM. It passes for a success in a container that an earlier release has loaded.
const exitTerminated = 143

func (j *job) finish(result string, s unit.State) {
	if result == record.JobSucceeded && s.ExitCode == exitTerminated && j.File.Value("Service", "SuccessExitStatus") == "" {
		result = record.JobInterrupted
	}
	j.run.Successor = j.successor
	j.run.Result, j.run.ExitCode, j.run.Finished = result, s.ExitCode, latest(j.run.Started, s.Since, s.LastRun, s.LastStart).UTC()
}

func latest(times ...time.Time) (last time.Time) {
	for _, t := range times {
		if t.After(last) {
			last = t
		}
	}
	return last
}

// update observes all jobs and timers, and writes their new runs to the registry. It returns the units whose
// gate is outdated.
func (js *jobs) update(ctx context.Context, desired map[string]desiredUnit, actual map[string]unit.State, isPoweringOff bool) (outdated []string) {
	if js.alone {
		return nil
	}
	for name, u := range desired {
		if (u.Profile.Job || js.stampFile(u) != "") && !u.Global() && !u.Stored.InBatch && actual[name].Hash == u.Hash {
			js.job(u)
		}
		if u.paused && hasEndings(u) { // an undo changes its file while it is unloaded
			js.job(u)
		}
	}
	for key, j := range js.byKey {
		s, now := actual[j.Name], desired[j.Name]
		isLoaded, isLeaving := s.Hash == j.Hash, jobKey(now) != key || now.paused
		if !isLoaded {
			s = unit.State{Active: "inactive", Since: time.Now()}
		}
		switch {
		case j.Options.Once:
			isOutdated := js.observeOnce(j, s, isLeaving || isPoweringOff)
			if isOutdated {
				outdated = append(outdated, j.Name)
			}
		case hasEndings(j.desiredUnit):
			js.observeEnding(j, now)
		case j.Profile.Job:
			js.observeJob(j, s)
		case isLoaded || actual[j.Name].Hash.IsZero(): // else the stamp belongs to the next file
			js.observeStamp(j)
		}
		if u, run := j.desiredUnit, j.run; run != j.recorded {
			done, _ := js.chores.result(ctx, fmt.Sprint(key, run), func(ctx context.Context) error {
				err := persist(ctx, func() error { return storeRun(ctx, js.registry, u, run) })
				needsCopy := run.Result == record.JobSucceeded && datamark.IsJob(u.Unit)
				if err == nil && needsCopy && js.keeper != nil {
					js.keeper.CopyAfter(ctx, u.original())
				}
				return err
			})
			if done {
				j.recorded = run
			}
		}
		if isLeaving && j.run == j.recorded && (!isLoaded || now.Hash == j.Hash && !now.paused) {
			if delete(js.byKey, key); j.Options.Once {
				_ = os.RemoveAll(string(js.gate(j.desiredUnit))) // the permit is gone already
			}
		}
	}
	return outdated
}

// hasUnrecordedRun reports whether the registry lacks a result of the named unit, or for "" of any unit.
func (js *jobs) hasUnrecordedRun(name string) bool {
	for _, j := range js.byKey {
		if j.run != j.recorded && (name == "" || name == j.Name) {
			return true
		}
	}
	return false
}

// storeRun skips an outdated run, as a machine has after a partition.
func storeRun(ctx context.Context, reg *recordstore.Registry, u desiredUnit, run record.JobRun) error {
	now, err := reg.Unit(ctx, u.Name)
	if err != nil {
		return err
	}
	isOutdated := now.Machine != run.Machine && now.LastRun().Started.After(run.Started)
	if claim := now.RunOf(u.stored); u.Options.Once {
		isOutdated = claim.Machine != run.Machine || claim.Result == record.JobSucceeded
	} else if run.Result == record.JobReleased { // a superseded job must stay so
		last := now.LastRun()
		isOutdated = isOutdated || last.Hash != run.Hash || last.SupersededBy != 0
	}
	if isOutdated || now.Created != u.Created {
		return nil
	}
	return reg.SetRun(ctx, now, run)
}

// observeJob also finds a run that has begun and ended between two states.
func (js *jobs) observeJob(j *job, s unit.State) {
	began := latest(s.LastRun, s.LastStart)
	if s.Active == "failed" {
		began = cmp.Or(began, s.Since)
	}
	isOwn := j.run.Machine == js.machine
	// systemd forgets a successful run at once if no timer refers to the job, and spareRuns stops the timers.
	isForgotten := began.IsZero() && s.Name != "" && s.IsDown()
	if isForgotten && j.wasRunning && j.successor != "" {
		began = j.run.Started
		s.Since = time.Now()
	}
	hasRun := !began.IsZero() && s.Result != string(record.CauseDependency)
	switch {
	case s.Active == "activating":
		j.wasRunning = true
		if j.wasStarted = j.wasStarted || s.Started; !isOwn || !j.run.IsOpen() || s.Since.After(j.run.Started) {
			j.run = js.newRun(j.desiredUnit, record.JobRunning, s.Since)
		}
		return
	case !s.IsDown():
		return
	case j.run.IsOpen() && (!hasRun || j.wasStarted && !s.Started):
		j.finish(record.JobInterrupted, s)
	case j.run.IsOpen() && isOwn:
		j.finish(s.Result, s)
	case hasRun && (!isOwn || began.After(j.run.Finished)):
		j.run = js.newRun(j.desiredUnit, "", began)
		j.finish(s.Result, s)
	}
	j.wasStarted = false
	j.wasRunning = false
}

// observeStamp records that a timer has elapsed, and when it is due again. That time outlasts the machine.
func (js *jobs) observeStamp(j *job) {
	info, err := os.Stat(js.stampFile(j.desiredUnit))
	if err != nil || !info.ModTime().After(j.run.Started) {
		return
	}
	j.run = js.newRun(j.desiredUnit, record.TimerStamped, info.ModTime())
	for _, value := range j.File.Values("Timer", "OnCalendar") {
		schedule, err := calendar.Parse(value, time.Local)
		if err != nil { // systemd knows some rare forms, for which only its own timer tells the time
			continue
		}
		j.run.Due = calendar.Earlier(j.run.Due, schedule.Next(j.run.Started)).UTC()
	}
}

// stampFile returns the file whose time tells systemd when a Persistent= timer has last elapsed, or "".
func (js *jobs) stampFile(u desiredUnit) string {
	if js.timersDir == "" || !u.Profile.Persistent {
		return ""
	}
	return filepath.Join(js.timersDir, "stamp-"+u.Name)
}

// missingStamp returns the last run of a timer if its stamp on this machine is older, or else the zero time.
func (js *jobs) missingStamp(u desiredUnit) time.Time {
	path := js.stampFile(u)
	if path == "" {
		return time.Time{}
	}
	last := u.LastRun().Started
	if info, err := os.Stat(path); err == nil && !info.ModTime().Before(last) {
		return time.Time{}
	}
	return last
}

// restoreStamp makes a timer continue where it was on its previous machine. A new timer of Schedule= begins now: with
// the stamp of other times, or of a destroyed unit, systemd would start the job in the deploy.
func (js *jobs) restoreStamp(u desiredUnit) error {
	last := js.missingStamp(u)
	isNew := u.Profile.ScheduleOf != "" && u.LastRun().Hash != u.stored.String()
	if isNew && !js.alone && js.stampFile(u) != "" {
		last = time.Now()
	}
	if last.IsZero() {
		return nil
	}
	path := js.stampFile(u)
	return errors.Join(os.MkdirAll(js.timersDir, 0o755), os.WriteFile(path, nil, 0o644), os.Chtimes(path, last, last))
}

// jobFacts describes a job with Once=yes, or a Persistent= timer.
type jobFacts struct {
	isUnsupported bool          // the machine has no directory for gates
	isUnrecorded  bool          // the job has not succeeded, and the registry lacks its last run
	stampAhead    time.Duration // by which the stamp to restore is ahead of the clock
}

func (js *jobs) facts(u desiredUnit) (f jobFacts) {
	if last := js.missingStamp(u); !last.IsZero() {
		f.stampAhead = time.Until(last)
	}
	if !u.Options.Once {
		return f
	}
	f.isUnsupported = js.gatesDir == ""
	if j := js.byKey[jobKey(u)]; j != nil && j.run != j.recorded {
		hasSucceeded := u.RunOf(u.stored).Result == record.JobSucceeded || js.gate(u).has(doneFile)
		f.isUnrecorded = !hasSucceeded
	}
	return f
}

// checkJob keeps a job from running more often than it should.
func checkJob(c *candidate) decision {
	switch ahead := c.job.stampAhead; {
	case c.job.isUnsupported:
		return refuse(code.UnitUnsupported, "this machine does not support Once=yes")
	case c.job.isUnrecorded && c.op == start:
		return waitQuietly("its last run is not recorded yet")
	case ahead > 0 && ahead < time.Minute: // systemd would ignore the stamp, and run the job again
		return waitQuietly(fmt.Sprintf("the clock is %v behind the last run of the timer", ahead.Round(time.Millisecond)))
	}
	return decision{}
}
