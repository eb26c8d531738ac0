package mvcc

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/internal/rbac"
)

// Watch describes a watch.
type Watch struct {
	Span
	// From is the first revision. It may be in the future. Default: the next one.
	From int64
	// Previous sets Event.Previous.
	Previous          bool
	NoPuts, NoDeletes bool
}

// Event is one change of a key.
type Event struct {
	// If Deleted is set, KeyValue has only Key and ModRevision.
	Deleted  bool
	KeyValue *KeyValue
	// Previous is nil for a new key, and if the version is compacted.
	Previous *KeyValue
}

// size estimates the memory of the event.
func (e *Event) size() int {
	n := 128 + len(e.KeyValue.Key) + len(e.KeyValue.Value)
	if e.Previous != nil {
		n += 96 + len(e.Previous.Key) + len(e.Previous.Value)
	}
	return n
}

// Changes is what a watch delivers.
type Changes struct {
	Revision int64 // of the store
	// Events has all matching events of one or more revisions, in order.
	Events []Event
	// Compacted is not 0 if the watch has ended, because it needs events before this revision.
	Compacted int64
}

// Watch yields the changes of a span until ctx ends. The watch begins with the loop. The last element has an
// error: ErrCompacted, ErrClosed, ErrEmptyWatch, or the error of ctx.
func (s *Store) Watch(ctx context.Context, w Watch) iter.Seq2[Changes, error] {
	return func(yield func(Changes, error) bool) {
		if err := s.awaitCaughtUp(ctx); err != nil {
			yield(Changes{}, err)
			return
		}
		stream := plumbing{s}.NewStream()
		defer stream.Close()
		_, revision, err := stream.Watch(0, w)
		c := Changes{Revision: revision}
		for err == nil {
			select {
			case <-ctx.Done():
				c, err = Changes{}, ctx.Err()
			case <-stream.Ready():
				if _, c, err = stream.Poll(ctx); c.Compacted != 0 {
					err = ErrCompacted
				} else if len(c.Events) > 0 && !yield(c, nil) {
					return
				}
			}
		}
		yield(c, err)
	}
}

// A stream serves many watches with one goroutine. It is not safe for concurrent use.
//
//	for {
//		<-stream.Ready()
//		id, changes, err := stream.Poll(ctx)
//	}
type stream struct {
	store   *Store
	watches map[int64]*watch
	nextID  int64
	ready   chan struct{} // capacity 1; signaled while queue is not empty
	queue   []*watch      // the watches that are not idle; guarded by hub.mu
}

type watch struct {
	Watch
	id     int64
	stream *stream
	group  *group
	// fromLog makes the next poll ignore the recent events: they may be compacted, or are many.
	fromLog bool
	past    history // while the watch reads the log

	// Guarded by hub.mu.
	idle bool
	next int64 // the first revision that is not polled; an idle watch has no event up to hub.revision
}

// NewStream returns a stream without watches. The caller must close it.
func (s plumbing) NewStream() *stream {
	return &stream{store: s.Store, watches: map[int64]*watch{}, ready: make(chan struct{}, 1)}
}

// Watch adds a watch, and returns its ID and the current revision. The ID 0 asks for the next free number,
// from 0 on. A start before the compacted revision is no error here: Poll reports it.
//
// Errors: ErrCompacted for a negative start, ErrEmptyWatch, ErrDuplicateWatch, and missing permissions.
func (s *stream) Watch(id int64, spec Watch) (_, revision int64, _ error) {
	spec.Span = Span{Key: bytes.Clone(spec.Key), End: bytes.Clone(spec.End)}
	if len(spec.Key) == 0 {
		spec.Key = []byte{0}
	}
	head := s.store.currentHead()
	switch err := head.checkSpan(s.store.caller, spec.Span, rbac.Read); {
	case spec.From < 0:
		return 0, 0, ErrCompacted
	case err != nil:
		return 0, 0, err
	case spec.empty():
		return 0, 0, ErrEmptyWatch
	case id != 0 && s.watches[id] != nil:
		return 0, 0, ErrDuplicateWatch
	case id == 0:
		for s.watches[s.nextID] != nil {
			s.nextID++
		}
		id = s.nextID
		s.nextID++
	}
	h := &s.store.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return 0, 0, ErrClosed
	}
	w := &watch{Watch: spec, id: id, stream: s, idle: true, next: cmp.Or(spec.From, h.revision+1)}
	s.watches[w.id], w.fromLog = w, w.next <= head.compacted || h.revision-w.next > maxRecentLag
	if h.add(w); w.next <= h.revision {
		w.wake(w.next)
	}
	return id, h.revision, nil
}

// maxRecentLag is the number of revisions up to which a new watch looks at each recent event.
const maxRecentLag = 100

// As gives later watches the permissions of a user, see [plumbing.As]. The running ones go on.
func (s *stream) As(user string) { s.store = friend.Of(s.store).As(user) }

// Cancel removes a watch, and reports whether it existed.
func (s *stream) Cancel(id int64) bool {
	w := s.watches[id]
	if w == nil {
		return false
	}
	delete(s.watches, id)
	h := &s.store.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.remove(w); !w.idle {
		s.queue = slices.DeleteFunc(s.queue, func(other *watch) bool { return other == w })
	}
	return true
}

// Close removes all watches.
func (s *stream) Close() {
	for id := range s.watches {
		s.Cancel(id)
	}
}

// Ready returns a channel that delivers a value when the caller should call Poll.
func (s *stream) Ready() <-chan struct{} { return s.ready }

// Progress returns a revision up to which Poll has returned all events of the given watches. ok is false
// if one of them has events to poll, or begins in the future.
func (s *stream) Progress(ids ...int64) (revision int64, ok bool) {
	h := &s.store.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, id := range ids {
		if w := s.watches[id]; w == nil || !w.idle || w.next > h.revision+1 {
			return 0, false
		}
	}
	return h.revision, true
}

// wake sets the cursor, and queues an idle watch. It needs hub.mu.
func (w *watch) wake(next int64) {
	if w.next = next; w.idle {
		w.idle, w.stream.queue = false, append(w.stream.queue, w)
		wait.Notify(w.stream.ready)
	}
}

// A poll ends at the first revision beyond these limits.
const (
	pollRevisions = 1000
	pollBytes     = 1 << 20
)

// Poll returns the next changes of one watch, and its ID. It does not wait, and the result may have no events.
// After an error, close the stream.
func (s *stream) Poll(ctx context.Context) (id int64, c Changes, err error) {
	h := &s.store.hub
	h.mu.Lock()
	if h.closed || len(s.queue) == 0 {
		defer h.mu.Unlock()
		if h.closed {
			return 0, c, ErrClosed
		}
		return 0, c, nil
	}
	w := s.queue[0]
	s.queue[0] = nil
	if s.queue = s.queue[1:]; len(s.queue) > 0 {
		wait.Notify(s.ready)
	}
	// The watch is idle from now on, so that it misses no event that is published during the poll.
	p := poll{watch: w, from: w.next, Changes: Changes{Revision: h.revision}}
	recent, inMemory := h.since(w.next), w.next >= h.first && !w.fromLog
	w.idle, w.next, w.fromLog = true, max(w.next, h.revision+1), false
	h.mu.Unlock()

	if inMemory {
		p.readRecent(recent)
	} else if err := s.store.inView(ctx, p.readLog); err != nil {
		return 0, c, err
	}
	switch {
	case p.Compacted != 0:
		s.Cancel(w.id)
	case p.stoppedAt != 0:
		w.fromLog = w.past.has(p.stoppedAt)
		h.mu.Lock()
		w.wake(p.stoppedAt)
		h.mu.Unlock()
	default:
		w.past = history{}
	}
	return w.id, p.Changes, nil
}

// A poll collects the events of a watch, from one revision up to Changes.Revision.
type poll struct {
	Changes
	watch     *watch
	from      int64
	revisions int
	bytes     int
	stoppedAt int64 // the revision at which a limit has stopped the poll, or 0
}

// stopsAt must be called before the first event of each revision.
func (p *poll) stopsAt(revision int64) bool {
	p.revisions++
	if p.revisions > pollRevisions || p.bytes >= pollBytes {
		p.stoppedAt = revision
	}
	return p.stoppedAt != 0
}

func (p *poll) wants(key []byte, deleted bool) bool {
	w := p.watch
	return w.contains(key) && (deleted && !w.NoDeletes || !deleted && !w.NoPuts)
}

func (p *poll) add(e Event) {
	if !p.watch.Previous {
		e.Previous = nil
	}
	p.Events, p.bytes = append(p.Events, e), p.bytes+e.size()
}

func (p *poll) readRecent(events []Event) {
	var last int64
	for _, e := range events {
		if revision := e.KeyValue.ModRevision; revision != last && p.stopsAt(revision) {
			return
		}
		if last = e.KeyValue.ModRevision; p.wants(e.KeyValue.Key, e.Deleted) {
			p.add(e)
		}
	}
}

func (p *poll) readLog(v *view) error {
	if p.from > p.Revision {
		return nil
	}
	if p.from < v.compacted {
		p.Compacted = v.compacted
		return nil
	}
	w := p.watch
	if !w.past.has(p.from) {
		var err error
		if w.past, err = w.group.history(v, p.from); err != nil {
			return err
		}
	}
	it, err := v.reader.NewIter(&pebble.IterOptions{LowerBound: logKey(nil, p.from), UpperBound: logKey(nil, p.Revision+1)})
	if err != nil {
		return err
	}
	for _, revision := range w.past.since(p.from) {
		if err != nil || revision > p.Revision || p.stopsAt(revision) {
			break
		}
		if it.SeekGE(logKey(nil, revision)) && lastNumber(it.Key()) == revision { // a restore leaves no record
			err = p.readRevision(v, revision, it.Value())
		}
	}
	if p.stoppedAt == 0 && w.past.to < p.Revision {
		p.stoppedAt = w.past.to + 1
	}
	return errors.Join(err, it.Close())
}

func (p *poll) readRevision(v *view, revision int64, record []byte) error {
	return eachChange(record, func(c change) (err error) {
		if !p.wants(c.key, c.deleted) {
			return nil
		}
		e := Event{Deleted: c.deleted}
		if c.deleted {
			e.KeyValue = &KeyValue{Key: bytes.Clone(c.key), ModRevision: revision}
		} else if e.KeyValue, err = v.at(c.key, revision); e.KeyValue == nil {
			return cmp.Or(err, fmt.Errorf("the history lacks revision %d of %q", revision, c.key))
		}
		if p.watch.Previous && c.undoSize > 0 && revision > v.compacted {
			e.Previous, err = readRecord(v.reader, undoKey(nil, c.key, revision), c.key)
		}
		p.add(e)
		return err
	})
}
