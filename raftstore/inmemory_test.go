package raftstore_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"pgregory.net/rapid"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/raftstore"
)

// list is a state for InMemory: a list of the commands in order.
type list struct {
	raftstore.Snapshotter
	mu    sync.Mutex
	items []string
}

func newList() *list {
	l := new(list)
	l.Snapshotter = raftstore.InMemory(l.apply, l.save, l.load)
	return l
}

func (l *list) apply(c raftstore.Command) []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.items = append(l.items, string(c.Data))
	return fmt.Append(nil, len(l.items))
}

func (l *list) save(w io.Writer) error { return json.NewEncoder(w).Encode(l.commands()) }

func (l *list) load(r io.Reader) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.items = nil
	return json.NewDecoder(r).Decode(&l.items)
}

func (l *list) commands() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.items)
}

// A member that was stopped gets the state as a snapshot, because the log was trimmed. After
// a restart all members still have their state.
func TestAStateOfThreeFunctionsIsReplicatedSavedAndSent(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "a", "b", "c")
		c.tune = func(cfg *raftstore.Config) {
			cfg.LogRetainBytes, cfg.LogCapBytes, cfg.FlushBytes = 1<<10, 1<<10, 1<<10
		}
		for _, m := range c.initial {
			c.start(m.Name, newList())
		}
		c.propose("c", "first")
		away := c.nodes["c"]
		c.stop("c")
		last := away.Status().Last
		padding := strings.Repeat("x", 1<<10)
		for i := range 10 {
			if got, want := c.propose("a", padding), fmt.Sprint(i+2); got != want {
				t.Errorf("result %s, want %s", got, want)
			}
		}
		waitFor(t, func() bool { return c.nodes["a"].Status().First > last+1 && c.nodes["b"].Status().First > last+1 })
		c.start("c", newList())
		c.barrier("c")
		if n := friend.Of(c.nodes["c"]).Stats().SnapshotsReceived; n == 0 {
			t.Error("the member that was away has caught up without a snapshot")
		}
		for _, m := range c.initial {
			c.stop(m.Name)
			c.start(m.Name, newList())
		}
		for _, m := range c.initial {
			c.barrier(m.Name)
			if got := c.states[m.Name].commands(); len(got) != 11 || got[0] != "first" {
				t.Errorf("%s has %d commands after its restart, want 11", m.Name, len(got))
			}
		}
	})
}

// openList returns a new list with the state that was saved in dir, as after a crash.
func openList(t testing.TB, dir string) (*list, raftstore.Position) {
	t.Helper()
	l := newList()
	pos, err := l.Open(t.Context(), dir)
	if err != nil {
		t.Fatal(err)
	}
	return l, pos
}

// A crash loses only the commands since the last flush. After it, Open returns the position
// of the last flush, and the state has exactly the commands up to this position.
func TestAfterACrashASavedStateIsThatOfItsPosition(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(rt *rapid.T) {
		dir, err := os.MkdirTemp(t.TempDir(), "")
		if err != nil {
			rt.Fatal(err)
		}
		l, _ := openList(t, dir)
		index, flushed := uint64(1), uint64(0)
		rt.Repeat(map[string]func(*rapid.T){
			"apply": func(rt *rapid.T) {
				index++
				cmds := []raftstore.Command{{Index: index, Data: fmt.Append(nil, index)}}
				if _, err := l.Apply(cmds, raftstore.Position{Index: index, Term: 1}); err != nil {
					rt.Fatal(err)
				}
			},
			"flush": func(rt *rapid.T) {
				if index == 1 {
					return // a node sets the first position of a new state before any flush
				}
				if err := l.Flush(t.Context()); err != nil {
					rt.Fatal(err)
				}
				flushed = index
			},
			"crash": func(rt *rapid.T) {
				var pos raftstore.Position
				l, pos = openList(t, dir)
				if pos.Index != flushed || l.Durable() != flushed {
					rt.Fatalf("came back at index %d, durable up to %d, flushed at %d", pos.Index, l.Durable(), flushed)
				}
				index = max(flushed, 1)
				if got := len(l.commands()); uint64(got) != index-1 {
					rt.Fatalf("came back with %d commands at index %d", got, index)
				}
			},
			"replace": func(rt *rapid.T) { // replaces the state by a copy of itself
				if index == 1 {
					return
				}
				copied := filepath.Join(dir, "copy")
				if err := os.RemoveAll(copied); err != nil {
					rt.Fatal(err)
				}
				taken, err := l.Checkpoint(t.Context(), copied)
				if err != nil {
					rt.Fatal(err)
				}
				installed, err := l.Install(t.Context(), copied)
				if err != nil || installed.Index != taken.Index || l.Durable() != taken.Index {
					rt.Fatalf("copied at index %d, installed at %d, durable up to %d, %v", taken.Index, installed.Index, l.Durable(), err)
				}
				dir, flushed = copied, taken.Index
			},
		})
	})
}

func TestAFileThatIsNoSavedStateIsRefusedAndKept(t *testing.T) {
	dir := t.TempDir()
	l, _ := openList(t, dir)
	if _, err := l.Apply([]raftstore.Command{{Data: []byte("x")}}, raftstore.Position{Index: 2, Term: 1}); err != nil {
		t.Fatal(err)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	if pos, err := newList().Check(t.Context(), dir); err != nil || pos.Index != 2 {
		t.Errorf("check: %+v, %v, want index 2", pos, err)
	}
	path := filepath.Join(dir, "state")
	good, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	flipped := slices.Clone(good)
	flipped[len(flipped)-3] ^= 1
	for _, content := range []string{"", "{}", "null", `{"position":{"Index":3}}` + "\nx", "\x00\x00\x00", string(flipped), string(good[:len(good)-1])} {
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		l := newList()
		if pos, err := l.Open(t.Context(), dir); !errors.Is(err, raftstore.ErrCorrupt) {
			t.Errorf("%q: opened at %+v, %v, want ErrCorrupt", content, pos, err)
		}
		if err := l.Close(); err != nil {
			t.Errorf("%q: close: %v", content, err)
		}
		if b, err := os.ReadFile(path); err != nil || string(b) != content {
			t.Errorf("%q: became %q, %v", content, b, err)
		}
	}
}
