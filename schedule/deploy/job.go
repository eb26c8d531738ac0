package deploy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/strakeproject/strake/internal/container/composefile"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/releases/depends"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file has what a plan does for jobs. The cluster itself lets a running job finish when a file changes.

// makeJobs gives Type=oneshot to each Compose service that a timer starts, because a Compose file cannot say that.
// Its runs are then recorded, and a drain waits for them.
func (f *Folder) makeJobs() error {
	if !slices.ContainsFunc(f.Units, func(u Unit) bool { return unit.Name(u.Name).Suffix() == ".timer" }) {
		return nil
	}
	var all []record.Unit
	for _, u := range f.Units {
		all = append(all, record.Unit{Name: u.Name, File: u.File, Profile: unit.ProfileOf(u.Name, u.File)})
	}
	for i, u := range all {
		hasHook := u.File.Value("Service", "ExecStartPost") != "" // it would run after the end
		if !u.Profile.Compose.MayEnd || hasHook || !depends.IsJob(u, all) {
			continue
		}
		main, files := u.File.SplitFiles()
		options := slices.DeleteFunc(main.Options(), func(o unit.Option) bool { return o.Section == composefile.Section && o.Name == "MayEnd" })
		if !u.Profile.Oneshot {
			options = append(options, unit.Option{Section: "Service", Name: "Type", Value: "oneshot"})
		}
		job, err := unit.NewFile(options)
		if err == nil {
			job, err = job.WithFiles(files)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", u.Name, err)
		}
		if unit.ProfileOf(u.Name, job).Job { // a drop-in may have another type
			f.Units[i].File = job
		}
	}
	return nil
}

// splitEndedSchedules finds the leftovers that go without Prune, because a line that is gone must start no further run:
// the timer of a job that has lost Schedule=, and a scheduled service that its project has lost, with its timer. A
// service of another profile is not lost.
func (c cluster) splitEndedSchedules(f Folder, leftovers []string) (ended, others []string) {
	isLost := func(job record.Unit) bool {
		isOfProject := f.project.Name != "" && job.Profile.Compose.Project == f.project.Name
		return job.Profile.Scheduled && isOfProject && !slices.Contains(f.project.Disabled, job.Name)
	}
	for _, name := range leftovers {
		job := c.units[name].Profile.ScheduleOf
		isNeedlessTimer := job != "" && (f.has(job) || isLost(c.units[job]))
		if isNeedlessTimer || isLost(c.units[name]) {
			ended = append(ended, name)
		} else {
			others = append(others, name)
		}
	}
	return ended, others
}

// checkSchedule refuses a single file with a new value of Schedule=. Its timer would be missing, or keep the old times.
func checkSchedule(ctx context.Context, c *api.Client, u Unit) error {
	times := u.File.Values("X-Fleet", "Schedule")
	if times == nil {
		return nil
	}
	old, err := c.Unit(ctx, u.Name)
	if err != nil && !errors.Is(err, recordstore.ErrUnitNotFound) {
		return err
	}
	stored, _ := old.File() // an invalid file has no times
	isHidden := old.HiddenHash != ""
	if isHidden || slices.Equal(stored.Values("X-Fleet", "Schedule"), times) {
		return nil
	}
	return u.warn("Schedule", "", "Schedule needs a timer, which a single file does not get: apply the folder, or write a timer instead").asError()
}

// prune destroys units of a plan. It first lets the jobs finish that it would cut short.
func (p *Plan) prune(ctx context.Context, c *api.Client, changes []Change, o WaitOptions) error {
	var doomed []record.Unit
	for _, change := range changes {
		if slices.Contains(p.before.pruned, change.Unit) {
			doomed = append(doomed, p.before.units[change.Unit])
		}
	}
	if doomed != nil {
		if err := p.awaitJobs(ctx, c, doomed, o); err != nil {
			return err
		}
	}
	return destroy(ctx, c, changes, o)
}

// awaitJobs waits while a job runs that is doomed, or uses a doomed unit. It stops the doomed timers meanwhile.
func (p *Plan) awaitJobs(ctx context.Context, c *api.Client, doomed []record.Unit, o WaitOptions) error {
	findJob := func(s api.Status) (job record.Unit, machine string) {
		all := slices.Collect(maps.Values(p.before.units))
		for i, u := range all {
			all[i].DesiredState = s.Units[u.Name].DesiredState
		}
		return release.JobInTheWay(doomed, all, func(name string) []record.Verdict { return s.Units[name].Verdicts })
	}
	status, err := c.Status(ctx)
	if err != nil {
		return fmt.Errorf("read the status: %w", err)
	}
	job, machine := findJob(status)
	if job.Name == "" {
		return nil
	}
	o.report(Event{Warning: &Warning{Text: "the prune " + depends.DescribeWait(job, c.MachineName(ctx, machine))}})
	for _, u := range doomed {
		if unit.Name(u.Name).Suffix() == ".timer" && u.DesiredState == record.Launched {
			if err := c.SetDesiredState(ctx, u.Name, record.Loaded); err != nil {
				return fmt.Errorf("stop %s: %w", u.Name, err)
			}
		}
	}
	return c.WaitForStatus(ctx, maxOutage, func(s api.Status) bool {
		job, _ := findJob(s)
		return job.Name == ""
	})
}

// reportFinishing names the jobs whose new file is not loaded yet.
func reportFinishing(goals []goal, s api.Status, o WaitOptions) {
	for _, g := range goals {
		isRunning := slices.ContainsFunc(s.Units[g.Name].Verdicts, func(v record.Verdict) bool { return v.Cause == record.CauseJob })
		hasOldFile := slices.ContainsFunc(s.States[g.Name], func(state api.UnitState) bool { return state.Hash != g.Hash.String() })
		if isRunning && hasOldFile {
			o.report(Event{Finishing: g.Name})
		}
	}
}

// ReturnToTimers follows [Launch] and [Wait], and takes the result of Launch. It sets each job of a timer back to
// Loaded whose run has ended. As a launched unit, the job would run again after each reboot and each move.
func ReturnToTimers(ctx context.Context, c *api.Client, before []api.Unit) error {
	var jobs []record.Unit
	for _, u := range before {
		stored, err := u.Stored()
		belongsToTimer := u.DesiredState == record.Loaded || stored.Profile.Scheduled
		if err == nil && stored.Profile.Job && belongsToTimer {
			jobs = append(jobs, stored)
		}
	}
	if jobs == nil {
		return nil
	}
	state, err := readCluster(ctx, c)
	if err != nil {
		return err
	}
	status, err := c.Status(ctx)
	if err != nil {
		return fmt.Errorf("read the status: %w", err)
	}
	all := slices.Collect(maps.Values(state.units))
	isOpen := func(v record.Verdict) bool {
		return v.Kind != record.Finished && v.Kind != record.Waiting && v.Kind != record.Failing
	}
	for _, job := range jobs {
		hasTimer := slices.ContainsFunc(all, func(u record.Unit) bool { return depends.IsTimerOf(u, job) })
		now := status.Units[job.Name]
		if !hasTimer || now.DesiredState != record.Launched || slices.ContainsFunc(now.Verdicts, isOpen) {
			continue
		}
		if err := c.SetDesiredState(ctx, job.Name, record.Loaded); err != nil {
			return fmt.Errorf("return %s to its timer: %w", job.Name, err)
		}
	}
	return nil
}
