//go:build linux

package node_test

import (
	"errors"
	"net"
	"path/filepath"
	"testing"

	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/schedule/node"
)

func TestForceLeaveEndsANodeThatCannotHandOver(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		ctx := limited(t)
		a := start(t, config(t, "a"), nil)
		for _, name := range []string{"pinned", "removed"} {
			cfg := config(t, name)
			n := start(t, cfg, a)
			if name == "pinned" {
				deployWeb(t, a, "MachineID=pinned")
			} else {
				must(a.Remove(ctx, name))
			}
			if !must(n.ForceLeave(ctx)) {
				t.Errorf("%s: got no removal, want one", name)
			}
			check(n.Wait())
			if _, err := node.Open(ctx, cfg); !errors.Is(err, cluster.ErrRemoved) {
				t.Errorf("%s: got %v from Open, want ErrRemoved", name, err)
			}
		}
		if must(a.ForceLeave(ctx)) {
			t.Error("the last machine counts as removed, although it has the only copy of the store")
		}
	})
}

func TestInitRefusesABusySocket(t *testing.T) {
	t.Parallel()
	cfg := config(t, "a")
	cfg.Socket = filepath.Join(t.TempDir(), "s")
	fleetd := must(net.Listen("unix", cfg.Socket))
	defer fleetd.Close()
	wantError(t, node.Init(t.Context(), cfg), "fleetd runs on this machine")
}
