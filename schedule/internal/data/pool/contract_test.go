//go:build linux

package pool_test

import (
	"path/filepath"
	"testing"

	"github.com/strakeproject/strake/internal/systemtest/contract"
)

func TestThePoolIsAsInTheSimulation(t *testing.T) {
	contract.Pool(t, newMachine(t, onExt4), newMachine(t, onExt4))
}

func TestThePoolFailsAsInTheSimulation(t *testing.T) {
	t.Parallel()
	m := newMachine(t, onExt4)
	host := filepath.Dir(m.Dir)
	toggle := func(begin, end string) func(bool) {
		return func(on bool) { sh(t, host, map[bool]string{true: begin, false: end}[on]) }
	}
	contract.FailingPool(t, m, contract.PoolFaults{
		Fill: func(on bool) {
			if !on {
				sh(t, host, "rm filler pool/filler; sync -f pool")
				return
			}
			fill(t, host, 512<<20)
			sh(t, m.Dir, "! fallocate -l 16G filler; fallocate -l $(($(stat -f -c '%a*%S' .) - 1048576)) -o $(stat -c %s filler) filler || true; sync -f .")
		},
		FailWrites: toggle("chattr +i pool.img", "chattr -i pool.img"),
		Stall:      toggle("fsfreeze --freeze .", "fsfreeze --unfreeze ."),
	})
}
