package raftstore_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/strakeproject/strake/raftstore"
)

// silentLeader never answers a forwarded command.
type silentLeader struct{ raftstore.Transport }

func (silentLeader) Forward(ctx context.Context, _ uint64, _ [][]byte) ([]raftstore.Outcome, error) {
	<-ctx.Done()
	return nil, errors.Join(raftstore.ErrOutcomeUnknown, ctx.Err())
}

func TestForwardedCommandsReportTheStopOfTheirMember(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "a", "b", "c")
		c.tune = func(cfg *raftstore.Config) { cfg.Transport = silentLeader{cfg.Transport} }
		c.startAll()
		for range 10 { // the caller and the transport notice the stop in any order
			name := c.others(c.leader("a", "b", "c"))[0]
			follower := c.nodes[name]
			var callers sync.WaitGroup
			for range 20 {
				callers.Go(func() {
					if _, err := follower.Propose(t.Context(), []byte("x")); !errors.Is(err, raftstore.ErrStopped) {
						t.Errorf("got %q, want ErrStopped", err)
					}
				})
			}
			synctest.Wait()
			c.stop(name)
			callers.Wait()
			c.start(name, c.states[name])
		}
	})
}
