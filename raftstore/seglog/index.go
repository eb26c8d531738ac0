package seglog

import (
	"fmt"

	"github.com/strakeproject/strake/raftstore"
)

// location is the position of an entry on disk.
type location struct {
	segment uint32 // number of the segment
	offset  uint32 // of the entry's header
	length  uint32 // of the entry's data
}

// logIndex is the in-memory index of a log: its state and the locations of its
// entries.
type logIndex struct {
	hard raftstore.HardState
	base raftstore.LogPosition
	// missing counts the entries at the start of the log whose location is unknown. It is above
	// 0 only while the segments are being scanned.
	missing   uint64
	locations []location // of all further entries
}

// newLogIndex returns the index with which a scan starts. s is from the first segment's header.
func newLogIndex(s state) logIndex {
	return logIndex{hard: s.hard, base: s.base, missing: s.last - s.base.Index}
}

func (ix *logIndex) last() uint64 { return ix.base.Index + ix.missing + uint64(len(ix.locations)) }

func (ix *logIndex) state() state { return state{hard: ix.hard, base: ix.base, last: ix.last()} }

// locate returns the location of an entry.
func (ix *logIndex) locate(index uint64) location {
	return ix.locations[index-ix.base.Index-ix.missing-1]
}

// check returns an error if a group does not fit the log.
func (ix *logIndex) check(g *raftstore.LogGroup) error {
	base, last := ix.base.Index, ix.last()
	if g.Base != nil {
		base, last = g.Base.Index, g.Base.Index
	}
	if t := g.Trim; t != nil {
		if t.Index < base || t.Index > last {
			return fmt.Errorf("cannot trim to %d a log from %d to %d", t.Index, base, last)
		}
		base = t.Index
	}
	for i := range g.Entries {
		index := g.Entries[i].Index
		switch {
		case i == 0 && index <= base:
			return fmt.Errorf("entry %d is not after the base %d", index, base)
		case i == 0 && index > last+1:
			return fmt.Errorf("entry %d leaves a gap after %d", index, last)
		case i > 0 && index != g.Entries[i-1].Index+1:
			return fmt.Errorf("entry %d follows entry %d", index, g.Entries[i-1].Index)
		}
	}
	return nil
}

// rebase removes all entries and sets a new base.
func (ix *logIndex) rebase(base raftstore.LogPosition) {
	ix.base, ix.missing, ix.locations = base, 0, nil
}

// trim removes the entries up to a position. The memory of their locations is freed
// when the slice next grows.
func (ix *logIndex) trim(to raftstore.LogPosition) {
	n := to.Index - ix.base.Index
	trimmed := min(n, ix.missing)
	ix.missing -= trimmed
	ix.locations = ix.locations[n-trimmed:]
	ix.base = to
}

// truncate removes the entries from index on. index must be after the base.
func (ix *logIndex) truncate(index uint64) {
	keep := index - ix.base.Index - 1
	if keep < ix.missing {
		ix.missing, ix.locations = keep, ix.locations[:0]
		return
	}
	ix.locations = ix.locations[:min(uint64(len(ix.locations)), keep-ix.missing)]
}

// applyGroup applies a group that was read from a segment.
func (ix *logIndex) applyGroup(g *group) error {
	if g.flags&flagBase != 0 {
		ix.rebase(g.base)
	}
	if g.flags&flagTrim != 0 {
		if g.trim.Index < ix.base.Index || g.trim.Index > ix.last() {
			return errMalformed
		}
		ix.trim(g.trim)
	}
	if len(g.locations) > 0 {
		if g.firstIndex <= ix.base.Index || g.firstIndex > ix.last()+1 {
			return errMalformed
		}
		ix.truncate(g.firstIndex)
		ix.locations = append(ix.locations, g.locations...)
	}
	if g.flags&flagHard != 0 {
		ix.hard = g.hard
	}
	return nil
}

// firstSegment returns the number of the oldest segment that is still needed: the one with the
// first entry, or `tail` if the log is empty.
func (ix *logIndex) firstSegment(tail uint32) uint32 {
	if len(ix.locations) > 0 {
		return ix.locations[0].segment
	}
	return tail
}
