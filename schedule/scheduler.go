package schedule

import (
	"fmt"
	"iter"
	"maps"
	"slices"
)

// Scheduler makes plans for a cluster that changes. It keeps an index of the cluster, so
// that a plan after a small change takes little time. Plan returns the same plan as
// Compute for the same cluster.
//
// A Scheduler starts no goroutine, reads no clock and does no I/O. It must not be used
// concurrently. The caller must not modify slices and maps after passing them to a
// Scheduler.
type Scheduler struct {
	opts  Options
	state *state
	// planned is the value of state.version after the last plan. As long as state.version
	// has this value, unplaced and blocked are valid, and there is nothing to plan.
	planned           int
	unplaced, blocked []Explanation
	explained         int // state.retryVersion when unplaced was computed
}

// New returns a Scheduler for an empty cluster. If the options are invalid, it uses the
// zero Options.
func New(o Options) *Scheduler {
	if o.validate() != nil {
		o = Options{}
	}
	return &Scheduler{opts: o, state: newState(), planned: -1}
}

// Reset replaces the whole cluster. It returns the same errors as Compute. After an
// error, the Scheduler is unchanged.
func (s *Scheduler) Reset(c Cluster) error {
	fresh, err := loadState(c)
	if err == nil {
		*s = Scheduler{opts: s.opts, state: fresh, planned: -1}
	}
	return err
}

// SetMachine adds a machine, or replaces the machine with the same ID. It returns an
// error if the machine is malformed.
func (s *Scheduler) SetMachine(m Machine) error {
	err := m.validate()
	if err == nil {
		s.state.setMachine(m)
	}
	return err
}

// RemoveMachine removes a lost machine. The next Plan moves its units.
func (s *Scheduler) RemoveMachine(id string) { s.state.removeMachine(id) }

// SetUnit adds a unit, or replaces the unit with the same name. It returns an error if
// the unit is malformed.
func (s *Scheduler) SetUnit(u Unit) error {
	err := u.validate()
	if err == nil {
		s.state.setUnit(&u)
	}
	return err
}

// RemoveUnit removes a unit. If it is placed, the next Plan has a step that removes it
// from its machine.
func (s *Scheduler) RemoveUnit(name string) { s.state.removeUnit(name) }

// Bind records that a unit is placed on a machine. You can call it before SetUnit and
// SetMachine. If the unit has new dynamic ports on the machine, also call SetUnit with
// these ports in Unit.Given.
func (s *Scheduler) Bind(unit, machine string) error {
	err := validatePlacement(unit, machine)
	if err == nil {
		s.state.bind(unit, machine)
	}
	return err
}

// Unbind records that a unit has no machine.
func (s *Scheduler) Unbind(unit string) { s.state.bind(unit, "") }

// Plan returns the plan for the cluster. The Scheduler then assumes that all steps
// succeed. If a step fails, call Bind or Unbind to correct the placement of the unit.
func (s *Scheduler) Plan() Plan {
	return s.plan(nil)
}

// Drain sets the State of machines to Draining, and returns a new plan.
func (s *Scheduler) Drain(ids ...string) Plan {
	for _, id := range ids {
		if nd := s.state.machines[id]; nd != nil && !nd.losesUnits() {
			m := nd.Machine
			m.State = Draining
			s.state.setMachine(m)
		}
	}
	return s.Plan()
}

// plan makes a plan. If improve is not nil, plan calls it at the end to move further
// units.
func (s *Scheduler) plan(improve func(*planner)) Plan {
	var steps []Step
	if changed := s.planned != s.state.version; changed || improve != nil {
		p := newPlanner(s.state, s.opts)
		if changed {
			p.run()
		}
		if improve != nil {
			improve(p)
		}
		if steps = p.steps(); changed || len(steps) > 0 {
			x := explainer{s.state}
			p.refreshClaims()
			if !s.opts.KeepExplanations || s.explained != s.state.retryVersion {
				s.unplaced = nil
			}
			s.unplaced, s.blocked, s.explained = x.explainUnplaced(s.unplaced), x.explainBlocked(), s.state.retryVersion
		}
		if s.planned = s.state.version; p.incomplete {
			s.planned--
		}
	}
	return Plan{Steps: steps, Unplaced: slices.Clone(s.unplaced), Blocked: slices.Clone(s.blocked), Stats: s.stats(steps)}
}

func (s *Scheduler) stats(steps []Step) Stats {
	st := Stats{Machines: len(s.state.byID), Kept: s.state.placed, Unplaced: len(s.unplaced), Blocked: len(s.blocked)}
	for _, step := range steps {
		switch {
		case step.To == "":
			st.Removed++
			continue
		case step.From == "":
			st.New++
		default:
			st.Moved++
		}
		st.Kept--
	}
	return st
}

// All yields the placed units and their machines, sorted by unit name.
func (s *Scheduler) All() iter.Seq2[string, string] {
	return func(yield func(unit, machine string) bool) {
		for _, name := range slices.Sorted(maps.Keys(s.state.units)) {
			if id := s.state.units[name].bound; id != "" && !yield(name, id) {
				return
			}
		}
	}
}

// Clone returns an independent copy of the Scheduler. Use the copy to try out a change.
// Clone takes as long as Reset.
func (s *Scheduler) Clone() *Scheduler {
	c := New(s.opts)
	if err := c.Reset(s.cluster()); err != nil {
		panic(fmt.Sprintf("clone of a valid cluster: %v", err))
	}
	return c
}

// cluster returns the cluster as the Scheduler knows it.
func (s *Scheduler) cluster() Cluster {
	c := Cluster{Placed: map[string]string{}}
	for _, nd := range s.state.byID {
		c.Machines = append(c.Machines, nd.Machine)
	}
	for _, u := range s.state.units {
		if u.known {
			c.Units = append(c.Units, *u.Unit)
		}
		if u.bound != "" {
			c.Placed[u.Name] = u.bound
		}
	}
	return c
}
