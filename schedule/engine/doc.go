// Package engine schedules the units of a cluster to its machines:
//
//	e, err := engine.New(engine.Config{Registry: reg, MachineID: "m1"})
//	go func() { ended <- e.Run(ctx) }() // until ctx ends
//
// Every machine can run an engine. The engines elect a leader by means of a lease in the
// registry, and only the leader schedules units. The leader reads the registry once and
// then follows its changes. After each change it computes a plan with package schedule and
// writes the plan to the registry. The agents of the machines then start and stop the
// units.
//
// When the leader stops, it releases the lease and another engine leads immediately. When the
// leader crashes or loses its connection, the lease expires after five intervals.
//
// For a moment two engines can believe that they lead. This is safe, because each write has
// a condition: a unit is scheduled only if it has no machine, and unscheduled only from the
// machine that the plan names.
//
// When a machine's registration expires, the engine moves its units immediately. The exception
// is an outage of the store: then healthy machines expire too, because they cannot send
// heartbeats. The engine gives them time to return before it moves their units.
//
// If a user replaces the file of a launched unit with Registry.RollOut, the leader replaces it unit
// by unit. If a unit does not work with its new file, the old file returns.
//
// Drains, rebalances, restarts and the healing of units are stored moves, see [record.Move]. If a unit
// does not work on its new machine, it returns.
//
// Package enginemetrics exports the counters of an engine to Prometheus.
package engine
