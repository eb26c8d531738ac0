// Package schedule decides which machine runs which unit. A unit is any piece of work with a name:
//
//	capacity := &schedule.Resources{CPU: 8000, Memory: 16 << 30} // 8 cores, 16 GiB
//	plan, err := schedule.Compute(schedule.Cluster{
//		Machines: []schedule.Machine{{ID: "m1", Capacity: capacity}, {ID: "m2", Capacity: capacity}},
//		Units: []schedule.Unit{
//			{Name: "db", Active: true, Request: schedule.Resources{CPU: 4000, Memory: 8 << 30}},
//			{Name: "web", Active: true, Request: schedule.Resources{CPU: 1000, Memory: 1 << 30}},
//		},
//	}, schedule.Options{Strategy: schedule.Pack}) // plan.Steps puts both units on m1
//
// [Pack] is bin packing: it fills the machines in use first. The default [Strategy], [Balance],
// spreads the load. examples/binpack is a whole program. The package does no I/O, reads no clock
// and starts no goroutine.
//
// A [Unit] without Active gets no machine. Unit.Generation is no queue: a newer large job can be
// placed before an older small one. Set Unit.Priority to place a unit first: it then gets the room that becomes free.
//
// # Use
//
// [Compute] takes a [Cluster]: the machines, the units, and the present machine of each unit.
// It returns a [Plan] with the steps that place, move and remove units. If an active unit has no
// machine, the plan has an [Explanation]. Carry out the steps in the order of their waves. If
// a step fails, put the actual machine of the unit into the next Cluster.
//
// If the cluster changes often, keep a [Scheduler]. It makes the same plans as Compute in
// much less time, because you only tell it the changes. docs/measurements.md has the times.
//
// A plan does not contain global units. Each machine decides itself which global units it
// runs: call [AdmitsGlobal] there.
//
// [Explain], [WhyNot] and [Scheduler.Why] tell why a unit runs on its machine, or why it
// does not run. [Check] lists the placements that break a rule. To try out a change, use
// [Scheduler.Clone].
//
// The comment of Compute has the principles of a plan, and the constants of [Code] have the
// reasons why a machine refuses a unit.
//
// # Stability
//
// This package is stable: later versions only add to its API. The README lists the other stable packages.
package schedule
