package mvcc

import (
	"bytes"
	"slices"
	"sort"
	"sync"
)

// The hub tells streams which of their watches have events.
//
//	applier --publish--> recent (the latest events) <--Poll-- goroutine of a Stream
//	                     groups (watches by span) ---wake---^
//
// A watch is a cursor and has no queue. It is idle while no matching event is ahead of it. The first such
// event sets its cursor and wakes its stream. The stream then reads at its own speed: from the recent
// events, or else from the log. So a slow client costs no memory, and misses nothing.
type hub struct {
	maxBytes int // of recent

	mu       sync.Mutex // guards the fields below, and the fields of watches and streams that say so
	closed   bool
	revision int64
	// recent has all events from the revision first on. Streams read it without mu, so its elements are
	// never overwritten. It is empty while there is no watch.
	recent  []Event
	first   int64
	bytes   int
	groups  map[groupKey]*group
	lengths []prefixLength // of the prefixes in groups
	others  []*group       // the groups that are neither a key nor a prefix
	watches int
}

// A group has the watches of one span.
type group struct {
	Span
	watches map[*watch]struct{} // guarded by hub.mu

	finding sync.Mutex
	past    history // the last result of the method history; guarded by finding
}

type groupKey struct {
	kind     spanKind
	key, end string // end only for otherSpan
}

type spanKind uint8

const (
	keySpan spanKind = iota
	prefixSpan
	otherSpan
)

// prefixLength counts the groups whose prefix has a length. An event looks up one group for each length.
type prefixLength struct{ length, groups int }

func groupOf(s Span) groupKey {
	switch {
	case s.single():
		return groupKey{kind: keySpan, key: string(s.Key)}
	case bytes.Equal(s.End, Prefix(string(s.Key)).End):
		return groupKey{kind: prefixSpan, key: string(s.Key)}
	}
	return groupKey{otherSpan, string(s.Key), string(s.End)}
}

// add and remove need mu.
func (h *hub) add(w *watch) {
	key := groupOf(w.Span)
	g := h.groups[key]
	if g == nil {
		g = &group{Span: w.Span, watches: map[*watch]struct{}{}}
		if h.groups[key] = g; key.kind == otherSpan {
			h.others = append(h.others, g)
		}
		h.countPrefix(key, 1)
	}
	g.watches[w], w.group = struct{}{}, g
	h.watches++
}

func (h *hub) remove(w *watch) {
	key, g := groupOf(w.Span), w.group
	delete(g.watches, w)
	if h.watches--; len(g.watches) == 0 {
		if delete(h.groups, key); key.kind == otherSpan {
			h.others = slices.DeleteFunc(h.others, func(other *group) bool { return other == g })
		}
		h.countPrefix(key, -1)
	}
}

func (h *hub) countPrefix(key groupKey, delta int) {
	if key.kind != prefixSpan {
		return
	}
	i := slices.IndexFunc(h.lengths, func(p prefixLength) bool { return p.length == len(key.key) })
	if i < 0 {
		i, h.lengths = len(h.lengths), append(h.lengths, prefixLength{length: len(key.key)})
	}
	if h.lengths[i].groups += delta; h.lengths[i].groups == 0 {
		h.lengths = slices.Delete(h.lengths, i, i+1)
	}
}

func (h *hub) count() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.watches
}

// publish adds the events of a batch, and wakes the watches that they match.
func (h *hub) publish(events []Event, revision int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.revision = revision; h.watches == 0 {
		h.recent, h.bytes, h.first = nil, 0, revision+1
		return
	}
	for _, e := range events {
		key, at := e.KeyValue.Key, e.KeyValue.ModRevision
		h.groups[groupKey{kind: keySpan, key: string(key)}].wake(at)
		for _, p := range h.lengths {
			if p.length <= len(key) {
				h.groups[groupKey{kind: prefixSpan, key: string(key[:p.length])}].wake(at)
			}
		}
		for _, g := range h.others {
			if g.contains(key) {
				g.wake(at)
			}
		}
		h.bytes += e.size()
	}
	h.recent = append(h.recent, events...)
	if h.bytes <= h.maxBytes {
		return
	}
	for len(h.recent) > 0 && (h.bytes > h.maxBytes*3/4 || h.recent[0].KeyValue.ModRevision < h.first) {
		h.first = h.recent[0].KeyValue.ModRevision + 1
		h.bytes -= h.recent[0].size()
		h.recent = h.recent[1:]
	}
	h.recent = slices.Clone(h.recent) // frees the dropped events
}

func (g *group) wake(revision int64) {
	if g == nil {
		return
	}
	for w := range g.watches {
		if w.idle && revision >= w.next {
			w.wake(revision)
		}
	}
}

// since returns the recent events from a revision on. It needs mu.
func (h *hub) since(revision int64) []Event {
	return h.recent[sort.Search(len(h.recent), func(i int) bool { return h.recent[i].KeyValue.ModRevision >= revision }):]
}

// skipTo moves to the revision of a new database, or of a large batch. The watches read the skipped events
// from the log.
func (h *hub) skipTo(revision int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if revision > h.revision {
		h.wakeAll()
	}
	h.revision, h.recent, h.bytes, h.first = revision, nil, 0, revision+1
}

func (h *hub) close() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.closed = true
	h.wakeAll()
}

func (h *hub) wakeAll() {
	for _, g := range h.groups {
		for w := range g.watches {
			if w.idle {
				w.wake(max(w.next, h.revision+1))
			}
		}
	}
}
