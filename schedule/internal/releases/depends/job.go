package depends

import (
	"fmt"
	"slices"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// An update lets a running job finish. This file says which units are such jobs, and which updates would cut them
// short. The agent asks before it replaces a loaded file, the engine before a rollout, and a plan before it prunes.

// IsJob reports whether each run of a unit ends by itself. Many jobs of timers lack Type=oneshot.
func IsJob(u record.Unit, all []record.Unit) bool {
	if u.Profile.Job {
		return true
	}
	isEndless := u.File.Value("Service", "Restart") == "always" || u.Profile.Oneshot && !u.Profile.Compose.MayEnd
	return !isEndless && slices.ContainsFunc(all, func(timer record.Unit) bool { return IsTimerOf(timer, u) })
}

// IsTimerOf reports whether a unit is a timer that starts a job.
func IsTimerOf(timer, job record.Unit) bool {
	starts := func(l unit.Link) bool { return l.Key == "Unit" && slices.Contains(job.Profile.Names, l.Name) }
	return unit.Name(timer.Name).Suffix() == ".timer" && slices.ContainsFunc(timer.Profile.Needs, starts)
}

// IsRunningJob reports whether a verdict on a unit is about a run that will end by itself.
func IsRunningJob(u record.Unit, v record.Verdict, all []record.Unit) bool {
	if v.Cause == record.CauseJob {
		return true
	}
	hasBegun := v.Kind == record.Working || v.Kind == record.Unhealthy
	return hasBegun && u.DesiredState == record.Loaded && IsJob(u, all)
}

// Uses reports whether the stop of a unit would end a job, or take a server from it.
func Uses(job, other record.Unit, all []record.Unit) bool {
	used := []record.Unit{job}
	for i := 0; i < len(used); i++ {
		for _, next := range all {
			isRequired := stopsWith(used[i], next)
			switch {
			case !isRequired && !used[i].Profile.Compose.Awaits(next.Name):
			case next.Name == other.Name && (isRequired || !next.Profile.Oneshot):
				return true
			case !slices.ContainsFunc(used, func(u record.Unit) bool { return u.Name == next.Name }):
				used = append(used, next)
			}
		}
	}
	return false
}

// stopsWith reports whether systemd stops a unit when another one stops.
func stopsWith(u, other record.Unit) bool {
	return slices.ContainsFunc(u.Profile.Needs, func(l unit.Link) bool {
		isBinding := l.IsRequired() || l.Key == "PartOf" || l.Key == "Network"
		return isBinding && slices.Contains(other.Profile.Names, l.Name)
	})
}

// DescribeWait completes a sentence about an update that waits for a job on the named machine.
func DescribeWait(job record.Unit, machine string) string {
	command := "fleetctl stop " + job.Name
	if job.DesiredState != record.Launched {
		command = fmt.Sprintf("systemctl stop %s on %s", job.Profile.Service, machine)
	}
	return fmt.Sprintf("waits until the job %s has finished; to end its run, use %s", job.Name, command)
}
