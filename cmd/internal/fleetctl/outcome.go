package fleetctl

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/api/tunnel"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
)

// This file tells what has become of the release of a command, and names the next step.

// adviceTime limits the requests for advice after an error, because the error may be an outage.
const adviceTime = 10 * time.Second

// noteRelease prints a release that has begun, and remembers it for the advice.
func (a *app) noteRelease(r record.Release) {
	a.release = r
	if r.Like == 0 {
		a.say("Release %d of %s", r.Number, r.Application)
		return
	}
	a.say("Release %d of %s goes back to %d", r.Number, r.Application, r.Like)
}

// printOutcome follows the errors of a command that has made a release. The command for the way back is its last line.
func (a *app) printOutcome(ctx context.Context, err error, result []deploy.Progress) {
	ctx, cancel := context.WithTimeout(ctx, adviceTime)
	defer cancel()
	if isOvertaken(err) {
		a.note("The cluster carries out the later release. See: %s", releasesCommand(a.release))
		return
	}
	if failure, hasFailed := errors.AsType[*deploy.ReleaseError](err); hasFailed {
		a.printGoneBack(ctx, failure)
		a.printResult(ctx, result)
		if failure.SiteProblem != "" {
			a.note("THE SITE IS STILL DOWN: %s", failure.SiteProblem)
		}
		a.printDataRollback(ctx, failure)
		return
	}
	a.printResult(ctx, result)
	status, _ := a.api.Status(ctx) // without it, the first case applies
	present := status.Releases[a.release.Application]
	switch {
	case present.Number != a.release.Number || present.State == record.ReleaseFailed:
		a.note("For the outcome of %s, see: %s", a.release, releasesCommand(a.release))
		return
	case slices.ContainsFunc(flatten(err), isSlowStart) && present.IsUnderWay():
		a.note("The cluster goes on with %s. It does not go back by itself, because it may be migrating data.", present)
	case present.IsUnderWay():
		a.note("The cluster goes on with %s.", present)
	default:
		a.note("The cluster has carried out %s, and keeps it.", present)
	}
	a.note("%s", nextStep(present))
}

func isOvertaken(err error) bool {
	_, ok := errors.AsType[*deploy.OvertakenError](err)
	return ok
}

// nextStep returns the command that takes back a release, or else the one that shows its outcome.
func nextStep(r record.Release) string {
	const takeBack = "To bring back the old version with the present data, run:\n  "
	switch {
	case r.Base == 0, r.WithData, r.Cause == record.ByFailure, r.Cause == record.ByDestroy:
		return "See: " + releasesCommand(r)
	case r.Cause == record.ByRollback:
		return fmt.Sprintf("%s%s %d", takeBack, rollbackCommand(r), r.Base)
	}
	return takeBack + rollbackCommand(r)
}

// printGoneBack says how far the application has gone back, and which services it has kept.
func (a *app) printGoneBack(ctx context.Context, failure *deploy.ReleaseError) {
	back := failure.Back
	failed := fmt.Sprintf("Release %d of %s has failed", failure.Release.Number, failure.Release.Application)
	whole := "the whole application"
	if back.Kept != nil {
		whole = "the rest of the application"
	}
	switch {
	case back.Number == 0:
		a.note("%s. There is no earlier release to go back to, so its units stay.", failed)
	case back.State == record.ReleaseFailed:
		a.note("%s, and so has its way back. See: %s", failed, releasesCommand(back))
		return
	case back.IsUnderWay():
		a.note("%s, and %s goes back to release %d.", failed, whole, back.Like)
	default:
		a.note("%s, and %s has gone back to release %d.", failed, whole, back.Like)
	}
	var tries record.Releases
	if back.Number > failure.Release.Number+1 {
		tries, _ = a.api.Releases(ctx, back.Application) // only for the reason
	}
	for _, name := range back.Kept {
		hasFailedOnItsWay := slices.ContainsFunc(tries, func(r record.Release) bool {
			return r.Number > failure.Release.Number && slices.ContainsFunc(r.Failures, func(f record.ReleaseFailure) bool { return f.Unit == name })
		})
		if hasFailedOnItsWay {
			a.note("  %s keeps its new version, because the previous one has failed, too", name)
		} else {
			a.note("  %s keeps its new version, because it already works on its data with a new image", name)
		}
	}
}

func (a *app) printDataRollback(ctx context.Context, failure *deploy.ReleaseError) {
	point, ok, err := failure.Point(ctx, a.api)
	if err != nil {
		a.note("Cannot tell whether the data has a recovery point from before the release: %v", err)
	}
	if !ok {
		return
	}
	a.note("The release may have changed the data. This brings back the data from %s, and loses the later writes:", localTime(point.Time))
	a.note("  %s %d --data", rollbackCommand(failure.Release), failure.Release.Base)
}

func rollbackCommand(r record.Release) string {
	return "fleetctl rollback " + shellWord(string(r.Application))
}

func releasesCommand(r record.Release) string {
	return "fleetctl releases " + shellWord(string(r.Application))
}

var plainWord = regexp.MustCompile(`^[\w@+=:,./-]+$`)

// shellWord quotes a text for a shell, unless it needs no quotes.
func shellWord(text string) string {
	if plainWord.MatchString(text) {
		return text
	}
	return tunnel.Quote(text)
}
