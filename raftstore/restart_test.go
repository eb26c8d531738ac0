package raftstore_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/seglog"
)

// slowArchive takes 5 ms to apply a command, like a database under load.
type slowArchive struct {
	archive
	flushed func() // called after each flush; may be nil
}

func (s *slowArchive) Apply(cmds []raftstore.Command, pos raftstore.Position) ([][]byte, error) {
	time.Sleep(time.Duration(len(cmds)) * 5 * time.Millisecond)
	return s.archive.Apply(cmds, pos)
}

func (s *slowArchive) Flush(ctx context.Context) error {
	err := s.archive.Flush(ctx)
	if s.flushed != nil {
		s.flushed()
	}
	return err
}

func TestARestartedMemberShowsAllThatItShowedBefore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		for _, members := range [][]string{{"a"}, {"a", "b", "c"}} {
			c := newCluster(t, members...)
			for _, name := range members {
				c.start(name, &archive{})
			}
			const writes = 50
			for i := range writes {
				c.propose("a", fmt.Sprint(i))
			}
			c.stop("a") // an archive loses what was not flushed
			c.start("a", &slowArchive{})
			if got := len(c.states["a"].commands()); got != writes {
				t.Errorf("of %d members: the restarted one shows %d commands when Open returns, want %d", len(members), got, writes)
			}
		}
	})
}

func TestAMemberThatIsStoppedWhileItReplaysNeedNotBeginAgain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "a")
		c.start("a", &archive{})
		// The change of membership ends a batch, so the replay has a position to save before its end.
		awaitStorage(t, c.nodes["a"], c.nodes["a"].Status().ID)
		const writes = 200 // a slowArchive applies them in one second
		for i := range writes {
			c.propose("a", fmt.Sprint(i))
		}
		c.stop("a")

		dir := filepath.Join(c.dir, "a")
		log, err := seglog.Open(t.Context(), seglog.Config{Dir: filepath.Join(dir, "log")})
		if err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		_, err = raftstore.Open(ctx, raftstore.Config{
			Dir: dir, Name: "a", Log: log, Transport: c.net.Transport(), TickInterval: 10 * time.Millisecond,
			StateMachine: &slowArchive{flushed: stop},
		})
		if !errors.Is(err, context.Canceled) {
			t.Fatalf("open a member and end the context while it replays: %v", err)
		}
		again := &archive{}
		pos, err := again.Open(t.Context(), filepath.Join(dir, "state"))
		if err != nil || pos.Index <= 1 {
			t.Errorf("the next start begins at %+v, %v, want it further on", pos, err)
		}
	})
}

func TestLeadEndsWithTheLeadershipOfAMemberThatRunsOn(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "a", "b", "c")
		var mu sync.Mutex
		leading := make(map[string]context.Context)
		c.lead = func(name string) func(context.Context, uint64) {
			return func(ctx context.Context, _ uint64) {
				mu.Lock()
				leading[name] = ctx
				mu.Unlock()
				<-ctx.Done()
			}
		}
		c.startAll()
		old := c.leader("a", "b", "c")
		c.propose(old, "x")
		var ctx context.Context
		waitFor(t, func() bool {
			mu.Lock()
			defer mu.Unlock()
			ctx = leading[old]
			return ctx != nil
		})
		waitFor(t, func() bool {
			short, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			return c.nodes[old].TransferLeadership(short, 0) == nil
		})
		select {
		case <-ctx.Done():
		case <-time.After(time.Minute):
			t.Error("Lead runs on after another member was elected")
		}
	})
}

// A tick takes an hour, so the test fails if a read waits for a tick.
func TestNothingWaitsForATick(t *testing.T) {
	c := newCluster(t, "a")
	c.tune = func(cfg *raftstore.Config) { cfg.TickInterval = time.Hour }
	c.startAll()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var wg sync.WaitGroup
	for range 256 {
		wg.Go(func() {
			for range 1000 {
				if _, err := c.nodes["a"].ReadBarrier(ctx); err != nil {
					t.Errorf("read barrier: %v", err)
					return
				}
			}
		})
	}
	wg.Wait()
}

// oldArchive cannot read the snapshots of members that run a later version.
type oldArchive struct {
	archive
	refused chan struct{} // closed when the first snapshot is refused
	once    sync.Once
}

func (o *oldArchive) Check(context.Context, string) (raftstore.Position, error) {
	o.once.Do(func() { close(o.refused) })
	return raftstore.Position{}, errors.New("format 9, this program knows 8")
}

func TestASnapshotThatCannotBeReadHarmsNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "a", "b", "c")
		c.tune = func(cfg *raftstore.Config) {
			cfg.LogRetainBytes, cfg.LogCapBytes, cfg.FlushBytes = 1<<10, 1<<10, 1<<10
		}
		for _, m := range c.initial {
			c.start(m.Name, &archive{})
		}
		c.propose("c", "before")
		if err := c.states["c"].(*archive).Flush(t.Context()); err != nil {
			t.Fatal(err)
		}
		last := c.nodes["c"].Status().Last
		c.stop("c")
		padding := strings.Repeat("x", 1<<10)
		for i := range 10 {
			c.propose("a", fmt.Sprintf("%d %s", i, padding))
		}
		waitFor(t, func() bool {
			return c.nodes["a"].Status().First > last+1 && c.nodes["b"].Status().First > last+1
		})

		old := &oldArchive{refused: make(chan struct{})}
		c.start("c", old)
		select {
		case <-old.refused:
		case <-time.After(time.Minute):
			t.Fatal("no snapshot came")
		}
		if got := old.commands(); len(got) != 1 || got[0] != "before" {
			t.Errorf("after a snapshot that it cannot read the member has %d commands, want the one from before", len(got))
		}
		c.propose("a", "the others go on")
		c.stop("c")
		c.start("c", &archive{}) // upgraded
		c.barrier("c")
		if got := len(c.states["c"].commands()); got != 12 {
			t.Errorf("the upgraded member has %d commands, want 12", got)
		}
	})
}

// An idle member writes one more record. So damage to its last command does not look
// like a write that a crash has interrupted.
func TestDamageToTheLastCommandOfAnIdleMemberIsNoticed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "a")
		c.startAll()
		waitFor(t, func() bool { return c.nodes["a"].Members()[0].Storage != 0 }) // the last change of membership
		c.propose("a", "the last command")
		const segment = "0000000001.seg"
		waitFor(t, func() bool {
			content, err := os.ReadFile(filepath.Join(c.dir, "a", "log", segment))
			if err != nil {
				t.Fatal(err)
			}
			content[bytes.LastIndex(content, []byte("the last command"))] ^= 1
			crashed := t.TempDir()
			for name, b := range map[string][]byte{segment: content, "seglog": []byte("strake seglog 1\n")} {
				if err := os.WriteFile(filepath.Join(crashed, name), b, 0o600); err != nil {
					t.Fatal(err)
				}
			}
			log, err := seglog.Open(t.Context(), seglog.Config{Dir: crashed})
			if err == nil {
				log.Close()
				time.Sleep(200 * time.Millisecond) // each attempt copies the segment
				return false
			}
			if !errors.Is(err, raftstore.ErrCorrupt) {
				t.Fatal(err)
			}
			return true
		})
	})
}

// A member loses its last log entry, but the leader believes that the member has it. They
// must detect this, or the member never gets another entry. Until then they exchange
// messages without a pause, so a fake clock would stand still.
func TestAMemberThatLostTheEndOfItsLogGetsItAgain(t *testing.T) {
	for name, needed := range map[string]bool{"beside two others": false, "needed for the quorum": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, "a", "b", "c").startAll()
			for _, m := range c.initial {
				awaitStorage(t, c.nodes["a"], c.nodes[m.Name].Status().ID)
			}
			leader := c.leader("a", "b", "c")
			victim, third := c.others(leader)[0], c.others(leader)[1]
			c.propose(leader, "one")
			c.barrier(victim)
			log, before := filepath.Join(c.dir, victim, "log"), filepath.Join(t.TempDir(), "log")
			if err := os.CopyFS(before, os.DirFS(log)); err != nil {
				t.Fatal(err)
			}
			c.propose(leader, "two")
			c.barrier(victim)
			c.barrier(third)
			c.stop(victim)
			if err := errors.Join(os.RemoveAll(log), os.CopyFS(log, os.DirFS(before))); err != nil {
				t.Fatal(err)
			}
			c.start(victim, &journal{})
			if needed {
				c.stop(third)
			}
			c.propose(leader, "three")
			waitFor(t, func() bool { return len(c.states[victim].commands()) == 3 })
		})
	}
}

func TestATransferOfTheLeadershipSurvivesALostMessage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "a", "b", "c").startAll()
		old := c.leader("a", "b", "c")
		next := c.others(old)[0]
		c.propose(next, "x")
		c.net.Cut(old, next)
		defer time.AfterFunc(300*time.Millisecond, c.net.Heal).Stop() // three election timeouts
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := c.nodes[old].TransferLeadership(ctx, c.nodes[next].Status().ID); err != nil {
			t.Fatal(err)
		}
	})
}
