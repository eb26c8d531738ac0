package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"

	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// A plan makes one release for each application whose files or secrets it changes. The client commits it, and then only
// watches: see watch.go. For the other changes, see units.go.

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

// releasePlan is what the changes of one application need to become a release.
type releasePlan struct {
	cause  record.ReleaseCause
	commit string
	// seen is the present release from the time of the plan.
	seen record.Release
}

// planReleases sets p.releases. Only the applications of the folder record its commit.
func (p *Plan) planReleases(ctx context.Context, client *api.Client, cause record.ReleaseCause, commit string) error {
	p.releases = map[record.ApplicationName]releasePlan{}
	for _, application := range p.applicationsInOrder() {
		if application == "" {
			continue
		}
		all, err := client.Releases(ctx, application)
		if err != nil {
			return fmt.Errorf("list the releases of %s: %w", application, err)
		}
		next := releasePlan{cause: cause, seen: p.before.status.Releases[application]}
		if p.sender.speaksFor(application) {
			next.commit = commit
		}
		if r := all.Numbered(next.seen.Number + 1); r.Cause == record.ByObservation { // the engine may record only now what the plan has seen
			next.seen = r
		}
		p.releases[application] = next
	}
	return nil
}

// applicationsInOrder returns the applications that a plan concerns. Those of the folder come before the guests of its
// networks. An application that only loses units comes last, unless these are in the way.
func (p *Plan) applicationsInOrder() []record.ApplicationName {
	const inTheWay, own, guest, pruned = 0, 1, 2, 3
	ranks := map[record.ApplicationName]int{}
	for _, c := range p.Changes {
		application := p.applicationOf(c.Unit)
		_, isRanked := ranks[application]
		switch {
		case c.Verb != record.Destroy:
		case c.step.IsEarly || p.takesFrontendOf(c.Unit):
			ranks[application] = inTheWay
		case !isRanked:
			ranks[application] = pruned
		}
	}
	for _, name := range slices.Concat(slices.Collect(maps.Keys(p.units)), slices.Collect(maps.Keys(p.scales))) {
		application := p.applicationOf(name)
		ranks[application] = guest
		if p.sender.speaksFor(application) {
			ranks[application] = own
		}
	}
	return slices.SortedFunc(maps.Keys(ranks), func(a, b record.ApplicationName) int { return cmp.Or(ranks[a]-ranks[b], cmp.Compare(a, b)) })
}

func (p *Plan) takesFrontendOf(name string) bool {
	has := func(f unit.Frontend) bool { return layout.HasFrontend(p.before.units[name], f) }
	return slices.ContainsFunc(p.Changes, func(c Change) bool { return slices.ContainsFunc(c.step.Takes, has) })
}

// partOf returns the plan for the units of one application. A secret goes with the first unit that uses it.
func (p *Plan) partOf(application record.ApplicationName) *Plan {
	part := *p
	isOther := func(name string) bool { return p.applicationOf(name) != application }
	part.Changes = slices.DeleteFunc(slices.Clone(p.Changes), func(c Change) bool { return isOther(c.Unit) })
	part.units = maps.Clone(p.units)
	maps.DeleteFunc(part.units, func(name string, _ Unit) bool { return isOther(name) })
	part.scales = maps.Clone(p.scales)
	maps.DeleteFunc(part.scales, func(name string, _ int) bool { return isOther(name) })
	part.Secrets = slices.DeleteFunc(slices.Clone(p.Secrets), func(s SecretChange) bool { return isOther(p.firstUserOf(s.Name)) })
	return &part
}

// firstUserOf returns the first unit of the plan that uses a secret, or else its first unit.
func (p *Plan) firstUserOf(secret string) string {
	names := slices.Sorted(maps.Keys(p.units))
	i := slices.IndexFunc(names, func(name string) bool {
		return slices.Contains(p.units[name].File.Values("X-Fleet", "Secrets"), secret)
	})
	return names[max(i, 0)]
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
func (p *Plan) needsRelease(application record.ApplicationName) bool {
	next, isPossible := p.releases[application]
	if !isPossible {
		return false
	}
	for name, instances := range p.scales {
		if instances != p.before.scales[name] {
			return true
		}
	}
	return next.seen.IsUnderWay() || len(p.Secrets) > 0 || slices.ContainsFunc(p.Changes, func(c Change) bool {
		return c.Verb == record.Destroy || c.Verb == record.Replace || p.units[c.Unit].File.Hash() != p.before.stored(c.Unit).Hash
	})
}

// request returns the request for the release of a plan.
func (p *Plan) request(application record.ApplicationName, o WaitOptions) (api.ReleaseRequest, error) {
	next := p.releases[application]
	q := api.ReleaseRequest{
		Application: application,
		Seen:        next.seen.Number,
		Cause:       next.cause,
		Commit:      next.commit,
		Files:       map[string][]api.Option{},
		Secrets:     map[string][]byte{},
		Grace:       o.Grace,
	}
	if p.sender.speaksFor(application) {
		q.TakeOver = p.sender.takesOver
		q.Continues = append(slices.Clone(p.sender.continues), p.sender.name)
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

// applyAsRelease commits the release for the part of a plan, and watches it.
func (p *Plan) applyAsRelease(ctx context.Context, c *api.Client, application record.ApplicationName, o WaitOptions) error {
	q, err := p.request(application, o)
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
	return p.watch(ctx, c, committed, o)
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
		plain := cmp.Or(refusal.PlainMessage, refusal.Message)
		return flagtext.Errorf("{%[1]s|%[2]s}; no unit was changed%.0[3]w", plain, refusal.Message, refusal)
	}
	return fmt.Errorf("commit the release: %w; the cluster carries out all of it or nothing, see: fleetctl releases %s", err, application)
}
