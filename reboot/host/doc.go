//go:build linux

// Package host reboots this machine after updates, in turn with the other machines:
//
//	err = host.Run(ctx, host.Config{
//		Store: store, MachineID: "web1", Group: "web", // a kv.Store that all machines share
//	})
//
// When an update needs a reboot, Run takes a slot of the group's semaphore and reboots the machine.
// Call Run again after the boot: it releases the slot when the machine is healthy. Fields of [Config] add
// reboot windows, a drain and health checks.
//
// [Run] is all that locksmithd runs: it connects a [reboot.Coordinator] to update_engine, the package
// manager, logind and systemd. It needs root and the system bus, except with [reboot.StrategyOff].
package host
