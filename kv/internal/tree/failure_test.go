package tree_test

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/strakeproject/strake/internal/raft/pebbleguard"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/tree"
)

// A faultyFS is an in-memory file system. After a given number of write operations, the
// next one fails. If stays is set, all later ones fail too.
type faultyFS struct {
	vfs.FS
	mem   *vfs.MemFS
	err   error
	after int  // number of operations before the failure
	stays bool // all later operations fail too

	mu  sync.Mutex
	n   int
	hit []errorfs.Op
}

func newFaultyFS(err error, after int, stays bool) *faultyFS {
	f := &faultyFS{mem: vfs.NewCrashableMem(), err: err, after: after, stays: stays}
	f.FS = errorfs.Wrap(f.mem, errorfs.InjectorFunc(f.inject))
	return f
}

func (f *faultyFS) inject(op errorfs.Op) error {
	if op.Kind.ReadOrWrite() != errorfs.OpIsWrite || op.Kind == errorfs.OpLock {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.n++
	if f.n <= f.after || f.n > f.after+1 && !f.stays {
		return nil
	}
	f.hit = append(f.hit, op)
	return f.err
}

// fails returns the failed operations. If meant is true, the tree in dir must report the
// failure. If meant is false, the tree may ignore it.
func (f *faultyFS) fails(dir string) (hit []errorfs.Op, meant bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, op := range f.hit {
		switch {
		case op.Kind == errorfs.OpRemove || op.Kind == errorfs.OpRemoveAll: // leaves a file behind, which is harmless
		case op.Kind == errorfs.OpLink: // the file is copied instead
		case dir == "state-2" && strings.HasPrefix(op.Path+"/", "state/"): // the replaced state, or a file of it
		default:
			meant = true
		}
	}
	return f.hit, meant
}

// A journal records what a tree on a failing disk reported.
type journal struct {
	digests map[uint64]string // by log index
	dir     string            // directory of the current state
	applied uint64            // last log index applied
	durable uint64
	err     error // the first error
}

// work applies the batches, with flushes and checkpoints in between. It stops at the first
// error and checks that the tree then refuses further work.
func (j *journal) work(t *testing.T, f *faultyFS, log *slog.Logger, batches []batch, copied vfs.FS) {
	cfg := small
	cfg.Logger = log
	tr := tree.New(cfg.WithFS(f))
	if _, j.err = tr.Open(t.Context(), j.dir); j.err != nil {
		tr.Close()
		return
	}
	for i, b := range batches {
		switch i % 10 {
		case 3:
			j.note(tr.Flush(t.Context()))
		case 6:
			_, err := tr.Checkpoint(t.Context(), fmt.Sprintf("out-%d", i))
			j.note(err)
		case 9:
			if i == installed {
				// receive writes to f.mem directly, so that it does not fail.
				receive(t, copied, f.mem, "copy", "state-2")
				pos, err := tr.Install(t.Context(), "state-2")
				if j.note(err); err != nil {
					tr.Close() // as raftstore does
					return
				}
				j.dir, j.applied = "state-2", pos.Index
			}
		}
		if j.err == nil && b.pos.Index > j.applied {
			_, err := tr.Apply(b.cmds, b.pos)
			if j.note(err); err == nil {
				j.applied = b.pos.Index
			}
		}
		j.durable = max(j.durable, tr.Durable())
		if j.err != nil {
			break
		}
	}
	if j.err == nil {
		j.note(tr.Flush(t.Context()))
	}
	if j.err != nil {
		j.refuses(t, tr, batches[len(batches)-1])
	}
	if err := tr.Close(); err == nil && j.err == nil {
		j.durable = max(j.durable, j.applied)
	} else {
		j.note(err)
	}
}

func (j *journal) note(err error) {
	if j.err == nil {
		j.err = err
	}
}

// refuses checks that a failed tree refuses all further work.
func (j *journal) refuses(t *testing.T, tr *tree.Tree, b batch) {
	t.Helper()
	_, applied := tr.Apply(b.cmds, b.pos)
	_, copied := tr.Checkpoint(t.Context(), "out")
	for what, err := range map[string]error{"apply": applied, "checkpoint": copied, "flush": tr.Flush(t.Context())} {
		if err == nil {
			t.Errorf("after %v %s succeeds", j.err, what)
		}
	}
	if got := tr.Durable(); got > j.durable {
		t.Errorf("after %v, %d became durable after %d", j.err, got, j.durable)
	}
	if _, err := tr.Get("/", kv.GetOptions{Recursive: true}); err != nil {
		t.Errorf("after %v a read fails: %v", j.err, err)
	}
}

// installed is the number of the batch before which work replaces the state.
const installed = 59

func TestAFailingDiskEndsTheTreeAndNotTheProcess(t *testing.T) {
	t.Parallel()
	batches := randomBatches(11, 90, 6)
	digests := map[uint64]string{}
	copied := vfs.NewMem()
	source, _ := open(t, small.WithFS(copied), "source")
	for i, b := range batches {
		apply(t, source, b)
		digests[b.pos.Index] = digest(t, source)
		if i == installed+5 {
			if _, err := source.Checkpoint(t.Context(), "copy"); err != nil {
				t.Fatal(err)
			}
		}
	}
	source.Close()
	kinds := map[errorfs.OpKind]int{}
	for i, errno := range []syscall.Errno{syscall.ENOSPC, syscall.EIO} {
		for _, stays := range []bool{true, false} {
			for point, after := 0, 0; ; point, after = point+1, after+1+after/12 {
				if point%2 != i && !*everything {
					continue // the two errors take turns
				}
				f := newFaultyFS(errno, after, stays)
				var log bytes.Buffer
				j := &journal{digests: digests, dir: "state"}
				j.work(t, f, slog.New(slog.NewTextHandler(&log, nil)), batches, copied)
				hit, meant := f.fails(j.dir)
				if len(hit) == 0 {
					break
				}
				kinds[hit[0].Kind]++
				what := fmt.Sprintf("%v at operation %d, on %s, staying %v", errno, after, hit[0].Path, stays)
				j.check(t, what, f, meant, log.String())
			}
		}
	}
	for _, kind := range []errorfs.OpKind{
		errorfs.OpCreate, errorfs.OpMkdirAll, errorfs.OpFileWrite, errorfs.OpFileSync, errorfs.OpLink, errorfs.OpRemove,
	} {
		if kinds[kind] == 0 {
			t.Errorf("no operation of kind %d failed: %v", kind, kinds)
		}
	}
}

// check simulates power losses and compares the state on disk with the journal.
func (j *journal) check(t *testing.T, what string, f *faultyFS, meant bool, log string) {
	t.Helper()
	switch {
	case (j.err != nil) != meant:
		t.Errorf("%s: the tree ends with %v", what, j.err)
	case j.err != nil && !errors.Is(j.err, f.err):
		t.Errorf("%s: the tree ends with %v", what, j.err)
	case j.err != nil && (!strings.Contains(j.err.Error(), f.err.Error()) || strings.Contains(j.err.Error(), "\n")):
		t.Errorf("%s: the tree ends with %q", what, j.err)
	}
	// The old and the installed database may log one error each.
	if n := strings.Count(log, "level=ERROR"); n > 2 || strings.Contains(log, ".go:") {
		t.Errorf("%s: the log says\n%s", what, log)
	}
	for _, kept := range []int{0, 50, 100} {
		left := f.mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: kept, RNG: rand.New(rand.NewPCG(1, 2))})
		tr := tree.New(small.WithFS(left))
		pos, err := tr.Open(t.Context(), j.dir)
		if err != nil {
			t.Errorf("%s: what is left, %d%% of the unsynced, does not open: %v", what, kept, err)
			continue
		}
		if pos.Index < j.durable || pos.Index > 0 && digest(t, tr) != j.digests[pos.Index] {
			t.Errorf("%s: left is a state at %d that is not what it was, or not the durable one at %d", what, pos.Index, j.durable)
		}
		tr.Close()
	}
}

func TestWhatAFailingDiskSaysNamesTheFileOnce(t *testing.T) {
	full := filepath.Join(t.TempDir(), "file")
	for _, c := range []struct {
		name string
		fs   vfs.FS
		path string
	}{
		{"the operating system's", vfs.Default, full},
		{"one whose errors name no file", newFaultyFS(syscall.ENOSPC, 0, true), "file"}, // writes fail, but not OpenReadWrite
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.path == full {
				if _, err := os.Stat("/dev/full"); err != nil {
					t.Skip("there is no full disk to write to:", err)
				}
				if err := os.Symlink("/dev/full", full); err != nil {
					t.Fatal(err)
				}
			}
			var said error
			f, err := pebbleguard.Wrap(c.fs, func(err error) { said = err }).OpenReadWrite(c.path, vfs.WriteCategoryUnspecified)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := f.Write([]byte("x")); err != nil {
				t.Error("the database is told:", err)
			}
			if err := f.Close(); err != nil {
				t.Error(err)
			}
			if !errors.Is(said, syscall.ENOSPC) || strings.Count(said.Error(), c.path) != 1 || !strings.HasPrefix(said.Error(), "write ") {
				t.Errorf("got %v, want that a write to %s found no space", said, c.path)
			}
		})
	}
}
