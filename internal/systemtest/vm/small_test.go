//go:build linux && vm

package vm_test

import (
	"runtime"
	"sync"
	"testing"
)

// TestSmallSites has the tests with one machine. The slowest come first, so that all
// processors finish together. t.Parallel would not keep this order.
func TestSmallSites(t *testing.T) {
	build(t, 2)
	var running sync.WaitGroup
	processors := make(chan struct{}, runtime.GOMAXPROCS(0))
	start := func(name string, test func(*testing.T)) {
		processors <- struct{}{}
		running.Go(func() {
			defer func() { <-processors }()
			t.Run(name, test)
		})
	}
	start("alone", testAMachineAloneTakesOnlyGoodUpdates)
	start("keys", testAMachineOutlivesItsKeyAFullDiskAndADamagedVersion)
	start("configs", testConfigsWrittenForCoreOSBootOnASystemForRealMachines)
	start("ISO", testTheISOInstallsASystemForConfigsOfCoreOS)
	start("clock", testAJumpOfTheClockStopsNoService)
	running.Wait()
}
