package raftstore_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/strakeproject/strake/raftstore"
)

// version is a program's raftstore.Levels. Its commands begin with their level, as in "2:rename".
type version int

func (v version) MaxLevel() int { return int(v) }

func (v version) CommandLevel(cmd []byte) (int, error) {
	if level := int(cmd[0] - '0'); level <= int(v) {
		return level, nil
	}
	return 0, fmt.Errorf("unknown command %q", cmd)
}

// install starts or restarts a member with a version.
func (c *cluster) install(name string, v raftstore.Levels, hold func() error) {
	if c.nodes[name] != nil {
		c.stop(name)
	}
	c.tune = func(cfg *raftstore.Config) { cfg.Levels, cfg.HoldLevel = v, hold }
	c.start(name, newList())
}

func (c *cluster) awaitLevel(level int) {
	c.t.Helper()
	for _, n := range c.nodes {
		waitFor(c.t, func() bool { return n.Level() == level })
	}
}

// wantRefused proposes a command on all members, for several of the leader's attempts to raise the level.
func (c *cluster) wantRefused(when, cmd string) {
	c.t.Helper()
	for range 10 {
		for name, n := range c.nodes {
			if _, err := n.Propose(within(c.t), []byte(cmd)); !errors.Is(err, raftstore.ErrLevel) {
				c.t.Fatalf("%s: %q on %s: got %v, want ErrLevel", when, cmd, name, err)
			}
		}
		time.Sleep(60 * time.Millisecond)
	}
}

func (c *cluster) wantCommands(want ...string) {
	c.t.Helper()
	for name := range c.nodes {
		if c.barrier(name); !slices.Equal(c.states[name].commands(), want) {
			c.t.Errorf("%s has %q, want %q", name, c.states[name].commands(), want)
		}
	}
}

func TestANewCommandIsRefusedUntilTheLevelRises(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "a", "b", "c")
		c.install("a", version(1), nil)
		c.install("b", version(2), nil)
		c.install("c", version(0), nil)
		c.propose("c", "0:first")
		c.wantRefused("beside an old member", "1:new")

		c.stop("c")
		c.wantRefused("while the old member is down", "1:new")

		c.install("c", version(1), func() error { return errors.New("on trial") })
		c.wantRefused("while the upgrade may roll back", "1:new")
		held := raftstore.MemberLevel{ID: c.nodes["c"].Status().ID, Max: 1, Hold: "on trial"}
		waitFor(t, func() bool { return slices.Contains(c.nodes["a"].MemberLevels(t.Context()), held) })

		c.install("c", version(0), nil)
		c.wantRefused("after the rollback", "1:new")
		c.wantCommands("0:first")

		c.add("a", "d", newList())
		c.install("c", version(1), nil)
		c.wantRefused("beside an old learner", "1:new")

		c.install("d", version(1), nil)
		c.awaitLevel(1)
		c.propose("d", "1:new")
		c.wantRefused("above the lowest version", "2:newer")
		c.wantCommands("0:first", "1:new")
	})
}

// careless is a version that has added commands without a new level.
type careless struct{ version }

func (careless) CommandLevel([]byte) (int, error) { return 0, nil }

func TestANewClusterGetsItsLevelWithItsQuorum(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "a", "b", "c")
		start := func(name string, v version) {
			c.tune = func(cfg *raftstore.Config) { cfg.Levels, cfg.RollbackWindow = v, time.Hour }
			c.start(name, newList())
		}
		start("a", 1)
		c.stop("a") // as if its service had timed out
		start("a", 1)
		start("b", 1)
		c.awaitLevel(1)
		c.propose("a", "1:new")
		start("c", 1)
		c.wantCommands("1:new")

		c.stopAll()
		for _, name := range []string{"a", "b", "c"} {
			start(name, 2)
		}
		c.propose("a", "1:again")
		c.wantRefused("in the rollback window", "2:new")
	})
}

func TestAnUnknownCommandStopsTheMemberUntilItIsUpgraded(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "a", "b", "c")
		c.install("a", careless{}, nil)
		c.install("b", careless{}, nil)
		c.propose("a", "0:first")
		c.propose("a", "1:new")
		c.propose("a", "0:last")
		c.install("c", version(0), nil)
		waitFor(t, func() bool { return c.nodes["c"].Err() != nil })
		if err, got := c.nodes["c"].Err(), c.states["c"].commands(); !errors.Is(err, raftstore.ErrLevel) || len(got) > 1 {
			t.Errorf("the old member has %q and ends with %v, want at most the first command and ErrLevel", got, err)
		}
		delete(c.nodes, "c")
		c.install("c", careless{}, nil)
		c.wantCommands("0:first", "1:new", "0:last")
	})
}

func TestTheLeaderAppendsNoCommandThatItDoesNotKnow(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "a")
		c.install("a", version(0), nil)
		c.add("a", "b", newList())
		c.install("b", careless{}, nil)
		c.propose("b", "0:first")
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		if _, err := c.nodes["b"].Propose(ctx, []byte("1:new")); err == nil {
			t.Error("the command was accepted")
		}
		c.wantCommands("0:first")
	})
}

func TestAVersionBelowTheLevelIsLockedOut(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "a")
		c.install("a", version(2), nil)
		c.awaitLevel(2)
		c.propose("a", "2:new")
		ctx := within(t)
		var backup bytes.Buffer
		_, errBackup := c.nodes["a"].Backup(ctx, &backup)
		_, errAdd := c.nodes["a"].AddLearner(ctx, "b", []string{"http://b"})
		if err := errors.Join(errBackup, errAdd); err != nil {
			t.Fatal(err)
		}
		info := c.nodes["a"].Cluster()
		c.stop("a")

		config := func(name string, v version) raftstore.Config {
			cfg := parts(t, filepath.Join(c.dir, name), c, newList())
			cfg.Levels, cfg.Join, cfg.URLs = v, &info, []string{"http://" + name}
			return cfg
		}
		open := func(cfg raftstore.Config) error { _, err := raftstore.Open(ctx, cfg); return err }
		for what, err := range map[string]error{
			"restart": open(config("a", 1)),
			"check":   raftstore.Check(ctx, config("a", 1)),
			"recover": raftstore.Recover(ctx, config("a", 1)),
			"join":    open(config("b", 1)),
			"restore": raftstore.Restore(ctx, bytes.NewReader(backup.Bytes()), config("c", 1)),
		} {
			if !errors.Is(err, raftstore.ErrLevel) || !strings.Contains(err.Error(), "has level 2, this program supports 1: install") {
				t.Errorf("%s: got %v, want ErrLevel with the next step", what, err)
			}
		}

		if err := raftstore.Restore(ctx, &backup, config("c", 2)); err != nil {
			t.Fatal(err)
		}
		c.install("c", version(2), func() error { return errors.New("the level must come from the backup") })
		c.awaitLevel(2)
		c.wantCommands("2:new")
	})
}

func TestAChangeInTheFirstFormatMovesNoClock(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "a")
		c.start("a", &journal{})
		c.propose("a", "first")
		c.stop("a")
		const late = 1 << 62
		change := `{"Op":"update"}`
		data := append(binary.BigEndian.AppendUint64([]byte{1, 17: 0}, late), 1, byte(len(change)))
		data, errEncode := proto.Marshal(&raftpb.ConfChangeV2{Context: append(data, change...)})
		log := parts(t, filepath.Join(c.dir, "a"), c, nil).Log
		state, err := log.State()
		entries := []raftstore.LogEntry{{Index: state.Last + 1, Term: state.Hard.Term, Kind: raftstore.EntryConfChange, Data: data}}
		if err := errors.Join(errEncode, err, log.Append(raftstore.LogGroup{Entries: entries}, true), log.Close()); err != nil {
			t.Fatal(err)
		}
		c.start("a", &journal{})
		if c.propose("a", "second"); c.nodes["a"].Clock() >= late {
			t.Error("the clock has followed the change, so TTLs would end otherwise than before the replay")
		}
	})
}
