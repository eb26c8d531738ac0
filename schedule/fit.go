package schedule

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Change is a change of one machine that would allow it to run a unit. Besides Machine,
// exactly one field is set.
type Change struct {
	Machine string `json:"machine"`
	// Reopen is true if the machine is cordoned and would have to be open.
	Reopen bool `json:"reopen,omitempty"`
	// Metadata are added to the machine.
	Metadata map[string]string `json:"metadata,omitempty"`
	// Free has the amounts of resources that the machine lacks.
	Free *Resources `json:"free,omitempty"`
	// Moves has up to three other units that would have to move. Rebalance with the goal
	// Fit moves them.
	Moves []Move `json:"moves,omitempty"`
	// Preempt has units of lower priority that would have to leave. Plan evicts them if
	// Options.Preempt is set.
	Preempt []string `json:"preempt,omitempty"`
}

// Move is the move of a unit to another machine.
type Move struct {
	Unit string `json:"unit"`
	To   string `json:"to"`
}

// String returns "on m1, if cache.service moved to m2".
func (c Change) String() string {
	var what []string
	if c.Reopen {
		what = append(what, "it were not cordoned")
	}
	if c.Free != nil {
		for _, name := range c.Free.names() {
			what = append(what, fmt.Sprintf("%s more %s were free", formatAmount(name, c.Free.of(name)), name))
		}
	}
	for _, m := range c.Moves {
		what = append(what, m.Unit+" moved to "+m.To)
	}
	if len(c.Preempt) > 0 {
		what = append(what, strings.Join(c.Preempt, ", ")+" could be pre-empted")
	}
	for _, key := range slices.Sorted(maps.Keys(c.Metadata)) {
		what = append(what, key+" were "+c.Metadata[key])
	}
	return "on " + c.Machine + ", if " + strings.Join(what, " and ")
}

// wouldFitIf suggests changes to the cluster, each of which would let the next plan place an
// unplaced unit. It returns at most one change of each kind.
func (s *Scheduler) wouldFitIf(u *unit) []Change {
	var found []Change
	x := explainer{s.state}
	for _, c := range x.smallChanges(u) {
		clone := s.Clone()
		clone.apply(c)
		if clone.Plan(); clone.state.units[u.Name].node != nil {
			found = append(found, c)
		}
	}
	if c := s.fittingMoves(u); c != nil {
		found = append(found, *c)
	}
	if c := s.fittingPreemption(u); c != nil {
		found = append(found, *c)
	}
	return found
}

// apply changes a machine.
func (s *Scheduler) apply(c Change) {
	m := s.state.machines[c.Machine].Machine
	if c.Reopen {
		m.State = Open
	}
	if len(c.Metadata) > 0 {
		added := maps.Clone(c.Metadata)
		maps.Copy(added, m.Metadata)
		m.Metadata = added
	}
	if c.Free != nil {
		larger := *m.Capacity
		larger.Counters = maps.Clone(larger.Counters)
		for _, name := range c.Free.names() {
			larger.add(name, c.Free.of(name))
		}
		m.Capacity = &larger
	}
	s.state.setMachine(m)
}

// smallChanges looks only at machines that refuse a unit for a single reason. It returns
// up to three changes: open a cordoned machine, add metadata to a machine, or free
// resources on the machine that lacks the least.
func (x explainer) smallChanges(u *unit) []Change {
	defer x.setAside(u)()
	admitted := x.admittedByRule(u)
	var reopen, metadata, free *Change
	least := int32(0)
	for _, nd := range x.byID {
		var only *rule
		n := 0
		for i := range rules {
			if !admitted[i].Has(nd.index) {
				only, n = &rules[i], n+1
			}
		}
		if n != 1 {
			continue
		}
		switch only.code {
		case CodeCordoned:
			if reopen == nil {
				reopen = &Change{Machine: nd.ID, Reopen: true}
			}
		case CodeMetadata:
			if missing := missingMetadata(&nd.Machine, u.Unit); metadata == nil && missing != nil {
				metadata = &Change{Machine: nd.ID, Metadata: missing}
			}
		case CodeResource:
			if nd.Capacity == nil {
				continue
			}
			short := x.shortage(nd, []*unit{u})
			missing, share := Resources{}, int32(0)
			for _, name := range u.Request.names() {
				if r := x.resources.numbers[name]; short[r] > 0 {
					missing.add(name, short[r])
					share = max(share, largestShare(amounts{short[r]}, amounts{nd.nominal.of(r)}))
				}
			}
			if free == nil || share < least {
				free, least = &Change{Machine: nd.ID, Free: &missing}, share
			}
		}
	}
	var changes []Change
	for _, c := range []*Change{reopen, metadata, free} {
		if c != nil {
			changes = append(changes, *c)
		}
	}
	return changes
}

// missingMetadata returns the metadata that a machine lacks for a unit. It returns nil if
// the machine has a wrong value for one of the keys.
func missingMetadata(m *Machine, u *Unit) map[string]string {
	missing := map[string]string{}
	for key, values := range u.Metadata {
		_, has := m.Metadata[key]
		if len(values) == 0 || has && !hasMetadata(m, key, u.Metadata[key]) {
			return nil
		}
		if !has {
			missing[key] = slices.Min(values)
		}
	}
	return missing
}

// fittingMoves returns moves that make room for a unit, or nil if there are none.
func (s *Scheduler) fittingMoves(u *unit) *Change {
	clone := s.Clone()
	clone.Plan()
	v := clone.state.units[u.Name]
	if v.node != nil {
		return nil
	}
	p := newPlanner(clone.state, clone.opts)
	if !p.moveOthersFor(v, maxFitMoves) {
		return nil
	}
	c := &Change{Machine: v.bound}
	for _, w := range p.changedUnits() {
		if w.move.cause == CodeRebalance {
			c.Moves = append(c.Moves, Move{w.Name, w.bound})
		}
	}
	return c
}

// fittingPreemption returns the units that preemption would evict to make room for a
// unit. It returns nil if there are none, or if preemption is already enabled.
func (s *Scheduler) fittingPreemption(u *unit) *Change {
	if s.opts.Preempt {
		return nil
	}
	clone := s.Clone()
	clone.opts.Preempt = true
	steps := clone.Plan().Steps
	c := &Change{Machine: clone.state.units[u.Name].bound}
	for _, step := range steps {
		if step.Cause == CodePreempted && step.By == u.Name {
			c.Preempt = append(c.Preempt, step.Unit)
		}
	}
	if c.Machine == "" || c.Preempt == nil {
		return nil
	}
	return c
}
