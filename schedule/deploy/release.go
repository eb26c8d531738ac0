package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/errkind"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// A plan that changes the files or secrets of one application is a release: the client commits it, and then only
// watches. Other plans go unit by unit, see Plan.apply. These are for units without an application, for the units of
// several applications, for a mere start, and for a cluster whose upgrade has not ended.

// ReleaseError is a release that has failed. It wraps a [*RolloutError], or a [*UnitError] for each unit that has failed
// without a rollout.
type ReleaseError struct {
	Release record.Release
	// Back is the release that has gone back. Its Number is 0 if there is no way back, as for the first release.
	Back record.Release
	// SiteProblem says that a site of the plan does not answer after the way back, and why. Otherwise it is "".
	SiteProblem string

	err error
}

// Error gives the reasons.
func (e *ReleaseError) Error() string { return e.err.Error() }

// Unwrap returns the reasons.
func (e *ReleaseError) Unwrap() error { return e.err }

// OvertakenError is a release whose changes another one has replaced before its end. Nothing is wrong with the application.
type OvertakenError struct {
	Release, By record.Release
}

// Error names both releases.
func (e *OvertakenError) Error() string {
	return fmt.Sprintf("%s was replaced before its end by release %d, from %s", e.Release, e.By.Number, cmp.Or(e.By.Author, "the cluster"))
}

// Is matches [api.ErrConflict].
func (e *OvertakenError) Is(target error) bool { return target == api.ErrConflict }

// releasePlan is what a plan needs to become a release.
type releasePlan struct {
	application record.ApplicationName
	cause       record.ReleaseCause
	commit      string
	// seen is the present release from the time of the plan.
	seen record.Release
}

// planRelease sets p.release if the plan concerns exactly one application. The status is from the begin of the plan.
func (p *Plan) planRelease(ctx context.Context, client *api.Client, status api.Status, cause record.ReleaseCause, commit string) error {
	applicationOf := func(name string) record.ApplicationName {
		return record.ApplicationOf(name, func(name string) record.ApplicationName {
			return cmp.Or(p.applications[name], p.before.units[name].OwnApplication)
		})
	}
	concerned := map[record.ApplicationName]bool{}
	for name := range p.units {
		concerned[applicationOf(name)] = true
	}
	for name := range p.scales {
		concerned[applicationOf(name)] = true
	}
	for _, c := range p.Changes {
		concerned[applicationOf(c.Unit)] = true
	}
	if status.Level < level.Releases || len(concerned) != 1 || concerned[""] {
		return nil
	}
	application := slices.Collect(maps.Keys(concerned))[0]
	all, err := client.Releases(ctx, application)
	if err != nil {
		return fmt.Errorf("list the releases of %s: %w", application, err)
	}
	p.release = &releasePlan{application: application, cause: cause, commit: commit, seen: status.Releases[application]}
	for _, r := range all { // the engine may record only now what the plan has seen
		if r.Number == p.release.seen.Number+1 && r.Cause == record.ByObservation {
			p.release.seen = r
		}
	}
	return nil
}

// nextUnits returns the units of a plan as the cluster stores them. A template has its number of instances.
func (p *Plan) nextUnits() map[string]Unit {
	units := maps.Clone(p.units)
	for name := range p.scales {
		template := Unit{DesiredState: record.Inactive}
		template.Name, template.File = name, p.before.stored(name).File
		units[name] = template
	}
	for name, u := range units {
		if instances, isScaled := p.scales[name]; isScaled {
			u.File = withScale(u.File, instances)
		} else if unit.Name(name).IsTemplate() {
			u.File = withScale(u.File, p.before.scales[name])
		}
		units[name] = u
	}
	return units
}

// needsRelease reports whether the plan changes more than desired states, or has to overtake another release.
func (p *Plan) needsRelease() bool {
	if p.release == nil {
		return false
	}
	for name, instances := range p.scales {
		if instances != p.before.scales[name] {
			return true
		}
	}
	return p.release.seen.IsUnderWay() || p.Secrets != nil || slices.ContainsFunc(p.Changes, func(c Change) bool {
		return c.Verb == record.Destroy || c.Verb == record.Replace || p.units[c.Unit].File.Hash() != p.before.stored(c.Unit).Hash
	})
}

// request returns the request for the release of a plan.
func (p *Plan) request(o WaitOptions) (api.ReleaseRequest, error) {
	q := api.ReleaseRequest{
		Application: p.release.application,
		Seen:        p.release.seen.Number,
		Cause:       p.release.cause,
		Commit:      p.release.commit,
		Files:       map[string][]api.Option{},
		Secrets:     map[string][]byte{},
		Grace:       o.Grace,
	}
	units := p.nextUnits()
	for _, name := range slices.Sorted(maps.Keys(units)) {
		u := units[name]
		hash := u.File.Hash()
		q.Put = append(q.Put, api.ReleaseUnit{Name: name, Hash: hash.String(), DesiredState: u.DesiredState, Claim: p.applications[name] != ""})
		if hash != p.before.stored(name).Hash || unit.Name(name).IsTemplate() {
			q.Files[hash.String()] = api.NewUnit(name, u.File, u.DesiredState).Options
		}
	}
	for _, c := range p.Changes {
		if c.Verb == record.Destroy {
			q.Remove = append(q.Remove, c.Unit)
		} else if c.step.IsDown {
			q.StartAgain = append(q.StartAgain, c.Unit)
		}
	}
	for _, s := range p.Secrets {
		if s.value == nil {
			return q, errors.New("only NewPlan can add a secret to a plan")
		}
		q.Secrets[s.Name] = s.value()
	}
	return q, nil
}

// applyAsRelease commits the release of a plan, and waits for its units and the given sites.
func (p *Plan) applyAsRelease(ctx context.Context, c *api.Client, sites []unit.Frontend, o WaitOptions) error {
	q, err := p.request(o)
	if err == nil {
		err = p.recordFoundData(ctx, c, o)
	}
	if err != nil {
		return err
	}
	committed, err := c.Commit(ctx, q)
	for q.Cause == record.ByScale && errors.Is(err, record.ErrStaleRelease) && p.catchUp(ctx, c, &q) {
		committed, err = c.Commit(ctx, q)
	}
	if err != nil {
		return commitError(q.Application, err)
	}
	return p.watch(ctx, c, committed, sites, o)
}

// catchUp lets a request name the present release, if the releases since its plan concern other units. So programs can
// scale the templates of one application independently.
func (p *Plan) catchUp(ctx context.Context, c *api.Client, q *api.ReleaseRequest) (hasChanged bool) {
	all, _ := c.Releases(ctx, q.Application) // without them, the refusal stands
	if all.Present().Number <= q.Seen {
		return false
	}
	for number := q.Seen + 1; number <= all.Present().Number; number++ {
		if !p.isSparedBy(all.Numbered(number)) {
			return false
		}
	}
	q.Seen = all.Present().Number
	return true
}

// isSparedBy reports whether a release is known to leave all units and secrets of a plan as they were before it.
func (p *Plan) isSparedBy(r record.Release) bool {
	isOwn := func(d record.Difference) bool {
		if d.IsSecret {
			return slices.ContainsFunc(p.Secrets, func(s SecretChange) bool { return s.Name == d.Name })
		}
		_, hasUnit := p.units[d.Name]
		_, scalesIt := p.scales[cmp.Or(unit.Name(d.Name).Template(), d.Name)]
		return hasUnit || scalesIt || slices.ContainsFunc(p.Changes, func(c Change) bool { return c.Unit == d.Name })
	}
	isKnown := r.Number != 0 && r.DifferenceCount <= len(r.Differences)
	return isKnown && !r.Cause.GoesBack() && r.Cause != record.ByDestroy && !slices.ContainsFunc(r.Differences, isOwn)
}

// commitError says whether anything has changed.
func commitError(application record.ApplicationName, err error) error {
	refusal, ok := errors.AsType[*api.Error](err)
	if ok && refusal.Code < http.StatusInternalServerError {
		return refusedError{refusal}
	}
	return fmt.Errorf("commit the release: %w; the cluster carries out all of it or nothing, see: fleetctl releases %s", err, application)
}

// refusedError is a release that the server has refused.
type refusedError struct{ refusal *api.Error }

func (e refusedError) Error() string { return e.refusal.Message + "; no unit was changed" }

func (e refusedError) Unwrap() error { return e.refusal }

// watcher follows a release that the engine carries out.
type watcher struct {
	*tracker
	plan    *Plan
	client  *api.Client
	release record.Release // as last seen
	options WaitOptions
	// isOver ends the waits when the release has failed, or has been overtaken.
	isOver context.CancelFunc
}

// watch reports the progress of a committed release until its units and the given sites work.
func (p *Plan) watch(ctx context.Context, c *api.Client, committed record.Release, sites []unit.Frontend, o WaitOptions) error {
	o.release = committed
	o.report(Event{Release: &committed})
	for _, s := range p.Secrets {
		o.report(Event{Secret: &s})
	}
	changes := map[string]Change{}
	var replaced []string
	for _, change := range p.Changes {
		o.report(Event{Change: &change})
		changes[change.Unit] = change
		if change.Verb == record.Replace {
			replaced = append(replaced, change.Unit)
		}
	}
	going, isOver := context.WithCancel(ctx)
	defer isOver()
	t := &tracker{units: p.launched(), changes: changes, report: o.report, replaced: map[string]bool{}}
	w := &watcher{tracker: t, plan: p, client: c, release: committed, options: o, isOver: isOver}
	watched := slices.Sorted(maps.Keys(p.units))

	err := w.await(going, record.ReleaseRolling, nil)
	if err == nil {
		err = waitForRollouts(going, c, replaced, watched, o, w.look)
	}
	if err == nil {
		err = w.await(going, record.ReleaseStarting, watched)
	}
	if err == nil {
		err = p.wait(going, c, changes, o, w.look)
	}
	if isVerdict(err) && !isImpatience(err, o) || err == nil {
		err = errors.Join(err, w.await(going, record.ReleaseSucceeded, watched))
	}
	if ctx.Err() != nil {
		if errors.Is(err, context.Cause(ctx)) && !isVerdict(err) { // it has the last cause
			return err
		}
		return errkind.WithLastCause(ctx, context.Cause(ctx), fmt.Sprintf("%s is %s", w.release, w.release.State))
	}
	if going.Err() != nil {
		if isGood, failure := p.explainEnd(ctx, w); !isGood {
			return failure
		}
		return nil
	}
	if err == nil && slices.ContainsFunc(p.Changes, func(c Change) bool { return c.Verb == record.Destroy }) {
		err = p.wait(ctx, c, nil, o, t.look) // a unit may have required a pruned one
	}
	if err == nil {
		err = p.awaitSites(ctx, c, sites, o, t.look)
	}
	return t.finish(ctx, c, p, o, err)
}

// isVerdict reports whether an error is about a unit, and not about the way to the cluster.
func isVerdict(err error) bool {
	_, hasRolloutError := errors.AsType[*RolloutError](err)
	_, hasUnitError := errors.AsType[*UnitError](err)
	return hasRolloutError || hasUnitError
}

// isImpatience reports whether only the client has given up on a unit. The release then goes on.
func isImpatience(err error, o WaitOptions) bool {
	e, ok := errors.AsType[*UnitError](err)
	return ok && (e.Verdict.Code == code.UnitSlowStart || e.After > 0 && o.Timeout > 0)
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

// lookBeforeRollouts takes a status whose rollouts may still be those of earlier releases.
func (w *watcher) lookBeforeRollouts(s api.Status) {
	s.Rollouts = nil
	for name, change := range w.changes {
		if change.Verb == record.Replace {
			s.Rollouts = append(s.Rollouts, api.Rollout{Unit: name, State: record.RolloutPending})
		}
	}
	w.tracker.look(s, nil)
}

// await waits for a stage or, with ReleaseSucceeded, for the end. A slow start of a watched unit ends the wait.
func (w *watcher) await(ctx context.Context, stage record.ReleaseState, watched []string) error {
	var slow *UnitError
	begin := time.Now()
	err := w.client.WaitForStatus(ctx, maxOutage, func(s api.Status) bool {
		if !w.note(s) {
			return false
		}
		if stage == record.ReleaseRolling {
			w.lookBeforeRollouts(s)
		}
		isThere := !w.release.IsUnderWay() || stage != record.ReleaseSucceeded && w.release.HasReached(stage)
		if slow = nil; !isThere && time.Since(begin) >= w.options.Timeout {
			slow = findSlowStart(s, watched)
		}
		return isThere || slow != nil
	})
	if slow != nil {
		return errors.Join(err, slow.withMachineName(ctx, w.client))
	}
	return errkind.WithLastCause(ctx, err, fmt.Sprintf("%s is %s", w.release, w.release.State))
}

// explainEnd follows a release that has failed, or that is no longer the present one. It waits for the way back. It
// reports true if the release has succeeded before the next one came.
func (p *Plan) explainEnd(ctx context.Context, w *watcher) (isGood bool, _ error) {
	all, err := w.client.Releases(ctx, w.release.Application)
	if err != nil {
		return false, fmt.Errorf("read the outcome of %s: %w", w.release, err)
	}
	ended := all.Numbered(w.release.Number)
	switch ended.State {
	case record.ReleaseSucceeded:
		return true, nil
	case record.ReleaseFailed:
	default:
		return false, &OvertakenError{Release: w.release, By: all.Present()}
	}
	failure := &ReleaseError{Release: ended, err: w.reasons(ctx, p, ended)}
	if next := all.Numbered(ended.Number + 1); next.Cause == record.ByFailure {
		if failure.Back, err = w.awaitWayBack(ctx, next); err != nil {
			return false, errors.Join(failure, err)
		}
		w.goneBack(failure.Back)
	}
	if err := w.awaitRollback(ctx, w.client, p, w.options); err != nil {
		return false, errors.Join(failure, err)
	}
	if failure.Back.Number != 0 {
		if failure.SiteProblem, err = lastingProblem(ctx, w.client, p.sites()); err != nil {
			w.report(Event{Warning: &Warning{Text: err.Error()}})
		}
	}
	w.reportResult()
	return false, failure
}

// reasons returns the failures of a release as errors, and reports the rollouts that the client has not seen fail.
func (w *watcher) reasons(ctx context.Context, p *Plan, failed record.Release) error {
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
			f.Verdict.Detail = p.units[f.Unit].AddLine(f.Verdict.Detail)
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
