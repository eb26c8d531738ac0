package registry

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/unit"
)

// Layout adds to the rules of [X-Fleet] what follows from the data and the ties of units. The engine,
// the status and the explanations all use it, so that they agree. NewLayout takes these steps:
//
//  1. A unit that has data gets a home: the machine of its volumes.
//  2. Ties join units to groups, the strongest ties first. A tie is left out if it contradicts a rule
//     of [X-Fleet], or would join two homes.
//  3. Each group becomes rules that the scheduler knows. A group with a home gets MachineID. In any
//     other group, all units get MachineOf with one of them. A ring of MachineOf would be simpler, but
//     would stop a running group when a new unit does not fit.
//
// A Layout does no I/O. It must not be used concurrently.
type Layout struct {
	// Ties has the ties that join the groups, and those that were left out.
	Ties []Tie

	sorted   []*member // as given
	members  map[string]*member
	machines map[string]Machine  // by ID
	volumes  map[string][]Volume // by name

	admitted map[string]map[string]bool // machine IDs by the rules of a unit
	globals  map[string][]string        // machine IDs by global unit; nil until needed
	unplaced map[string]string          // reasons by unit; nil until needed
}

// member is a unit in a Layout.
type member struct {
	Unit
	links   unit.Links // including those of a file that is about to be rolled out
	trigger string     // see Judge
	group   *group     // nil unless the unit needs one machine
	allowed map[string]bool

	home    string // machine ID
	data    string // the volume that decides the home, as in the file
	host    string // name of the home
	adopted bool   // the unit has run there before volumes had records
	blocked string // why the unit can have no home

	machineID, machineOf string // the result
}

// group is a set of units for one machine.
type group struct {
	members []*member
	homed   *member // has the home of the group; nil if there is none
	tied    bool    // joined by more than MachineOf=
}

// noMachine is a MachineID that no machine has.
const noMachine = "the machine of its data"

// NewLayout returns the layout of a cluster.
func NewLayout(units []Unit, machines []Machine, volumes []Volume) *Layout {
	l := &Layout{
		members: make(map[string]*member, len(units)), machines: map[string]Machine{},
		volumes: map[string][]Volume{}, admitted: map[string]map[string]bool{},
	}
	for _, m := range machines {
		l.machines[m.ID] = m
	}
	recorded := map[string]bool{}
	for _, v := range volumes {
		l.volumes[v.Name] = append(l.volumes[v.Name], v)
		for _, u := range v.Users {
			recorded[u.Unit] = true
		}
	}
	for _, u := range units {
		m := newMember(u)
		l.sorted, l.members[u.Name] = append(l.sorted, m), m
	}
	for _, m := range l.sorted {
		l.findOwnData(m, recorded[m.Name])
	}
	for _, m := range l.sorted {
		if m.group != nil {
			l.findOthersData(m, volumes)
			m.machineID = m.home
		}
	}
	l.tieAll()
	for _, m := range l.sorted {
		if g := m.group; g != nil && g.tied && g.members[0] == m {
			l.arrange(g)
		}
	}
	return l
}

// Layout reads the units, machines and volumes.
func (r *Registry) Layout(ctx context.Context) (*Layout, error) {
	c, err := r.snapshot(ctx)
	if err != nil {
		return nil, err
	}
	return c.Layout(), nil
}

// Layout returns the layout of the cache's content.
func (c *Cache) Layout() *Layout { return NewLayout(c.Units(), c.Machines(), c.Volumes()) }

func newMember(u Unit) *member {
	m := &member{Unit: u, links: u.Profile.Links}
	if r := u.Rollout; r != nil && r.links != nil && u.Hash != r.New && (r.State == RolloutPending || r.State == RolloutUpdating) {
		// The group forms before the file changes, so that a new unit does not put its data elsewhere.
		m.tied, m.links.Untie = true, r.links.Untie
		m.links.Names, m.links.Needs = slices.Concat(m.links.Names, r.links.Names), slices.Concat(m.links.Needs, r.links.Needs)
		m.links.Shares, m.links.Volumes = slices.Concat(m.links.Shares, r.links.Shares), slices.Concat(m.links.Volumes, r.links.Volumes)
	}
	if m.isActive() && !u.Global() {
		m.group = &group{members: []*member{m}}
	}
	return m
}

func (m *member) isActive() bool {
	return m.DesiredState != Inactive && (!m.Held || m.Machine != "" || m.Global())
}

func (m *member) isFree() bool { return m.Global() || m.Profile.Unpinned }

// isLegacy reports whether a version without ties has stored and placed the unit.
func (m *member) isLegacy() bool { return !m.tied && m.Machine != "" }

// findOwnData finds the volumes that a unit has written before.
func (l *Layout) findOwnData(m *member, isRecorded bool) {
	if m.Options.PinFirst && m.Options.LocalVolume == "" && m.Pinned != "" {
		l.setHome(m, "", Volume{Machine: m.Pinned})
	}
	for _, v := range m.Profile.Volumes {
		var bound, free []Volume
		isKnown := false
		for _, c := range l.volumes[v.Name] {
			isKnown = isKnown || c.UsedBy(m.Name)
			if slices.ContainsFunc(c.Users, func(u VolumeUser) bool { return u.Unit == m.Name && !u.Free }) {
				bound = append(bound, c)
			} else if c.UsedBy(m.Name) && !c.Forgotten {
				free = append(free, c)
			}
		}
		switch own := append(bound, free...); {
		case m.isFree():
		case own != nil:
			l.setHome(m, v.Source, m.choose(own))
		case isKnown || v.ReadOnly:
		case m.isLegacy(), m.Pinned != "" && (!m.tied || !isRecorded):
			m.adopted = true
			l.setHome(m, v.Source, Volume{Machine: cmp.Or(m.Machine, m.Pinned)})
		}
	}
}

// findOthersData binds a unit to the volumes that only other units have written so far. It gets a copy
// of its own only if its rules keep it apart from a present user.
func (l *Layout) findOthersData(m *member, volumes []Volume) {
	if m.isFree() || m.isLegacy() || m.adopted {
		return
	}
	for _, v := range m.Profile.Volumes {
		link := volumeLink(v)
		var found []Volume
		for _, c := range volumes {
			if !v.Overlaps(c.Name) || c.Forgotten {
				continue
			}
			isApart := m.unties(link) || slices.ContainsFunc(c.Users, func(u VolumeUser) bool {
				other := l.members[u.Unit]
				return other != nil && other != m && other.group != nil && (untied(m, other, link) || l.excludes(m, other, link) != "")
			})
			if c.UsedBy(m.Name) || c.binds() && !isApart {
				found = append(found, c)
			}
		}
		if found != nil {
			l.setHome(m, v.Source, m.choose(found))
		}
	}
}

// choose returns the copy of a volume for which the unit does not have to move, or else the first one.
func (m *member) choose(copies []Volume) Volume {
	return copies[max(0, slices.IndexFunc(copies, func(c Volume) bool { return c.Machine == cmp.Or(m.home, m.Machine, m.Pinned) }))]
}

func (l *Layout) setHome(m *member, source string, c Volume) {
	host := nameOf(cmp.Or(l.machines[c.Machine].Facts["hostname"], c.Host), c.Machine)
	if m.home != "" && m.home != c.Machine {
		m.blocked = fmt.Sprintf("%s, but the data of %s is on %s", m.whyHome(), source, host)
		return
	}
	if m.home, m.host, m.data = c.Machine, host, cmp.Or(m.data, source); m.group != nil {
		m.group.homed = m
	}
	if id := m.Options.MachineID; m.data != "" && !strings.HasPrefix(m.home, id) {
		m.blocked = fmt.Sprintf("%s, but it has MachineID=%s", m.whyHome(), id)
	}
}

func (m *member) whyHome() string {
	if m.data == "" {
		return "Pin=first in [X-Fleet] binds the unit to " + m.host
	}
	return fmt.Sprintf("the data of %s is only on %s", m.data, m.host)
}

// arrange does step 3. It never takes a running unit from its machine unless the whole group fits on another.
func (l *Layout) arrange(g *group) {
	// The first unit decides the machine. Prefer one that can stay, and that other units depend on.
	order := slices.SortedStableFunc(slices.Values(g.members), func(a, b *member) int {
		return cmp.Or(cmp.Compare(l.unrest(a), l.unrest(b)), cmp.Compare(len(a.links.Needs), len(b.links.Needs)), cmp.Compare(a.Created, b.Created))
	})
	first, home := order[0], ""
	if g.homed != nil {
		home = g.homed.home
	}
	var candidates []string
	for _, m := range order {
		if _, up := l.machines[m.Machine]; up && !slices.Contains(candidates, m.Machine) {
			candidates = append(candidates, m.Machine)
		}
	}
	mustJoin := func(m *member) bool { return m.Machine != cmp.Or(home, first.Machine) && len(l.allowed(m)) > 0 }
	switch {
	case !slices.ContainsFunc(order, mustJoin) || candidates == nil:
		candidates = nil
	case home != "":
		candidates = []string{home}
	case l.machines[first.Machine].State != schedule.Cordoned:
		candidates = append(candidates, slices.Sorted(maps.Keys(l.machines))...)
	}
	if i := slices.IndexFunc(candidates, func(id string) bool { return l.fits(g, id) }); i >= 0 {
		for _, m := range order {
			m.machineID = candidates[i]
		}
		return
	}
	left := map[string]bool{} // units that run apart from the group
	for _, m := range order {
		switch _, up := l.machines[m.Machine]; {
		case up && m.home == "" && m.Machine != cmp.Or(home, first.Machine):
			left[m.Name] = true
		case home != "":
			m.machineID = home
		case m != first:
			m.machineOf = first.Name
		}
	}
	for i := 0; len(left) > 0 && i < len(l.Ties); i++ {
		if t := &l.Ties[i]; t.State == TieHolds && (left[t.Unit] || left[t.Other]) && l.members[t.Unit].Machine != l.members[t.Other].Machine {
			t.State, t.Reason = TieBroken, "no machine that takes units can run their whole group"
		}
	}
}

// unrest is 0 for a unit that can stay on its machine, and grows with the need to leave.
func (l *Layout) unrest(m *member) int {
	switch machine, up := l.machines[m.Machine]; {
	case len(l.allowed(m)) == 0:
		return 4
	case m.Machine == "" || up && !l.allowed(m)[m.Machine]:
		return 3
	case !up:
		return 2
	case machine.State != schedule.Open:
		return 1
	}
	return 0
}

// fits reports whether a machine can take a group, beside the units that it has. A unit that no machine
// can run does not count.
func (l *Layout) fits(g *group, id string) bool {
	machine, up := l.machines[id]
	if !up {
		return false
	}
	c := schedule.Cluster{Machines: []schedule.Machine{machine.Schedulable()}, Placed: map[string]string{}}
	for _, m := range l.sorted {
		if m.Machine == id {
			c.Placed[m.Name] = id
		}
		if m.Machine == id || m.group == g || m.Global() {
			c.Units = append(c.Units, m.rules())
		}
	}
	plan, err := schedule.Compute(c, schedule.Options{})
	return err == nil && !slices.ContainsFunc(plan.Unplaced, func(e schedule.Explanation) bool {
		m := l.members[e.Unit]
		return m.group == g && len(l.allowed(m)) > 0
	})
}

// rules returns the unit with only the rules of its file.
func (m *member) rules() schedule.Unit {
	s := m.Schedulable()
	s.MachineID, s.Active = m.Options.MachineID, m.isActive()
	return s
}

// allowed returns the machines that could run a unit if they were open and empty.
func (l *Layout) allowed(m *member) map[string]bool {
	if m.allowed != nil {
		return m.allowed
	}
	key := fmt.Sprint(m.Options.MachineID, m.Options.MachineMetadata, m.Options.Require)
	if l.admitted[key] == nil {
		s := m.rules()
		s = schedule.Unit{Name: s.Name, Active: true, Global: true, MachineID: s.MachineID, Metadata: s.Metadata, Require: s.Require}
		l.admitted[key] = map[string]bool{}
		for id, machine := range l.machines {
			if ok, _ := schedule.AdmitsGlobal(machine.Schedulable(), nil, s); ok {
				l.admitted[key][id] = true
			}
		}
	}
	m.allowed = l.admitted[key]
	return m.allowed
}

// Schedulable returns a unit of the layout in the form that package schedule uses.
func (l *Layout) Schedulable(name string) schedule.Unit {
	m := l.members[name]
	if m == nil {
		return schedule.Unit{Name: name}
	}
	s := m.rules()
	if m.home != "" || s.MachineID == "" {
		s.MachineID = m.machineID
	}
	if m.blocked != "" {
		s.MachineID = noMachine
	}
	if m.machineOf != "" {
		s.MachineOf = append(slices.Clip(s.MachineOf), m.machineOf)
	}
	return s
}

// Affects reports whether Schedulable can differ from [Unit.Schedulable], or the unit has volumes.
func (l *Layout) Affects(name string) bool {
	m := l.members[name]
	return m != nil && (m.Held || len(m.Profile.Volumes) > 0 || m.group != nil && m.group.tied)
}

// Cluster returns the layout in the form that package schedule uses.
func (l *Layout) Cluster() schedule.Cluster {
	c := schedule.Cluster{Placed: make(map[string]string)}
	for _, m := range l.sorted {
		c.Units = append(c.Units, l.Schedulable(m.Name))
		if m.Machine != "" {
			c.Placed[m.Name] = m.Machine
		}
	}
	for _, id := range slices.Sorted(maps.Keys(l.machines)) {
		c.Machines = append(c.Machines, l.machines[id].Schedulable())
	}
	return c
}

// Group returns the other units that must run on the same machine as a unit.
func (l *Layout) Group(name string) (others []string) {
	if m := l.members[name]; m != nil && m.group != nil {
		for _, other := range m.group.members {
			if other != m {
				others = append(others, other.Name)
			}
		}
	}
	slices.Sort(others)
	return others
}

// Home is the machine that a unit cannot leave.
type Home struct {
	// Machine is the ID of the machine that has the unit's own data, or "".
	Machine string
	// Reason is empty if the unit can move. It may be the data of another unit of its group.
	Reason string
	// Unrecorded is true if the unit has run on Machine before volumes had records.
	Unrecorded bool
}

// Home returns the home of a unit.
func (l *Layout) Home(name string) Home {
	switch m := l.members[name]; {
	case m == nil:
	case m.blocked != "":
		return Home{Reason: m.blocked}
	case m.home != "":
		return Home{m.home, m.whyHome(), m.adopted}
	case m.group != nil && m.group.tied && m.group.homed != nil:
		return Home{Reason: "it is tied to " + m.group.homed.Name + ": " + m.group.homed.whyHome()}
	}
	return Home{}
}

// Assigned selects the units that a machine must load: the units that are scheduled to it, and then
// the global units that it admits. If two global units conflict, it selects the first one.
func Assigned(machine Machine, units []Unit) (assigned []Unit) {
	var here []schedule.Unit
	for _, global := range []bool{false, true} {
		for _, u := range units {
			if u.DesiredState == Inactive || u.Global() != global || !global && u.Machine != machine.ID {
				continue
			}
			s, ok := u.Schedulable(), true
			if global {
				ok, _ = schedule.AdmitsGlobal(machine.Schedulable(), here, s)
			}
			if ok {
				assigned, here = append(assigned, u), append(here, s)
			}
		}
	}
	return assigned
}

func nameOf(host, id string) string { return cmp.Or(host, id[:min(len(id), 8)]) }
