package registry

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/unit"
)

// Overview tells an operator what runs in the cluster, and why a unit does not.
type Overview struct {
	Machines []Machine     // sorted by ID
	Units    []UnitSummary // sorted by name, without templates
	Notices  []Notice      // the findings that do not show in the verdict on a unit
	Layout   *Layout
	Services []Service
	// States are all published states, also of destroyed units, sorted by unit and machine.
	States []UnitState
	Moves  []Move // see [Registry.Moves]

	causes int // the first Notices are about data, and may explain why units are down
}

// UnitSummary is a unit with its states.
type UnitSummary struct {
	Unit
	// States has one state for each machine that should have the unit and has reported it.
	States []UnitState
	// Problem is the reason why the unit does not work as desired, or "". It is also "" while a rollout, its rollback,
	// a restart or a move keeps the unit down within its limits. Overview.Notices then has the code "unit-changing".
	Problem string
	// Verdicts has a verdict for each machine that should have the unit, and at least one. Verdict
	// is the worst of them.
	Verdict  Verdict
	Verdicts []Verdict
	// NoStandby tells what the other machines lack, if the unit could fail over but none of them can take it.
	NoStandby string
}

// Overview reads all machines, units and states.
func (r *Registry) Overview(ctx context.Context) (o Overview, err error) {
	c, err := r.snapshot(ctx)
	if err != nil {
		return o, err
	}
	downSince, err := r.departures(ctx, c)
	if err != nil {
		return o, err
	}
	return c.overview(downSince), nil
}

// departures returns Layout.downSince. It reads the events only while a group with Failover= lacks its machine.
func (r *Registry) departures(ctx context.Context, c *Cache) (map[string]time.Time, error) {
	awaitsFailover := func(g VolumeGroup) bool {
		_, isUp := c.Machine(g.Machine)
		return g.Failover > 0 && !isUp
	}
	if !slices.ContainsFunc(c.VolumeGroups(), awaitsFailover) {
		return nil, nil
	}
	events, err := r.Events(ctx, time.Time{})
	downSince := map[string]time.Time{}
	for _, e := range events {
		switch e.Kind {
		case EventMachineLost, EventMachineDown:
			downSince[e.Machine] = e.Time
		case EventMachineUp:
			delete(downSince, e.Machine)
		}
	}
	return downSince, err
}

// Overview is like [Registry.Overview]. The cache needs Scope.States.
func (c *Cache) Overview() Overview { return c.overview(nil) }

func (c *Cache) overview(downSince map[string]time.Time) Overview {
	var unreadable []UnitSummary
	c.mu.Lock() // units, states and moves are from one moment
	units := c.allUnits(func(name string, err error) {
		v := Verdict{Kind: Unknown, Reason: err.Error()}
		unreadable = append(unreadable, UnitSummary{Unit: Unit{Name: name}, Problem: v.Reason, Verdict: v, Verdicts: []Verdict{v}})
	})
	states, moves := c.allStates(), c.records.moves.sorted()
	c.mu.Unlock()
	l := c.LayoutOf(units)
	l.downSince = downSince
	o := l.Overview(states)
	o.Units, o.Moves = append(o.Units, unreadable...), moves
	slices.SortFunc(o.Units, func(a, b UnitSummary) int { return strings.Compare(a.Name, b.Name) })
	return o
}

// readPart reads some keys or directories into a cache that does not watch the store, and returns a part of it.
func readPart[T any](ctx context.Context, r *Registry, part func(*Cache) T, keys ...string) (none T, err error) {
	c := newCache(r, Scope{States: true})
	reads, ctx := errgroup.WithContext(ctx)
	for _, key := range keys {
		reads.Go(func() error { return c.load(ctx, key) })
	}
	if err := reads.Wait(); err != nil {
		return none, err
	}
	return part(c), nil
}

// snapshot reads all that a Layout and an Overview need.
func (r *Registry) snapshot(ctx context.Context) (*Cache, error) {
	k := r.keys
	return readPart(ctx, r, func(c *Cache) *Cache { return c }, k.machines(), k.units(), k.key(volumesDir), k.key(movesDir), k.key(groupsDir), k.states())
}

// Overview returns the overview of a cluster whose agents have published the given states.
func (l *Layout) Overview(all []UnitState) Overview {
	causes := l.groupNotices(time.Now())
	o := Overview{Layout: l, Notices: slices.Concat(causes, l.notices(), l.outdatedTemplates()), States: all, causes: len(causes)}
	o.Machines = slices.SortedFunc(maps.Values(l.machines), func(a, b Machine) int { return strings.Compare(a.ID, b.ID) })
	states := map[string][]UnitState{}
	for _, s := range all {
		states[s.Unit] = append(states[s.Unit], s)
	}
	var units []Unit
	for _, m := range l.sorted {
		units = append(units, m.Unit)
	}
	o.Services = services(units, l.machines, func(name string) []UnitState { return states[name] })
	for _, m := range l.sorted {
		if unit.Name(m.Name).IsTemplate() {
			continue
		}
		s := UnitSummary{Unit: m.Unit, Verdicts: l.Judge(m.Name, states[m.Name])}
		s.Application = m.application()
		s.States = slices.DeleteFunc(states[m.Name], func(s UnitState) bool { return !m.Global() && s.Machine != m.Machine })
		switch s.Verdict = worst(s.Verdicts); {
		case s.Verdict.Cause == CauseOutdated: // the problem of the machine stands for its units
		case s.Verdict.Cause == CauseLoad && s.state().Run.Data.Volume == "":
			s.Problem = o.MachineName(s.Verdict.Machine) + " cannot load it: " + s.Verdict.Detail
		case s.Verdict.Cause == CauseExit:
			failed := s.state()
			s.Problem = strings.TrimSuffix(fmt.Sprintf("failed on %s: %s: %s", o.MachineName(failed.Machine), failed.State.Result, s.Verdict.Detail), ": ")
		case s.Verdict.Kind == Unplaced:
			s.Problem = "no machine can run it; " + s.Verdict.Detail
		case s.Verdict.Kind == Unhealthy:
			s.Problem = "health check failed on " + o.MachineName(s.Verdict.Machine)
			if s.isBusy(s.Verdict) {
				s.Problem += ": it is busy, or hangs"
			}
		case !s.Verdict.OK:
			s.Problem = s.Verdict.On(o.MachineName(s.Verdict.Machine))
		}
		for _, state := range s.States {
			o.Notices = append(o.Notices, state.notices(o.MachineName(state.Machine))...)
		}
		if s.NoStandby = l.whyNoStandby(m); s.NoStandby != "" {
			o.Notices = append(o.Notices, Notice{
				Code:    code.UnitNoStandby,
				Subject: m.Name,
				Text:    m.Name + ": no second machine can take it: " + s.NoStandby,
				Advice:  "It would not survive its machine. Give a second machine what it lacks",
			})
		}
		o.Notices = append(append(o.Notices, l.recentWork(s)...), l.failedRun(s)...)
		o.Units = append(o.Units, s)
	}
	o.excuseWork(time.Now())
	return o
}

// state returns the state that the Verdict is about, or the zero state.
func (s UnitSummary) state() UnitState { return s.stateOn(s.Verdict.Machine) }

func (s UnitSummary) stateOn(machine string) UnitState {
	if i := slices.IndexFunc(s.States, func(state UnitState) bool { return state.Machine == machine }); i >= 0 {
		return s.States[i]
	}
	return UnitState{}
}

// isBusy reports whether the run that a verdict is about has worked, and is now too slow for its check.
func (s UnitSummary) isBusy(v Verdict) bool {
	return v.Kind == Unhealthy && s.stateOn(v.Machine).Run.Serving == ServingUnchecked
}

// MachineName is like [Names.Of]. Without a Layout it knows only the registered machines.
func (o Overview) MachineName(id string) string {
	i, found := slices.BinarySearchFunc(o.Machines, id, func(m Machine, id string) int { return strings.Compare(m.ID, id) })
	switch {
	case o.Layout != nil && o.Layout.names[id].Name != "":
		return o.Layout.MachineName(id)
	case found:
		return o.Machines[i].Name()
	}
	return nameOf("", id)
}

// Judge returns the verdict of [Judge] for each machine that should have a unit. If there is no such
// machine, it returns one verdict with the reason.
func (l *Layout) Judge(name string, states []UnitState) (all []Verdict) {
	m := l.members[name]
	if m == nil || m.DesiredState == Inactive {
		return []Verdict{{Kind: Stopped, OK: true}}
	}
	byMachine := map[string]UnitState{}
	for _, s := range states {
		byMachine[s.Machine] = s
	}
	for _, id := range l.machinesOf(m) {
		v := Judge(m.Unit, cmp.Or(byMachine[id], UnitState{Machine: id}), m.trigger)
		if _, up := l.machines[id]; !up && l.closed[id] && l.WhyUnplaced(name) != "" { // see Cache.KeepsUnits
			break
		} else if !up {
			v = Verdict{Kind: Unknown, Reason: "is out of reach", Detail: "the machine sends no heartbeat", Machine: id}
		}
		all = append(all, v)
	}
	if all != nil {
		return all
	}
	if why := l.WhyUnplaced(name); why != "" {
		return []Verdict{{Kind: Unplaced, Code: code.UnitUnplaced, Reason: "cannot be placed", Detail: why}}
	}
	return []Verdict{{Kind: Starting, Reason: "waits for a machine"}}
}

func (l *Layout) machinesOf(m *member) []string {
	if m.Machine != "" {
		return []string{m.Machine}
	}
	if l.globals == nil && m.Global() {
		l.globals = map[string][]string{}
		for _, id := range slices.Sorted(maps.Keys(l.machines)) {
			var units []Unit
			for _, m := range slices.Concat(l.on[id], l.on[""]) {
				units = append(units, m.Unit)
			}
			for _, u := range Assigned(l.machines[id], units) {
				l.globals[u.Name] = append(l.globals[u.Name], id)
			}
		}
	}
	return l.globals[m.Name]
}

// WhyUnplaced returns why a unit has no machine after the engine's next plan, or "" if it has one.
func (l *Layout) WhyUnplaced(name string) string {
	if l.unplaced != nil {
		return l.unplaced[name]
	}
	l.unplaced = map[string]string{}
	plan, _ := schedule.Compute(l.Cluster(), schedule.Options{}) // the registry has only valid entries
	for _, e := range plan.Unplaced {
		var reasons []string
		m, home := l.members[e.Unit], l.Home(e.Unit)
		if _, up := l.machines[m.machineID]; home.Reason != "" && m.blocked == "" && !up {
			home.Reason += ", which is down"
		}
		if home.Reason != "" {
			reasons = append(reasons, home.Reason)
		}
		if isSteered := m.group != nil && m.group.require != nil; isSteered && l.lacks(m) != "" {
			reasons = append(reasons, l.lacks(m))
		}
		for _, r := range e.Rejected {
			if home.Reason == "" || r.Code != schedule.CodeMachineID && (r.Machines > len(r.Sample) || slices.Contains(r.Sample, m.machineID)) {
				reasons = append(reasons, r.Describe(l.MachineName))
			}
		}
		l.unplaced[e.Unit] = cmp.Or(strings.Join(reasons, "; "), "no machine has room")
	}
	return l.unplaced[name]
}

func (l *Layout) notices() (all []Notice) {
	for _, t := range l.Ties {
		n := Notice{
			Code:    code.TieBroken,
			Subject: t.Unit + " " + t.Other,
			Text:    t.String(),
			Advice:  t.Advice(),
			Problem: t.State == TieBroken,
		}
		if !n.Problem {
			n.Code = code.TieIgnored
		}
		if t.State == TieLegacy {
			n.Advice = fmt.Sprintf("to join them, unload and start one that has no data; %s", n.Advice)
		}
		if t.State != TieHolds {
			all = append(all, n)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(l.volumes)) {
		var hosts []string
		var users []*member // one for each copy that is in use
		link := unit.Link{Key: "Volume", Name: name}
		for _, c := range l.volumes[name] {
			var user *member
			isOwn := !c.binds()
			for _, u := range c.Users {
				if m := l.members[u.Unit]; m != nil && !u.Free {
					isOwn = isOwn || m.unties(unit.Link{Source: u.Source, Name: name})
					if m.Machine == c.Machine {
						user = m
					}
				}
			}
			if !isOwn {
				if hosts = append(hosts, l.MachineName(c.Machine)); user != nil {
					users = append(users, user)
				}
			}
		}
		if slices.Sort(hosts); len(hosts) > 1 {
			all = append(all, Notice{
				Code:    code.VolumeSplit,
				Subject: name,
				Text:    fmt.Sprintf("volume %s has separate data on %s", name, strings.Join(hosts, " and ")),
				Advice:  fmt.Sprintf("to keep one copy, see: fleetctl volume forget --help; to keep all, add Untie=%s to [X-Fleet] of the units", name),
				Problem: len(users) > 1 && !untied(users[0], users[1], link) && l.excludes(users[0], users[1], link) == "",
			})
		}
	}
	return all
}
