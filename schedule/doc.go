// Package schedule decides which machine runs which unit:
//
//	plan, err := schedule.Compute(schedule.Cluster{
//		Machines: []schedule.Machine{{ID: "m1"}, {ID: "m2"}},
//		Units:    []schedule.Unit{{Name: "web.service", Active: true}},
//	}, schedule.Options{})
//	fmt.Print(plan) // 0 web.service - -> m1 new
//
// The package does no I/O, reads no clock and starts no goroutine.
//
// # Use
//
// [Compute] takes a [Cluster]: the machines, the units, and the present machine of each unit.
// It returns a [Plan] with the steps that place, move and remove units. If a unit has no
// machine, the plan has an [Explanation]. Carry out the steps in the order of their waves. If
// a step fails, put the actual machine of the unit into the next Cluster.
//
// If the cluster changes often, keep a [Scheduler]. It makes the same plans as Compute in
// much less time, because you only tell it the changes.
//
// A plan does not contain global units. Each machine decides itself which global units it
// runs: call [AdmitsGlobal] there.
//
// [Explain], [WhyNot] and [Scheduler.Why] tell why a unit runs on its machine, or why it
// does not run. [Check] lists the placements that break a rule. To try out a change, use
// [Scheduler.Clone].
//
// # Rules
//
// A machine refuses a unit for these reasons. If there are several, the first one is reported:
//
//   - The machine is draining, or it is cordoned and does not run the unit yet.
//   - The ID, the Dedicated value or the metadata of the machine do not suit the unit.
//   - The unit names another unit in MachineOf, and the machine does not run this other unit.
//   - The unit conflicts with a unit on the machine, or is replaced by one.
//   - The machine already runs MaxPerMachine units of the same spread group.
//   - A port is taken, or the requests would exceed the capacity of the machine.
//   - The spread would exceed MaxSkew.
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
//   - Requests never exceed the capacity of a machine, not even while units move.
//
// The options of a unit have the same meaning as in fleet's [X-Fleet] section. If no unit
// requests resources, each unit goes to the machine with the fewest units, as in fleet.
//
// # Speed
//
// These times are for the strategy Balance, on two shared cores of a Xeon at 2 GHz. They are
// medians. The units have constraints of all kinds:
//
//	                                     1,000 machines   10,000 machines
//	                                     10,375 units     102,850 units
//	Compute for an empty cluster         53 ms            1.7 s
//	Scheduler.Plan after a lost machine  0.31 ms          2.4 ms
//
// Compute with Pack tries several packings, and takes two to five times as long. Preemption on 100
// full machines takes 1.6 ms for each unit.
//
// These commands repeat the measurements. The second one reports processor time, which includes
// the garbage collector on the other core:
//
//	go test ./schedule -run - -bench 'ComputeConstrained|ComputeLarge|Preempt' -count 9
//	go test ./schedule -run 'Acceptance/(speed|change)' -v -schedule.acceptance
package schedule
