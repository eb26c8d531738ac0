package mvcc

import (
	"errors"
	"math"
	"slices"

	"github.com/strakeproject/strake/kv/internal/stored"
)

// A history lists the revisions in which a key of a span has changed. It is immutable.
//
// After a restart, all watches resume at old revisions, and few of them have missed an event. If each read
// the log, the cost would be watches times revisions. Instead:
//
//  1. The watches of one span share its history.
//  2. The records of the span's own keys give the history, if they are fewer than the revisions.
//  3. Only otherwise one scan of the log gives it.
type history struct {
	from, to  int64
	revisions []int64 // ascending
}

// maxHistory limits the memory of a history. A watch that needs more takes one after the other.
const maxHistory = 1 << 16

func (h history) has(revision int64) bool { return h.from <= revision && revision <= h.to }

func (h history) since(revision int64) []int64 {
	i, _ := slices.BinarySearch(h.revisions, revision)
	return h.revisions[i:]
}

// history returns a history that has the revision from, which must not be compacted.
func (g *group) history(v *view, from int64) (history, error) {
	g.finding.Lock()
	defer g.finding.Unlock()
	if g.past.has(from) {
		return g.past, nil
	}
	h, err := v.historyOfKeys(g.Span, from)
	if errors.Is(err, errTooMany) {
		h, err = v.historyOfLog(g.Span, from)
	}
	if err == nil {
		g.past = h
	}
	return h, err
}

var errTooMany = errors.New("too many records")

// historyOfKeys finds each put in the version that it has written, and each deletion in its undo record.
func (v *view) historyOfKeys(s Span, from int64) (history, error) {
	h, budget := history{from: from, to: v.revision}, v.revision-from+1
	add := func(revision int64) {
		if h.has(revision) {
			h.revisions = append(h.revisions, revision)
		}
	}
	add(v.compacted) // its undo records are gone
	visit := func(key, record []byte) (bool, error) {
		budget--
		if budget < 0 || len(h.revisions) >= maxHistory {
			return false, errTooMany
		}
		if key[0] == tableUndo {
			add(lastNumber(key))
		}
		found, err := decodeStored(key, record)
		add(found.ModRevision)
		return true, err
	}
	current, undo := bounds(s, tableCurrent, currentKey), bounds(s, tableUndo, undoPrefix)
	if s.single() {
		current.UpperBound = append(currentKey(nil, s.Key), 0)
		undo.LowerBound, undo.UpperBound = undoKey(nil, s.Key, from), undoKey(nil, s.Key, math.MaxInt64)
	}
	err := stored.Scan(v.reader, current.LowerBound, current.UpperBound, visit)
	if err == nil {
		err = stored.Scan(v.reader, undo.LowerBound, undo.UpperBound, visit)
	}
	slices.Sort(h.revisions)
	h.revisions = slices.Compact(h.revisions)
	return h, err
}

func (v *view) historyOfLog(s Span, from int64) (history, error) {
	h := history{from: from, to: v.revision}
	err := stored.Scan(v.reader, logKey(nil, from), tableEnd(tableLog), func(key, record []byte) (bool, error) {
		if len(h.revisions) == maxHistory {
			h.to = lastNumber(key) - 1
			return false, nil
		}
		isInSpan := false
		err := eachChange(record, func(c change) error {
			isInSpan = isInSpan || s.contains(c.key)
			return nil
		})
		if isInSpan {
			h.revisions = append(h.revisions, lastNumber(key))
		}
		return true, err
	})
	return h, err
}
