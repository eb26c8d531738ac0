package registry

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/constraint"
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
//  4. A group without a home avoids the machines that lack its images or paths, see steer.
//
// A Layout does no I/O. It must not be used concurrently.
type Layout struct {
	// Ties has the ties that join the groups, and the ties that do not hold.
	Ties []Tie

	sorted   []*member // as given
	members  map[string]*member
	machines map[string]Machine   // by ID
	names    Names                // including the machines that only a volume records
	closed   map[string]bool      // see Cache.KeepsUnits
	volumes  map[string][]Volume  // by name
	below    map[string][]Volume  // by each folder that contains them
	on       map[string][]*member // by machine ID; the global units under ""

	downSince map[string]time.Time // by machine ID; it may lack machines that are down

	groups     VolumeGroups
	repository Repository

	ifLoaded *Layout                    // with all units launched; nil until needed
	admitted map[string]map[string]bool // machine IDs by the rules of a unit
	globals  map[string][]string        // machine IDs by global unit; nil until needed
	hosted   map[string][]string        // results of UnitsOn; nil until needed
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

	hasCopies bool // only for texts

	machineID, machineOf string // the result
}

// group is a set of units for one machine.
type group struct {
	members []*member
	homed   *member // has the home of the group; nil if there is none
	tied    bool    // joined by more than MachineOf=

	require, prefer *constraint.Expr // see steer; may be nil
}

// noMachine is a MachineID that no machine has.
const noMachine = "the machine of its data"

// NewLayout returns the layout of a cluster.
func NewLayout(units []Unit, machines []Machine, volumes []Volume) *Layout {
	return newLayout(units, machines, volumes, NamesOf(machines))
}

func newLayout(units []Unit, machines []Machine, volumes []Volume, names Names) *Layout {
	l := &Layout{
		members: make(map[string]*member, len(units)), machines: map[string]Machine{}, names: names,
		volumes: map[string][]Volume{}, below: map[string][]Volume{}, on: map[string][]*member{}, admitted: map[string]map[string]bool{},
	}
	for _, m := range machines {
		l.machines[m.ID] = m
	}
	recorded := map[string]bool{}
	for _, v := range volumes {
		if _, up := l.machines[v.Machine]; names[v.Machine].Name == "" && v.Host != "" {
			names[v.Machine] = NamedMachine{Name: v.Host, Down: !up}
		}
		l.volumes[v.Name] = append(l.volumes[v.Name], v)
		for dir := range parents(v.Name) {
			l.below[dir] = append(l.below[dir], v)
		}
		for _, u := range v.Users {
			recorded[u.Unit] = true
		}
	}
	for _, u := range units {
		m := newMember(u)
		l.sorted, l.members[u.Name] = append(l.sorted, m), m
		if u.Machine != "" || u.Global() {
			l.on[u.Machine] = append(l.on[u.Machine], m)
		}
		if m.isTravelling() && u.Move.From != u.Machine {
			l.on[u.Move.From] = append(l.on[u.Move.From], m)
		}
	}
	for _, m := range l.sorted {
		if template := l.members[unit.Name(m.Name).Template()]; template != nil { // the units may not be from a Cache
			m.templateApplication = template.Application
		}
		l.findOwnData(m, recorded[m.Name])
	}
	for _, m := range l.sorted {
		if m.group != nil {
			l.findOthersData(m)
			m.machineID = m.home
		}
	}
	l.tieAll()
	for _, m := range l.sorted {
		if g := m.group; g != nil && g.members[0] == m {
			if l.steer(g); g.tied {
				l.arrange(g)
			}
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
func (c *Cache) Layout() *Layout { return c.LayoutOf(c.Units()) }

// LayoutOf is like Layout, with the given units. Unlike [NewLayout], it knows the names of machines that are down.
func (c *Cache) LayoutOf(units []Unit) *Layout {
	l := newLayout(units, c.Machines(), c.Volumes(), c.Names())
	l.addRecords(c.VolumeGroups(), c.Repository(), c.KeepsUnits)
	return l
}

// addRecords adds what a scheduling decision does not need. keepsUnits is true for a machine that is cordoned or draining.
func (l *Layout) addRecords(groups VolumeGroups, repository Repository, keepsUnits func(machine string) bool) {
	l.closed = map[string]bool{}
	l.groups = groups
	l.repository = repository
	for _, g := range l.groups {
		for _, name := range g.Units {
			if m := l.members[name]; m != nil {
				m.hasCopies = g.Holders != nil
			}
		}
	}
	for id := range l.on {
		l.closed[id] = keepsUnits(id)
	}
}

// KeepsUnits reports whether a machine is cordoned or draining, also while it is down. It would not get units back,
// so those that no other machine can take stay scheduled to it when it is lost.
func (c *Cache) KeepsUnits(machine string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	rec := c.records.machines[machine]
	return rec != nil && rec.state != ""
}

// Names returns the names of the machines. The map must not be modified.
func (l *Layout) Names() Names { return l.names }

func newMember(u Unit) *member {
	m := &member{Unit: u, links: u.Profile.Links}
	if r := u.Rollout; r != nil && r.Links != nil && u.Hash != r.New && (r.State == RolloutPending || r.State == RolloutUpdating) {
		// The group forms before the file changes, so that a new unit does not put its data elsewhere.
		m.Stored.Provenance, m.links.Untie = m.Stored.Provenance.After(m.links, *r.Links), r.Links.Untie
		m.links.Names, m.links.Needs = slices.Concat(m.links.Names, r.Links.Names), slices.Concat(m.links.Needs, r.Links.Needs)
		m.links.Shares, m.links.Volumes = slices.Concat(m.links.Shares, r.Links.Shares), slices.Concat(m.links.Volumes, r.Links.Volumes)
	}
	if m.isActive() && !u.Global() {
		m.group = &group{members: []*member{m}}
	}
	return m
}

func (m *member) isActive() bool {
	return m.DesiredState != Inactive && (!m.Held || m.Machine != "" || m.Global())
}

func (m *member) isTravelling() bool {
	return m.Move != nil && m.Move.From != m.Move.To && m.Machine != ""
}

func (m *member) isFree() bool { return m.Global() || m.Profile.Unpinned }

// arrange does step 3. It never takes a running unit from its machine unless the whole group fits on another.
func (l *Layout) arrange(g *group) {
	if slices.ContainsFunc(g.members, (*member).isTravelling) {
		for _, m := range g.members {
			m.machineID = cmp.Or(m.home, m.Destination())
		}
		return
	}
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
	case l.machines[first.Machine].State == schedule.Open: // a drain moves the group with a way back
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
	if _, up := l.machines[id]; !up {
		return false
	}
	plan, err := schedule.Compute(l.withGroup(g, id), schedule.Options{})
	return err == nil && !slices.ContainsFunc(plan.Unplaced, func(e schedule.Explanation) bool {
		m := l.members[e.Unit]
		return m.group == g && len(l.allowed(m)) > 0
	})
}

// whyNoFit returns the rule that keeps a group from a machine, such as "web.service: port: held by db.service".
func (l *Layout) whyNoFit(g *group, id string) string {
	c := l.withGroup(g, id)
	for _, m := range g.members {
		for _, reason := range schedule.WhyNot(c, m.Name, id) {
			if reason.Code != schedule.CodePeer && reason.Code != schedule.CodeInactive {
				return m.Name + ": " + reason.String()
			}
		}
	}
	return g.members[0].Name + " and the units that are tied to it"
}

// withGroup returns a cluster of one machine with its units, and with a group that has no place yet.
func (l *Layout) withGroup(g *group, id string) schedule.Cluster {
	c := schedule.Cluster{Machines: []schedule.Machine{l.machines[id].Schedulable()}, Placed: map[string]string{}}
	for _, m := range l.on[id] {
		c.Units, c.Placed[m.Name] = append(c.Units, m.rules()), id
	}
	for _, m := range slices.Concat(g.members, l.on[""]) {
		if m.Machine != id {
			c.Units = append(c.Units, m.rules())
		}
	}
	return c
}

// rules returns the unit with only the rules of its file, and those of steer.
func (m *member) rules() schedule.Unit {
	s := m.Schedulable()
	s.MachineID, s.Active = m.Options.MachineID, m.isActive()
	if m.group != nil {
		m.group.addSteering(&s)
	}
	return s
}

// allowed returns the machines that could run a unit if they were open and empty.
func (l *Layout) allowed(m *member) map[string]bool {
	if m.allowed != nil {
		return m.allowed
	}
	key := fmt.Sprint(m.Options.MachineID, m.Options.MachineMetadata, m.Options.Require)
	if l.admitted[key] == nil {
		s := m.Schedulable()
		s = schedule.Unit{Name: s.Name, Active: true, Global: true, MachineID: m.Options.MachineID, Metadata: s.Metadata, Require: s.Require}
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
	if m.isTravelling() {
		switch s.MachineID = m.Destination(); s.MachineID {
		case m.Machine:
		case m.Move.To:
			s.Given = m.Move.Ports[name]
		default:
			s.Given = m.Stored.PortsBack
		}
	} else if m.Machine == "" && m.group != nil && slices.ContainsFunc(m.group.members, (*member).isTravelling) {
		s.Active = false // it joins its group when that has arrived
	} else if m.Machine == "" && m.Move != nil && m.Move.IsRecovery() && m.Move.Phase == MoveStarting {
		s.Active = false // the move places it, when all volumes have their new records
	}
	if m.machineOf != "" {
		s.MachineOf = append(slices.Clip(s.MachineOf), m.machineOf)
	}
	return s
}

// Affects reports whether Schedulable can differ from [Unit.Schedulable], or the unit has volumes.
func (l *Layout) Affects(name string) bool {
	m := l.members[name]
	return m != nil && (m.Held || m.Move != nil || m.Moved != nil || len(m.Profile.Volumes) > 0 || m.group != nil && (m.group.tied || m.group.require != nil || m.group.prefer != nil || slices.ContainsFunc(m.group.members, (*member).isTravelling)))
}

// Cluster returns the layout in the form that package schedule uses.
func (l *Layout) Cluster() schedule.Cluster {
	c := schedule.Cluster{Placed: make(map[string]string)}
	for _, m := range l.sorted {
		c.Units = append(c.Units, l.Schedulable(m.Name))
		if m.Machine != "" {
			c.Placed[m.Name] = m.Destination()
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

// Assigned selects the units that a machine must load: the units that are scheduled to it, and then
// the global units that it admits. If two global units conflict, it selects the first one.
func Assigned(machine Machine, units []Unit) (assigned []Unit) {
	var here []schedule.Unit
	for _, global := range []bool{false, true} {
		for _, u := range units {
			if u.DesiredState == Inactive || u.Global() != global || !global && !u.RunsOn(machine.ID) {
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
