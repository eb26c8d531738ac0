package engine

import (
	"github.com/strakeproject/strake/schedule/internal/releases/depends"
	"github.com/strakeproject/strake/schedule/record"
)

// runningJob is a job that runs on one machine.
type runningJob struct {
	record.Unit
	on string
}

// findRunningJobs returns the jobs that run in this iteration.
func (r *rollouts) findRunningJobs() (running []runningJob) {
	for _, u := range r.units {
		if !u.Profile.Oneshot && u.DesiredState != record.Loaded {
			continue
		}
		for _, v := range r.layout.Judge(u.Name, r.cache.States(u.Name)) {
			if depends.IsRunningJob(u, v, r.units) {
				running = append(running, runningJob{u, v.Machine})
			}
		}
	}
	return running
}

// jobInTheWay says which job the rollout of a unit would cut short on a machine, or returns "". An undo waits for no
// job, because it is the way back from one that hangs. Neither does a unit that is broken: the job may be waiting for it.
func (r *rollouts) jobInTheWay(u record.Unit, machine string) string {
	if u.Rollout.Stored.IsUndo || u.Hash == u.Rollout.New {
		return ""
	}
	for _, job := range r.jobs {
		if u.Global() && job.on != machine {
			continue
		}
		if job.Name == u.Name || depends.Uses(job.Unit, u, r.units) && r.verdictOn(u.Name, machine).OK {
			return depends.DescribeWait(job.Unit, r.cache.MachineName(job.on))
		}
	}
	return ""
}
