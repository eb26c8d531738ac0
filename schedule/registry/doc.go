// Package registry stores the state of a cluster in a key-value store:
//
//	reg := registry.New(store, registry.Config{})
//	err = reg.CreateUnit(ctx, "hello.service", file, registry.Launched)
//
//	cache, err := reg.Follow(ctx, registry.Scope{})
//	defer cache.Close()
//	for {
//		select {
//		case <-ctx.Done():
//			return
//		case <-cache.Changed():
//		}
//		for _, name := range cache.TakeChanges().Units {
//			if u, ok := cache.Unit(name); ok {
//				fmt.Println(name, u.DesiredState)
//			}
//		}
//	}
//
// The registry stores the units with their desired states, the machines, the machine that
// each unit is scheduled to, and the state of each unit on its machine. Only this package
// knows the keys. They are the keys of fleet 1.0 with a few additions that fleet ignores,
// so fleet's own tools can use the same registry.
//
// Users, engine and agents all work through a [Registry]:
//
//	CreateUnit, ReplaceUnit, SetDesiredState, DestroyUnit  users
//	RollOut, UndoRollout                                   users
//	SetMachineState, RequestRebalance                      operators
//	Schedule, Reschedule, Unschedule, Pin, SetPorts        the engine
//	SetRollout, SwapFile                                   the engine
//	Join, PublishState, SetLaunched                        agents
//
// A [Layout] derives from the files which units need one machine, and binds them to the machine
// that has their data. [Judge] says whether a unit works.
//
// Several processes may write at the same time. Writes that could conflict are conditional:
// the later one fails with an error such as [ErrScheduled].
//
// Machines, unit states and the engine's lease have a time to live (TTL). Their owners
// renew them with [Registration.Heartbeat], [Registration.Refresh] and [Lease.RenewWith]. If the
// store is a [kv.Leaser], all keys of a machine hang on one lease, and the renewals write nothing.
// A [Cache] does not report renewals as changes.
package registry
