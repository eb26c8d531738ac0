package raftserver_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/certtest"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/raftserver"
)

// trio is a cluster of three members that has counted to 1.
type trio struct {
	*testing.T
	ca      *certtest.Authority
	configs [3]raftserver.Config
	nodes   [3]*raftstore.Node
}

func newTrio(t *testing.T) *trio {
	t.Parallel()
	c := &trio{T: t, ca: certtest.New(t)}
	for i := range c.configs {
		c.configs[i] = newConfig(t, c.ca, "127.0.0.1")
	}
	for i := range c.nodes {
		c.start(i, c.urls())
	}
	wantCount(t, c.nodes[0], "1")
	c.awaitURLs(0, 1, 2)
	return c
}

func (c *trio) urls() []string { return []string{c.configs[0].URL, c.configs[1].URL, c.configs[2].URL} }

func (c *trio) start(i int, list []string) {
	c.configs[i].Initial = list
	c.nodes[i] = mustOpen(c.T, c.configs[i])
	c.configs[i].Listener = nil
}

func (c *trio) stop(members ...int) {
	for _, i := range members {
		ok(c.T, c.nodes[i].Close(c.Context()))
	}
}

func (c *trio) renumber(i int) {
	dir := c.configs[i].Dir
	c.configs[i] = newConfig(c.T, c.ca, "127.0.0.1")
	c.configs[i].Dir = dir
}

// awaitURLs waits until some members have applied the present URL of each of them.
func (c *trio) awaitURLs(members ...int) {
	c.Helper()
	ok(c.T, wait.Until(within(c.T, time.Minute), func() error {
		for _, i := range members {
			if _, err := c.nodes[i].ReadBarrier(within(c.T, time.Second)); err != nil {
				return err
			}
			for _, j := range members {
				isRecorded := func(m raftstore.Member) bool {
					return m.ID == c.nodes[j].Status().ID && m.PeerURLs[0] == c.configs[j].URL
				}
				if all := c.nodes[i].Members(); !slices.ContainsFunc(all, isRecorded) {
					return fmt.Errorf("member %d has %v, want member %d at %s", i, all, j, c.configs[j].URL)
				}
			}
		}
		return nil
	}))
}

func TestARestartNeedsOnlyTheDirectory(t *testing.T) {
	c := newTrio(t)
	c.stop(0, 1)
	c.configs[0].URL = ""
	c.start(0, nil)
	wantCount(t, c.nodes[0], "2")
}

func TestAMemberMovesAndAnotherJoinsAtItsOldAddress(t *testing.T) {
	c := newTrio(t)
	later := c.configs[0]
	c.stop(0)
	c.renumber(0)
	c.start(0, nil)
	c.awaitURLs(0, 1, 2)
	wantCount(t, c.nodes[0], "2")

	later.Dir, later.Initial, later.Join = t.TempDir(), nil, c.urls()
	names := map[string]bool{}
	for _, m := range mustOpen(t, later).Members() {
		names[m.Name] = true
	}
	if len(names) != 4 {
		t.Errorf("got the names %v, want four", names)
	}
}

func TestAllMembersMoveAndOneComesLate(t *testing.T) {
	c := newTrio(t)
	c.stop(0, 1, 2)
	for i := range c.nodes {
		c.renumber(i)
	}
	c.start(0, c.urls())
	c.start(1, c.urls())
	c.awaitURLs(0, 1)
	wantCount(t, c.nodes[0], "2")
	c.start(2, c.urls())
	c.awaitURLs(0, 1, 2)
	wantCount(t, c.nodes[2], "3")
}

func TestTwoMembersSwapTheirAddresses(t *testing.T) {
	c := newTrio(t)
	c.stop(0, 1)
	c.configs[0].URL, c.configs[1].URL = c.configs[1].URL, c.configs[0].URL
	c.start(0, nil)
	c.start(1, nil)
	c.awaitURLs(0, 1, 2)
	wantCount(t, c.nodes[1], "2")
}

func TestACopyOfARunningMemberDoesNotTakeItsPlace(t *testing.T) {
	c := newTrio(t)
	clone := newConfig(t, c.ca, "127.0.0.1")
	c.stop(0)
	ok(t, os.CopyFS(clone.Dir, os.DirFS(c.configs[0].Dir)))
	c.start(0, nil)
	if _, err := open(t.Context(), t, clone); !errors.Is(err, raftstore.ErrMemberExists) {
		t.Errorf("got %v, want ErrMemberExists", err)
	}
	c.awaitURLs(0, 1, 2)
}

func (c *trio) growAgain(first raftserver.Config, count int) {
	first.Initial = nil
	wantCount(c.T, mustOpen(c.T, first), fmt.Sprint(count+1))
	second := newConfig(c.T, c.ca, "127.0.0.1")
	second.Join = []string{first.URL}
	wantCount(c.T, mustOpen(c.T, second), fmt.Sprint(count+2))
}

func TestABackupBecomesANewCluster(t *testing.T) {
	c := newTrio(t)
	var backup bytes.Buffer
	_, err := c.nodes[1].Backup(t.Context(), &backup)
	ok(t, err)
	c.stop(0, 1, 2)
	cfg := newConfig(t, c.ca, "127.0.0.1")
	cfg.StateMachine = counter()
	wantError(t, raftserver.Restore(t.Context(), bytes.NewReader(backup.Bytes()[:600]), cfg), "truncated")
	founder := cfg
	founder.Initial = []string{cfg.URL, c.configs[1].URL, c.configs[2].URL}
	founder.StateMachine = counter()
	wantError(t, raftserver.Restore(t.Context(), &backup, founder), "open the others with Config.Join")
	cfg.StateMachine = counter()
	ok(t, raftserver.Restore(t.Context(), &backup, cfg))
	c.growAgain(cfg, 1)
}

func TestOneMemberGoesOnWithoutTheMajority(t *testing.T) {
	c := newTrio(t)
	c.stop(0, 1, 2)
	recoverAt := func(cfg raftserver.Config) error {
		cfg.StateMachine = counter()
		return raftserver.Recover(t.Context(), cfg)
	}
	wantError(t, recoverAt(newConfig(t, c.ca, "127.0.0.1")), "has no member")
	ok(t, os.RemoveAll(filepath.Join(c.configs[1].Dir, "log")))
	wantError(t, recoverAt(c.configs[1]), "log is gone")
	ok(t, recoverAt(c.configs[0]))
	c.growAgain(c.configs[0], 1)
}

func TestASlowSaveCausesNoElection(t *testing.T) {
	t.Parallel()
	const saveTime = 3 * time.Second // six election timeouts
	var isSlow atomic.Bool
	saving := make(chan struct{}, 3)
	apply := func(raftstore.Command) []byte { return nil }
	load := func(io.Reader) error { return nil }
	save := func(io.Writer) error {
		if isSlow.Swap(false) {
			saving <- struct{}{}
			time.Sleep(saveTime)
		}
		return nil
	}
	type wrapped struct{ raftstore.Snapshotter }
	for _, isCopied := range []bool{false, true} {
		c := &trio{T: t, ca: certtest.New(t)}
		for i := range c.configs {
			c.configs[i] = newConfig(t, c.ca, "127.0.0.1")
		}
		for i, cfg := range c.configs {
			cfg.Initial, cfg.StateMachine = c.urls(), wrapped{raftstore.InMemory(apply, save, load)}
			if isCopied {
				cfg.StateMachine = raftstore.InMemoryWithCopy(apply, func() func(io.Writer) error { return save }, load)
			}
			var err error
			c.nodes[i], err = raftserver.Open(t.Context(), cfg)
			ok(t, err)
		}
		c.awaitURLs(0, 1, 2)
		before := c.nodes[0].Status()
		leader := c.nodes[slices.IndexFunc(c.nodes[:], func(n *raftstore.Node) bool { return n.Status().ID == before.Leader })]
		isSlow.Store(true)
		saved := make(chan error, 1)
		go func() {
			_, err := leader.Backup(t.Context(), io.Discard)
			saved <- err
		}()
		<-saving
		_, err := leader.Propose(within(t, time.Minute), nil)
		ok(t, err)
		if isCopied && len(saved) > 0 {
			t.Error("a write has waited for the save of a copy")
		}
		ok(t, <-saved)
		if after := leader.Status(); after.Term != before.Term {
			t.Errorf("with a copy: %t: got the term %d, want %d", isCopied, after.Term, before.Term)
		}
		c.stop(0, 1, 2)
	}
}
