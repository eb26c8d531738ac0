package schedule

import (
	"cmp"
	"fmt"
	"strings"
)

// Plan lists the steps that place, move and remove units. It also explains why some units
// have no machine.
type Plan struct {
	// Steps are ordered by Wave, then by Unit. A unit has at most one step.
	Steps []Step
	// Unplaced explains why units have no machine after the steps. It also has the global
	// units that run on no machine. It is sorted by unit name.
	Unplaced []Explanation
	// Blocked explains why units stay on draining machines: they may not move, or no
	// other machine has room. It is sorted by unit name.
	Blocked []Explanation
	Stats   Stats
}

// Step places, moves or removes one unit.
type Step struct {
	Unit string
	// From is the present machine of the unit, or "" if it has none. To is the next
	// machine of the unit, or "" if the unit is only removed.
	From, To string
	// Cause is the reason why the unit leaves its machine. If the unit had no machine,
	// Cause is CodeNew.
	Cause Code
	// By is the name of the other unit that causes this step, for example in a conflict.
	By string
	// Wave says when to carry out the step. All steps of wave 0 come first and can run at
	// the same time. When they are done, wave 1 follows, and so on. During its wave, a
	// moving unit uses resources on both machines.
	Wave int
	// Ports are the dynamic ports of the unit on To.
	Ports []uint16
	// StopFirst is set to break a deadlock, if units wait for each other in a ring. The
	// unit stops on From before wave 0, and starts on To in its own wave.
	StopFirst bool
}

// Stats counts what a plan does.
type Stats struct {
	Machines int // machines in the cluster
	Kept     int // units that stay on their machine
	New      int // units that had no machine and get one
	Moved    int // units that move from one machine to another
	Removed  int // units that leave their machine and get no other
	Unplaced int // active units without a machine
	Blocked  int // units that stay on draining machines
}

// Options change how a plan is made. The zero value is right for most clusters.
type Options struct {
	Strategy Strategy
	// Preempt allows a plan to evict units of lower priority for a unit that has no place
	// otherwise. MaxVictims is the maximum number of units that one plan evicts in this
	// way; 0 means 100.
	Preempt    bool
	MaxVictims int
	// KeepExplanations makes plans faster while many units have no machine. If only new units
	// were added, a Scheduler then repeats the explanations of its last plan. Their details can
	// be outdated; [Scheduler.Why] is always exact.
	KeepExplanations bool
}

func (o Options) validate() error {
	switch o.Strategy {
	case Balance, LeastLoaded, Pack:
		return nil
	}
	return fmt.Errorf("unknown strategy %d", o.Strategy)
}

// Compute returns the plan for a cluster. The order of machines and units in c does not
// matter, and equal clusters get equal plans. Compute returns an error if the input is
// malformed, for example if a name is empty or occurs twice. It returns no error if a
// unit has no place.
//
// A plan follows these principles:
//
//   - A unit stays on its machine if the rules allow it. Only [Scheduler.Rebalance] moves
//     units to use the machines better. It has a budget of moves.
//   - If two units cannot share a machine, the unit with the lower priority leaves. If the
//     priorities are equal, the newer unit leaves.
//   - Units of high priority are placed first, then units that only few machines can run, then
//     large units. Units that MachineOf joins are placed together.
//   - Spread decides which machine is the best for a unit. If machines are equal, SoftConflicts
//     and Prefer decide, then the [Strategy], then the machine ID.
//   - If some units find no machine, the scheduler tries other ways to place the new units.
//     Then it evicts units of lower priority, if [Options] allow preemption.
//   - A unit that waits for the end of others keeps its turn. On the machines where it would fit then, new units of
//     lower priority get nothing that it needs. Units that had a machine still move there. See Unit.Lasting.
//   - Requests never exceed the capacity of a machine, not even while units move.
//   - If no unit requests resources, the default strategy chooses the machine with the fewest
//     units, as fleet does.
func Compute(c Cluster, o Options) (Plan, error) {
	if err := o.validate(); err != nil {
		return Plan{}, err
	}
	s := New(o)
	if err := s.Reset(c); err != nil {
		return Plan{}, err
	}
	return s.Plan(), nil
}

// String returns a line for each step, followed by the explanations. Units with the same
// explanation are listed together. Equal plans have equal texts.
func (p Plan) String() string {
	var b strings.Builder
	for _, s := range p.Steps {
		b.WriteString(s.String())
		b.WriteByte('\n')
	}
	b.WriteString(joinEqual(p.Unplaced, ""))
	b.WriteString(joinEqual(p.Blocked, "blocked: "))
	return b.String()
}

// joinEqual writes explanations. If several units have the same explanation, it writes
// this explanation once, with the names of all these units.
func joinEqual(all []Explanation, prefix string) string {
	var bodies []string
	names := map[string][]string{}
	for _, e := range all {
		name := e.Unit
		e.Unit = "\x00"
		body := e.String()
		if names[body] == nil {
			bodies = append(bodies, body)
		}
		names[body] = append(names[body], name)
	}
	var b strings.Builder
	for _, body := range bodies {
		b.WriteString(prefix + strings.Replace(body, "\x00", strings.Join(names[body], ", "), 1))
	}
	return b.String()
}

// String returns one line: "2 web.service m1 -> m2 conflict by db.service".
func (s Step) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d %s %s -> %s %s", s.Wave, s.Unit, cmp.Or(s.From, "-"), cmp.Or(s.To, "-"), s.Cause)
	if s.By != "" {
		b.WriteString(" by " + s.By)
	}
	if len(s.Ports) > 0 {
		fmt.Fprintf(&b, " ports %d", s.Ports)
	}
	if s.StopFirst {
		b.WriteString(" stop-first")
	}
	return b.String()
}
