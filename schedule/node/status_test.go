//go:build linux

package node_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/schedule/node"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/memory"
)

// lateRunner lists its units only after ready is closed, and starts none.
type lateRunner struct {
	unit.Runner
	ready chan struct{}
}

func (r lateRunner) States(ctx context.Context) ([]unit.State, error) {
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-r.ready:
		return r.Runner.States(ctx)
	}
}

func (lateRunner) Start(context.Context, ...string) error { return errors.New("out of order") }

func TestTheStatusDoesNotTrustStatesFromBeforeARestart(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		ctx, cfg := limited(t), config(t, "a")
		runner := memory.New()
		cfg.Runner = runner
		n := start(t, cfg, nil)
		deployWeb(t, n, "")
		check(n.Close(ctx))
		check(runner.Stop(ctx, "web.service"))

		late := lateRunner{runner, make(chan struct{})}
		cfg.Runner = late
		n = start(t, cfg, nil)
		usual := node.SetCatchUpTime(n.Client, time.Millisecond)
		impatient := must(n.Status(ctx))
		node.SetCatchUpTime(n.Client, usual)
		if got := fmt.Sprint(impatient.Problems); !strings.Contains(got, "a has not yet reported the current states") {
			t.Errorf("while the machine is behind: got the problems %s", got)
		}
		if got := impatient.Fleet.Units[0].Verdict; got.OK {
			t.Errorf("while the machine is behind: got the verdict %q for a stopped unit", got)
		}

		time.AfterFunc(500*time.Millisecond, func() { close(late.ready) })
		if s := must(n.Status(ctx)); len(s.Problems) != 1 || !strings.Contains(fmt.Sprint(s.Problems), "web.service") {
			t.Errorf("got the problems %v, and the verdict %q for a stopped unit", s.Problems, s.Fleet.Units[0].Verdict)
		}
	})
}
