//go:build linux

package store_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/strakeproject/strake/kv"
)

func TestTheKeySpaceStaysSoundThroughPartitions(t *testing.T) {
	r := scenario(t)
	c := newKeyCluster(t)
	w := c.startKeys(0)
	for round := range rounds(6) {
		w.progress(50, c.machines...)
		leader, others := c.leader()
		t.Logf("round %d: leader %s", round, leader.name)
		able := c.part(round%6, leader, others)
		w.progress(50+r.IntN(100), able...)
		c.net.Heal()
		for _, m := range c.machines {
			w.progress(3, m)
		}
		w.epoch.Add(1)
	}
	w.check()
}

func TestTheKeySpaceStaysSoundThroughKillsAndPauses(t *testing.T) {
	r := scenario(t)
	c := newKeyCluster(t)
	w := c.startKeys(0)
	for round := range rounds(5) {
		w.progress(50+r.IntN(100), c.machines...)
		leader, others := c.leader()
		t.Logf("round %d: leader %s", round, leader.name)
		switch round % 5 {
		case 0:
			c.kill(leader)
			w.progress(50, others...)
			c.restart(leader)
		case 1:
			c.signal(leader, syscall.SIGSTOP)
			w.progress(50+r.IntN(100), others...)
			c.signal(leader, syscall.SIGCONT)
		case 2:
			c.kill(others[0])
			w.progress(50, leader, others[1])
			c.restart(others[0])
		case 3:
			// Reads that were sent to the paused member must return the writes that the other
			// members have acknowledged during the pause.
			c.signal(others[0], syscall.SIGSTOP)
			w.progress(50, leader, others[1])
			c.restart(leader)
			c.signal(others[0], syscall.SIGCONT)
		case 4:
			for _, m := range c.machines {
				c.kill(m)
			}
			for _, m := range c.machines {
				c.restart(m)
			}
		}
		for _, m := range c.machines {
			w.progress(3, m)
		}
		w.epoch.Add(1)
	}
	w.check()
}

// Members are killed together, also during their start. Afterwards no member may return older
// data than before.
func TestTheKeySpaceStaysSoundThroughRestartsOfAllMembers(t *testing.T) {
	r := scenario(t)
	c := newKeyCluster(t)
	w := c.startKeys(0)
	for range rounds(6) {
		w.progress(50+r.IntN(100), c.machines...)
		for range 1 + r.IntN(3) {
			for _, m := range c.machines {
				c.kill(m)
			}
			for _, m := range c.machines {
				c.start(m, m.args...)
			}
			time.Sleep(time.Duration(r.IntN(300)) * time.Millisecond)
		}
		w.epoch.Add(1)
	}
	for _, m := range c.machines {
		w.progress(3, m)
	}
	if !slices.ContainsFunc(c.machines, func(m *machine) bool { return m.logged(noQuorum) < m.logged("serving clients")-1 }) {
		t.Error("members that start together never find a quorum before they serve clients")
	}
	w.check()
}

// A member with a full disk logs the reason and exits, or rejects writes. After a restart it has
// all its data.
func TestTheKeySpaceStaysSoundThroughFullDisks(t *testing.T) {
	scenario(t)
	c := newKeyCluster(t)
	w := c.startKeys(16 << 10) // large values, which soon fill the disk
	for round := range rounds(3) {
		w.progress(50, c.machines...)
		leader, others := c.leader()
		full := [][]*machine{{leader}, {others[0]}, c.machines}[round%3]
		for _, m := range full {
			if err := m.volume.Fill(0); err != nil {
				t.Fatal(err)
			}
		}
		ended := c.awaitAny(full)
		if len(full) == 1 {
			w.progress(50, c.running()...)
		}
		// The member cannot start while its disk is full. The attempt must not damage its data.
		if err := ended.volume.Fill(0); err != nil {
			t.Fatal(err)
		}
		c.start(ended)
		c.awaitFull(ended)
		for _, m := range full {
			if err := m.volume.Free(); err != nil {
				t.Fatal(err)
			}
			c.revive(m)
		}
		for _, m := range c.machines {
			w.progress(3, m)
		}
		w.epoch.Add(1)
	}
	w.check()
}

// A member without space for a snapshot still starts, and catches up when there is space.
func TestTheKeySpaceStaysSoundWhenACopyFillsADisk(t *testing.T) {
	scenario(t)
	c := newKeyCluster(t, "--snapshot-count", "1000") // members keep only 1 MB of log
	w := c.startKeys(0)
	w.progress(50, c.machines...)
	leader, others := c.leader()
	away := others[0]
	c.kill(away)
	c.grow(24<<20, leader, others[1])
	if err := away.volume.Fill(12 << 20); err != nil {
		t.Fatal(err)
	}
	c.start(away, away.args...)
	c.awaitRefusal(away)
	c.kill(away)
	// Create the file of an interrupted transfer, as if the member had been killed, and fill the
	// rest of the disk.
	part := filepath.Join(away.volume.Path(), "data", "member", "incoming", "000001.sst")
	err := errors.Join(away.volume.Free(), os.MkdirAll(filepath.Dir(part), 0o700),
		os.WriteFile(part, make([]byte, 4<<20), 0o600), away.volume.Fill(0))
	if err != nil {
		t.Fatal(err)
	}
	c.start(away, away.args...)
	c.awaitRefusal(away)
	if err := away.volume.Free(); err != nil {
		t.Fatal(err)
	}
	c.awaitCopy(away, 1)
	w.progress(3, away)
	w.check()
}

// grow writes keys until their values have the given total size.
func (c *cluster) grow(bytes int, members ...*machine) {
	c.t.Helper()
	value := make([]byte, 256<<10)
	random := rand.NewChaCha8([32]byte{})
	s := c.store(members...)
	for n := range bytes / len(value) {
		for i := range value {
			value[i] = 'a' + byte(random.Uint64()%26)
		}
		c.retry(func() error {
			_, err := s.Set(c.t.Context(), fmt.Sprintf("/ballast/%d", n), string(value), kv.SetOptions{})
			return err
		})
	}
}

// awaitRefusal waits until a member has rejected a snapshot.
func (c *cluster) awaitRefusal(m *machine) {
	c.t.Helper()
	refusals := func() (n int) {
		for _, sender := range c.machines {
			n += sender.logged("peer refused it")
		}
		return n
	}
	before := refusals()
	c.retry(func() error {
		select {
		case <-m.process.Done():
			c.t.Fatalf("%s ended by itself:\n%s", m.name, m.tail())
		default:
		}
		if refusals() == before {
			return fmt.Errorf("%s has not refused a copy of the state", m.name)
		}
		return nil
	})
}

// awaitAny waits until one of the members exits because its disk is full.
func (c *cluster) awaitAny(ms []*machine) *machine {
	c.t.Helper()
	var ended *machine
	c.retry(func() error {
		for _, m := range ms {
			select {
			case <-m.process.Done():
				ended = m
				return nil
			default:
			}
		}
		return errors.New("all go on without room")
	})
	c.awaitFull(ended)
	return ended
}

// awaitFull waits until the member exits because its disk is full.
func (c *cluster) awaitFull(m *machine) {
	c.t.Helper()
	if said := c.await(m); !strings.Contains(said, "no space left on device") {
		c.t.Errorf("%s does not say why it ended:\n%s", m.name, said)
	}
}

// revive starts the member of a machine. If the old process still runs, it kills it first.
func (c *cluster) revive(m *machine) {
	c.t.Helper()
	if m.process != nil {
		m.process.Kill()
		c.await(m)
	}
	c.start(m)
}
