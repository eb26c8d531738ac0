// Package status judges the units and the data of a cluster, and makes findings of what is wrong. It does no I/O, and
// reads no clock.
package status

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Overview is a [record.Overview] with the layout that it comes from.
type Overview struct {
	record.Overview
	Layout *layout.Layout
}

// Of adds the layout to an overview. An overview that does not come from New gets the layout of its units and machines.
func Of(o record.Overview) Overview {
	l, isKnown := o.Stored.Layout.(*layout.Layout)
	if !isKnown && len(o.Units) > 0 {
		var units []record.Unit
		for _, u := range o.Units {
			units = append(units, u.Unit)
		}
		l = layout.New(units, o.Machines, nil)
	}
	return Overview{Overview: o, Layout: l}
}

// New returns the overview of a cluster whose agents have published the given states. It takes the releases of each
// application that has some, sorted by application.
func New(l *layout.Layout, all []record.UnitState, now time.Time, releases ...record.Releases) Overview {
	causes := groupNotices(l, now)
	o := Overview{Layout: l}
	past := histories{}
	for _, kept := range releases {
		past[kept.Present().Application] = kept
		o.Releases = append(o.Releases, kept.Present())
	}
	o.Stored = stored.Overview{Layout: l, Causes: len(causes)}
	o.Notices = slices.Concat(causes, layoutNotices(l), sharedVolumes(l), outdatedTemplates(l, past))
	o.States = all
	o.Names = l.Names
	o.Groups = l.Groups
	o.Repository = l.Repository
	o.Machines = slices.SortedFunc(maps.Values(l.Machines), func(a, b record.Machine) int { return strings.Compare(a.ID, b.ID) })
	states := map[string][]record.UnitState{}
	for _, s := range all {
		states[s.Unit] = append(states[s.Unit], s)
	}
	var units []record.Unit
	for _, m := range l.Sorted {
		units = append(units, m.Unit)
	}
	o.Services = layout.Services(units, l.Machines, func(name string) []record.UnitState { return states[name] })
	for _, m := range l.Sorted {
		if unit.Name(m.Name).IsTemplate() {
			continue
		}
		s := record.UnitSummary{Unit: m.Unit, Verdicts: l.Judge(m.Name, states[m.Name])}
		s.States = slices.DeleteFunc(states[m.Name], func(s record.UnitState) bool { return !m.Global() && s.Machine != m.Machine })
		switch s.Verdict = worst(s.Verdicts); {
		case s.Verdict.Cause == record.CauseOutdated: // the problem of the machine stands for its units
		case s.Verdict.Cause == record.CauseLoad:
			s.Problem = o.loadFailure(s).Message()
		case s.Verdict.Cause == record.CauseExit:
			failed := worstState(s)
			s.Problem = strings.TrimSuffix(fmt.Sprintf("failed on %s: %s: %s", o.MachineName(failed.Machine), failed.State.Result, s.Verdict.Detail), ": ")
		case s.Verdict.Kind == record.Unplaced:
			s.Problem = "no machine can run it; " + s.Verdict.Detail
		case s.Verdict.Kind == record.Unhealthy:
			s.Problem = "health check failed on " + o.MachineName(s.Verdict.Machine)
			if s.Verdict.IsSlow(worstState(s)) {
				s.Problem += ": it is busy, or hangs"
			}
		case !s.Verdict.OK:
			s.Problem = s.Verdict.On(o.MachineName(s.Verdict.Machine))
		}
		for _, state := range s.States {
			o.Notices = append(o.Notices, stateNotices(state, o.MachineName(state.Machine))...)
		}
		if s.NoStandby = l.WhyNoStandby(m); s.NoStandby != "" {
			o.Notices = append(o.Notices, record.Finding{
				Code:    code.UnitNoStandby,
				Subject: m.Name,
				Unit:    m.Name,
				Text:    "no second machine can take it",
				Reason:  s.NoStandby,
				Advice:  "It would not survive its machine. Give a second machine what it lacks",
			})
		}
		o.Notices = append(append(o.Notices, recentWork(l, s, past, now)...), failedRun(l, s)...)
		o.Units = append(o.Units, s)
	}
	for _, kept := range releases {
		o.Notices = append(o.Notices, o.releaseNotices(kept, now)...)
	}
	o.excuseWork(now)
	o.addNextRuns(now)
	return o
}

func layoutNotices(l *layout.Layout) (all []record.Finding) {
	for _, t := range l.Ties {
		n := record.Finding{
			Code:    code.TieBroken,
			Subject: t.Unit + " " + t.Other,
			Text:    t.String(),
			Advice:  t.Advice(),
			Problem: t.State == record.TieBroken,
		}
		if !n.Problem {
			n.Code = code.TieIgnored
		}
		if t.State == record.TieLegacy {
			n.Advice = fmt.Sprintf("to join them, unload and start one that has no data; %s", n.Advice)
		}
		if t.State != record.TieHolds {
			all = append(all, n)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(l.VolumesByName)) {
		var hosts []string
		var users []*layout.Member // one for each copy that is in use
		link := unit.Link{Key: "Volume", Name: name}
		for _, c := range l.VolumesByName[name] {
			var user *layout.Member
			isOwn := !c.Binds()
			for _, u := range c.Users {
				if m := l.Members[u.Unit]; m != nil && !u.Free {
					isOwn = isOwn || m.Unties(unit.Link{Source: u.Source, Name: name})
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
			all = append(all, record.Finding{
				Code:    code.VolumeSplit,
				Subject: name,
				Text:    fmt.Sprintf("volume %s has separate data on %s", name, strings.Join(hosts, " and ")),
				Advice:  fmt.Sprintf("to keep the data of one machine, see: fleetctl volume forget --help; to keep all, add Untie=%s to [X-Fleet] of the units", name),
				Problem: len(users) > 1 && !layout.Untied(users[0], users[1], link) && l.Excludes(users[0], users[1], link) == "",
			})
		}
	}
	return all
}

// worst returns the verdict that needs attention first.
func worst(all []record.Verdict) record.Verdict {
	rank := func(v record.Verdict) int {
		switch {
		case v.OK:
			return 0
		case v.Cause == record.CauseOutdated:
			return 1
		case v.Kind == record.Starting:
			return 2
		}
		return 3
	}
	found := all[0]
	for _, v := range all {
		if rank(v) > rank(found) {
			found = v
		}
	}
	return found
}

// worstState returns the state that the Verdict is about, or the zero state.
func worstState(s record.UnitSummary) record.UnitState { return s.StateOn(s.Verdict.Machine) }
