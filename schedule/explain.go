package schedule

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/internal/placement/nodeset"
)

// Explain tells why machines refuse a unit, if all other units stay on their machines in
// Cluster.Placed. It returns an error if the cluster is malformed or the unit is unknown.
func Explain(c Cluster, unit string) (Explanation, error) {
	s := New(Options{})
	if err := s.Reset(c); err != nil {
		return Explanation{}, err
	}
	s.state.placeGlobals()
	return s.Explain(unit)
}

// Explain tells why machines refuse a unit, if all other units stay on their machines.
func (s *Scheduler) Explain(unit string) (Explanation, error) {
	u := s.state.units[unit]
	if u == nil || !u.known {
		return Explanation{}, fmt.Errorf("unit %q is not in the cluster", unit)
	}
	s.state.link()
	newPlanner(s.state, s.opts).refreshClaims()
	e := explainer{s.state}.explain(u)
	if u.isPending() && e.Admitting == 0 {
		e.WouldFitIf = s.wouldFitIf(u)
	}
	return e, nil
}

// WhyNot returns all reasons why a machine refuses a unit, or nil if the machine can run
// the unit. It assumes that all other units stay on their machines in Cluster.Placed.
func WhyNot(c Cluster, unit, machine string) []Reason {
	s := New(Options{})
	if err := s.Reset(c); err != nil {
		return []Reason{{Code: CodeUnknown, Detail: err.Error()}}
	}
	s.state.placeGlobals()
	return s.WhyNot(unit, machine)
}

// WhyNot returns all reasons why a machine refuses a unit, or nil if the machine can run
// the unit. It assumes that all other units stay on their machines.
func (s *Scheduler) WhyNot(unit, machine string) []Reason {
	u, nd := s.state.units[unit], s.state.machines[machine]
	switch {
	case u == nil || !u.known:
		return []Reason{{Code: CodeUnknown}}
	case !u.Active:
		return []Reason{{Code: CodeInactive}}
	case nd == nil:
		return []Reason{{CodeMachineLost, machine + " is not in the cluster"}}
	}
	s.state.link()
	newPlanner(s.state, s.opts).refreshClaims()
	defer s.state.setAside(u)()
	var reasons []Reason
	for i := range rules {
		if r := &rules[i]; violates(s.state, u, nd, r) {
			reasons = append(reasons, Reason{r.code, r.detail(s.state, u, []*node{nd})})
		}
	}
	return reasons
}

// AdmitsGlobal reports whether a machine runs the global unit u. If not, it also returns
// the reason. The parameter on has the units that are already on the machine: all placed
// units, and the global units that AdmitsGlobal has admitted before. Call AdmitsGlobal
// for the global units in the order of their names, as the scheduler does.
//
// Global units keep running on a draining machine, so the state of the machine has no
// effect.
func AdmitsGlobal(m Machine, on []Unit, u Unit) (bool, Reason) {
	if !u.Active {
		return false, Reason{Code: CodeInactive}
	}
	s := newState()
	s.setMachine(m)
	nd := s.machines[m.ID]
	for _, v := range on {
		if v.Name == u.Name {
			continue
		}
		placed := s.addUnit(&v)
		placed.bound = m.ID
		v.Active, v.Global = true, false
		s.describeUnit(placed, &v, true)
	}
	g := s.addUnit(&u)
	s.describeUnit(g, &u, true)
	for i := range rules {
		if r := &rules[i]; violates(s, g, nd, r) {
			return false, Reason{r.code, r.detail(s, g, []*node{nd})}
		}
	}
	return true, Reason{}
}

// placeGlobals determines which global units run on each machine. It moves no other
// units.
func (s *state) placeGlobals() {
	s.link()
	for _, nd := range s.byID {
		s.removeGlobals(nd)
		s.admitGlobals(nd, func(*unit) bool { return false })
	}
}

// setAside takes a unit out of the accounting until restore is called, so that the unit does
// not block itself when rules are tested. Global units are admitted in name order, so for a
// global unit it also takes out the global units that sort after it.
func (s *state) setAside(u *unit) (restore func()) {
	version, changed := s.version, s.changed.CopyInto(nil)
	count := func(n int) {
		if u.node != nil {
			s.count(u, u.node, n)
		}
		if !u.Global {
			return
		}
		for _, g := range s.globals {
			if g.Name >= u.Name {
				for i := range g.on.All {
					s.count(g, s.nodes[i], n)
				}
			}
		}
	}
	count(-1)
	return func() {
		count(1)
		s.version, s.changed = version, changed
	}
}

// explainer tells why machines refuse units. It does not change the state.
type explainer struct{ *state }

// explainUnplaced explains each active unit that has no machine. Units that are alike get
// the same explanation. It reuses the explanations in known, which is sorted by unit.
func (x explainer) explainUnplaced(known []Explanation) []Explanation {
	units := x.pending()
	for _, g := range x.globals {
		if g.on.Empty() {
			units = append(units, g)
		}
	}
	slices.SortFunc(units, compareUnits)
	if slices.EqualFunc(units, known, func(u *unit, e Explanation) bool { return u.Name == e.Unit }) {
		return known
	}
	all := slices.Grow([]Explanation(nil), len(units))
	var kinds []int // positions of explanations of different kinds of units
	for i, u := range units {
		if j, ok := slices.BinarySearchFunc(known, u.Name, func(e Explanation, name string) int { return strings.Compare(e.Unit, name) }); ok {
			all = append(all, known[j])
			continue
		}
		like := slices.IndexFunc(kinds, func(j int) bool {
			hasSameTurn := x.claims == nil || u.Priority == units[j].Priority
			return u.isLike(units[j]) && slices.Equal(u.peers, units[j].peers) && hasSameTurn
		})
		if like >= 0 && !u.Global {
			e := all[kinds[like]]
			e.Unit = u.Name
			all = append(all, e)
			continue
		}
		kinds = append(kinds, i)
		all = append(all, x.explain(u))
	}
	return all
}

// explainBlocked explains each unit that is still on a draining machine.
func (x explainer) explainBlocked() []Explanation {
	var all []Explanation
	for i := range x.draining.All {
		for _, c := range slices.Clone(x.colocated(x.nodes[i])) {
			for _, u := range c.units {
				e := x.explain(u)
				e.Stays = c.notMovable()
				all = append(all, e)
			}
		}
	}
	slices.SortFunc(all, func(a, b Explanation) int { return strings.Compare(a.Unit, b.Unit) })
	return all
}

// explain tests a unit against all rules on all machines, as if the unit were not placed.
func (x explainer) explain(u *unit) Explanation {
	e := Explanation{Unit: u.Name, Global: u.Global, Considered: len(x.byID)}
	if !u.active() {
		e.Never = &Reason{Code: CodeInactive}
		return e
	}
	if u.node != nil {
		e.Placed = u.bound
	}
	e.Waits = x.waitsFor(u)
	defer x.setAside(u)()
	admitted := x.admittedByRule(u)
	rest := x.allNodes()
	var nearest []*node
	why := map[*node]NearMiss{}
	for i := range rules {
		r := &rules[i]
		refused := rest.CopyInto(nil)
		refused.AndNot(admitted[i])
		rest.And(admitted[i])
		if refused.Empty() {
			continue
		}
		alone := refused.CopyInto(nil)
		for _, other := range admitted[i+1:] {
			alone.And(other)
		}
		rejection := x.reject(u, r, x.inOrder(refused))
		rejection.Alone = alone.Count()
		e.Rejected = append(e.Rejected, rejection)
		if r.code == CodeMachineID {
			continue // no change turns one machine into another
		}
		near := x.inOrder(alone)
		for _, nd := range near[:min(len(near), sampleNearest)] {
			reason := Reason{r.code, r.detail(x.state, u, []*node{nd})}
			if rejection.Alone < rejection.Machines || reason != rejection.Reason {
				nearest = append(nearest, nd)
				why[nd] = NearMiss{nd.ID, reason}
			}
		}
	}
	e.Admitting = rest.Count()
	slices.SortFunc(nearest, func(a, b *node) int { return cmp.Compare(a.order, b.order) })
	for _, nd := range nearest[:min(len(nearest), sampleNearest)] {
		e.Nearest = append(e.Nearest, why[nd])
	}
	return e
}

// reject returns the Rejection for the nodes that refuse a unit because of the rule r.
func (x explainer) reject(u *unit, r *rule, nodes []*node) Rejection {
	rejection := Rejection{Machines: len(nodes)}
	sample := nodes[:min(len(nodes), sampleMachines)]
	for _, nd := range sample {
		rejection.Sample = append(rejection.Sample, nd.ID)
	}
	if r.code == CodePort {
		rejection.Ports = u.takenPorts(x.ports, sample)
	}
	if r.code == CodeResource {
		sample = nodes // the amounts are those of all nodes
	}
	rejection.Reason = Reason{r.code, r.detail(x.state, u, sample)}
	return rejection
}

// admittedByRule returns one set for each rule: the nodes that can run the unit according
// to this rule. Call setAside for the unit first.
func (x explainer) admittedByRule(u *unit) []nodeset.Set {
	admitted := make([]nodeset.Set, len(rules))
	all := x.allNodes()
	for i := range rules {
		r := &rules[i]
		nodes := all.CopyInto(nil)
		if r.filter != nil {
			r.filter(x.state, u, []*unit{u}, nodes)
		} else {
			for j := range nodes.All {
				if !u.accepts.nodes.Has(j) && !r.accepts(&x.nodes[j].Machine, u.Unit) {
					nodes.Remove(j)
				}
			}
		}
		admitted[i] = nodes
	}
	return admitted
}

func (x explainer) allNodes() nodeset.Set {
	all := make(nodeset.Set, len(x.nodes)/64+1)
	for _, nd := range x.byID {
		all.Add(nd.index)
	}
	return all
}

// inOrder returns nodes in order of machine ID.
func (x explainer) inOrder(nodes nodeset.Set) []*node {
	list := make([]*node, 0, nodes.Count())
	for _, nd := range x.byID {
		if nodes.Has(nd.index) {
			list = append(list, nd)
		}
	}
	return list
}

// Candidate is a machine that can run a unit. Candidates are compared by Unfit, then by Uneven, then by
// SoftConflicts, and so on in the order of the fields.
type Candidate struct {
	Machine string `json:"machine"`
	// Uneven counts the units of the spread group that share a domain with the machine: [5 2]
	// means 5 in its zone and 2 in its rack. It is set only if Spread.MaxSkew is 0. Machines
	// without a domain rank last.
	Uneven []int `json:"uneven,omitempty"`
	// SoftConflicts is the number of soft conflicts with units on the machine.
	SoftConflicts int `json:"softConflicts,omitempty"`
	// Preference is the sum of the weights of all preferences that the machine meets. A
	// larger sum is better.
	Preference int `json:"preference,omitempty"`
	// Score is the score that the Strategy gives to the machine. Units is the number of
	// units on the machine, or 0 if the Strategy ignores this number. Smaller values are
	// better.
	Score int64 `json:"score"`
	Units int   `json:"units"`
	// Unfit is Machine.Unfit.
	Unfit bool `json:"unfit,omitempty"`
}

// String returns one line: "m1: uneven [1 0], score 512, 3 units".
func (c Candidate) String() string {
	s := c.Machine + ": "
	if c.Unfit {
		s += "unfit, "
	}
	if c.Uneven != nil {
		s += fmt.Sprintf("uneven %d, ", c.Uneven)
	}
	if c.SoftConflicts != 0 {
		s += fmt.Sprintf("soft conflicts %d, ", c.SoftConflicts)
	}
	if c.Preference != 0 {
		s += fmt.Sprintf("preference %d, ", c.Preference)
	}
	return s + fmt.Sprintf("score %d, %d units", c.Score, c.Units)
}

// Why returns the machines that can run a unit, the best machine first. The present
// machine of the unit is not always the first, because the cluster may have changed since
// the unit was placed. If the unit is unknown, inactive or global, Why returns nil.
func (s *Scheduler) Why(name string) []Candidate {
	u := s.state.units[name]
	if u == nil || !u.active() || u.Global {
		return nil
	}
	s.state.link()
	defer s.state.setAside(u)()
	x := explainer{s.state}
	nodes := x.allNodes()
	for _, admitted := range x.admittedByRule(u) {
		nodes.And(admitted)
	}
	sc := s.state.newScorer(s.opts.Strategy, []*unit{u}, u.total)
	var candidates []Candidate
	fit := slices.Clone(nodes)
	fit.AndNot(s.state.unfit)
	nodes.And(s.state.unfit)
	for _, part := range []nodeset.Set{fit, nodes} {
		evenestFirst([]*unit{u}, part, func(equal nodeset.Set) bool {
			for _, r := range sc.scan(equal, nil, equal.Count()) {
				candidates = append(candidates, Candidate{
					Machine:       s.state.nodes[r.node].ID,
					Uneven:        u.unevenAt(int(r.node)),
					SoftConflicts: u.softConflicts(int(r.node)),
					Preference:    u.preference(int(r.node)),
					Score:         r.score(),
					Units:         r.units(),
					Unfit:         s.state.nodes[r.node].Unfit,
				})
			}
			return true
		})
	}
	return candidates
}

// unevenAt returns Candidate.Uneven for a node.
func (u *unit) unevenAt(node int) []int {
	if u.Spread.MaxSkew > 0 {
		return nil
	}
	return u.spreads.At(node)
}
