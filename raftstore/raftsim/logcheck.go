package raftsim

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/internal/logcheck"
)

// TestLogStore tests a LogStore with random groups and power losses. After each power loss it
// opens the store again and checks the content. The function open must return a store that keeps
// all its files on the disk.
func TestLogStore(t *testing.T, seed uint64, open func(*Disk) (raftstore.LogStore, error)) {
	t.Helper()
	rng := rand.New(rand.NewPCG(seed, 0))
	d := NewDisk()
	for life := range 20 {
		store, err := open(d)
		if err != nil {
			t.Fatalf("seed %d, life %d: open: %v", seed, life, err)
		}
		rec, err := logcheck.RecordLog(store)
		if err != nil {
			t.Fatalf("seed %d, life %d: read: %v", seed, life, err)
		}
		if err := liveLog(d, rec, rng); err != nil {
			t.Fatalf("seed %d, life %d: %v", seed, life, err)
		}
		before := rec.Mark()
		d.Crash(rng.IntN(101), rng)
		_ = store.Close() // fails: its disk is gone
		if store, err = open(d); err != nil {
			t.Fatalf("seed %d, life %d: open after a crash: %v", seed, life, err)
		}
		if err := rec.CheckSurvivor(store, before, before); err != nil {
			t.Fatalf("seed %d, life %d: %v", seed, life, err)
		}
		if err := store.Close(); err != nil {
			t.Fatalf("seed %d, life %d: close: %v", seed, life, err)
		}
	}
}

// liveLog appends random groups until the disk fails, and compares the content after each one.
func liveLog(d *Disk, rec *logcheck.LogRecorder, rng *rand.Rand) error {
	// One of the next 60 operations fails.
	d.Inject(Fault{After: rng.IntN(60), Err: ErrPowerLoss})
	im := rec.First.Clone()
	for range 40 {
		g := randomGroup(&im, rng)
		im.Apply(g)
		if err := rec.Append(g, rng.IntN(2) == 0); err != nil {
			return nil //nolint:nilerr // the injected fault
		}
		got, err := logcheck.ReadImage(rec)
		if err != nil {
			return err
		}
		if !im.Equal(got) {
			return fmt.Errorf("log has %v, want %v", got, im)
		}
	}
	return nil
}

// randomGroup returns a random group that can be appended to the log im.
func randomGroup(im *logcheck.LogImage, rng *rand.Rand) raftstore.LogGroup {
	var g raftstore.LogGroup
	term := im.Hard.Term + uint64(rng.IntN(2))
	base, last := im.Base.Index, im.Last()
	switch n := rng.IntN(20); {
	case n == 0:
		base += uint64(rng.IntN(10))
		last = base
		g.Base = &raftstore.LogPosition{Index: base, Term: term}
	case n < 4 && last > base:
		e := im.Entries[rng.IntN(len(im.Entries))]
		base = e.Index
		g.Trim = &raftstore.LogPosition{Index: e.Index, Term: e.Term}
	}
	next := last + 1
	if rng.IntN(4) == 0 {
		next -= rng.Uint64N(last - base + 1)
	}
	for range rng.IntN(4) {
		data := make([]byte, rng.IntN(64)<<rng.IntN(10))
		for i := range data {
			data[i] = byte(rng.Uint32())
		}
		g.Entries = append(g.Entries, raftstore.LogEntry{Index: next, Term: term, Kind: raftstore.EntryKind(rng.IntN(2)), Data: data})
		next++
	}
	if rng.IntN(2) == 0 || term != im.Hard.Term {
		g.Hard = &raftstore.HardState{Term: term, Vote: rng.Uint64N(4), Commit: rng.Uint64N(1000)}
	}
	return g
}
