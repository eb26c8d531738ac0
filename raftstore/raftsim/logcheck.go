package raftsim

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"github.com/strakeproject/strake/raftstore"
)

// LogRecorder wraps a LogStore and records every Append, so that CheckSurvivor can verify what
// the store contains after a crash.
type LogRecorder struct {
	raftstore.LogStore

	mu     sync.Mutex
	first  logImage
	groups []raftstore.LogGroup
	synced int // number of groups that are durable
}

// RecordLog returns a LogRecorder for a store. Call it right after the store is opened.
func RecordLog(store raftstore.LogStore) (*LogRecorder, error) {
	im, err := readImage(store)
	return &LogRecorder{LogStore: store, first: im}, err
}

// Append records the group and passes it on.
func (r *LogRecorder) Append(g raftstore.LogGroup, sync bool) error {
	r.mu.Lock()
	r.groups = append(r.groups, g)
	n := len(r.groups)
	r.mu.Unlock()
	err := r.LogStore.Append(g, sync)
	if err == nil && sync {
		r.mu.Lock()
		r.synced = n
		r.mu.Unlock()
	}
	return err
}

// LogMark identifies a moment in a recording: how many appends had begun, and how many were
// synced.
type LogMark struct{ synced, begun int }

// Mark returns the current LogMark.
func (r *LogRecorder) Mark() LogMark {
	r.mu.Lock()
	defer r.mu.Unlock()
	return LogMark{r.synced, len(r.groups)}
}

// CheckSurvivor verifies a store that was reopened after a crash. Take one mark before the
// crash and one after it. Every append that was synced at the first mark must have survived.
// Later appends may be lost, but only from the end.
func (r *LogRecorder) CheckSurvivor(store raftstore.LogStore, before, after LogMark) error {
	got, err := readImage(store)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	im := r.first.clone()
	for i := range after.begun + 1 {
		if i > 0 {
			im.apply(r.groups[i-1])
		}
		if i >= before.synced && im.equal(got) {
			return nil
		}
	}
	return fmt.Errorf("log has %v, want the state after %d to %d of %d groups; after the last it is %v",
		got, before.synced, after.begun, len(r.groups), im)
}

// logImage is the content of a log.
type logImage struct {
	hard    raftstore.HardState
	base    raftstore.LogPosition
	entries []raftstore.LogEntry
}

func readImage(store raftstore.LogStore) (logImage, error) {
	st, err := store.State()
	if err != nil {
		return logImage{}, err
	}
	im := logImage{hard: st.Hard, base: st.Base}
	for next := st.Base.Index + 1; next <= st.Last; {
		es, err := store.Entries(next, st.Last+1, 1<<10)
		if err != nil {
			return logImage{}, err
		}
		for _, e := range es {
			if e.Index != next {
				return logImage{}, fmt.Errorf("entry %d where %d belongs", e.Index, next)
			}
			im.entries = append(im.entries, e)
			next++
		}
	}
	return im, nil
}

func (im *logImage) clone() logImage {
	c := *im
	c.entries = slices.Clone(im.entries)
	return c
}

func (im *logImage) last() uint64 { return im.base.Index + uint64(len(im.entries)) }

// apply applies a group as Append does.
func (im *logImage) apply(g raftstore.LogGroup) {
	if g.Base != nil {
		im.base, im.entries = *g.Base, nil
	}
	if g.Trim != nil {
		im.entries = slices.Clone(im.entries[g.Trim.Index-im.base.Index:])
		im.base = *g.Trim
	}
	if len(g.Entries) > 0 {
		keep := g.Entries[0].Index - im.base.Index - 1
		im.entries = append(im.entries[:keep:keep], g.Entries...)
	}
	if g.Hard != nil {
		im.hard = *g.Hard
	}
}

func (im *logImage) equal(other logImage) bool {
	return im.hard == other.hard && im.base == other.base &&
		slices.EqualFunc(im.entries, other.entries, func(a, b raftstore.LogEntry) bool {
			return a.Index == b.Index && a.Term == b.Term && a.Kind == b.Kind && bytes.Equal(a.Data, b.Data)
		})
}

func (im logImage) String() string {
	return fmt.Sprintf("{%+v, base %v, last %d}", im.hard, im.base, im.last())
}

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
		rec, err := RecordLog(store)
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
func liveLog(d *Disk, rec *LogRecorder, rng *rand.Rand) error {
	// One of the next 60 operations fails.
	d.Inject(Fault{After: rng.IntN(60), Err: ErrPowerLoss})
	im := rec.first.clone()
	for range 40 {
		g := randomGroup(&im, rng)
		im.apply(g)
		if err := rec.Append(g, rng.IntN(2) == 0); err != nil {
			return nil //nolint:nilerr // the injected fault
		}
		got, err := readImage(rec)
		if err != nil {
			return err
		}
		if !im.equal(got) {
			return fmt.Errorf("log has %v, want %v", got, im)
		}
	}
	return nil
}

// randomGroup returns a random group that can be appended to the log im.
func randomGroup(im *logImage, rng *rand.Rand) raftstore.LogGroup {
	var g raftstore.LogGroup
	term := im.hard.Term + uint64(rng.IntN(2))
	base, last := im.base.Index, im.last()
	switch n := rng.IntN(20); {
	case n == 0:
		base += uint64(rng.IntN(10))
		last = base
		g.Base = &raftstore.LogPosition{Index: base, Term: term}
	case n < 4 && last > base:
		e := im.entries[rng.IntN(len(im.entries))]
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
	if rng.IntN(2) == 0 || term != im.hard.Term {
		g.Hard = &raftstore.HardState{Term: term, Vote: rng.Uint64N(4), Commit: rng.Uint64N(1000)}
	}
	return g
}
