package leaving_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/base/label"
	"github.com/strakeproject/strake/schedule/internal/data/leaving"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

const snapshot = "rows/snap-e-1-1"

// cluster has the volume rows on m2, with a copy on m1, which leaves.
type cluster struct {
	*testing.T
	*leaving.Copies
}

func newCluster(t *testing.T, machines ...string) cluster {
	store := memory.New()
	t.Cleanup(func() { store.Close() })
	c := cluster{t, &leaving.Copies{Registry: recordstore.New(store, recordstore.Config{}), Machine: "m1"}}
	for _, id := range machines {
		m := record.Machine{ID: id, Facts: map[string]string{"hostname": id, label.PoolFact: "yes"}}
		_, err := c.Registry.Join(t.Context(), m, id, 24*time.Hour)
		c.ok(err)
	}
	c.update(func(g *record.VolumeGroup) {
		*g = record.VolumeGroup{
			ID:         "rows",
			Volumes:    []unit.Volume{{Name: "rows"}},
			GroupRules: record.GroupRules{Copies: 2},
			Machine:    "m2",
			Epoch:      "e",
			Latest:     snapshot,
			Holders:    []record.Holder{{Machine: "m1", Snapshot: snapshot}},
		}
	})
	return c
}

func (c cluster) ok(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c cluster) update(change func(*record.VolumeGroup)) {
	c.Helper()
	c.ok(c.Registry.UpdateVolumeGroup(c.Context(), "rows", func(g *record.VolumeGroup) error {
		change(g)
		return nil
	}))
}

// await runs Await in the background. The result waits for a time, and then returns the result or the last reason.
func (c cluster) await() (after func(time.Duration) string) {
	states := make(chan string, 1e5)
	go func() {
		states <- fmt.Sprint("ended: ", c.Await(c.Context(), func(reason string) { states <- reason }))
	}()
	return func(d time.Duration) (last string) {
		time.Sleep(d)
		synctest.Wait()
		for len(states) > 0 {
			last = <-states
		}
		return last
	}
}

func (c cluster) want(got, want string) {
	c.Helper()
	if !strings.Contains(got, want) {
		c.Fatalf("got %q, want %q", got, want)
	}
}

func TestALeaveWaitsUntilANewCopyIsCurrent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "m1", "m2", "m3", "m4")
		c.ok(c.Check(t.Context()))
		after := c.await()
		c.want(after(time.Hour), "Waiting for the copy of volume rows on m3")

		c.update(func(g *record.VolumeGroup) { transition.CopyLost(g, "m3", "no space") })
		c.want(after(time.Hour), "Waiting for the copy of volume rows on m4")

		c.update(func(g *record.VolumeGroup) {
			transition.Copied(g, record.Holder{Machine: "m4", Snapshot: snapshot})
			if last := g.Holders[len(g.Holders)-1].Machine; last != "m1" {
				t.Errorf("got the last holder %s, want m1, so that the engine drops it", last)
			}
		})
		c.want(after(2*time.Second), "ended: <nil>")
	})
}

func TestACopyFromBeforeTheMoveDoesNotCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "m1", "m2", "m3")
		c.update(func(g *record.VolumeGroup) {
			g.Holders = append(g.Holders, record.Holder{Machine: "m3", Snapshot: "rows/snap-d-1-1", Lacks: time.Now()})
		})
		after := c.await()
		c.want(after(time.Second), "Waiting for the copy of volume rows on m3")
		c.update(func(g *record.VolumeGroup) {
			transition.Copied(g, record.Holder{Machine: "m3", Snapshot: snapshot})
		})
		c.want(after(2*time.Second), "ended: <nil>")
	})
}

func TestACopyThatKeepsFailingEndsTheLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "m1", "m2", "m3")
		after := c.await()
		c.want(after(time.Second), "Waiting")
		c.update(func(g *record.VolumeGroup) { transition.CopyLost(g, "m3", "no space") })
		c.want(after(30*time.Second), "Retrying")
		c.want(after(time.Minute), "ended: too few copies would remain: the copy of volume rows fails on m3: no space")
	})
}

func TestALeaveNeedsEnoughMachinesThatStay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "m1", "m2", "m3")
		c.ok(c.Registry.SetMachineState(t.Context(), "m3", schedule.Draining)) // it may leave, too
		if err := c.Check(t.Context()); !errors.Is(err, leaving.ErrFewerCopies) {
			t.Errorf("got %v, want %v", err, leaving.ErrFewerCopies)
		}
		c.AllowFewer = true
		c.ok(c.Check(t.Context()))
		c.want(c.await()(0), "ended: <nil>")
	})
}

func TestTheLastCopyOfLostDataDoesNotLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "m1", "m3", "m4")
		c.AllowFewer = true
		c.want(fmt.Sprint(c.Check(t.Context())), "volume rows is out of reach")
		c.want(c.await()(2*time.Minute), "ended: volume rows is not safe")
	})
}
