// Package layout derives from the records of a cluster what must stay together: ties, the homes of data, the backends of
// services, and the plans for moves and recoveries. It does no I/O, and reads no clock.
package layout

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/constraint"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/layout/procedure"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Layout adds to the rules of [X-Fleet] what follows from the data and the ties of units. The engine,
// the status and the explanations all use it, so that they agree. New takes these steps:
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
	Ties []record.Tie

	Sorted        []*Member // as given
	Members       map[string]*Member
	Machines      map[string]record.Machine // by ID
	Names         record.Names              // including the machines that only a volume records
	closed        map[string]bool           // see Cache.KeepsUnits
	VolumesByName map[string][]record.Volume
	below         map[string][]record.Volume // by each folder that contains them
	on            map[string][]*Member       // by machine ID; the global units under ""

	// DownSince is by machine ID, and may lack machines that are down. Earlier absences that count for a fail-over move it back.
	DownSince map[string]time.Time

	Groups     record.VolumeGroups
	Repository record.Repository

	ifLoaded *Layout                    // with all units launched; nil until needed
	admitted map[string]map[string]bool // machine IDs by the rules of a unit
	globals  map[string][]string        // machine IDs by global unit; nil until needed
	hosted   map[string][]string        // results of UnitsOn; nil until needed
	unplaced map[string]string          // reasons by unit; nil until needed
}

// Member is a unit in a Layout.
type Member struct {
	record.Unit
	links   unit.Links // including those of a file that is about to be rolled out
	trigger string     // see Judge
	Group   *group     // nil unless the unit needs one machine
	allowed map[string]bool

	Home    string // machine ID
	data    string // the volume that decides the home, as in the file
	host    string // name of the home
	adopted bool   // the unit has run there before volumes had records
	blocked string // why the unit can have no home

	hasCopies bool // only for texts

	machineID, machineOf string // the result
}

// group is a set of units for one machine.
type group struct {
	Members []*Member
	Homed   *Member // has the home of the group; nil if there is none
	tied    bool    // joined by more than MachineOf=

	require, prefer *constraint.Expr // see steer; may be nil
}

// MachineName is like [record.Names.Of].
func (l *Layout) MachineName(id string) string { return l.Names.Of(id) }

// noMachine is a MachineID that no machine has.
const noMachine = "the machine of its data"

// New returns the layout of a cluster.
func New(units []record.Unit, machines []record.Machine, volumes []record.Volume) *Layout {
	return NewNamed(units, machines, volumes, NamesOf(machines))
}

func NewNamed(units []record.Unit, machines []record.Machine, volumes []record.Volume, names record.Names) *Layout {
	l := &Layout{
		Members: make(map[string]*Member, len(units)), Machines: map[string]record.Machine{}, Names: names,
		VolumesByName: map[string][]record.Volume{}, below: map[string][]record.Volume{}, on: map[string][]*Member{}, admitted: map[string]map[string]bool{},
	}
	for _, m := range machines {
		l.Machines[m.ID] = m
	}
	recorded := map[string]bool{}
	for _, v := range volumes {
		if _, up := l.Machines[v.Machine]; names[v.Machine].Name == "" && v.Host != "" {
			names[v.Machine] = record.NamedMachine{Name: v.Host, Down: !up}
		}
		l.VolumesByName[v.Name] = append(l.VolumesByName[v.Name], v)
		for dir := range parents(v.Name) {
			l.below[dir] = append(l.below[dir], v)
		}
		for _, u := range v.Users {
			recorded[u.Unit] = true
		}
	}
	for _, u := range units {
		m := newMember(u)
		l.Sorted, l.Members[u.Name] = append(l.Sorted, m), m
		if u.Machine != "" || u.Global() {
			l.on[u.Machine] = append(l.on[u.Machine], m)
		}
		if m.isTravelling() && u.Move.From != u.Machine {
			l.on[u.Move.From] = append(l.on[u.Move.From], m)
		}
	}
	for _, m := range l.Sorted {
		l.findOwnData(m, recorded[m.Name])
	}
	for _, m := range l.Sorted {
		if m.Group != nil {
			l.findOthersData(m)
			m.machineID = m.Home
		}
	}
	l.tieAll()
	for _, m := range l.Sorted {
		if g := m.Group; g != nil && g.Members[0] == m {
			if l.steer(g); g.tied {
				l.arrange(g)
			}
		}
	}
	return l
}

// AddRecords adds what a scheduling decision does not need. keepsUnits is true for a machine that is cordoned or draining.
func (l *Layout) AddRecords(groups record.VolumeGroups, repository record.Repository, keepsUnits func(machine string) bool) {
	l.closed = map[string]bool{}
	l.Groups = groups
	l.Repository = repository
	for _, g := range l.Groups {
		for _, name := range g.Units {
			if m := l.Members[name]; m != nil {
				m.hasCopies = g.Holders != nil
			}
		}
	}
	for id := range l.on {
		l.closed[id] = keepsUnits(id)
	}
}

func newMember(u record.Unit) *Member {
	m := &Member{Unit: u, links: u.Profile.Links}
	if r := u.Rollout; r != nil && r.Stored.Links != nil && u.Hash != r.New && (r.State == record.RolloutPending || r.State == record.RolloutUpdating) {
		// The group forms before the file changes, so that a new unit does not put its data elsewhere.
		m.Stored.Provenance, m.links.Untie = m.Stored.Provenance.After(m.links, *r.Stored.Links), r.Stored.Links.Untie
		m.links.Names, m.links.Needs = slices.Concat(m.links.Names, r.Stored.Links.Names), slices.Concat(m.links.Needs, r.Stored.Links.Needs)
		m.links.Shares, m.links.Volumes = slices.Concat(m.links.Shares, r.Stored.Links.Shares), slices.Concat(m.links.Volumes, r.Stored.Links.Volumes)
	}
	if m.isActive() && !u.Global() {
		m.Group = &group{Members: []*Member{m}}
	}
	return m
}

func (m *Member) isActive() bool {
	return m.DesiredState != record.Inactive && (!m.Stored.InBatch || m.Machine != "" || m.Global())
}

func (m *Member) isTravelling() bool {
	return m.Move != nil && m.Move.From != m.Move.To && m.Machine != ""
}

func (m *Member) IsFree() bool { return m.Global() || m.Profile.Unpinned }

// arrange does step 3. It never takes a running unit from its machine unless the whole group fits on another.
func (l *Layout) arrange(g *group) {
	if slices.ContainsFunc(g.Members, (*Member).isTravelling) {
		for _, m := range g.Members {
			m.machineID = cmp.Or(m.Home, procedure.Destination(m.Unit))
		}
		return
	}
	// The first unit decides the machine. Prefer one that can stay, and that other units depend on.
	order := slices.SortedStableFunc(slices.Values(g.Members), func(a, b *Member) int {
		return cmp.Or(cmp.Compare(l.unrest(a), l.unrest(b)), cmp.Compare(len(a.links.Needs), len(b.links.Needs)), cmp.Compare(a.Created, b.Created))
	})
	first, home := order[0], ""
	if g.Homed != nil {
		home = g.Homed.Home
	}
	var candidates []string
	for _, m := range order {
		if _, up := l.Machines[m.Machine]; up && !slices.Contains(candidates, m.Machine) {
			candidates = append(candidates, m.Machine)
		}
	}
	mustJoin := func(m *Member) bool { return m.Machine != cmp.Or(home, first.Machine) && len(l.allowed(m)) > 0 }
	switch {
	case !slices.ContainsFunc(order, mustJoin) || candidates == nil:
		candidates = nil
	case home != "":
		candidates = []string{home}
	case l.Machines[first.Machine].State == schedule.Open: // a drain moves the group with a way back
		candidates = append(candidates, slices.Sorted(maps.Keys(l.Machines))...)
	}
	if i := slices.IndexFunc(candidates, func(id string) bool { return l.fits(g, id) }); i >= 0 {
		for _, m := range order {
			m.machineID = candidates[i]
		}
		return
	}
	left := map[string]bool{} // units that run apart from the group
	for _, m := range order {
		switch _, up := l.Machines[m.Machine]; {
		case up && m.Home == "" && m.Machine != cmp.Or(home, first.Machine):
			left[m.Name] = true
		case home != "":
			m.machineID = home
		case m != first:
			m.machineOf = first.Name
		}
	}
	for i := 0; len(left) > 0 && i < len(l.Ties); i++ {
		if t := &l.Ties[i]; t.State == record.TieHolds && (left[t.Unit] || left[t.Other]) && l.Members[t.Unit].Machine != l.Members[t.Other].Machine {
			t.State, t.Reason = record.TieBroken, "no machine that takes units can run their whole group"
		}
	}
}

// unrest is 0 for a unit that can stay on its machine, and grows with the need to leave.
func (l *Layout) unrest(m *Member) int {
	switch machine, up := l.Machines[m.Machine]; {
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
	if _, up := l.Machines[id]; !up {
		return false
	}
	return l.placesAll(l.withGroup(g, id, false), g)
}

// placesAll is fits for a result of withGroup.
func (l *Layout) placesAll(c schedule.Cluster, g *group) bool {
	plan, err := schedule.Compute(c, schedule.Options{})
	return err == nil && !slices.ContainsFunc(plan.Unplaced, func(e schedule.Explanation) bool {
		m := l.Members[e.Unit]
		return m.Group == g && len(l.allowed(m)) > 0
	})
}

// whyNoFit returns the rule that keeps a group from the machine of withGroup, such as "web.service: port: held by db.service".
func whyNoFit(c schedule.Cluster, g *group) string {
	id := c.Machines[0].ID
	for _, m := range g.Members {
		for _, reason := range schedule.WhyNot(c, m.Name, id) {
			if reason.Code != schedule.CodePeer && reason.Code != schedule.CodeInactive {
				return m.Name + ": " + reason.String()
			}
		}
	}
	return g.Members[0].Name + " and the units that are tied to it"
}

// withGroup returns a cluster of one machine with its units, and with a group that has no place yet.
func (l *Layout) withGroup(g *group, id string, ignoresCordon bool) schedule.Cluster {
	c := schedule.Cluster{Machines: []schedule.Machine{l.Machines[id].Schedulable()}, Placed: map[string]string{}}
	if ignoresCordon {
		c.Machines[0].State = schedule.Open
	}
	for _, m := range l.on[id] {
		c.Units, c.Placed[m.Name] = append(c.Units, m.rules()), id
	}
	for _, m := range slices.Concat(g.Members, l.on[""]) {
		if m.Machine != id {
			c.Units = append(c.Units, m.rules())
		}
	}
	return c
}

// rules returns the unit with only the rules of its file, and those of steer.
func (m *Member) rules() schedule.Unit {
	s := m.Schedulable()
	s.MachineID, s.Active = m.Options.MachineID, m.isActive()
	if m.Group != nil {
		m.Group.addSteering(&s)
	}
	return s
}

// allowed returns the machines that could run a unit if they were open and empty.
func (l *Layout) allowed(m *Member) map[string]bool {
	if m.allowed != nil {
		return m.allowed
	}
	key := fmt.Sprint(m.Options.MachineID, m.Options.MachineMetadata, m.Options.Require)
	if l.admitted[key] == nil {
		s := m.Schedulable()
		s = schedule.Unit{Name: s.Name, Active: true, Global: true, MachineID: m.Options.MachineID, Metadata: s.Metadata, Require: s.Require}
		l.admitted[key] = map[string]bool{}
		for id, machine := range l.Machines {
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
	m := l.Members[name]
	if m == nil {
		return schedule.Unit{Name: name}
	}
	s := m.rules()
	if m.Home != "" || s.MachineID == "" {
		s.MachineID = m.machineID
	}
	if m.blocked != "" {
		s.MachineID = noMachine
	}
	if m.isTravelling() {
		switch s.MachineID = procedure.Destination(m.Unit); s.MachineID {
		case m.Machine:
		case m.Move.To:
			s.Given = m.Move.Ports[name]
		default:
			s.Given = m.Stored.PortsBack
		}
	} else if m.Machine == "" && m.Group != nil && slices.ContainsFunc(m.Group.Members, (*Member).isTravelling) {
		s.Active = false // it joins its group when that has arrived
	} else if m.Machine == "" && m.Move != nil && m.Move.IsRecovery() && m.Move.Phase == record.MoveStarting {
		s.Active = false // the move places it, when all volumes have their new records
	}
	if m.machineOf != "" {
		s.MachineOf = append(slices.Clip(s.MachineOf), m.machineOf)
	}
	return s
}

// Affects reports whether Schedulable can differ from [record.Unit.Schedulable], or the unit has volumes.
func (l *Layout) Affects(name string) bool {
	m := l.Members[name]
	return m != nil && (m.Stored.InBatch || m.Move != nil || m.Moved != nil || len(m.Profile.Volumes) > 0 || m.Group != nil && (m.Group.tied || m.Group.require != nil || m.Group.prefer != nil || slices.ContainsFunc(m.Group.Members, (*Member).isTravelling)))
}

// Cluster returns the layout in the form that package schedule uses.
func (l *Layout) Cluster() schedule.Cluster {
	c := schedule.Cluster{Placed: make(map[string]string)}
	for _, m := range l.Sorted {
		c.Units = append(c.Units, l.Schedulable(m.Name))
		if m.Machine != "" {
			c.Placed[m.Name] = procedure.Destination(m.Unit)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(l.Machines)) {
		c.Machines = append(c.Machines, l.Machines[id].Schedulable())
	}
	return c
}

// Group returns the other units that must run on the same machine as a unit.
func (l *Layout) Group(name string) (others []string) {
	if m := l.Members[name]; m != nil && m.Group != nil {
		for _, other := range m.Group.Members {
			if other != m {
				others = append(others, other.Name)
			}
		}
	}
	slices.Sort(others)
	return others
}

// AwaitsTies reports whether one of some units is held between two machines. It has no ties until it is released.
func (l *Layout) AwaitsTies(names []string) bool {
	return slices.ContainsFunc(names, func(name string) bool {
		m := l.Members[name]
		return m != nil && m.DesiredState != record.Inactive && !m.isActive()
	})
}

// UnitsOn returns the units of a machine, without the global ones. A unit with a move counts for both of
// its machines.
func (l *Layout) UnitsOn(machine string) []string {
	if l.hosted == nil {
		l.hosted = map[string][]string{}
		for _, m := range l.Sorted {
			ids := []string{m.Machine}
			if m.isTravelling() {
				ids = slices.Compact(slices.Sorted(slices.Values([]string{m.Machine, m.Move.From, m.Move.To})))
			}
			for _, id := range ids {
				l.hosted[id] = append(l.hosted[id], m.Name)
			}
		}
	}
	return slices.Clone(l.hosted[machine])
}

// IsTravelling reports whether a unit has a move between two machines.
func (l *Layout) IsTravelling(name string) bool {
	return l.Members[name] != nil && l.Members[name].isTravelling()
}

// BlocksWayBack reports whether a unit would take room on a machine that a move may still need.
func (l *Layout) BlocksWayBack(name, machine string) bool {
	m := l.Members[name]
	return m != nil && m.Group != nil && machine != "" && slices.ContainsFunc(l.on[machine], (*Member).isTravelling) && !l.fits(m.Group, machine)
}

// Judge returns the verdict of [record.Judge] for each machine that should have a unit. If there is no such
// machine, it returns one verdict with the reason.
func (l *Layout) Judge(name string, states []record.UnitState) (all []record.Verdict) {
	m := l.Members[name]
	if m == nil || m.DesiredState == record.Inactive {
		return []record.Verdict{{Kind: record.Stopped, OK: true}}
	}
	byMachine := map[string]record.UnitState{}
	for _, s := range states {
		byMachine[s.Machine] = s
	}
	for _, id := range l.MachinesOf(m) {
		v := record.Judge(m.Unit, cmp.Or(byMachine[id], record.UnitState{Machine: id}), m.trigger)
		if _, up := l.Machines[id]; !up && l.closed[id] && l.WhyUnplaced(name) != "" { // see Cache.KeepsUnits
			break
		} else if !up {
			v = record.Verdict{Kind: record.Unknown, Reason: "is out of reach", Detail: "the machine sends no heartbeat", Machine: id}
		}
		all = append(all, v)
	}
	if all != nil {
		return all
	}
	if why := l.WhyUnplaced(name); why != "" {
		return []record.Verdict{{Kind: record.Unplaced, Code: code.UnitUnplaced, Reason: "cannot be placed", Detail: why}}
	}
	return []record.Verdict{{Kind: record.Starting, Reason: "waits for a machine"}}
}

func (l *Layout) MachinesOf(m *Member) []string {
	if m.Machine != "" {
		return []string{m.Machine}
	}
	if l.globals == nil && m.Global() {
		l.globals = map[string][]string{}
		for _, id := range slices.Sorted(maps.Keys(l.Machines)) {
			var units []record.Unit
			for _, m := range slices.Concat(l.on[id], l.on[""]) {
				units = append(units, m.Unit)
			}
			for _, u := range Assigned(l.Machines[id], units) {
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
		m, home := l.Members[e.Unit], l.Home(e.Unit)
		if _, up := l.Machines[m.machineID]; home.Reason != "" && m.blocked == "" && !up {
			home.Reason += ", which is down"
		}
		if home.Reason != "" {
			reasons = append(reasons, home.Reason)
		}
		if isSteered := m.Group != nil && m.Group.require != nil; isSteered && l.lacks(m) != "" {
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

// NamesOf returns the names of registered machines.
func NamesOf(machines []record.Machine) record.Names {
	names := make(record.Names, len(machines))
	for _, m := range machines {
		names[m.ID] = record.NamedMachine{Name: m.Facts[label.NameFact]}
	}
	return names
}

// Assigned selects the units that a machine must load: the units that are scheduled to it, and then
// the global units that it admits. If two global units conflict, it selects the first one.
func Assigned(machine record.Machine, units []record.Unit) (assigned []record.Unit) {
	var here []schedule.Unit
	for _, global := range []bool{false, true} {
		for _, u := range units {
			if u.DesiredState == record.Inactive || u.Global() != global || !global && !u.RunsOn(machine.ID) {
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
