package tree_test

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/tree"
	"github.com/strakeproject/strake/raftstore"
)

// TestHistoryIsReadFromAnyIndexWhateverTheBatching applies log entries with many commands,
// some of them large. It reads events that are no longer in the ring.
func TestHistoryIsReadFromAnyIndexWhateverTheBatching(t *testing.T) {
	for _, events := range []uint64{80, 10_000} { // in segments of 5 and of 625
		rng := rand.New(rand.NewPCG(events, 0))
		tr, _ := open(t, tree.Config{InMemory: true}.WithLimits(tree.Limits{Events: events, Bytes: 1 << 30, RingEvents: 1}), "")
		defer tr.Close()
		var truth []kv.Event // truth[i] has index i+1
		var pos raftstore.Position
		for range 12 {
			var b batch
			var cmds []tree.Command
			for range 1 + rng.IntN(3) { // log entries per Apply
				pos.Index++
				for seq := range 1 + rng.IntN(30) {
					c := tree.Command{
						Op: tree.OpSet, Key: fmt.Sprintf("/d%d/%d", rng.IntN(3), rng.IntN(9)),
						Value: strings.Repeat("v", rng.IntN(1+rng.IntN(6000))),
					}
					cmds = append(cmds, c)
					b.cmds = append(b.cmds, raftstore.Command{
						Index: pos.Index, Seq: seq, Stamp: int64(len(truth)+len(cmds)) * 1e9, Data: c.Encode(),
					})
				}
			}
			b.pos = pos
			for i, res := range apply(t, tr, b) {
				r, err := cmds[i].DecodeResult(res)
				if err != nil || r.Err != nil {
					t.Fatal(err, r.Err)
				}
				truth = append(truth, r.Event)
			}
		}
		if events < uint64(len(truth)) != (tr.Floor() > 1) {
			t.Fatalf("of %d events, history goes back to %d", len(truth), tr.Floor())
		}
		for from := tr.Floor(); from <= tr.Index(); from++ {
			checkHistory(t, tr, from, truth[from-1:])
		}
	}
}

// checkHistory checks that a watch of "/" yields the events in want.
func checkHistory(t *testing.T, tr *tree.Tree, from uint64, want []kv.Event) {
	t.Helper()
	w, err := tr.Watch(t.Context(), "/", kv.WatchOptions{Recursive: true, From: from})
	if err != nil {
		t.Fatalf("watch from %d: %v", from, err)
	}
	for ev, err := range w.Events {
		if err != nil {
			t.Fatalf("watch from %d, at %d: %v", from, want[0].Index, err)
		}
		if !reflect.DeepEqual(ev, want[0]) {
			t.Fatalf("watch from %d: got %+v, want %+v", from, ev, want[0])
		}
		if want = want[1:]; len(want) == 0 {
			return
		}
	}
}

// TestForgottenEventsLeaveTheDisk writes many more events than the history keeps and
// checks the size of the files.
func TestForgottenEventsLeaveTheDisk(t *testing.T) {
	const kept, values, bytes = 1 << 20, 400, 20_000
	dir := t.TempDir()
	cfg := tree.Config{}.WithMemTable(512 << 10).WithLimits(tree.Limits{Events: 64, Bytes: kept})
	tr, _ := open(t, cfg, dir)
	noise := rand.NewChaCha8([32]byte{})
	value := make([]byte, bytes)
	var apart int
	for i := range values {
		_, _ = noise.Read(value)
		c := tree.Command{Op: tree.OpSet, Key: "/a", Value: string(value)}
		pos := raftstore.Position{Index: uint64(i + 1), Term: 1}
		apply(t, tr, batch{cmds: []raftstore.Command{{Index: pos.Index, Stamp: int64(i) * 1e9, Data: c.Encode()}}, pos: pos})
		if i == values/2 {
			if err := tr.Flush(t.Context()); err != nil {
				t.Fatal(err)
			}
			_, apart = diskUse(t, dir)
		}
	}
	if apart < 10*bytes {
		t.Errorf("%d bytes of events are kept apart from their keys", apart)
	}
	if err := tr.Compact(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := tr.Close(); err != nil {
		t.Fatal(err)
	}
	if all, apart := diskUse(t, dir); all > 2*kept || apart == 0 {
		t.Errorf("after events of %d bytes: %d bytes on disk, %d of them apart; history keeps %d", 2*values*bytes, all, apart, kept)
	}
}

func TestAnIdleStoreForgetsLargeEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, err := tree.OpenLocalTree("", tree.Config{InMemory: true})
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		for range 12 { // 24 MiB of events, with the previous values
			if _, err := l.Set(t.Context(), "/a", strings.Repeat("x", 1<<20), kv.SetOptions{}); err != nil {
				t.Fatal(err)
			}
		}
		for _, step := range []struct {
			idle   time.Duration
			oldest uint64
		}{{9 * time.Minute, 1}, {2 * time.Minute, 12}, {24 * time.Hour, 12}} {
			time.Sleep(step.idle)
			if got := l.Floor(); got != step.oldest {
				t.Errorf("after another %v, the history begins at %d, want %d", step.idle, got, step.oldest)
			}
		}
	})
}

func TestAFlushFreesALittleGarbage(t *testing.T) {
	dir := t.TempDir()
	tr, _ := open(t, tree.Config{}.WithLimits(tree.Limits{Events: 1}), dir)
	value := make([]byte, 4<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(value)
	for i, c := range []tree.Command{{Op: tree.OpSet, Key: "/a", Value: string(value)}, {Op: tree.OpDelete, Key: "/a"}, {Op: tree.OpSet, Key: "/b"}} {
		pos := raftstore.Position{Index: uint64(i + 1), Term: 1}
		apply(t, tr, batch{cmds: []raftstore.Command{{Index: pos.Index, Stamp: int64(i) * 1e9, Data: c.Encode()}}, pos: pos})
		if i == 1 {
			continue // the event of the deletion still has the value
		}
		if err := tr.Flush(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		if all, _ := diskUse(t, dir); all < 1<<20 {
			return
		} else if time.Now().After(deadline) {
			t.Fatalf("the files still have %d bytes", all)
		}
	}
}

// diskUse returns the size of all files in dir, and the size of the blob files alone.
func diskUse(t *testing.T, dir string) (all, apart int) {
	t.Helper()
	files, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		info, err := f.Info()
		if errors.Is(err, fs.ErrNotExist) {
			continue // removed since ReadDir
		}
		if err != nil {
			t.Fatal(err)
		}
		all += int(info.Size())
		if filepath.Ext(f.Name()) == ".blob" {
			apart += int(info.Size())
		}
	}
	return all, apart
}
