package planned

import (
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const (
	// releasePatience is the least time that a release may go without a step. The pull of an image shows no steps.
	releasePatience = 30 * time.Minute
	// longJob replaces it while a job runs that the release may wait for, such as a migration or a nightly dump.
	longJob = 12 * time.Hour
)

// IsStuck reports whether a release that is under way has made no step for too long. A release stores no time but its
// begin, so a step is a write to a rollout or a move of its application, or a unit that has begun to work.
func IsStuck(r record.Release, units []record.UnitSummary, now time.Time) (lastStep time.Time, isStuck bool) {
	steps := []time.Time{r.Time}
	var jobStarts []time.Time
	limit := releasePatience
	for _, u := range units {
		if u.Application != r.Application {
			continue
		}
		limit = max(limit, patience(u.Unit)+u.Options.HealthGrace)
		steps = append(steps, OfRollout(u.Unit).changed)
		if w := OfMove(u.Move); w.Cause != record.MoveHeal {
			steps = append(steps, w.changed)
		}
		isTriggered := u.DesiredState != record.Launched
		for _, v := range u.Verdicts {
			switch {
			case v.Cause == record.CauseJob, v.Cause == record.CauseCopy, v.Kind == record.Working && isTriggered:
				jobStarts = append(jobStarts, v.Since)
			case isTriggered, unit.Name(u.Name).Suffix() == ".timer", v.Restarts > 0: // these change without the release
			case v.Kind == record.Working, v.Kind == record.Finished:
				steps = append(steps, v.Since)
			}
		}
	}
	lastStep = slices.MaxFunc(steps, time.Time.Compare)
	if slices.ContainsFunc(jobStarts, lastStep.Add(limit).After) { // a later job is not what it waits for
		limit = max(limit, longJob)
	}
	return lastStep, now.Sub(lastStep) > limit
}
