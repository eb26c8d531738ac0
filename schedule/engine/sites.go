package engine

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/internal/text/distinct"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/releases/planned"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/internal/sites/sitecheck"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const (
	// baselineWait is how long the look at the old version may delay a rollout. A later answer still counts.
	baselineWait = 250 * time.Millisecond
	// baselineTimeout is short, because the old version does not stop while it has the request.
	baselineTimeout = 3 * time.Second

	// visitsWindow is the time for which a visit counts in a trial, and before it.
	visitsWindow = 10 * time.Second
	visitsSpread = 2 * time.Second
	// enoughVisits is the number of requests that tells something about a version.
	enoughVisits = 3

	// otherProbers is the length of sitecheck.Inquiry.Others.
	otherProbers = 2
)

// siteTrials fails a rollout that breaks a site. The relatives of a unit are the units of its group and of its
// application, and their sites are on trial with it:
//
//  1. Before the first relative changes, the leader notes what works: the root of each instance, and the visits.
//  2. While the units of the trial work, the leader repeats these looks in the background. It asks the new copy
//     directly, because that may have no visitors yet. Without a response it asks other machines, see sitecheck.Inquiry.
//  3. The trial passes only while all that worked before works. It fails after trial.WarmUpOf. A copy that has passed
//     without visitors must then answer a few of them, if the site has any.
//  4. If a site fails while a relative still waits for its turn, the unit passes as a suspect. It goes back with the
//     next relative that fails, unless a trial has seen the site work before that.
//
// The notes are only in memory. A new leader assumes that the sites have worked, and so does step 1 for an interrupted site.
//
// The goroutine of rollouts owns all fields. It starts a goroutine for each look.
type siteTrials struct {
	visits sitecheck.VisitSource // nil turns the trials off
	self   string                // the ID of this machine
	ctx    context.Context
	looks  sync.WaitGroup
	before map[unit.Frontend]*siteBaseline
	noted  map[string]bool // the units whose rollouts have begun under this leader
}

// siteBaseline is the state of a site before a change. It goes when no relative is rolling out.
type siteBaseline struct {
	relatives []string
	roots     map[string]*look[sitecheck.Testimony] // by unit; nil if the state is assumed
	visits    *look[map[string]sitecheck.Visits]

	suspects []fileOfUnit
	failed   time.Time // when the site has last failed a trial
	problem  string    // of that trial
}

// siteTrial has the looks of one trial. It is zero while a unit of the trial does not work.
type siteTrial struct {
	begin      time.Time
	visitsFrom time.Time // earlier visits have met the old version, or one that was not ready
	roots      map[siteBackend]*rootSeries
	visits     map[unit.Frontend]*trial.Check
	answers    map[unit.Frontend]int64            // of the latest count
	counting   *look[map[string]sitecheck.Visits] // may be nil
	nextCount  time.Time
}

// siteBackend has no address if the site lacks a backend.
type siteBackend struct {
	site    unit.Frontend
	machine string
	addr    netip.AddrPort
}

// rootSeries has the looks at the root of one backend.
type rootSeries struct {
	trial.Check
	open *look[sitecheck.Testimony] // may be nil
	last sitecheck.Testimony
}

// look is a question in the background. Its result and its end are valid when done is closed.
type look[T any] struct {
	begin, end time.Time
	done       chan struct{}
	result     T
}

func startLook[T any](s *siteTrials, ask func(context.Context) T) *look[T] {
	l := &look[T]{begin: time.Now(), done: make(chan struct{})}
	s.looks.Go(func() {
		defer close(l.done)
		l.result = ask(s.ctx)
		l.end = time.Now()
	})
	return l
}

func (l *look[T]) isDone() bool {
	select {
	case <-l.done:
		return true
	default:
		return false
	}
}

// start forgets all notes. stop ends the looks, and waits for them.
func (s *siteTrials) start(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	s.ctx = ctx
	s.before = map[unit.Frontend]*siteBaseline{}
	s.noted = map[string]bool{}
	return func() {
		cancel()
		s.looks.Wait()
	}
}

// forgetSites drops the notes of the changes that have ended.
func (r *rollouts) forgetSites() {
	isRollingOut := func(name string) bool {
		u, _ := r.cache.Unit(name)
		return u.RollingOut()
	}
	maps.DeleteFunc(r.sites.before, func(_ unit.Frontend, b *siteBaseline) bool { return !slices.ContainsFunc(b.relatives, isRollingOut) })
	maps.DeleteFunc(r.sites.noted, func(name string, _ bool) bool { return !isRollingOut(name) })
}

// noteSites takes step 1 for a rollout that is about to begin.
func (r *rollouts) noteSites(u record.Unit) {
	s := &r.sites
	if s.visits == nil {
		return
	}
	s.noted[u.Name] = true
	relatives := r.relatives(u)
	var visits *look[map[string]sitecheck.Visits]
	var roots []*look[sitecheck.Testimony]
	for _, site := range r.sitesOf(relatives) {
		if s.before[site.Frontend] != nil {
			continue
		}
		if r.isInterrupted(site, relatives) {
			s.before[site.Frontend] = &siteBaseline{relatives: namesOf(relatives)}
			continue
		}
		if visits == nil {
			visits = startLook(s, func(ctx context.Context) map[string]sitecheck.Visits { return s.visits.Visits(ctx, visitsWindow) })
		}
		b := &siteBaseline{relatives: namesOf(relatives), roots: map[string]*look[sitecheck.Testimony]{}, visits: visits}
		s.before[site.Frontend] = b
		for _, backend := range site.Backends {
			if backend.Standby || b.roots[backend.Unit] != nil {
				continue
			}
			inquiry := r.inquiryOf(siteBackend{site.Frontend, backend.Machine, backend.Addr})
			inquiry.Limit = baselineTimeout
			b.roots[backend.Unit] = startLook(s, func(ctx context.Context) sitecheck.Testimony { return inquiry.Ask(ctx, s.visits) })
			roots = append(roots, b.roots[backend.Unit])
		}
	}
	waiting, cancel := context.WithTimeout(s.ctx, baselineWait)
	defer cancel()
	for _, root := range roots {
		select {
		case <-root.done:
		case <-waiting.Done():
		}
	}
}

// isInterrupted reports whether a site is about to change while its instance only waits for a start, as after a boot or
// an outage of the store. A look would take it for broken, and so let any version pass.
func (r *rollouts) isInterrupted(site record.Service, relatives []record.Unit) bool {
	return site.Backends == nil && slices.ContainsFunc(relatives, func(u record.Unit) bool {
		return record.SiteOwner(u.Name) == site.Owner && u.RollingOut() && r.verdict(u.Name).Kind == record.Starting
	})
}

// rootWorked reports whether an instance has answered before. A bad link is no sign that it has not.
func (b *siteBaseline) rootWorked(name string) bool {
	if b.roots == nil {
		return true
	}
	root := b.roots[name]
	return root != nil && root.isDone() && !root.result.Fails()
}

// visitsWorked reports whether the visitors of a site have got answers before.
func (b *siteBaseline) visitsWorked(site unit.Frontend) bool {
	if b.roots == nil {
		return true
	}
	if len(b.roots) == 0 || !b.visits.isDone() {
		return false
	}
	var rootWorked, rootSucceeded bool
	for name, root := range b.roots {
		if b.rootWorked(name) {
			rootWorked = true
			rootSucceeded = rootSucceeded || root.result.Succeeds()
		}
	}
	visits := b.visits.result[site.String()]
	isQuiet := visits.HasWorked && rootWorked && visits.Errors == 0
	hasEvidence := visits.Successes > 0 || isQuiet
	return hasEvidence && !sitecheck.DoVisitsFail(visits, rootSucceeded, visitsSpread)
}

// hadVisitors reports whether a site has got enough requests before, and has answered them.
func (b *siteBaseline) hadVisitors(site unit.Frontend) bool {
	if b.roots == nil { // the state is assumed
		return true
	}
	return b.visitsWorked(site) && b.visits.result[site.String()].Requests >= enoughVisits
}

// observeSites takes steps 2 to 4 for the rollout of u. unitsPassed is the result of the trial of the units.
func (ob *observer) observeSites(t *siteTrial, u record.Unit, units []trial.Unit, unitsPassed bool) (passed bool, problem string) {
	isDown := func(u trial.Unit) bool { return !u.Verdict.OK || u.State.Run.Serving == stored.ServingWithdrawn }
	isOff := ob.sites.visits == nil || u.Rollout == nil // a move can outlive its unit
	isTooEarly := !unitsPassed && slices.ContainsFunc(units, isDown)
	if isOff || isTooEarly {
		*t = siteTrial{}
		return unitsPassed, ""
	}
	if t.roots == nil {
		*t = siteTrial{
			begin:      ob.now,
			visitsFrom: ob.now,
			roots:      map[siteBackend]*rootSeries{},
			visits:     map[unit.Frontend]*trial.Check{},
			answers:    map[unit.Frontend]int64{},
		}
	}
	relatives := ob.relatives(u)
	isUnsettled := slices.ContainsFunc(relatives, ob.isRestarting)
	limit := trial.WarmUpOf(units)
	passed = unitsPassed
	for _, site := range ob.lookAtSites(t, u, relatives, units) {
		b := site.before
		blame := blameFor(site.Service, u, relatives)
		if site.failing == nil {
			passed = passed && site.isFresh && !ob.awaitsVisitors(t, site, units)
			if site.isFresh && unitsPassed {
				b.suspects = nil
			}
			continue
		}
		if blame == blameLater {
			b.suspects = distinct.Append(b.suspects, fileOfUnit{u.Name, u.Rollout.New})
			continue
		}
		passed = false
		var delay time.Duration
		if ob.hasNearerChange(site.Service, u, relatives) {
			delay = headStart
		}
		for _, c := range site.failing {
			if isUnsettled || blame == blameOwner {
				c.Excuse(ob.now)
			}
			switch {
			case c.HasFailed(ob.now, limit+delay):
				b.failed = ob.now
				const format = "%s worked before, but has failed for %v (HealthTimeout= sets this time): %s"
				b.problem = fmt.Sprintf(format, site.Frontend, limit, site.fault)
				return false, b.problem
			case b.failed.After(t.begin) && b.failed.Before(ob.now) && !hasSite(u): // the site would stay down for a second limit
				return false, b.problem
			}
		}
	}
	return passed, ""
}

// awaitsVisitors reports whether the visitors of a site have yet to show that a new version works for them. Its trial
// as a second run has asked only for the root. If they stay away, the wait ends with the grace of the unit.
func (ob *observer) awaitsVisitors(t *siteTrial, site *siteState, units []trial.Unit) bool {
	i := slices.IndexFunc(units, func(u trial.Unit) bool { return u.HasPassed })
	if i < 0 || !site.before.hadVisitors(site.Frontend) || t.answers[site.Frontend] >= enoughVisits {
		return false
	}
	return !ob.isPast(t.begin.Add(trial.Grace(units[i].Unit)))
}

// siteState is the result of the looks at a site.
type siteState struct {
	record.Service
	before  *siteBaseline
	failing []*trial.Check
	fault   string // of the first failing check
	isFresh bool   // each root has passed a recent look
}

func (s *siteState) add(c *trial.Check, fault string) {
	if c.IsFailing() {
		s.failing = append(s.failing, c)
		s.fault = cmp.Or(s.fault, fault)
	}
}

// lookAtSites takes step 2.
func (ob *observer) lookAtSites(t *siteTrial, u record.Unit, relatives []record.Unit, units []trial.Unit) (all []*siteState) {
	rootSucceeds := map[unit.Frontend]bool{} // of the sites whose visits count
	for _, service := range ob.sitesOf(relatives) {
		site := &siteState{Service: service, before: ob.baselineOf(service.Frontend, u, relatives), isFresh: true}
		if site.before == nil {
			continue
		}
		all = append(all, site)
		succeeds, isLinkBad := false, false
		for _, backend := range backendsOnTrial(service, site.before, units) {
			root := ob.askRoot(t, siteBackend{site.Frontend, backend.Machine, backend.Addr})
			site.add(&root.Check, fmt.Sprint("GET ", sitecheck.Root(site.Frontend), " ", root.last.Result))
			isLinkBad = isLinkBad || root.last.IsLinkBad
			site.isFresh = site.isFresh && root.HasPassed(ob.now)
			succeeds = succeeds || root.last.Succeeds()
		}
		if isLinkBad {
			delete(t.visits, site.Frontend)
			t.counting = nil
		} else if site.before.visitsWorked(site.Frontend) {
			rootSucceeds[site.Frontend] = succeeds
		}
	}
	ob.countVisits(t, rootSucceeds)
	for _, site := range all {
		if _, counts := rootSucceeds[site.Frontend]; counts {
			site.add(t.visits[site.Frontend], "nearly all requests end with an error or a timeout")
		}
	}
	return all
}

// failSuspects takes back the rollouts that have left a site to a unit whose rollout now fails.
func (r *rollouts) failSuspects(ctx context.Context, failed record.Unit) error {
	for site, b := range r.sites.before {
		if !slices.Contains(b.relatives, failed.Name) {
			continue
		}
		for len(b.suspects) > 0 {
			u, _ := r.cache.Unit(b.suspects[0].unit)
			isCurrent := u.Rollout != nil && u.Rollout.New == b.suspects[0].hash && u.Rollout.State != record.RolloutFailed
			if isCurrent && u.Name != failed.Name {
				next := *u.Rollout
				next.State = record.RolloutFailed
				next.Failed = r.now.UTC()
				next.Message = fmt.Sprintf("%s worked before, but not since this change, and the rollout of %s has failed", site, failed.Name)
				r.log.Warn("rollout has failed, the old file returns", "unit", u.Name, "reason", next.Message)
				if err := r.endRollout(ctx, next); err != nil {
					return err
				}
			}
			b.suspects = b.suspects[1:]
		}
	}
	return nil
}

// baselineOf returns nil for a site that did not exist before.
func (ob *observer) baselineOf(site unit.Frontend, u record.Unit, relatives []record.Unit) *siteBaseline {
	if ob.sites.before[site] == nil && !ob.sites.noted[u.Name] {
		ob.sites.before[site] = &siteBaseline{relatives: namesOf(relatives)}
	}
	return ob.sites.before[site]
}

// hasRolloutMove reports whether a unit is starting its new file on another machine.
func hasRolloutMove(u record.Unit) bool { return u.Move != nil && awaitsMove(u, *u.Move) }

// isRestarting reports whether a unit is down for a change. Its own trial has the limit for that.
func (ob *observer) isRestarting(u record.Unit) bool {
	isDown := func(v record.Verdict) bool { return !trial.Works(v) }
	return planned.Any(u, planned.Work.Interrupts) && slices.ContainsFunc(ob.layout.Judge(u.Name, ob.cache.States(u.Name)), isDown)
}

// backendsOnTrial returns the backends of a site that have answered before. If units of the trial serve the
// site, these are their copies, and otherwise all that get requests. The zero value stands for a missing one.
func backendsOnTrial(site record.Service, b *siteBaseline, units []trial.Unit) (all []record.Backend) {
	isOwn := false
	for _, u := range units {
		if record.SiteOwner(u.Name) != site.Owner {
			continue
		}
		isOwn = true
		isItsCopy := func(other record.Backend) bool { return other.Unit == u.Name && other.Machine == u.Verdict.Machine }
		if i := slices.IndexFunc(site.Backends, isItsCopy); i >= 0 && b.rootWorked(twin.Original(u.Name)) { // the new file may lack the site
			all = append(all, site.Backends[i])
		}
	}
	if isOwn {
		return all
	}
	if site.Backends == nil && slices.ContainsFunc(slices.Collect(maps.Keys(b.roots)), b.rootWorked) {
		return []record.Backend{{}}
	}
	for _, backend := range site.Backends {
		if !backend.Standby && b.rootWorked(backend.Unit) {
			all = append(all, backend)
		}
	}
	return all
}

// askRoot takes the result of the open look at a backend, and starts the next one when it is due.
func (ob *observer) askRoot(t *siteTrial, b siteBackend) *rootSeries {
	root := t.roots[b]
	if root == nil {
		root = new(rootSeries)
		t.roots[b] = root
	}
	if l := root.open; l != nil && l.isDone() {
		if l.result.Result == (sitecheck.Result{}) {
			root.Postpone(l.end)
		} else {
			root.Observe(l.begin, l.end, !l.result.Fails())
		}
		root.last = l.result
		root.open = nil
		if l.result.Fails() || l.result.IsLinkBad {
			t.visitsFrom = ob.now
		}
	}
	if root.open == nil && ob.isPast(root.Next()) {
		inquiry, prober := ob.inquiryOf(b), ob.sites.visits
		root.open = startLook(&ob.sites, func(ctx context.Context) sitecheck.Testimony {
			if !b.addr.IsValid() {
				return sitecheck.Testimony{Result: sitecheck.Result{Failure: "no instance works"}}
			}
			return inquiry.Ask(ctx, prober)
		})
	}
	if root.open != nil {
		ob.awaitLook(root.open.begin)
	}
	return root
}

// inquiryOf chooses the machines that the leader asks if it gets no response from a backend.
func (ob *observer) inquiryOf(b siteBackend) sitecheck.Inquiry {
	q := sitecheck.Inquiry{Probe: sitecheck.Probe{Site: b.site, Backend: b.addr, Limit: sitecheck.Timeout}}
	if b.machine == ob.sites.self {
		return q
	}
	q.Host = b.machine
	for _, m := range ob.cache.Machines() {
		if m.ID != b.machine && m.ID != ob.sites.self && len(q.Others) < otherProbers {
			q.Others = append(q.Others, m.ID)
		}
	}
	return q
}

// countVisits is like askRoot, for the visits of some sites. One look has them all.
func (ob *observer) countVisits(t *siteTrial, rootSucceeds map[unit.Frontend]bool) {
	if len(rootSucceeds) == 0 {
		return
	}
	isDone := t.counting != nil && t.counting.isDone()
	for site, succeeds := range rootSucceeds {
		c := cmp.Or(t.visits[site], new(trial.Check))
		t.visits[site] = c
		if l := t.counting; isDone {
			visits := l.result[site.String()]
			c.Observe(l.begin, l.end, !sitecheck.DoVisitsFail(visits, succeeds, visitsSpread))
			t.answers[site] = visits.Answers
			if t.nextCount.IsZero() || c.Next().Before(t.nextCount) {
				t.nextCount = c.Next()
			}
		}
	}
	if isDone {
		t.counting = nil
	}
	if t.counting == nil && ob.isPast(t.nextCount) {
		window := min(ob.now.Sub(t.visitsFrom), visitsWindow)
		source := ob.sites.visits
		t.counting = startLook(&ob.sites, func(ctx context.Context) map[string]sitecheck.Visits { return source.Visits(ctx, window) })
		t.nextCount = time.Time{}
	}
	if t.counting != nil {
		ob.awaitLook(t.counting.begin)
	}
}

// awaitLook requests an iteration for the result of a look. Most take a moment, and a few many seconds.
func (ob *observer) awaitLook(begin time.Time) {
	pause := min(max(time.Since(begin)/2, 10*time.Millisecond), 250*time.Millisecond)
	ob.continueAt(time.Now().Add(pause))
}

// relatives returns a unit, and the others of its group and its application.
func (ob *observer) relatives(u record.Unit) (all []record.Unit) {
	group := ob.layout.Group(u.Name)
	for _, other := range ob.units {
		isInApplication := u.Application != "" && other.Application == u.Application
		if other.Name == u.Name || isInApplication || slices.Contains(group, other.Name) {
			all = append(all, other)
		}
	}
	return all
}

// sitesOf returns the sites that some units serve.
func (ob *observer) sitesOf(units []record.Unit) []record.Service {
	units = slices.DeleteFunc(slices.Clone(units), func(u record.Unit) bool { return !hasSite(u) })
	if len(units) == 0 {
		return nil
	}
	return slices.DeleteFunc(ob.cache.Services(), func(s record.Service) bool {
		isTheirs := slices.ContainsFunc(units, func(u record.Unit) bool { return record.SiteOwner(u.Name) == s.Owner })
		isProxied := s.Host != "" && s.Redirect == "" && s.Conflict == "" && !s.Stopped
		return !isTheirs || !isProxied
	})
}

func hasSite(u record.Unit) bool {
	return slices.ContainsFunc(u.Options.Routes, func(route unit.Route) bool { return route.Host != "" })
}

func namesOf(units []record.Unit) (names []string) {
	for _, u := range units {
		names = append(names, u.Name)
	}
	return names
}
