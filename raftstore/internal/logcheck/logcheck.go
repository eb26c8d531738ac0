// Package logcheck verifies what a raftstore.LogStore contains after a crash.
package logcheck

import (
	"bytes"
	"fmt"
	"slices"
	"sync"

	"github.com/strakeproject/strake/raftstore"
)

// LogRecorder wraps a LogStore and records every Append, so that CheckSurvivor can verify what
// the store contains after a crash.
type LogRecorder struct {
	raftstore.LogStore

	mu     sync.Mutex
	First  LogImage
	groups []raftstore.LogGroup
	synced int // number of groups that are durable
}

// RecordLog returns a LogRecorder for a store. Call it right after the store is opened.
func RecordLog(store raftstore.LogStore) (*LogRecorder, error) {
	im, err := ReadImage(store)
	return &LogRecorder{LogStore: store, First: im}, err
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
	got, err := ReadImage(store)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	im := r.First.Clone()
	for i := range after.begun + 1 {
		if i > 0 {
			im.Apply(r.groups[i-1])
		}
		if i >= before.synced && im.Equal(got) {
			return nil
		}
	}
	return fmt.Errorf("log has %v, want the state after %d to %d of %d groups; after the last it is %v",
		got, before.synced, after.begun, len(r.groups), im)
}

// LogImage is the content of a log.
type LogImage struct {
	Hard    raftstore.HardState
	Base    raftstore.LogPosition
	Entries []raftstore.LogEntry
}

// ReadImage reads all of a store.
func ReadImage(store raftstore.LogStore) (LogImage, error) {
	st, err := store.State()
	if err != nil {
		return LogImage{}, err
	}
	im := LogImage{Hard: st.Hard, Base: st.Base}
	for next := st.Base.Index + 1; next <= st.Last; {
		es, err := store.Entries(next, st.Last+1, 1<<10)
		if err != nil {
			return LogImage{}, err
		}
		for _, e := range es {
			if e.Index != next {
				return LogImage{}, fmt.Errorf("entry %d where %d belongs", e.Index, next)
			}
			im.Entries = append(im.Entries, e)
			next++
		}
	}
	return im, nil
}

func (im *LogImage) Clone() LogImage {
	c := *im
	c.Entries = slices.Clone(im.Entries)
	return c
}

func (im *LogImage) Last() uint64 { return im.Base.Index + uint64(len(im.Entries)) }

// Apply applies a group as Append does.
func (im *LogImage) Apply(g raftstore.LogGroup) {
	if g.Base != nil {
		im.Base, im.Entries = *g.Base, nil
	}
	if g.Trim != nil {
		im.Entries = slices.Clone(im.Entries[g.Trim.Index-im.Base.Index:])
		im.Base = *g.Trim
	}
	if len(g.Entries) > 0 {
		keep := g.Entries[0].Index - im.Base.Index - 1
		im.Entries = append(im.Entries[:keep:keep], g.Entries...)
	}
	if g.Hard != nil {
		im.Hard = *g.Hard
	}
}

func (im *LogImage) Equal(other LogImage) bool {
	return im.Hard == other.Hard && im.Base == other.Base &&
		slices.EqualFunc(im.Entries, other.Entries, func(a, b raftstore.LogEntry) bool {
			return a.Index == b.Index && a.Term == b.Term && a.Kind == b.Kind && bytes.Equal(a.Data, b.Data)
		})
}

func (im LogImage) String() string {
	return fmt.Sprintf("{%+v, base %v, last %d}", im.Hard, im.Base, im.Last())
}
