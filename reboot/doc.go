// Package reboot limits how many machines of a cluster reboot at the same time.
//
//	semaphore, err := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: store})
//	if err != nil {
//		log.Fatal(err)
//	}
//	if err := semaphore.LockWait(ctx, machineID); err != nil { // waits for a free slot
//		log.Fatal(err)
//	}
//	// Reboot, and after the reboot:
//	err = semaphore.Unlock(ctx, machineID)
//
// All machines share a counting [Semaphore] in a key-value store. A machine takes a slot
// before it reboots, and releases the slot when it is up again. With SemaphoreConfig.TTL,
// the slot of a machine that never comes back expires.
//
// A [Coordinator] does all this for one machine. It waits until an [UpdateSource] reports that the machine
// needs a reboot, until a [Window] is open, and until your own check admits it. Then it takes a slot, drains the machine
// and calls a [Rebooter]. Start it at each boot: it releases the slot of the last reboot when the machine is healthy.
// examples/gate is a whole program.
//
// # Failed reboots
//
// A [Workload] says whether the cluster can spare a machine, and whether all that worked before the reboot
// works again. With SemaphoreConfig.HaltOnFailure, a machine that fails this test or never comes back causes
// a [Halt]: no machine of any group gets a slot until [Resume]. Other programs halt with [HaltAll].
//
// # Machines
//
// The subfolders connect a Coordinator with a real machine: login1 reboots, updateengine and probe report
// updates, and probe checks the health. Package fleetlock serves the semaphore to Fedora CoreOS.
//
// # Keys
//
// Keys and values are those of locksmith, so machines that run locksmithd can share the
// semaphore. Each group of machines has its own semaphore:
//
//	/coreos.com/updateengine/rebootlock/semaphore            default group
//	/coreos.com/updateengine/rebootlock/groups/lb/semaphore  group "lb"
//
// The hidden keys _slots, _baselines and _eviction beside each semaphore, and _halt beside the first one,
// are additions, which locksmith ignores.
//
// # Stability
//
// This package is stable: later versions only add to its API. The README lists the other stable packages.
package reboot
