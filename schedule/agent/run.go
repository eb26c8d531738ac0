package agent

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const (
	// A run is short if it ends within shortRun. A series of short runs is over when the unit has run
	// twice as long as the last time, and at least for minCalm.
	shortRun = time.Minute
	minCalm  = 10 * time.Second
	// The dependencies of a unit that is down are checked every downDelay.
	downDelay = 2 * time.Second
	// A start that has failed on a dependency is repeated after a delay that doubles up to maxResume.
	maxResume = time.Minute
)

// history is what the reconciler remembers of a unit with one file. It becomes the published Run.
type history struct {
	stored.Run
	hash unit.Hash
	// again is the reason to start the unit although the Runner has started it, or "".
	again string
	// prepared is false if the unit needs its secrets, and records of its volumes.
	prepared   bool
	unrecorded time.Time // since when the unit waits for these records

	series failureSeries

	illness
	well       time.Time     // since when the unit works; zero after a failure
	outlived   string        // Batch of a heal after which the unit has worked for long
	healthyRun time.Time     // begin of the last run that has passed its health check
	warmUp     time.Duration // from its first start until it worked; 0 before

	stall stallWatch

	steadyRun time.Time // begin of the run that is on trial
	steadyAt  time.Time // end of its HealthGrace; zero while it does not work

	seen      bool
	restarts  int
	restarted time.Time     // begin of the present run
	calm      time.Duration // see shortRun
	starting  time.Time     // since when the unit is on its way to active; zero if it is not

	checked time.Time // last check of the dependencies
	lacks   string    // a dependency that was down then
	ended   bool      // the unit has stopped without a failure, while all its dependencies ran
	resumed time.Time // last start by resume
	backOff time.Duration
}

func (r *reconciler) history(name string) *history {
	if h := r.histories[name]; h == nil || h.hash != r.desired[name].Hash {
		r.histories[name] = &history{hash: r.desired[name].Hash, Run: stored.Run{Known: true}}
	}
	return r.histories[name]
}

// observe updates the history of a loaded unit.
func (r *reconciler) observe(u desiredUnit, s unit.State) stored.Run {
	h, now := r.history(u.Name), time.Now()
	switch {
	case !h.seen:
		h.seen, h.restarted = true, now
		if s.Restarts > 0 && now.Sub(s.Since) < minCalm { // an earlier agent has counted them
			h.Crashes, h.FirstCrash, h.calm = s.Restarts, s.Since.UTC(), minCalm
		}
	case s.Restarts < h.restarts || s.IsDown():
		h.Crashes, h.FirstCrash, h.restarted = 0, time.Time{}, now
	case u.Pauses(record.UnitState{State: s}):
		h.Crashes, h.FirstCrash, h.restarted = 0, time.Time{}, time.Time{}
	case s.Restarts > h.restarts:
		if ran := now.Sub(h.restarted) - u.Profile.RestartDelay; ran < shortRun {
			h.Crashes, h.calm = h.Crashes+s.Restarts-h.restarts, max(minCalm, 2*ran)
			h.FirstCrash = cmp.Or(h.FirstCrash, now.UTC())
		}
		h.restarted = now
	}
	h.restarts = s.Restarts
	if h.Crashes > 0 && s.IsActive() && r.isPast(h.restarted.Add(h.calm)) {
		h.Crashes, h.FirstCrash = 0, time.Time{}
	}
	switch {
	case s.IsDown() || s.IsActive() && !s.Pending || u.Pauses(record.UnitState{State: s}):
		h.starting = time.Time{}
	case h.starting.IsZero():
		h.starting = now
	}
	h.Hung = !h.starting.IsZero() && r.isPast(h.starting.Add(u.StartLimit()))
	_, unloading := r.unloading[u.Name]
	h.Started = s.Started && h.again == "" && !unloading
	return h.Run
}

// hasFinished reports whether a unit is a job that must not run again.
func hasFinished(u desiredUnit, s unit.State) bool {
	return u.Profile.Job && s.Active == "inactive" && s.Result != string(record.CauseDependency)
}

// resume marks the launched units that are down and must start again:
//
//   - A user has asked for it.
//   - A unit that it depends on has become active since its last start. So it went down with that
//     unit, or could not work without it.
//   - Its start has failed on a dependency that no other part of the cluster retries.
//
// A unit that has ended by itself, or that an administrator has stopped, stays down and is reported.
func (r *reconciler) resume(ctx context.Context, actual map[string]unit.State) {
	for name, u := range r.desired {
		h, s := r.history(name), actual[name]
		isRequested := u.Stored.StartRequest > h.Request
		if isRequested {
			h.Request, h.prepared, h.illness = u.Stored.StartRequest, false, illness{}
			delete(r.retries, name)
		}
		if isRequested && r.jobs.isDone(u) {
			isNew := h.seen || u.original().MayRunOnce() // an earlier agent may have served the request
			isRequested = isNew && !u.original().IsSuperseded()
		}
		if isRequested && hasEndings(u) {
			r.jobs.job(u).release()
			h.ended = false
		}
		neverRan := s.Result == string(record.CauseDependency)
		switch {
		case u.DesiredState != record.Launched || s.Hash != u.Hash || !s.Started:
			h.again, h.lacks, h.ended = "", "", false
		case r.wasFenced(u, s):
			h.again = "it has its lease again"
		case isRequested && s.IsDown() && u.Options.Once && u.original().MayRunOnce():
			h.again = "a user has requested another run"
		case !s.IsDown() || hasFinished(u, s):
			if h.checked, h.lacks, h.ended = (time.Time{}), "", false; s.IsActive() && !s.Pending && time.Since(h.resumed) > maxResume {
				h.backOff = 0
			}
		case isRequested:
			h.again = "a user has requested the start"
		case r.jobs.isDone(u):
		case h.again != "" || h.ended || u.Profile.Job && !neverRan:
		case r.isPast(h.checked.Add(downDelay)), slices.ContainsFunc(r.needed(u), func(d string) bool { return actual[d].Since.After(h.checked) }):
			h.checked = time.Now()
			r.isPast(h.checked.Add(downDelay))
			if h.again = r.whyResume(ctx, u, s, actual); h.again != "" {
				h.resumed, h.backOff = time.Now(), min(max(2*h.backOff, downDelay), maxResume)
			}
		}
	}
}

func (r *reconciler) whyResume(ctx context.Context, u desiredUnit, s unit.State, actual map[string]unit.State) string {
	var dependencies []unit.State
	if lister, ok := r.runner.(unit.DependencyLister); ok {
		var err error
		if dependencies, err = lister.Dependencies(ctx, u.Name); err != nil {
			r.log.Warn("failed to read dependencies", "unit", u.Name, "err", err)
			return ""
		}
	}
	isBlocked := false
	for _, name := range r.needed(u) {
		d := actual[name]
		dependencies = append(dependencies, d)
		isBlocked = isBlocked || d.Active == "failed" || d.Active == "activating"
	}
	h, last := r.history(u.Name), cmp.Or(s.LastStart, s.Since)
	if u.Profile.Compose.IsSet() { // its network starts after LastStart, and a short run may pass unseen
		last = latest(last, s.Since)
	}
	h.lacks = ""
	for _, d := range dependencies {
		isGuard := r.leases.fencer != nil && d.Name == r.leases.fencer.Guard(u.Name) // it ends with its unit
		if other := r.desired[r.named[d.Name]]; d.IsDown() && other.Name != u.Name && !other.Profile.Job && !isGuard {
			h.lacks = d.Name
		}
		if d.IsActive() && d.Since.After(last) && d.Since.After(h.resumed) && !d.Since.After(time.Now()) {
			return d.Name + " is active again"
		}
	}
	h.ended = s.Active == "inactive" && s.Result == "success" && time.Since(s.Since) >= downDelay &&
		!slices.ContainsFunc(dependencies, func(d unit.State) bool { return !d.IsActive() })
	if s.Result == string(record.CauseDependency) && !isBlocked && time.Since(cmp.Or(h.resumed, last)) >= max(h.backOff, downDelay) {
		return "the last start has failed on a dependency"
	}
	return ""
}

// needed returns the units of this machine whose stop also stops a unit.
func (r *reconciler) needed(u desiredUnit) (names []string) {
	for _, link := range u.Profile.Needs {
		if name := r.named[link.Name]; name != "" && (link.IsRequired() || link.Key == "PartOf" || link.Key == "Network") {
			names = append(names, name)
		}
	}
	return append(names, r.sockets[u.Profile.Service]...) // a socket cannot start while its service runs
}

// index finds the names by which the desired units refer to each other.
func (r *reconciler) index() {
	r.sockets = map[string][]string{}
	for _, u := range r.desired {
		for _, name := range u.Profile.Names {
			r.named[name] = u.Name
		}
		for _, link := range u.Profile.Needs {
			if link.Key == "Unit" && isSocket(u.Name) {
				r.sockets[link.Name] = append(r.sockets[link.Name], u.Name)
			}
		}
	}
}

func isSocket(name string) bool { return unit.Name(name).Suffix() == ".socket" }

// dependents returns stop tasks for the running units that would go down with the unloaded ones. After
// a stop by the agent, plan starts them again, even if the agent restarts in between.
func (r *reconciler) dependents(unloads []task, actual map[string]unit.State) (stops []task) {
	down := slices.Clone(unloads)
	for i := 0; i < len(down); i++ {
		for _, name := range slices.Sorted(maps.Keys(r.desired)) {
			u, s := r.desired[name], actual[name]
			follows := slices.Contains(r.needed(u), down[i].unit) || restartsWith(u, down[i].unit)
			if !follows || slices.ContainsFunc(down, func(t task) bool { return t.unit == name }) {
				continue
			}
			t := task{stop, name, "it depends on " + down[i].unit}
			if down = append(down, t); s.IsActive() || s.Started && !s.IsDown() {
				stops = append(stops, t)
			}
		}
	}
	return stops
}

// inOrder sorts starts so that systemd has the job of a unit before the jobs that must follow it. It
// leaves out a unit that refers to one which is still on its way, directly or not.
func (r *reconciler) inOrder(starts []task, isLoaded func(name string) bool) (sorted []task) {
	before := func(name string) []string {
		u := r.desired[name]
		names := r.needed(u)
		for _, other := range slices.Concat(u.Profile.After, u.Profile.Wants) {
			if r.named[other] != "" {
				names = append(names, r.named[other])
			}
		}
		return names
	}
	var visit func(name string, seen map[string]bool, do func(string))
	visit = func(name string, seen map[string]bool, do func(string)) {
		if !seen[name] {
			seen[name] = true
			for _, other := range before(name) {
				visit(other, seen, do)
			}
			do(name)
		}
	}
	ready := map[string]task{}
	for _, t := range starts {
		ready[t.unit] = t
		visit(t.unit, map[string]bool{}, func(name string) {
			isAwaited := name == t.unit || r.retries[name].outcome != mustRefuse
			if isAwaited && !isLoaded(name) {
				delete(ready, t.unit)
			}
		})
	}
	for _, t := range starts {
		if _, ok := ready[t.unit]; ok && isSocket(t.unit) {
			sorted = append(sorted, t)
			delete(ready, t.unit)
		}
	}
	seen := map[string]bool{}
	for _, t := range starts {
		visit(t.unit, seen, func(name string) {
			if t, ok := ready[name]; ok {
				sorted = append(sorted, t)
			}
		})
	}
	return sorted
}
