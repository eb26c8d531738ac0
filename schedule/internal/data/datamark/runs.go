package datamark

import (
	"cmp"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/base/stored"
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
	if !job.Options.Once {
		return us.composeRuns(job, m, volumes)
	}
	runs := slices.DeleteFunc(slices.Clone(job.Runs), func(run record.JobRun) bool {
		return keepsFromRunning(job, run, m) && !allHave(m, volumes, job, run)
	})
	first, _ := markOf(m, volumes[0])
	for _, marked := range first.Runs {
		success := record.JobRun{Machine: m.To, Hash: marked.Hash, Result: record.JobSucceeded, Started: m.Group.Time, Finished: m.Group.Time}
		lacksIt := func(volume string) bool {
			mark, _ := markOf(m, volume)
			run, _ := find(mark, job.Name, marked.Hash)
			return !run.Succeeded
		}
		at := indexOf(runs, marked.Hash)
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

// composeRuns is Runs for a Compose service. That runs again after each move, unless the run of a later file stays
// before its own. Such a run stays as begun if only a part of the data may have it.
func (us Units) composeRuns(job record.Unit, m record.Move, volumes []string) (runs []record.JobRun) {
	own := job.RunOf(job.Hash)
	hasOwn := allHave(m, volumes, job, own)
	mayHaveOtherData := hasOwn && !us.replacesAllData(job, m)
	for _, run := range job.Runs {
		isMarked := slices.ContainsFunc(volumes, func(volume string) bool {
			mark, _ := markOf(m, volume)
			_, isFound := find(mark, job.Name, run.Hash)
			return isFound
		})
		switch {
		case run == own && !hasOwn && run.Result == record.JobSucceeded: // its file has succeeded, although on other data
			run.Result = record.JobReleased
			run.SupersededBy = 0
			runs = slices.Insert(runs, 0, run)
		case run == own, run.Result == record.JobWorked, allHave(m, volumes, job, run):
			runs = append(runs, run)
		case isMarked, mayHaveOtherData:
			run.Result = record.JobBegun
			runs = append(runs, run)
		}
	}
	for _, volume := range volumes {
		mark, _ := markOf(m, volume)
		runs = withLaterRuns(runs, job, mark, m)
	}
	settled := job
	settled.Runs = runs
	if job.IsSuperseded() && !settled.IsSuperseded() { // its machine has released nothing, because it was done
		runs[indexOf(runs, own.Hash)].Result = record.JobReleased
	}
	return runs
}

// withLaterRuns adds the runs that a mark has after a success of the present file, and that the cluster has forgotten.
func withLaterRuns(runs []record.JobRun, job record.Unit, mark record.Mark, m record.Move) []record.JobRun {
	own := job.Hash.String()
	at := slices.Index(mark.Runs, record.MarkedRun{Unit: job.Name, Hash: own, Succeeded: true})
	if at < 0 || indexOf(runs, own) < 0 {
		return runs
	}
	for _, marked := range slices.Backward(mark.Runs[:at]) {
		if marked.Unit == job.Name && indexOf(runs, marked.Hash) < 0 {
			runs[indexOf(runs, own)].Result = record.JobSucceeded
			runs = slices.Insert(runs, 0, record.JobRun{Machine: m.To, Hash: marked.Hash, Result: record.JobBegun, Started: m.Group.Time})
		}
	}
	return runs
}

// keepsFromRunning is false for the claim of a machine that the recovery does not stop: that machine will run the job.
func keepsFromRunning(job record.Unit, run record.JobRun, m record.Move) bool {
	return run.Result != record.JobClaimed || m.HasUnit(job.Name)
}

func indexOf(runs []record.JobRun, hash string) int {
	return slices.IndexFunc(runs, func(run record.JobRun) bool { return run.Hash == hash })
}

func allHave(m record.Move, volumes []string, job record.Unit, run record.JobRun) bool {
	return !slices.ContainsFunc(volumes, func(volume string) bool { return !has(m, volume, job, run) })
}

// has reports whether a volume has all that a run has done.
func has(m record.Move, volume string, job record.Unit, run record.JobRun) bool {
	if mark, isMarked := markOf(m, volume); isMarked {
		marked, hasBegun := find(mark, job.Name, run.Hash)
		if run.SupersededBy != 0 && mark.Releases[job.Application] >= run.SupersededBy {
			return true
		}
		return marked.Succeeded || hasBegun && run.Result != record.JobSucceeded
	}
	// Data of version 0.4.0 has only its time.
	switch {
	case run.Started.IsZero():
		return false
	case m.Group.Undo != nil: // the jobs of the update have started just after the point, perhaps by another clock
		return run.Hash == job.Hash.String() || run.Started.Before(m.Group.Time.Add(-stored.MaxClockOffset))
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
		runsAgain := result == record.JobReleased && !job.Options.Once && !job.IsSuperseded()
		mustRun := result == "" || runsAgain
		isDue := IsJob(job) && job.DesiredState == record.Launched && mustRun
		if isDue && !m.HasUnit(job.Name) && !job.RollingOut() && us.replacedVolumes(job, m) != nil {
			due = append(due, job)
		}
	}
	return due
}
