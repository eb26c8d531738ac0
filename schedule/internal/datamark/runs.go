package datamark

import (
	"cmp"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/agreed"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Runs returns the runs that a unit has on the data of a recovery. It drops the runs that a volume of the job lacks.
// It adds the successes that all of them have, because an earlier recovery may have dropped those.
func (us Units) Runs(job record.Unit, m record.Move) []record.JobRun {
	if !IsJob(job) {
		return job.Runs
	}
	volumes := us.replacedVolumes(job, m)
	if volumes == nil {
		return job.Runs
	}
	runs := slices.DeleteFunc(slices.Clone(job.Runs), func(run record.JobRun) bool {
		return keepsFromRunning(job, run, m) && slices.ContainsFunc(volumes, func(volume string) bool { return !has(m, volume, job, run) })
	})
	if !job.Options.Once { // a Compose service runs again after each move
		return withReleasedRun(runs, job)
	}
	first, _ := markOf(m, volumes[0])
	for _, marked := range first.Runs {
		success := record.JobRun{Machine: m.To, Hash: marked.Hash, Result: record.JobSucceeded, Started: m.Group.Time, Finished: m.Group.Time}
		lacksIt := func(volume string) bool {
			mark, _ := markOf(m, volume)
			run, _ := find(mark, job.Name, marked.Hash)
			return !run.Succeeded
		}
		at := slices.IndexFunc(runs, func(run record.JobRun) bool { return run.Hash == marked.Hash })
		switch {
		case marked.Unit != job.Name, slices.ContainsFunc(volumes, lacksIt):
		case at < 0 && marked.Hash == job.Hash.String():
			runs = slices.Insert(runs, 0, success)
		case at < 0:
			runs = append(runs, success)
		case runs[at].Result != record.JobSucceeded:
			runs[at] = success
		}
	}
	return runs
}

// withReleasedRun keeps in mind that the present file of a Compose service has succeeded, although on other data.
func withReleasedRun(runs []record.JobRun, job record.Unit) []record.JobRun {
	run := job.RunOf(job.Hash)
	if run.Result != record.JobSucceeded || slices.Contains(runs, run) {
		return runs
	}
	run.Result = record.JobReleased
	return slices.Insert(runs, 0, run)
}

// keepsFromRunning is false for the claim of a machine that the recovery does not stop: that machine will run the job.
func keepsFromRunning(job record.Unit, run record.JobRun, m record.Move) bool {
	if !job.Options.Once {
		return run.Result == record.JobSucceeded
	}
	return run.Result != record.JobClaimed || m.HasUnit(job.Name)
}

// has reports whether a volume has all that a run has done.
func has(m record.Move, volume string, job record.Unit, run record.JobRun) bool {
	if mark, isMarked := markOf(m, volume); isMarked {
		marked, hasBegun := find(mark, job.Name, run.Hash)
		return marked.Succeeded || hasBegun && run.Result != record.JobSucceeded
	}
	// Data of version 0.4.0 has only its time.
	switch {
	case run.Started.IsZero():
		return false
	case m.Group.Undo != nil: // the jobs of the update have started just after the point, perhaps by another clock
		return run.Hash == job.Hash.String() || run.Started.Before(m.Group.Time.Add(-agreed.MaxOffset))
	case run.Result != record.JobSucceeded:
		return run.Started.Before(m.Group.Time)
	}
	return cmp.Or(run.Finished, run.Started).Unix() <= m.Group.Time.Unix()
}

func markOf(m record.Move, volume string) (record.Mark, bool) {
	if slices.Contains(m.Emptied(), volume) {
		return record.Mark{}, true
	}
	for name, mark := range m.Group.Marks {
		if (unit.Volume{Name: name}).Overlaps(volume) {
			return mark, true
		}
	}
	return record.Mark{}, false
}

// DueElsewhere returns the launched jobs that must run on the data of a recovery, but that the move does not start.
// Call it after their runs have changed.
func (us Units) DueElsewhere(m record.Move) (due []record.Unit) {
	for _, job := range us.all {
		result := job.RunOf(job.Hash).Result
		runsAgain := result == record.JobReleased && !job.Options.Once
		mustRun := result == "" || runsAgain
		isDue := IsJob(job) && job.DesiredState == record.Launched && mustRun
		if isDue && !m.HasUnit(job.Name) && !job.RollingOut() && us.replacedVolumes(job, m) != nil {
			due = append(due, job)
		}
	}
	return due
}
