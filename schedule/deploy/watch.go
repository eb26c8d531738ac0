package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/record"
)

// watcher follows a release that the engine carries out. The engine alone decides whether the release fails. The
// watcher reports its progress, and may lose its patience, which does not end the release.
type watcher struct {
	*tracker
	plan    *Plan
	client  *api.Client
	release record.Release // as last seen
	options WaitOptions
	// isOver ends the waits when the release has failed, or has been overtaken.
	isOver context.CancelFunc
}

// watch reports the progress of a committed release. After its success, it waits for the units that had no trial in
// it, and for the sites.
func (p *Plan) watch(ctx context.Context, c *api.Client, committed record.Release, o WaitOptions) error {
	going, isOver := context.WithCancel(ctx)
	defer isOver()
	w := &watcher{tracker: p.newTracker(o), plan: p, client: c, release: committed, options: o, isOver: isOver}
	o.report(Event{Release: &committed})
	for _, s := range p.Secrets {
		o.report(Event{Secret: &s})
	}
	for _, change := range p.Changes {
		o.report(Event{Change: &change})
		w.changes[change.Unit] = change
	}
	err := w.awaitEnd(going)
	if err == nil {
		err = wait(going, c, p.goals(o, true), o, w.look)
	}
	switch {
	case ctx.Err() != nil && errors.Is(err, context.Cause(ctx)) && !isVerdict(err): // it has the last cause
		return err
	case ctx.Err() != nil:
		return errkind.WithLastCause(ctx, context.Cause(ctx), fmt.Sprintf("%s is %s", w.release, w.release.State))
	case going.Err() != nil:
		return w.explainEnd(ctx)
	case err == nil:
		err = p.awaitSites(ctx, c, o, w.tracker.look)
	}
	return w.finish(ctx, c, p, o, err)
}

// awaitEnd returns when the release has ended, or with a [*UnitError] for a unit that takes longer than the caller waits.
func (w *watcher) awaitEnd(ctx context.Context) error {
	watched := slices.Sorted(maps.Keys(w.plan.units))
	rollouts := rolloutReporter{report: w.report}
	limit := patience{timeout: w.options.Timeout}
	begin := time.Now()
	var late []*UnitError
	var obstacle string
	err := w.client.WaitForStatus(ctx, maxOutage, func(s api.Status) bool {
		isGoing := w.note(s)
		obstacle = rollouts.look(s, w.sentRollouts(s))
		s.Rollouts = w.ownRollouts(s)
		w.tracker.look(s, nil)
		if !isGoing || !w.release.IsUnderWay() {
			return true
		}
		if w.release.State == record.ReleaseStarting {
			waiting := w.untried(s)
			if waiting != nil {
				w.report(Event{Waiting: waiting})
				obstacle = describeAll(waiting)
			}
			late = limit.look(waiting)
		}
		if slow := findSlowStart(s, watched); slow != nil && time.Since(begin) >= w.options.Timeout {
			late = []*UnitError{slow}
		}
		return late != nil
	})
	errs := []error{errkind.WithLastCause(ctx, err, cmp.Or(obstacle, fmt.Sprintf("%s is %s", w.release, w.release.State)))}
	for _, e := range late {
		errs = append(errs, e.withMachineName(ctx, w.client))
	}
	return errors.Join(errs...)
}

// isSent reports whether the engine has requested the rollout of a change. Until then, the unit has that of an earlier release.
func (w *watcher) isSent(c Change) bool {
	if c.step.Yields {
		return w.release.HasReached(record.ReleasePruning)
	}
	return w.release.HasReached(record.ReleaseRolling)
}

// ownRollouts returns the rollouts of a status, with a pending one for each change that the engine has not sent.
func (w *watcher) ownRollouts(s api.Status) (all []api.Rollout) {
	for _, c := range w.plan.Changes {
		if c.Verb == record.Replace && !w.isSent(c) {
			all = append(all, api.Rollout{Unit: c.Unit, State: record.RolloutPending})
		}
	}
	return append(all, w.sentRollouts(s)...)
}

func (w *watcher) sentRollouts(s api.Status) []api.Rollout {
	return slices.DeleteFunc(slices.Clone(s.Rollouts), func(r api.Rollout) bool {
		return w.changes[r.Unit].Verb != record.Replace || !w.isSent(w.changes[r.Unit])
	})
}

// untried returns the verdicts on the units that the release starts or loads.
func (w *watcher) untried(s api.Status) (waiting []*UnitError) {
	for _, c := range w.plan.Changes {
		for _, v := range s.Units[c.Unit].Verdicts {
			if c.Verb == record.Start || c.Verb == record.Load && !v.OK {
				v.Detail = w.plan.units[c.Unit].AddLine(v.Detail)
				waiting = append(waiting, &UnitError{Unit: c.Unit, Verdict: v})
			}
		}
	}
	return waiting
}

// patience is WaitOptions.Timeout for the new units of a release.
type patience struct {
	timeout time.Duration // 0 for no limit
	since   time.Time     // the last progress
	working int           // the highest number of units that have worked
}

// look returns the units that do not work, if there has been no progress for the timeout.
func (p *patience) look(all []*UnitError) (late []*UnitError) {
	late = slices.DeleteFunc(slices.Clone(all), func(e *UnitError) bool { return trial.Works(e.Verdict) })
	isCopying := slices.ContainsFunc(late, func(e *UnitError) bool { return e.Verdict.Cause == record.CauseCopy })
	if working := len(all) - len(late); p.since.IsZero() || working > p.working || isCopying {
		p.since = time.Now()
		p.working = max(p.working, working)
	}
	if p.timeout == 0 || time.Since(p.since) <= p.timeout || len(late) == 0 {
		return nil
	}
	for _, e := range late {
		e.After = p.timeout
	}
	return late
}

// isVerdict reports whether an error is about a unit, and not about the way to the cluster.
func isVerdict(err error) bool {
	_, hasRolloutError := errors.AsType[*RolloutError](err)
	_, hasUnitError := errors.AsType[*UnitError](err)
	return hasRolloutError || hasUnitError
}

// note looks at the present release of the application, and reports whether that is still the watched one. A release
// that has come before the end, and carries all changes of the plan along, becomes the watched one.
func (w *watcher) note(s api.Status) (isGoing bool) {
	present := s.Releases[w.release.Application]
	hasOvertaken := present.Number == w.release.Number+1 && present.Base != w.release.Number
	if hasOvertaken && !w.release.Cause.GoesBack() && w.plan.isSparedBy(present) {
		w.release.Number = present.Number
	}
	switch {
	case present.Number == 0 && w.release.Cause == record.ByDestroy: // its history has ended, too
		w.release.State = record.ReleaseSucceeded
	case present.Number != w.release.Number, present.State == record.ReleaseFailed:
		w.isOver()
		return false
	default:
		if present.Waits != w.release.Waits && present.Waits != "" {
			w.options.report(Event{Warning: &Warning{Text: "the prune " + present.Waits}})
		}
		w.release = present
	}
	return true
}

func (w *watcher) look(s api.Status, waiting map[string]bool) {
	w.note(s)
	w.tracker.look(s, waiting)
}

// explainEnd follows a release that has failed, or that is no longer the present one. It waits for the way back. It
// returns nil if the release has succeeded before the next one came.
func (w *watcher) explainEnd(ctx context.Context) error {
	all, err := w.client.Releases(ctx, w.release.Application)
	if err != nil {
		return fmt.Errorf("read the outcome of %s: %w", w.release, err)
	}
	ended := all.Numbered(w.release.Number)
	switch ended.State {
	case record.ReleaseSucceeded:
		return nil
	case record.ReleaseFailed:
	default:
		return &OvertakenError{Release: w.release, By: all.Present()}
	}
	failure := &ReleaseError{Release: ended, err: w.reasons(ctx, ended)}
	if next := all.Numbered(ended.Number + 1); next.Cause == record.ByFailure {
		if failure.Back, err = w.awaitWayBack(ctx, next); err != nil {
			return errors.Join(failure, err)
		}
		w.goneBack(failure.Back)
	}
	if err := w.awaitRollback(ctx, w.client, w.plan, w.options); err != nil {
		return errors.Join(failure, err)
	}
	if failure.Back.Number != 0 {
		if failure.SiteProblem, err = lastingProblem(ctx, w.client, w.plan.sites()); err != nil {
			w.report(Event{Warning: &Warning{Text: err.Error()}})
		}
	}
	w.reportResult()
	return failure
}

// reasons returns the failures of a release as errors, and reports the rollouts that the client has not seen fail.
func (w *watcher) reasons(ctx context.Context, failed record.Release) error {
	var errs []error
	for _, f := range failed.Failures {
		switch {
		case f.Hash != "" && errs != nil: // one rollout stands for all
		case f.Hash != "":
			r := api.Rollout{Unit: f.Unit, State: record.RolloutFailed, Hash: f.Hash, PreviousHash: f.PreviousHash, Message: f.Message, MachineID: f.Machine, Journal: f.Journal}
			if w.rollouts[f.Unit].State != record.RolloutFailed {
				w.report(Event{Rollout: &r})
			}
			errs = append(errs, &RolloutError{r})
		case f.Verdict.Kind != "":
			f.Verdict.Detail = w.plan.units[f.Unit].AddLine(f.Verdict.Detail)
			e := &UnitError{Unit: f.Unit, Verdict: f.Verdict, After: f.After, Journal: f.Journal}
			errs = append(errs, e.withMachineName(ctx, w.client))
		default:
			errs = append(errs, fmt.Errorf("%s: %s", cmp.Or(f.Unit, "the data has not gone back"), f.Message))
		}
	}
	return cmp.Or(errors.Join(errs...), fmt.Errorf("%s has failed", failed))
}

// awaitWayBack returns the last release that follows a failure.
func (w *watcher) awaitWayBack(ctx context.Context, back record.Release) (record.Release, error) {
	w.report(Event{Release: new(back)})
	w.isGoingBack = true
	var slow *UnitError
	err := w.client.WaitForStatus(ctx, maxOutage, func(s api.Status) bool {
		w.tracker.look(s, nil)
		present := s.Releases[back.Application]
		if present.Cause != record.ByFailure {
			return true
		}
		back = present
		slow = findSlowStart(s, w.units)
		return !back.IsUnderWay() || slow != nil
	})
	if slow != nil {
		return back, slow.withMachineName(ctx, w.client)
	}
	return back, errkind.WithLastCause(ctx, err, fmt.Sprintf("%s is %s", back, back.State))
}
