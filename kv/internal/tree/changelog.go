package tree

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/state"
	"github.com/strakeproject/strake/kv/internal/stored"
)

// An eventBatch is one record of the changelog and holds consecutive events. It never spans
// raft log entries, so all members form the same batches. It never spans history segments, so
// a segment can be deleted whole.
//
// The key of a batch is the index of its last event, so a seek to index i finds the
// batch that contains event i.
type eventBatch struct {
	entry   uint64 // log index
	segment uint64 // first index of the segment
	last    uint64 // index of the last event
	events  int    // number of events
	bytes   int    // encoded size
}

// eventBatchBytes is the size at which a batch ends. It limits how much must be
// decoded to read one event.
const eventBatchBytes = 16 << 10

// emit records a change: it increments the store index and queues an event for the changelog
// and the watchers. It returns the event, which is the command's result.
func (x *txn) emit(action kv.Action, node kv.Node, prev *kv.Node, refresh bool) (kv.Event, error) {
	x.state.Index++
	s := &x.t.scratch
	s.events = append(s.events, event{
		refresh: refresh, Event: kv.Event{Action: action, Node: node, PrevNode: prev, Index: x.state.Index},
	})
	ev := &s.events[len(s.events)-1]
	answer := ev.Event
	if !node.Expiration.IsZero() || prev != nil && !prev.Expiration.IsZero() {
		ev.Time = unixTime(wallAt(x.state.Clock, x.state.WallOffset))
	}
	bytes := ev.encodedLen()
	segment := x.t.hist.add(x.t.cfg.limits, ev.Index, x.state.Clock, int64(bytes))
	n := len(s.batches)
	if n == 0 || s.batches[n-1].entry != x.entry || s.batches[n-1].segment != segment || s.batches[n-1].bytes >= eventBatchBytes {
		if err := x.writeAhead(); err != nil {
			return kv.Event{}, err
		}
		s.batches = append(s.batches, eventBatch{entry: x.entry, segment: segment})
	}
	x.eventBytes += bytes
	batch := &s.batches[len(s.batches)-1]
	batch.last = ev.Index
	batch.events++
	batch.bytes += bytes
	return answer, nil
}

// useIndex increases the store index for a change without an event.
func (x *txn) useIndex() {
	x.state.Index++
	x.t.hist.add(x.t.cfg.limits, x.state.Index, x.state.Clock, 0)
}

// maxEventBytes limits the values of the events that a txn keeps in memory.
const maxEventBytes = 8 << 20

// writeAhead writes the events ahead of the batch if they are large. All their records must be complete. No
// reader asks for an event beyond the store index, and dropAhead deletes them after a crash.
func (x *txn) writeAhead() error {
	if x.eventBytes < maxEventBytes {
		return nil
	}
	s := &x.t.scratch
	if err := x.writeEvents(x.b.Ahead); err != nil {
		return err
	}
	for _, batch := range s.batches {
		for range batch.events {
			s.events[x.written].Node.Value, s.events[x.written].PrevNode = "", nil
			x.written++
		}
	}
	s.batches, x.eventBytes = s.batches[:0], 0
	return nil
}

// dropAhead deletes the events beyond the store index. The replay may divide them into other records.
func dropAhead(db *state.DB, index uint64) error {
	lower, upper := eventKey(index+1), tableEnd(tableEvent)
	return stored.Scan(db, lower, upper, func(_, _ []byte) (bool, error) { return false, db.DeleteRange(lower, upper, pebble.NoSync) })
}

// writeEvents writes the events, after the nodes: Pebble inserts faster if each key is close to the previous one.
func (x *txn) writeEvents(target func() (*pebble.Batch, error)) error {
	events := x.t.scratch.events[x.written:]
	for _, batch := range x.t.scratch.batches {
		to, err := target()
		if err != nil {
			return err
		}
		op := to.SetDeferred(eventKeyLen, batch.bytes)
		appendEventKey(op.Key[:0], batch.last)
		b := op.Value[:0]
		for i := range events[:batch.events] {
			b = events[i].append(b)
		}
		if len(b) != batch.bytes {
			return fmt.Errorf("events up to %d take %d bytes, not %d", batch.last, len(b), batch.bytes)
		}
		if err := op.Finish(); err != nil {
			return err
		}
		events = events[batch.events:]
	}
	return nil
}

// errHistory is returned by readHistory if the changelog no longer has the first requested
// event.
var errHistory = errors.New("history cleared")

// readHistory calls fn for each stored event with an index in [lo, hi] until fn returns false.
// It fails with errHistory if the history no longer reaches back to lo.
func (t *Tree) readHistory(lo, hi uint64, fn func(event) bool) error {
	db, err := t.acquire()
	if err != nil {
		return err
	}
	defer db.Release()
	// Check the floor (the oldest index kept) after readEvents has taken its snapshot. Pruning
	// raises the floor before it deletes events, so this check cannot miss a concurrent deletion.
	return db.NoteRead(readEvents(db, lo, hi, func() error {
		if lo < t.floor.Load() {
			return errHistory
		}
		return nil
	}, fn))
}

// readEvents calls fn for each event with an index in [lo, hi] until fn returns false. It
// reads from a snapshot. check() runs right after the snapshot is taken and can abort the read
// with an error.
func readEvents(db pebble.Reader, lo, hi uint64, check func() error, fn func(event) bool) error {
	it, err := db.NewIter(&pebble.IterOptions{LowerBound: eventKey(lo), UpperBound: tableEnd(tableEvent)})
	if err != nil {
		return err
	}
	if err := check(); err != nil {
		return errors.Join(err, it.Close())
	}
	for ok := it.First(); ok; ok = it.Next() {
		events, err := decodeEventBatch(it.Value())
		if err != nil {
			return errors.Join(fmt.Errorf("%w under %x", err, it.Key()), it.Close())
		}
		for _, ev := range events {
			if ev.Index < lo {
				continue
			}
			if ev.Index > hi || !fn(ev) {
				return it.Close()
			}
		}
	}
	return it.Close()
}

func decodeEventBatch(b []byte) ([]event, error) {
	var events []event
	for d := (stored.Decoder{Rest: b}); ; {
		ev := decodeEvent(&d)
		if d.Failed {
			return nil, errors.New("malformed event")
		}
		if events = append(events, ev); d.Done() {
			return events, nil
		}
	}
}

// limits bounds the event history. An event is kept while it is recent by age, unless the history exceeds
// its size in bytes. An older one is kept while it is recent by count, unless the history exceeds agedBytes.
// ringEvents and ringBytes bound the in-memory copy of the latest events.
type limits struct {
	events uint64
	age    time.Duration
	bytes  int64

	ringEvents, ringBytes int
}

// agedBytes holds the 1,000 events that etcd keeps, if each has 4 KiB.
const agedBytes = 4 << 20

func (l *limits) setDefaults() {
	if l.events == 0 {
		l.events = 10_000
	}
	if l.age == 0 {
		l.age = 10 * time.Minute
	}
	if l.bytes == 0 {
		l.bytes = 256 << 20
	}
	if l.ringEvents == 0 {
		l.ringEvents = 64 << 10
	}
	if l.ringBytes == 0 {
		l.ringBytes = 16 << 20
	}
}

// history records which part of the changelog exists. The changelog is divided into
// segments of consecutive indexes. Old segments are deleted whole, each with one range
// deletion. This depends only on the commands and their timestamps, so all members
// delete the same events.
type history struct {
	segs  []segment
	bytes int64  // sum over all segments
	saved uint64 // the last index covered by the stored segments
}

// A segment is the unit in which history is deleted: the events with indexes in [first, last].
// Segments have no gaps between them, and each is stored under its first index.
type segment struct {
	first, last uint64
	bytes       int64
	stamp       int64 // cluster time of the last event
}

// segmentBytes is the size at which a new segment begins. It keeps each deletion small even if
// the events are large.
const segmentBytes = 4 << 20

// floor returns the oldest index in the history. For an empty history it returns the given
// store index plus one.
func (h *history) floor(index uint64) uint64 {
	if len(h.segs) == 0 {
		return index + 1
	}
	return h.segs[0].first
}

// add adds the size of an event to the last segment, or to a new segment if the last one
// is full. It returns the first index of the segment.
func (h *history) add(lim limits, index uint64, clock, bytes int64) uint64 {
	perSegment := min(max(lim.events/16, 1), 1024)
	n := len(h.segs)
	if n == 0 || h.segs[n-1].last-h.segs[n-1].first+1 >= perSegment || h.segs[n-1].bytes >= segmentBytes {
		h.segs = append(h.segs, segment{first: index})
		n++
	}
	s := &h.segs[n-1]
	s.last, s.stamp = index, clock
	s.bytes += bytes
	h.bytes += bytes
	return s.first
}

// save writes the segments that add has changed.
func (h *history) save(b *pebble.Batch, s *scratch) error {
	for i := len(h.segs) - 1; i >= 0 && h.segs[i].last > h.saved; i-- {
		s.key, s.value = appendSegmentKey(s.key[:0], h.segs[i].first), h.segs[i].append(s.value[:0])
		if err := b.Set(s.key, s.value, nil); err != nil {
			return err
		}
	}
	if n := len(h.segs); n > 0 {
		h.saved = h.segs[n-1].last
	}
	return nil
}

// prune deletes the segments that exceed the limits and returns their number.
func (h *history) prune(b *state.Batch, lim limits, index uint64, clock int64) (dropped int, err error) {
	for ; len(h.segs) > 1; dropped++ {
		s := h.segs[0]
		old := (index-s.last >= lim.events || h.bytes > agedBytes) && clock-s.stamp > int64(lim.age)
		if !old && h.bytes <= lim.bytes {
			return dropped, nil
		}
		if err := s.delete(b.Batch); err != nil {
			return dropped, err
		}
		if h.bytes <= lim.bytes && index-s.last < lim.events { // else writes go on, and free the space
			b.Freed += s.bytes
		}
		h.bytes -= s.bytes
		h.segs = h.segs[1:]
	}
	return dropped, nil
}

// due returns the cluster time from which prune deletes a segment although nothing is written, or never.
func (h *history) due(lim limits) int64 {
	if len(h.segs) < 2 || h.bytes <= agedBytes {
		return never
	}
	return h.segs[0].stamp + int64(lim.age) + 1
}

// SkipIndexes raises the store index by n, and deletes the history. The change is not replicated: call
// it right after Open, on the first member of a new cluster.
func (t *Tree) SkipIndexes(n uint64) error {
	return t.wrap(t.machine.Rewrite(func(b *state.Batch) (err error) {
		b.Meta.Index += n
		for _, s := range t.hist.segs {
			err = errors.Join(err, s.delete(b.Batch))
		}
		return err
	}))
}

func (s *segment) delete(b *pebble.Batch) error {
	return errors.Join(b.DeleteRange(eventKey(s.first), eventKey(s.last+1), nil), b.Delete(segmentKey(s.first), nil))
}

func (s *segment) append(b []byte) []byte {
	b = binary.AppendUvarint(b, s.last)
	b = binary.AppendVarint(b, s.bytes)
	return binary.AppendVarint(b, s.stamp)
}

// load reads the segments from the database.
func (h *history) load(r pebble.Reader) error {
	upper := append(metaSegment[:1:1], metaSegment[1]+1)
	return stored.Scan(r, metaSegment, upper, func(k, v []byte) (bool, error) {
		if len(k) != len(metaSegment)+8 {
			return false, fmt.Errorf("malformed history segment key %x", k)
		}
		d := stored.Decoder{Rest: v}
		s := segment{first: binary.BigEndian.Uint64(k[len(metaSegment):])}
		s.last, s.bytes, s.stamp = d.Uvarint(), d.Varint(), d.Varint()
		if !d.Done() || s.last < s.first {
			return false, fmt.Errorf("malformed history segment %d", s.first)
		}
		h.segs = append(h.segs, s)
		h.bytes += s.bytes
		h.saved = s.last
		return true, nil
	})
}

// An event is a kv.Event plus internal bookkeeping. It is stored in the changelog and
// delivered to watchers, and is immutable once emitted.
type event struct {
	kv.Event
	refresh bool // only the TTL changed: not delivered to watchers
	memory  int  // result of size, set when the event is added to the ring
}

// actions maps stored codes to actions.
var actions = [...]kv.Action{
	1: kv.ActionGet, 2: kv.ActionSet, 3: kv.ActionCreate, 4: kv.ActionUpdate, 5: kv.ActionDelete,
	6: kv.ActionExpire, 7: kv.ActionCompareAndSwap, 8: kv.ActionCompareAndDelete,
}

const (
	eventRefresh = 1 << iota
	eventPrev
	eventDir
	eventExpires
	eventPrevDir
	eventPrevExpires
	eventTime
	eventFlags = 1<<iota - 1
)

// deliver returns a copy of the event that the watcher may keep and change.
func (e *event) deliver() kv.Event {
	ev := e.Event
	if ev.PrevNode != nil {
		prev := *ev.PrevNode
		ev.PrevNode = &prev
	}
	return ev
}

// size estimates the memory of the event in bytes.
func (e *event) size() int {
	n := 64 + len(e.Node.Key) + len(e.Node.Value)
	if e.PrevNode != nil {
		n += 32 + len(e.PrevNode.Value)
	}
	return n
}

// append encodes the event:
//
//	action(1) flags(1) index(uvarint) [time(8)] key node [previous node]
//
// The previous node has the same key. Indexes are stored as absolute numbers, so that
// each event can be decoded on its own.
func (e *event) append(b []byte) []byte {
	b = append(b, actionCode(e.Action), e.flags())
	b = binary.AppendUvarint(b, e.Index)
	if !e.Time.IsZero() {
		b = binary.BigEndian.AppendUint64(b, uint64(unixNanos(e.Time)))
	}
	b = appendString(b, e.Node.Key)
	b = appendNode(b, &e.Node)
	if e.PrevNode != nil {
		b = appendNode(b, e.PrevNode)
	}
	return b
}

// encodedLen returns the number of bytes that append adds.
func (e *event) encodedLen() int {
	n := 2 + uvarintLen(e.Index) + stringLen(e.Node.Key) + nodeLen(&e.Node)
	if !e.Time.IsZero() {
		n += 8
	}
	if e.PrevNode != nil {
		n += nodeLen(e.PrevNode)
	}
	return n
}

// actionCode returns the stored code of an action.
func actionCode(a kv.Action) byte {
	for i, known := range actions {
		if known == a {
			return byte(i)
		}
	}
	return 0
}

func (e *event) flags() byte {
	var f byte
	set := func(on bool, flag byte) {
		if on {
			f |= flag
		}
	}
	set(e.refresh, eventRefresh)
	set(e.Node.Dir, eventDir)
	set(!e.Node.Expiration.IsZero(), eventExpires)
	set(!e.Time.IsZero(), eventTime)
	if p := e.PrevNode; p != nil {
		set(true, eventPrev)
		set(p.Dir, eventPrevDir)
		set(!p.Expiration.IsZero(), eventPrevExpires)
	}
	return f
}

func appendNode(b []byte, n *kv.Node) []byte { return appendString(appendNodeInfo(b, n), n.Value) }

// nodeLen returns the number of bytes that appendNode adds.
func nodeLen(n *kv.Node) int {
	size := uvarintLen(n.CreatedIndex) + uvarintLen(n.ModifiedIndex) + stringLen(n.Value)
	if !n.Expiration.IsZero() {
		size += 8
	}
	return size
}

// appendNodeInfo is appendNode without the value.
func appendNodeInfo(b []byte, n *kv.Node) []byte {
	b = binary.AppendUvarint(b, n.CreatedIndex)
	b = binary.AppendUvarint(b, n.ModifiedIndex)
	if !n.Expiration.IsZero() {
		b = binary.BigEndian.AppendUint64(b, uint64(unixNanos(n.Expiration)))
	}
	return b
}

// decodeEvent is the inverse of append.
func decodeEvent(d *stored.Decoder) event {
	action, flags, ok := decodeActionFlags(d)
	if !ok {
		return event{}
	}
	e := event{refresh: flags&eventRefresh != 0}
	e.Action = action
	e.Index = d.Uvarint()
	if flags&eventTime != 0 {
		e.Time = unixTime(d.Int64())
	}
	key := d.Text()
	e.Node = decodeNode(d, key, flags&eventDir != 0, flags&eventExpires != 0)
	if flags&eventPrev != 0 {
		prev := decodeNode(d, key, flags&eventPrevDir != 0, flags&eventPrevExpires != 0)
		e.PrevNode = &prev
	}
	return e
}

func decodeActionFlags(d *stored.Decoder) (action kv.Action, flags byte, ok bool) {
	code, flags := d.Byte(), d.Byte()
	if code == 0 || int(code) >= len(actions) || flags&^eventFlags != 0 {
		d.Fail()
		return "", 0, false
	}
	return actions[code], flags, true
}

func decodeNode(d *stored.Decoder, key string, dir, expires bool) kv.Node {
	n := decodeNodeInfo(d, key, dir, expires)
	n.Value = d.Text()
	return n
}

// decodeNodeInfo is decodeNode without the value.
func decodeNodeInfo(d *stored.Decoder, key string, dir, expires bool) kv.Node {
	n := kv.Node{Key: key, Dir: dir, CreatedIndex: d.Uvarint(), ModifiedIndex: d.Uvarint()}
	if expires {
		n.Expiration = unixTime(d.Int64())
		if n.Expiration.IsZero() {
			d.Fail()
		}
	}
	return n
}
