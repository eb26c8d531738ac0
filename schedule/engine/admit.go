package engine

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"reflect"
	"slices"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// This file decides which units move together, and where to.

// requestMoves turns the steps of drains and rebalances into moves, and drops the steps of groups that
// have a move, and of units that a lost machine keeps. It returns the other steps.
func (l *leader) requestMoves(ctx context.Context, steps []schedule.Step) (rest []schedule.Step, err error) {
	isPlanned := func(s schedule.Step) bool {
		return s.To != "" && (s.Cause == schedule.CodeDraining || s.Cause == schedule.CodeRebalance)
	}
	busy := map[string]record.MovePhase{}
	for _, m := range l.cache.Moves() {
		for _, name := range m.Units {
			if !m.Finished() && (busy[name] == "" || busy[name] == record.MoveRequested) {
				busy[name] = m.Phase
			}
		}
	}
	taken := map[string]bool{} // units whose step belongs to a move
	if slices.ContainsFunc(steps, isPlanned) && l.reg.CanMove(l.machines) {
		layout, batch := l.cache.Layout(), rand.Text()
		for _, s := range steps {
			if !isPlanned(s) || taken[s.Unit] {
				continue
			}
			m := record.Move{Units: append(layout.Group(s.Unit), s.Unit), Cause: record.MoveRebalance, From: s.From, To: s.To, Batch: batch, Wave: s.Wave}
			m.Units = onMachine(l.cache, m.Units, s.From)
			if slices.Sort(m.Units); s.Cause == schedule.CodeDraining {
				u, _ := l.cache.Unit(s.Unit)
				m.Cause, m.Tried = record.MoveDrain, u.LastMove(record.MoveDrain).Tried
			}
			for _, name := range append(layout.Group(s.Unit), s.Unit) {
				taken[name] = true
			}
			if len(m.Units) > 0 && !slices.ContainsFunc(m.Units, func(name string) bool { return busy[name] != "" || l.isOutdated(name) }) {
				err = errors.Join(err, l.reg.AddMove(ctx, m))
			}
		}
	}
	for _, s := range steps {
		isAdmitted := busy[s.Unit] != "" && busy[s.Unit] != record.MoveRequested || l.arranged[s.Unit].Move != nil
		if s.Cause != schedule.CodeInactive && (l.isKept(s) || taken[s.Unit] || isAdmitted && s.From != "" || l.layout.BlocksWayBack(s.Unit, s.To)) {
			l.updateUnit(s.Unit)
		} else {
			rest = append(rest, s)
		}
	}
	return rest, err
}

// isKept reports whether a step would only take a unit from a lost machine that keeps its units.
func (l *leader) isKept(s schedule.Step) bool {
	if s.Cause != schedule.CodeMachineLost || s.To != "" || !l.cache.KeepsUnits(s.From) {
		return false
	}
	u, _ := l.cache.Unit(s.Unit)
	return u.DesiredState != record.Inactive
}

// isOutdated reports whether a move of the unit has ended since the plan began.
func (l *leader) isOutdated(name string) bool {
	u, _ := l.cache.Unit(name)
	return !reflect.DeepEqual(u.Moved, l.arranged[name].Moved)
}

func onMachine(cache *recordstore.Cache, names []string, machine string) []string {
	return slices.DeleteFunc(names, func(name string) bool {
		u, _ := cache.Unit(name)
		return u.Machine != machine
	})
}

// admit completes a requested move with its group and its machine. It returns the move unchanged while
// one of the units has another move.
func (mv *mover) admit(m record.Move) record.Move {
	if m.Volumes != nil {
		return mv.admitVolumes(m)
	}
	group := slices.Concat(m.Units[:1], onMachine(mv.cache, mv.layout.Group(m.Units[0]), m.From))
	if mv.awaitsWave(m) || slices.ContainsFunc(mv.unitsOf(record.Move{Units: group}), func(u record.Unit) bool { return u.Move != nil }) {
		return m
	}
	if m.Cause == record.MoveRestart {
		return enter(m, record.MovePending, "")
	}
	m.Units = group
	isPlanned := func(id string) bool { return id == m.To }
	isUntried := func(id string) bool { return !slices.Contains(m.Tried, id) }
	choices, reason := []func(string) bool{isPlanned}, mv.layout.MachineName(m.To)+" has no room"
	switch m.Cause {
	case record.MoveDrain:
		choices = []func(string) bool{func(id string) bool { return isPlanned(id) && isUntried(id) }, isUntried, func(string) bool { return true }}
	case record.MoveHeal:
		if reason = mv.whyStay(m); reason == "" {
			mayHelp := func(id string) bool {
				to, _ := mv.cache.Machine(id)
				return isUntried(id) && !to.Conditions.BreaksUnits()
			}
			choices, reason = []func(string) bool{mayHelp}, "it has failed on each machine that can take it"
		}
	}
	for _, allowed := range choices {
		if to, ports := mv.relocate(m, mv.layout, allowed); to != "" {
			m.To, m.Ports = to, ports
			return enter(m, record.MovePending, "")
		}
	}
	if m.Cause == record.MoveDrain { // after a cancellation, the leader could ask again without end
		return enter(m, record.MoveFailed, "no other machine has room")
	}
	m.Tried, m.Rounds = nil, m.Rounds+1
	return enter(m, record.MoveCancelled, reason)
}

// whyStay returns why a group must not move to heal, or "".
func (mv *mover) whyStay(m record.Move) string {
	for _, u := range mv.unitsOf(m) {
		switch home := mv.layout.Home(u.Name); {
		case home.Reason != "":
			return home.Reason
		case len(stored.PossibleData(u.Name, u.File))+len(u.File.Values("Service", "ReadWritePaths")) > 0:
			return u.Name + " may have data on its machine"
		case u.Profile.Job:
			return "it is tied to the job " + u.Name
		case m.Rounds > 0 && mv.verdict(u.Name).Kind == record.Working:
			return "another move would interrupt " + u.Name
		case u.Options.NotMovable || u.Options.NoHeal:
			return u.Name + " has Movable=no or Heal=no"
		}
	}
	return ""
}

// relocate returns the best of the allowed machines for the units of a move, and their dynamic ports there.
// It returns "" if none can take them all.
func (mv *mover) relocate(m record.Move, l *layout.Layout, allowed func(id string) bool) (to string, ports map[string][]uint16) {
	c := l.Cluster()
	for i, machine := range c.Machines {
		switch {
		case machine.ID == m.To && layout.IgnoresCordon(m):
			c.Machines[i].State = schedule.Open
		case machine.ID == m.From || !allowed(machine.ID) || machine.State == schedule.Draining:
			c.Machines[i].State = schedule.Cordoned
		}
	}
	// Units without a machine must not compete for the room.
	c.Units = slices.DeleteFunc(c.Units, func(u schedule.Unit) bool {
		return !u.Global && c.Placed[u.Name] == "" && !slices.Contains(m.Units, u.Name)
	})
	for i, u := range c.Units {
		if slices.Contains(m.Units, u.Name) {
			delete(c.Placed, u.Name)
			c.Units[i].Given = nil
			if m.Volumes != nil { // its home moves, too
				c.Units[i].MachineID = m.To
			}
		}
	}
	plan, _ := schedule.Compute(c, schedule.Options{Strategy: mv.strategy}) // the registry has only valid entries
	placed := 0
	ports = map[string][]uint16{}
	for _, s := range plan.Steps {
		if slices.Contains(m.Units, s.Unit) && s.To == cmp.Or(to, s.To) {
			if to, placed = s.To, placed+1; len(s.Ports) > 0 {
				ports[s.Unit] = s.Ports
			}
		}
	}
	if placed < len(m.Units) {
		return "", nil
	}
	return to, ports
}
