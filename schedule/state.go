package schedule

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/strakeproject/strake/schedule/internal/placement/nodeset"
	"github.com/strakeproject/strake/schedule/internal/placement/spread"
)

// state records which unit runs on which machine, and what is free on each machine. It
// makes no decisions.
//
//	SetMachine --> node  capacity, free resources, units, ports
//	SetUnit    --> unit  --selector--> nodes whose machine the unit accepts
//	                     --pattern---> nodes with units that it conflicts with, avoids or replaces
//	                     --spreadGroup-> units of the group by node and by domain
//	Bind       --> unit.bound, unit.node
//	                       |
//	                       v
//	       queue, changed: the units and nodes that the next plan has to check
//
// Each node has an index. Sets and tallies refer to nodes by this index. When a machine
// is lost, a new node can get its index.
type state struct {
	resources resourceTable
	nodes     []*node          // by index, nil for a free index
	byID      []*node          // in order of machine ID
	machines  map[string]*node // by machine ID
	open      nodeset.Set      // nodes that take units
	unfit     nodeset.Set      // open nodes with Machine.Unfit
	draining  nodeset.Set      // nodes that lose their units
	dedicated nodeset.Set      // nodes with Machine.Dedicated
	shares    shares           // used resources of the nodes, for scoring

	units     map[string]*unit // known or placed, by name
	globals   []*unit          // active global units, by name
	selectors map[string]*selector
	recent    [2]*unit // the last two units set; a similar unit reuses their derived data
	patterns  [3]patternIndex
	ports     nodeset.PortTable
	groups    map[string]*spreadGroup
	topology  spread.Topology

	// queue has the units without a node that need a decision: active units that need a
	// machine, and units that have to leave their machine.
	queue []*unit
	// changed has the nodes that the next plan has to validate.
	changed nodeset.Set
	placed  int // units with a node
	// claims are those of the present plan, or of the last explanation.
	claims []claim
	// relink is true if the function link has to run again.
	relink   bool
	replaces []*unit // units that replace others or are replaced
	// retryVersion tells the planner when to retry unplaced units. It grows with each change
	// that can make room, such as a new machine, but not with new units or placements.
	retryVersion int
	// version counts all changes.
	version int

	one, scratch nodeset.Set // reused memory; one is empty between calls
}

// node is a machine with its units.
type node struct {
	Machine
	index   int
	order   int     // position in state.byID
	units   []*unit // placed here, in no order
	globals []*unit // global units that run here, by name
	// free is the capacity minus all requests. It is negative if the requests exceed the
	// capacity. used is the sum of all requests and estimates.
	capacity, free, used amounts
	nominal              amounts      // rounded capacity, the base of shares
	groups               []*colocated // see state.colocated; nil if they have to be computed
	rangeUsed            int          // ports of PortRange that units have
	dynamicPorts         int          // sum of Unit.DynamicPorts
}

// unit is a unit that SetUnit has added or that Bind has placed on a machine.
type unit struct {
	*Unit         // only with a name if the unit is not known
	bound  string // machine that the unit is placed on, "" for none
	node   *node  // where the unit counts: bound, active, not global, machine not lost
	pos    int32  // in node.units
	known  bool   // set by SetUnit
	queued bool   // in state.queue
	*needs
	peers   []string
	accepts *selector
	group   *spreadGroup
	*relations

	// The rest belongs to the plan being made.
	move  *move // where the plan takes the unit from; nil if it did not touch it
	batch int   // number of the group that the unit was placed with
	// noPlace and noVictims are the values of state.retryVersion at which placement and
	// preemption last failed for the unit. The planner does not retry until that version
	// changes.
	noPlace, noVictims int
}

// relations connect a unit with other units and with machines. Most units have no
// relations, and share one empty value.
type relations struct {
	carries [3][]*pattern // patterns of the unit, by kind
	matches [3][]*pattern // patterns of any unit that match the name, by kind
	prefers []*selector   // as Unit.Prefer
	spreads spread.Levels
	on      nodeset.Set // nodes that run the unit, if it is global
	// replacedBy has the units that replace this unit. replacing has the units that this
	// unit replaces. Both are valid only while state.relink is false.
	replacedBy, replacing []*unit
}

var noRelations relations

func newState() *state {
	s := &state{
		resources:    newResourceTable(),
		machines:     map[string]*node{},
		units:        map[string]*unit{},
		selectors:    map[string]*selector{},
		ports:        nodeset.PortTable{},
		groups:       map[string]*spreadGroup{},
		retryVersion: 1,
	}
	for kind := range s.patterns {
		s.patterns[kind] = newPatternIndex()
	}
	return s
}

// loadState returns the state of a cluster.
func loadState(c Cluster) (*state, error) {
	if err := c.validate(); err != nil {
		return nil, err
	}
	s := newState()
	machines := slices.Clone(c.Machines)
	slices.SortFunc(machines, func(a, b Machine) int { return strings.Compare(a.ID, b.ID) })
	s.machines = make(map[string]*node, len(machines))
	for i, m := range machines {
		s.setMachine(m)
		s.nodes[i].units = make([]*unit, 0, len(c.Units)/len(machines)+4)
	}
	// Add all patterns before the first unit. Otherwise each new pattern would be
	// compared with the names of all units.
	for i := range c.Units {
		if err := c.Units[i].validate(); err != nil {
			return nil, err
		}
		for kind, texts := range c.Units[i].patterns() {
			for _, text := range texts {
				s.patterns[kind].add(text)
			}
		}
	}
	s.units = make(map[string]*unit, len(c.Units))
	s.queue = make([]*unit, 0, max(0, len(c.Units)-len(c.Placed)))
	for i := range c.Units {
		v := &c.Units[i]
		u := s.addUnit(v)
		if len(s.units) == i {
			return nil, fmt.Errorf("unit %q is given twice", v.Name)
		}
		u.bound = c.Placed[v.Name]
		s.describeUnit(u, v, true)
	}
	for name, id := range c.Placed {
		if s.units[name] == nil {
			s.bind(name, id)
		}
	}
	return s, nil
}

// setMachine adds a machine, or replaces the machine with the same ID.
func (s *state) setMachine(m Machine) {
	nd := s.machines[m.ID]
	if nd != nil && equalMachines(&nd.Machine, &m) {
		return
	}
	s.version++
	s.retryVersion++
	if nd != nil {
		// Count the units again, because capacity, ports and domains may have changed.
		s.countAll(nd, -1)
		nd.Machine = m
		s.describe(nd)
		s.countAll(nd, 1)
		return
	}
	nd = &node{Machine: m, index: len(s.nodes)}
	if len(s.byID) < len(s.nodes) {
		nd.index = slices.Index(s.nodes, nil)
	} else {
		s.nodes = append(s.nodes, nil)
	}
	s.nodes[nd.index] = nd
	s.machines[m.ID] = nd
	at, _ := slices.BinarySearchFunc(s.byID, m.ID, func(n *node, id string) int { return strings.Compare(n.ID, id) })
	s.byID = slices.Insert(s.byID, at, nd)
	s.describe(nd)
	s.renumber(at)
	for _, u := range s.queue {
		if u.bound == m.ID {
			s.attach(u)
		}
	}
}

// removeMachine removes a lost machine. Its units stay bound to it.
func (s *state) removeMachine(id string) {
	nd := s.machines[id]
	if nd == nil {
		return
	}
	s.version++
	s.retryVersion++
	delete(s.machines, id)
	for len(nd.units) > 0 {
		s.attach(nd.units[len(nd.units)-1])
	}
	s.removeGlobals(nd)
	s.byID = slices.Delete(s.byID, nd.order, nd.order+1)
	s.renumber(nd.order)
	s.nodes[nd.index] = nil
	for _, set := range []nodeset.Set{s.open, s.unfit, s.draining, s.changed} {
		set.Remove(nd.index)
	}
	for _, sel := range s.selectors {
		sel.nodes.Remove(nd.index)
	}
	s.topology.Set(nd.index, nil)
}

// renumber updates node.order after a change of s.byID, starting at the given position.
func (s *state) renumber(from int) {
	for i, nd := range s.byID[from:] {
		nd.order = from + i
		s.shares.order[nd.index] = int32(nd.order)
	}
}

// describe updates everything that the state derives from a machine. Call it while no
// unit is counted on the node.
func (s *state) describe(nd *node) {
	s.open.Put(nd.index, nd.State == Open)
	s.unfit.Put(nd.index, nd.State == Open && nd.Unfit)
	s.draining.Put(nd.index, nd.losesUnits())
	s.dedicated.Put(nd.index, nd.Dedicated != "")
	s.changed.Add(nd.index)
	for _, sel := range s.selectors {
		sel.nodes.Put(nd.index, sel.accepts(&nd.Machine))
	}
	s.topology.Set(nd.index, nd.Metadata)
	s.setCapacity(nd)
}

// setUnit adds a unit, or replaces the unit with the same name.
func (s *state) setUnit(v *Unit) {
	u := s.units[v.Name]
	if u != nil && u.known && equalUnits(u.Unit, v) {
		return
	}
	s.version++
	if u == nil {
		u = s.addUnit(v)
	}
	if u.known || v.Global || len(v.Replaces) > 0 || s.relink || len(s.replaces) > 0 {
		s.retryVersion++
	}
	s.describeUnit(u, v, true)
}

// removeUnit removes a unit. A placed unit stays bound to its machine until a plan or
// Unbind removes it.
func (s *state) removeUnit(name string) {
	u := s.units[name]
	if u == nil || !u.known {
		return
	}
	s.version++
	s.retryVersion++
	s.describeUnit(u, &Unit{Name: name}, false)
}

// addUnit adds a unit. Until describeUnit is called, the state uses only the name of the
// unit.
func (s *state) addUnit(v *Unit) *unit {
	u := &unit{Unit: v, needs: &noNeeds, relations: &noRelations}
	s.units[v.Name] = u
	for kind := range s.patterns {
		if found := s.patterns[kind].matching(v.Name); found != nil {
			u.ownRelations().matches[kind] = found
		}
	}
	return u
}

// ownRelations returns the relations of a unit. The caller may modify them, because they
// are not shared.
func (u *unit) ownRelations() *relations {
	if u.relations == &noRelations {
		u.relations = &relations{}
	}
	return u.relations
}

// describeUnit replaces what is known about a unit.
func (s *state) describeUnit(u *unit, v *Unit, known bool) {
	if u.node != nil {
		s.leaveNode(u)
	}
	if u.active() && u.Global {
		for i := range u.on.All {
			s.removeGlobals(s.nodes[i])
		}
		s.globals = slices.DeleteFunc(s.globals, func(g *unit) bool { return g == u })
		s.revalidateAll()
	}
	s.leaveGroup(u)

	// Add the new patterns and selectors before the old ones are released. Otherwise
	// unchanged patterns and selectors would be deleted and built again.
	accepts, prefers, carries := u.accepts, u.prefers, u.carries
	if v.DynamicPorts > 0 || len(v.Given) > 0 {
		own := *v // rebind changes Given
		v = &own
		if u.bound == "" {
			v.Given = nil
		}
	}
	u.Unit, u.known = v, known
	u.needs, u.peers, u.accepts = &noNeeds, nil, nil
	if i := slices.Index(s.recent[:], u); i >= 0 {
		s.recent[i] = nil
	}
	if u.relations != &noRelations {
		u.prefers, u.carries = nil, [3][]*pattern{}
	}
	if known {
		u.needs = s.needsOf(v)
		u.accepts = s.selectorOf(u)
		for _, p := range v.Prefer {
			t := u.ownRelations()
			t.prefers = append(t.prefers, s.selector("prefer "+p.Expr.String(), nil, func(m *Machine) bool { return p.Expr.Matches(m.Metadata) }))
		}
		s.carryPatterns(u)
		if !v.Global {
			u.peers = peersOf(v)
		}
		s.joinGroup(u)
		s.recent = [2]*unit{u, s.recent[0]}
	}
	for kind := range carries {
		for _, p := range carries[kind] {
			s.releasePattern(kind, p)
		}
	}
	s.releaseSelectors(prefers...)
	s.releaseSelectors(accepts)
	s.relink = s.relink || len(s.patterns[replace].byText) > 0 || len(s.replaces) > 0

	if u.active() && u.Global {
		i, _ := slices.BinarySearchFunc(s.globals, u, compareUnits)
		s.globals = slices.Insert(s.globals, i, u)
		s.revalidateAll()
	}
	s.attach(u)
}

// bind records that a unit is placed on a machine. If machine is "", the unit has no
// machine.
func (s *state) bind(name, machine string) {
	u := s.units[name]
	if u == nil {
		if machine == "" {
			return
		}
		u = s.addUnit(&Unit{Name: name})
	}
	if u.bound != machine {
		s.version++
		s.retryVersion++
		s.rebind(u, machine, nil)
	}
}

// rebind places a unit on another machine, with the given dynamic ports.
func (s *state) rebind(u *unit, machine string, ports []uint16) {
	if u.node != nil {
		s.leaveNode(u)
	}
	u.bound = machine
	if len(ports) > 0 || len(u.Given) > 0 {
		u.Given = ports // describeUnit has copied the Unit
	}
	s.attach(u)
}

// attach counts a unit on the node of its machine. If there is no such node, attach adds
// the unit to the queue.
func (s *state) attach(u *unit) {
	var nd *node
	if u.active() && !u.Global && u.bound != "" {
		nd = s.machines[u.bound]
	}
	if u.node != nil && u.node != nd {
		s.leaveNode(u)
	}
	if nd != nil && u.node == nil {
		s.enterNode(u, nd)
	}
	if u.node == nil && !u.queued && (u.bound != "" || u.active() && !u.Global) {
		u.queued = true
		s.queue = append(s.queue, u)
	}
	if !u.known && u.bound == "" {
		delete(s.units, u.Name)
	}
}

func (s *state) enterNode(u *unit, nd *node) {
	u.node, u.pos = nd, int32(len(nd.units))
	nd.units = append(nd.units, u)
	s.placed++
	s.count(u, nd, 1)
}

func (s *state) leaveNode(u *unit) {
	nd := u.node
	s.placed--
	s.count(u, nd, -1)
	last := len(nd.units) - 1
	nd.units[u.pos] = nd.units[last]
	nd.units[u.pos].pos = u.pos
	nd.units[last] = nil
	nd.units = nd.units[:last]
	u.node = nil
}

// orphans returns the units that are bound to a machine and must leave it, for example because
// it is lost. They are sorted by name.
func (s *state) orphans() []*unit {
	var bound []*unit
	for _, u := range s.queue {
		if u.node == nil && u.bound != "" {
			bound = append(bound, u)
		}
	}
	slices.SortFunc(bound, compareUnits)
	return bound
}

// pending returns the units that need a machine, sorted by name.
func (s *state) pending() []*unit {
	s.queue = slices.DeleteFunc(s.queue, func(u *unit) bool {
		u.queued = u.node == nil && (u.bound != "" || u.active() && !u.Global)
		return !u.queued
	})
	slices.SortFunc(s.queue, compareUnits)
	return slices.DeleteFunc(slices.Clone(s.queue), func(u *unit) bool { return u.bound != "" })
}

func compareStay(a, b *unit) int {
	if a.staysBefore(b.Unit) {
		return -1
	}
	return 1
}

// hasRelations reports whether patterns, ports or a spread group connect the unit with
// others.
func (u *unit) hasRelations() bool {
	return u.relations != &noRelations || u.group != nil && u.group.spreading > 0 || len(u.Ports)+u.DynamicPorts > 0
}

// active reports whether the unit should run.
func (u *unit) active() bool { return u.known && u.Active }

// isPending reports whether the unit needs a place.
func (u *unit) isPending() bool { return u.bound == "" && u.active() && !u.Global }

func compareUnits(a, b *unit) int { return strings.Compare(a.Name, b.Name) }

// peersOf returns the names in MachineOf, sorted, without duplicates and without
// the unit itself.
func peersOf(u *Unit) []string {
	if len(u.MachineOf) == 0 || len(u.MachineOf) == 1 && u.MachineOf[0] != u.Name {
		return u.MachineOf
	}
	names := slices.Compact(slices.Sorted(slices.Values(u.MachineOf)))
	return slices.DeleteFunc(names, func(name string) bool { return name == u.Name })
}

// revalidateAll marks all nodes as changed.
func (s *state) revalidateAll() {
	for _, nd := range s.byID {
		s.changed.Add(nd.index)
	}
}

// count adds a unit to the accounting of a node. If n is -1, it removes the unit.
func (s *state) count(u *unit, nd *node, n int) {
	s.changed.Add(nd.index)
	nd.groups = nil
	s.shares.units[nd.index] += int32(n)
	if u.total != nil {
		s.shares.useResources(nd, u, int64(n))
	}
	s.countRelations(u, nd, n)
}

// countRelations is the part of state.count that updates patterns, ports and the spread group.
func (s *state) countRelations(u *unit, nd *node, n int) {
	if u.relations != &noRelations {
		for kind := range s.patterns {
			for _, p := range u.carries[kind] {
				p.carriers.Add(nd.index, n)
			}
			for _, p := range u.matches[kind] {
				p.matched.Add(nd.index, n)
			}
		}
	}
	if u.group != nil && u.group.spreading > 0 {
		u.group.count(s, nd, n)
	}
	if len(u.Ports) > 0 || u.DynamicPorts > 0 {
		u.countPorts(s.ports, nd, n)
	}
}

// countAll counts all units of a node.
func (s *state) countAll(nd *node, n int) {
	for _, u := range nd.units {
		s.count(u, nd, n)
	}
	for _, u := range nd.globals {
		s.count(u, nd, n)
	}
}

// removeGlobals removes the global units from a node.
func (s *state) removeGlobals(nd *node) {
	for _, g := range nd.globals {
		s.count(g, nd, -1)
		g.on.Remove(nd.index)
	}
	nd.globals = nd.globals[:0]
}

// admitGlobal adds a global unit to a node.
func (s *state) admitGlobal(g *unit, nd *node) {
	nd.globals = append(nd.globals, g)
	s.count(g, nd, 1)
	g.ownRelations().on.Add(nd.index)
}

// selector is a condition on machines, with the nodes that meet it. Units with the same
// condition share one selector.
type selector struct {
	key     string
	accepts func(*Machine) bool
	nodes   nodeset.Set
	refs    int
}

// selector returns the selector with the given key. The same key must always mean the
// same condition. If the condition reads only Dedicated and some metadata, pass the names of
// these metadata. Then machines with equal values are tested only once.
func (s *state) selector(key string, names []string, accepts func(*Machine) bool) *selector {
	sel := s.selectors[key]
	if sel == nil {
		sel = &selector{key: key, accepts: accepts}
		s.selectors[key] = sel
		var tested nodeset.Set
		if len(names) > 0 {
			for _, equal := range s.topology.Domains(names).Nodes {
				equal = equal.CopyInto(nil)
				equal.AndNot(s.dedicated)
				tested.Or(equal)
				for first := range equal.All {
					if accepts(&s.nodes[first].Machine) {
						sel.nodes.Or(equal)
					}
					break
				}
			}
		}
		for i, nd := range s.nodes {
			if nd != nil && !tested.Has(i) {
				sel.nodes.Put(i, accepts(&nd.Machine))
			}
		}
	}
	sel.refs++
	return sel
}

func (s *state) releaseSelectors(released ...*selector) {
	for _, sel := range released {
		if sel == nil {
			continue
		}
		if sel.refs--; sel.refs == 0 {
			delete(s.selectors, sel.key)
		}
	}
}

// selectorOf returns the selector for a unit. It selects the nodes on which the unit could
// run if there were no other units.
func (s *state) selectorOf(u *unit) *selector {
	for _, v := range s.recent {
		if v != nil && v.accepts != nil && v.MachineID == u.MachineID && v.Require == u.Require && equalMetadata(v.Metadata, u.Metadata) {
			v.accepts.refs++
			return v.accepts
		}
	}
	key := strconv.AppendQuote(nil, u.MachineID)
	names := slices.Sorted(maps.Keys(u.Metadata))
	for _, name := range names {
		key = strconv.AppendQuote(append(key, ' '), name)
		for _, value := range slices.Sorted(slices.Values(u.Metadata[name])) {
			key = strconv.AppendQuote(append(key, '='), value)
		}
	}
	spec := u.Unit
	if u.MachineID != "" || u.Require != nil {
		names = nil
	}
	return s.selector("unit "+string(key)+" "+u.Require.String(), names, func(m *Machine) bool { return firstMachineRule(m, spec) == nil })
}
