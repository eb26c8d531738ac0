package schedule

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/internal/placement/nodeset"
)

// rule is a reason why a machine may refuse a unit. Placement, eviction, Check and
// Explain all use the same table of rules.
type rule struct {
	code Code
	// accepts reports whether the machine can run the unit, without regard to other units.
	// Exactly one of rule.accepts and rule.filter is set.
	accepts func(m *Machine, u *Unit) bool
	// filter removes the nodes that refuse the unit u, for example because of the units
	// that run there. Before the call, u must be removed from its node. group has u and
	// the units that are placed together with u.
	filter func(s *state, u *unit, group []*unit, nodes nodeset.Set)
	// detail explains the refusal by some nodes.
	detail func(s *state, u *unit, nodes []*node) string
	// clash is true if the rule forbids two units to share a machine. If they already
	// share one, Unit.staysBefore decides which unit leaves.
	clash bool
	// evictable is true if a machine may accept the unit after other units have been
	// evicted.
	evictable bool
}

// rules has all rules. If a machine breaks several rules, the first of them is the reason
// for the refusal.
var rules = []rule{
	{code: CodeCordoned, filter: filterCordoned, detail: noDetail},
	{code: CodeDraining, filter: filterDraining, detail: noDetail},
	{code: CodeMachineID, accepts: acceptsID, detail: func(_ *state, u *unit, _ []*node) string { return "is not " + u.MachineID }},
	{code: CodeDedicated, accepts: acceptsDedicated, detail: detailDedicated},
	{code: CodeMetadata, accepts: acceptsMetadata, detail: detailMetadata},
	{code: CodeRequire, accepts: acceptsRequire, detail: func(_ *state, u *unit, _ []*node) string { return "not " + u.Require.Grouped() }},
	{code: CodePeer, filter: filterPeers, detail: detailPeers},
	{code: CodeConflict, filter: filterConflicts, detail: detailConflicts, clash: true, evictable: true},
	{code: CodeReplaced, filter: filterReplaced, detail: detailReplaced},
	{code: CodeMaxPerMachine, filter: filterMaxPerMachine, detail: detailMaxPerMachine, clash: true},
	{code: CodePort, filter: filterPorts, detail: detailPorts, clash: true, evictable: true},
	{code: CodeResource, filter: filterResources, detail: detailResources, evictable: true},
	{code: CodeSpread, filter: filterSpread, detail: detailSpread},
	{code: CodeReserved, filter: filterReserved, detail: detailReserved},
}

// filter removes the nodes that refuse at least one unit of a group. Rules that depend only on
// the machine always apply. The callback selects among the other rules.
func filter(s *state, group []*unit, nodes nodeset.Set, which func(*rule) bool) {
	for _, u := range group {
		nodes.And(u.accepts.nodes)
		for i := range rules {
			if r := &rules[i]; r.filter != nil && which(r) {
				r.filter(s, u, group, nodes)
			}
		}
	}
}

// refuses runs r.filter, which must not be nil, on a single node and reports whether the node
// refuses the unit. The caller must first take the unit out of the node's accounting.
func refuses(s *state, nd *node, u *unit, r *rule) bool {
	s.one.Add(nd.index)
	r.filter(s, u, []*unit{u}, s.one)
	admits := s.one.Has(nd.index)
	s.one.Remove(nd.index)
	return !admits
}

// violates reports whether a node refuses a unit because of the rule r. The caller must first
// take the unit out of the node's accounting.
func violates(s *state, u *unit, nd *node, r *rule) bool {
	if r.accepts != nil {
		return !r.accepts(&nd.Machine, u.Unit)
	}
	return refuses(s, nd, u, r)
}

// clash returns the first rule that forbids a unit to share the node with the units
// there. It returns nil if there is no such rule.
func clash(s *state, u *unit, nd *node) *rule {
	for i := range rules {
		if r := &rules[i]; r.clash && refuses(s, nd, u, r) {
			return r
		}
	}
	return nil
}

// firstMachineRule returns the first rule by which a machine refuses a unit, without
// regard to other units. It returns nil if there is no such rule.
func firstMachineRule(m *Machine, u *Unit) *rule {
	for i := range rules {
		if r := &rules[i]; r.accepts != nil && !r.accepts(m, u) {
			return r
		}
	}
	return nil
}

func noDetail(*state, *unit, []*node) string { return "" }

// filterCordoned keeps open nodes, and the node on which the unit already runs.
func filterCordoned(s *state, u *unit, _ []*unit, nodes nodeset.Set) {
	if u.Global {
		return
	}
	stays := u.node != nil && nodes.Has(u.node.index)
	for i := range nodes {
		nodes[i] &= s.open.Word(i) | s.draining.Word(i)
	}
	if stays {
		nodes.Add(u.node.index)
	}
}

func filterDraining(s *state, u *unit, _ []*unit, nodes nodeset.Set) {
	if !u.Global {
		nodes.AndNot(s.draining)
	}
}

// shortID is the length of an abbreviated machine ID.
const shortID = 8

func acceptsID(m *Machine, u *Unit) bool {
	return u.MachineID == "" || u.MachineID == m.ID || len(u.MachineID) == shortID && strings.HasPrefix(m.ID, u.MachineID)
}

func acceptsDedicated(m *Machine, u *Unit) bool {
	if m.Dedicated == "" {
		return true
	}
	key, value, _ := strings.Cut(m.Dedicated, "=")
	return slices.Contains(u.Metadata[key], value) || u.Require.AsksFor(key, value)
}

func detailDedicated(_ *state, _ *unit, nodes []*node) string {
	var to []string
	for _, nd := range nodes {
		to = append(to, nd.Dedicated)
	}
	return "to " + listNames(to)
}

func acceptsMetadata(m *Machine, u *Unit) bool {
	for key, values := range u.Metadata {
		if !hasMetadata(m, key, values) {
			return false
		}
	}
	return true
}

func hasMetadata(m *Machine, key string, values []string) bool {
	v, ok := m.Metadata[key]
	return ok && slices.Contains(values, v)
}

// detailMetadata lists the keys that have a wrong value on at least one of the nodes.
func detailMetadata(_ *state, u *unit, nodes []*node) string {
	var parts []string
	for _, key := range slices.Sorted(maps.Keys(u.Metadata)) {
		if slices.ContainsFunc(nodes, func(nd *node) bool { return !hasMetadata(&nd.Machine, key, u.Metadata[key]) }) {
			parts = append(parts, fmt.Sprintf("%s is not in {%s}", key, strings.Join(u.Metadata[key], ", ")))
		}
	}
	return strings.Join(parts, ", ")
}

func acceptsRequire(m *Machine, u *Unit) bool { return u.Require.Matches(m.Metadata) }

// filterPeers keeps the nodes that run all peers of the unit. It ignores peers in group,
// because they are placed together with the unit.
func filterPeers(s *state, u *unit, group []*unit, nodes nodeset.Set) {
	for _, name := range u.peers {
		p := s.units[name]
		switch {
		case p == nil || !p.active():
			clear(nodes)
		case p.Global:
			nodes.And(p.on)
		case p.node != nil:
			nodes.Keep(p.node.index)
		case !slices.Contains(group, p):
			clear(nodes)
		}
	}
}

func detailPeers(s *state, u *unit, nodes []*node) string {
	var parts []string
	for _, name := range u.peers {
		p := s.units[name]
		problem := ""
		switch {
		case p == nil || !p.known:
			problem = "is unknown"
		case !p.Active:
			problem = "is inactive"
		case p.Global:
			if slices.ContainsFunc(nodes, func(nd *node) bool { return !p.on.Has(nd.index) }) {
				problem = "is global and not there"
			}
		case p.node == nil:
			problem = "is not placed"
		case slices.ContainsFunc(nodes, func(nd *node) bool { return nd != p.node }):
			problem = "is on " + p.node.ID
		}
		if problem != "" {
			parts = append(parts, "needs "+name+", which "+problem)
		}
	}
	return strings.Join(parts, ", ")
}

func filterConflicts(_ *state, u *unit, _ []*unit, nodes nodeset.Set) {
	for _, p := range u.carries[conflict] {
		p.matched.RemoveFrom(nodes)
	}
	for _, p := range u.matches[conflict] {
		p.carriers.RemoveFrom(nodes)
	}
}

func detailConflicts(_ *state, u *unit, nodes []*node) string {
	return "with " + unitsOn(nodes, func(v *unit) bool {
		// If two global units conflict, the one with the lesser name runs.
		return u.conflictsWith(v) && !(u.Global && v.Global && v.Name > u.Name)
	})
}

func filterReplaced(_ *state, u *unit, _ []*unit, nodes nodeset.Set) {
	for _, v := range u.replacedBy {
		if v.node != nil {
			nodes.Remove(v.node.index)
		}
	}
}

func detailReplaced(_ *state, u *unit, nodes []*node) string {
	return "by " + unitsOn(nodes, func(v *unit) bool { return slices.Contains(u.replacedBy, v) })
}

func filterMaxPerMachine(_ *state, u *unit, group []*unit, nodes nodeset.Set) {
	if u.group == nil || len(u.group.limits) == 0 {
		return
	}
	room := u.group.limit() - u.joining(group)
	if room < 0 {
		clear(nodes)
		return
	}
	for i, n := range u.group.onNode.All {
		if n > room {
			nodes.Remove(i)
		}
	}
}

// joining counts the given units that are in u's spread group, including u itself.
func (u *unit) joining(group []*unit) int {
	n := 1
	for _, v := range group {
		if v != u && v.group == u.group {
			n++
		}
	}
	return n
}

func detailMaxPerMachine(_ *state, u *unit, _ []*node) string {
	return fmt.Sprintf("at most %d of %s", u.group.limit(), u.group.name)
}

func filterPorts(s *state, u *unit, group []*unit, nodes nodeset.Set) {
	if len(u.Ports) == 0 && u.DynamicPorts == 0 {
		return
	}
	for _, p := range u.Ports {
		s.ports[nodeset.Port(p)].RemoveFrom(nodes)
	}
	for i := range nodes.All {
		nd := s.nodes[i]
		if nd.rangeUse(u.Unit) > 0 && nd.rangeShortage(group) > 0 || !u.keepsPorts(s.ports, nd) {
			nodes.Remove(i)
		}
	}
}

func detailPorts(_ *state, u *unit, nodes []*node) string {
	asked := *u.Unit
	asked.Given = nil
	if names := unitsOn(nodes, func(v *unit) bool { return u != v && asked.sharesPort(v.Unit) }); names != "" {
		return "held by " + names
	}
	var parts []string
	if slices.ContainsFunc(nodes, func(nd *node) bool { return nd.rangeSize() == 0 }) {
		parts = append(parts, "no port range")
	}
	if slices.ContainsFunc(nodes, func(nd *node) bool { return nd.rangeSize() > 0 }) {
		parts = append(parts, "too few left in the range")
	}
	return strings.Join(parts, ", ")
}

func filterResources(s *state, u *unit, group []*unit, nodes nodeset.Set) {
	request := u.request
	for _, v := range group {
		if v != u {
			request = request.plus(v.request)
		}
	}
	if request == nil {
		return
	}
	for i := range nodes.All {
		if !s.nodes[i].fits(request) {
			nodes.Remove(i)
		}
	}
}

// detailResources tells how much of each missing resource is needed and how much is free:
// "cpu: needs 2, at most 1 free, memory: needs 1.0G, 0B free on 1 of 3".
func detailResources(s *state, u *unit, nodes []*node) string {
	var parts []string
	for _, name := range u.Request.names() {
		r, need := s.resources.numbers[name], u.Request.of(name)
		short, most := 0, int64(math.MinInt64)
		for _, nd := range nodes {
			if free := nd.free.of(r); free < need {
				short++
				most = max(most, free)
			}
		}
		if short == 0 {
			continue
		}
		part := fmt.Sprintf("%s: needs %s, ", name, formatAmount(name, need))
		if short > 1 {
			part += "at most "
		}
		part += formatAmount(name, max(0, most)) + " free"
		if short < len(nodes) {
			part += fmt.Sprintf(" on %d of %d", short, len(nodes))
		}
		parts = append(parts, part)
	}
	return strings.Join(parts, ", ")
}

// filterSpread never makes a unit leave.
func filterSpread(s *state, u *unit, group []*unit, nodes nodeset.Set) {
	if u.Spread.MaxSkew == 0 || len(u.spreads) == 0 {
		return
	}
	stays := u.node != nil && nodes.Has(u.node.index)
	nodes.And(s.withinSkew(u, u.joining(group)))
	if stays {
		nodes.Add(u.node.index)
	}
}

func detailSpread(_ *state, u *unit, _ []*node) string {
	return fmt.Sprintf("%s: more than %d apart", strings.Join(u.Spread.Keys, "/"), u.Spread.MaxSkew)
}

// unitsOn lists the names of all units on the given nodes that meet a condition.
func unitsOn(nodes []*node, is func(*unit) bool) string {
	var names []string
	for _, nd := range nodes {
		for _, on := range [][]*unit{nd.units, nd.globals} {
			for _, v := range on {
				if is(v) {
					names = append(names, v.Name)
				}
			}
		}
	}
	return listNames(names)
}

// listNames returns the sorted names as text. If there are many names, it shows only the
// first few.
func listNames(names []string) string {
	slices.Sort(names)
	names = slices.Compact(names)
	if len(names) > sampleUnits {
		return strings.Join(names[:sampleUnits], ", ") + ", ..."
	}
	return strings.Join(names, ", ")
}
