//go:build linux

package node_test

import (
	"errors"
	"os"
	"testing"

	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/internal/wait"
)

func TestARemovedMachineForgetsItsUnits(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		ctx, third := limited(t), config(t, "c")
		a := start(t, config(t, "a"), nil)
		start(t, config(t, "b"), a)
		c := start(t, third, a)
		deployWeb(t, a, "MachineID=c")
		check(c.Close(ctx))
		isEmpty := func() error {
			if len(must(os.ReadFile(third.Dir+"/assignment"))) > 0 {
				return errors.New("the machine has saved units")
			}
			return nil
		}
		wantError(t, isEmpty(), "saved units")
		must(a.Remove(ctx, "c"))
		open(t, third)
		if err := wait.Until(ctx, isEmpty); err != nil {
			t.Error(err)
		}
	})
}
