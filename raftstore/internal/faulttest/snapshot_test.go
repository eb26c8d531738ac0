package faulttest

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/raftstore"
)

// slowRoad is a Transport that holds snapshots back until gate is closed.
type slowRoad struct {
	raftstore.Transport
	held chan struct{} // receives a value for each snapshot that is held back
	gate chan struct{} // closed to release all snapshots
}

func (r *slowRoad) SendSnapshot(ctx context.Context, to uint64, head []byte, dir string) error {
	r.held <- struct{}{}
	select {
	case <-r.gate:
		return r.Transport.SendSnapshot(ctx, to, head, dir)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// A snapshot takes a long time, and meanwhile the log would be trimmed beyond it. The leader must
// keep the log, so that one snapshot is enough.
func TestTheLogStaysForWhoIsBeingSentASnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "a", "b", "c")
		road := &slowRoad{held: make(chan struct{}, 100), gate: make(chan struct{})}
		c.tune = func(cfg *raftstore.Config) {
			flushOften(cfg)
			cfg.LogRetainBytes, cfg.LogCapBytes = 4<<10, 16<<10
			cfg.Transport = &slowRoad{Transport: cfg.Transport, held: road.held, gate: road.gate}
		}
		c.start(c.names()...)
		defer c.stop()
		leader := c.leader(c.names()...)
		names := others(c.names(), leader)
		behind, other := names[0], names[1]
		c.net.Isolate(behind, leader, other)
		fill := func(what string) {
			for i := range 15 {
				c.write(leader, fmt.Sprint(what, " ", i), 4, 2000)
				time.Sleep(time.Second)
			}
		}
		fill("missed")
		c.net.Heal()
		<-road.held
		taken := c.node(leader).Status().Last
		fill("meanwhile")
		if first := c.node(leader).Status().First; first > taken+1 {
			t.Errorf("the log begins at index %d, a snapshot of index %d at most is on its way", first, taken)
		}
		close(road.gate)
		if err := c.check(c.names()...); err != nil {
			t.Error(err)
		}
		if got := friend.Of(c.node(behind)).Stats().SnapshotsReceived; got != 1 {
			t.Errorf("%s got %d snapshots, want 1", behind, got)
		}
		fill("afterwards")
		if first := c.node(leader).Status().First; first <= taken {
			t.Errorf("the log still begins at index %d", first)
		}
	})
}

func TestALogThatHasStoppedGrowingShrinks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "a", "b", "c")
		c.tune = func(cfg *raftstore.Config) { cfg.LogRetainBytes, cfg.FlushInterval = 1<<20, 3*time.Second }
		c.start(c.names()...)
		defer c.stop()
		leader := c.leader(c.names()...)
		first := c.node(leader).Status().First
		for i := range 10 {
			c.write(leader, fmt.Sprint("busy ", i), 8, 2000)
			time.Sleep(time.Second)
		}
		busy := c.node(leader).Status()
		if busy.First != first {
			t.Errorf("while it grows, the log begins at %d", busy.First)
		}
		time.Sleep(10 * time.Second)
		c.write(leader, "afterwards", 1, 10)
		if err := c.check(c.names()...); err != nil {
			t.Error(err)
		}
		for _, name := range c.names() {
			if st := c.node(name).Status(); st.First < busy.Last || friend.Of(c.node(name)).Stats().SnapshotsReceived != 0 {
				t.Errorf("the log of %s begins at %d, want %d or later without a snapshot", name, st.First, busy.Last)
			}
		}
	})
}

// The leader receives no messages. The others commit its entries, and trim them before the old
// leader learns the outcome from a snapshot.
func TestACallerIsNotToldThatWhatASnapshotHoldsWasDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "a", "b", "c")
		c.tune = func(cfg *raftstore.Config) {
			flushOften(cfg)
			cfg.LogRetainBytes, cfg.LogCapBytes = 4<<10, 16<<10
		}
		c.start(c.names()...)
		defer c.stop()
		leader := c.leader(c.names()...)
		rest := others(c.names(), leader)
		for _, name := range rest {
			c.net.Cut(name, leader)
		}
		var caller sync.WaitGroup
		caller.Go(func() {
			// propose records the result, and check compares it with the applied commands.
			_ = c.propose(leader, "unheard", 10*time.Minute)
		})
		time.Sleep(10 * time.Second)
		c.leader(rest...)
		for i := range 15 {
			c.write(rest[0], fmt.Sprint("meanwhile ", i), 4, 2000)
			time.Sleep(time.Second)
		}
		c.net.Heal()
		caller.Wait()
		if got := friend.Of(c.node(leader)).Stats(); got.SnapshotsReceived != 1 || got.Unknown != 1 {
			t.Errorf("%d snapshots were installed and %d outcomes unknown, want 1 and 1", got.SnapshotsReceived, got.Unknown)
		}
		if err := c.check(c.names()...); err != nil {
			t.Error(err)
		}
	})
}
