package tree

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sort"
	"strings"
	"sync"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/hidden"
)

// A watcher is the state of one watch. Its cursor, w.next, is the index of the next event to
// examine.
//
// A watcher is idle when it has seen all matching events. The hub wakes the watcher when
// another matching event is published. The watcher then reads events from its cursor, at
// the speed of its consumer, so the hub needs no queue per watcher.
type watcher struct {
	key       string
	recursive bool
	hidden    bool
	liveFrom  uint64        // the first index published after the watch began
	wake      chan struct{} // capacity 1; signaled when the watcher is no longer idle

	// Guarded by hub.mu.
	next       uint64   // cursor: the first index not polled
	removedAt  []uint64 // indexes of events that removed the key together with a directory above it, ascending
	idle       bool
	removed    bool // it is no longer in the trie
	lostEvents bool // the history no longer has the event at next
}

// maxFetch is the largest number of events that one poll returns or that one read of
// the changelog examines.
const maxFetch = 512

// Watch observes changes of a key; see kv.Store. It skips events before opts.From,
// which may be in the future.
//
// A watch of key W yields the events that happen after the call
//   - to W;
//   - below W, if the watch is recursive and does not omit the key as hidden;
//   - to a directory above W, if the event removed that directory while W existed.
//
// For events before the call, the rules are those of etcd 3.4: underscores hide nothing,
// and the removal of a directory matches each W below it, even if W did not exist. A
// write that only refreshes a TTL never matches.
func (t *Tree) Watch(ctx context.Context, key string, opts kv.WatchOptions) (*kv.Watch, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	w := &watcher{
		key: kv.Clean(key), recursive: opts.Recursive, hidden: opts.Hidden, next: opts.From,
		wake: make(chan struct{}, 1),
	}
	index, err := t.hub.register(w)
	if err != nil {
		return nil, err
	}
	// Remove the watcher when the context ends even if the caller never reads Events.
	stop := context.AfterFunc(ctx, func() { t.hub.remove(w) })
	events := func(yield func(kv.Event, error) bool) {
		defer t.hub.remove(w)
		defer stop()
		for {
			evs, err := t.fetch(ctx, w)
			if err != nil {
				t.hub.remove(w)
				yield(kv.Event{}, &kv.WatchError{Resume: t.hub.cursor(w), Err: err})
				return
			}
			for _, ev := range evs {
				if !yield(ev, nil) {
					return
				}
			}
		}
	}
	return &kv.Watch{Index: index, Events: events}, nil
}

// historyCleared returns the error for a watch that asks for an event below floor, the
// oldest index in the history.
func historyCleared(floor, asked, index uint64) error {
	return &kv.Error{
		Code:  kv.CodeHistoryCleared,
		Cause: fmt.Sprintf("the requested history has been cleared [%d/%d]", floor, asked),
		Index: index,
	}
}

// fetch waits for the next events of a watcher. It returns at least one event or an
// error.
func (t *Tree) fetch(ctx context.Context, w *watcher) ([]kv.Event, error) {
	for {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		evs, state, err := t.hub.poll(w)
		if err != nil {
			return nil, err
		}
		if state.behind {
			evs, err = t.fetchHistory(w, state)
			if err != nil {
				return nil, err
			}
		}
		if len(evs) > 0 {
			return evs, nil
		}
		if !state.idle {
			continue
		}
		select {
		case <-ctx.Done():
		case <-w.wake:
		}
	}
}

// fetchHistory serves a watcher that has fallen behind the in-memory ring. It returns the next
// matching events from the changelog on disk and advances the cursor.
func (t *Tree) fetchHistory(w *watcher, state pollState) ([]kv.Event, error) {
	var evs []kv.Event
	examined := 0
	next := state.ring
	err := t.readHistory(state.next, state.ring-1, func(ev event) bool {
		if examined == maxFetch {
			next = ev.Index
			return false
		}
		examined++
		if w.matches(&ev, state.removedAt) {
			evs = append(evs, ev.Event)
		}
		return true
	})
	if errors.Is(err, errHistory) {
		return nil, historyCleared(t.floor.Load(), state.next, t.Index())
	}
	if err != nil {
		return nil, err
	}
	t.hub.advance(w, next)
	return evs, nil
}

// matches reports whether the watcher must deliver an event. removedAt is w.removedAt,
// or a copy of it if the caller does not hold hub.mu.
func (w *watcher) matches(ev *event, removedAt []uint64) bool {
	key := ev.Node.Key
	switch {
	case ev.refresh:
		return false
	case key == w.key:
		return true
	case w.recursive && kv.Below(key, w.key):
		return ev.Index < w.liveFrom || !hidden.Omits(w.key, key, w.hidden)
	case ev.Index < w.liveFrom:
		return removesDir(ev) && kv.Below(w.key, key)
	default:
		return slices.Contains(removedAt, ev.Index)
	}
}

// removesDir reports whether the event removed a directory.
func removesDir(ev *event) bool {
	return ev.Node.Dir && (ev.Action == kv.ActionDelete || ev.Action == kv.ActionExpire)
}

// The hub delivers events to watchers.
//
//	Apply --publish--> ring (latest events) <--poll-- goroutine that reads the watch
//	                   trie (watchers by key) --wake--^
//
// Apply publishes events and wakes the idle watchers that they match. The goroutine that reads
// a watch then polls the ring for its events, or the changelog if the ring no longer has them.
// Registering a watcher and publishing both hold mu, so a new watcher misses no event.
type hub struct {
	limits limits // of the ring

	mu             sync.Mutex
	err            *kv.Error  // set when the hub is closed
	index          uint64     // the last index published
	ring           ring       // the latest events up to index, except refreshes
	first          uint64     // the ring has all events from this index
	bytes          int        // sum of event.memory in the ring
	floor          uint64     // the oldest index in the history
	root           *trieNode  // the root of the trie of watched keys
	removals       []removal  // not published yet, ordered by index
	pendingWakeups []*watcher // no longer idle, but not signaled yet

	wakers sync.WaitGroup // goroutines started by sendWakeups
}

// A removal is a pending wakeup for a watcher whose key was removed with a parent directory,
// such as a watcher of /a/b when /a is deleted.
type removal struct {
	w     *watcher
	index uint64
}

// A trieNode stands for one segment of a key. The trie contains the watched keys and
// the directories above them.
type trieNode struct {
	watchers map[*watcher]struct{}
	children map[string]*trieNode
}

func newHub(l limits) *hub { return &hub{limits: l, root: &trieNode{}} }

// start tells the hub the newest and the oldest index in the history of a newly opened database.
func (h *hub) start(index, floor uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.index, h.first, h.floor = index, index+1, floor
}

// skipTo moves the hub forward to the index of an installed snapshot. Watchers read the
// skipped events from the snapshot's changelog. If it does not reach back far enough, all
// watches fail. The caller must hold mu and have called markRemovals.
func (h *hub) skipTo(index, floor uint64) {
	gap := floor > h.index+1
	h.root.eachWatcher(func(w *watcher) {
		w.lostEvents = w.lostEvents || gap
		h.wakeAt(w, max(w.next, h.index+1)) // to read the changelog
	})
	h.sendWakeups()
	h.ring, h.bytes, h.removals = ring{}, 0, nil
	h.index, h.first, h.floor = index, index+1, floor
}

func (h *hub) closed() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.err != nil
}

// close ends all watches with err.
func (h *hub) close(err *kv.Error) {
	defer h.wakers.Wait()
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.err == nil {
		h.err = err
		h.root.eachWatcher(func(w *watcher) { h.wakeAt(w, w.next) })
		h.sendWakeups()
	}
}

// register adds a watcher and returns the last published index. A watcher without a start
// index begins at the next event. register fails if the start index is older than the history.
func (h *hub) register(w *watcher) (uint64, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.err != nil {
		return 0, h.err
	}
	if w.next == 0 {
		w.next = h.index + 1
	}
	if w.next < h.floor {
		return 0, historyCleared(h.floor, w.next, h.index)
	}
	w.liveFrom = h.index + 1
	h.root.lookup(w.key, true).add(w)
	return h.index, nil
}

// remove removes a watcher. It does nothing if the watcher was removed before.
func (h *hub) remove(w *watcher) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if w.idle && !w.removed { // no event has matched since its last poll
		w.next = max(w.next, h.index+1)
	}
	w.removed = true
	h.root.remove(w, w.key)
}

// cursor returns w.next.
func (h *hub) cursor(w *watcher) uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return w.next
}

// advance sets w.next.
func (h *hub) advance(w *watcher, next uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	w.next = next
}

// pollState says what a watcher must do after a poll that returned no events.
type pollState struct {
	idle bool // wait for a wakeup
	// behind means that the watcher needs events that are no longer in memory. It must read
	// the index range [next, ring) from the changelog.
	behind     bool
	next, ring uint64
	removedAt  []uint64
}

// poll returns the next events in the ring that match the watcher, and advances
// w.next. If there are none, the watcher becomes idle.
func (h *hub) poll(w *watcher) ([]kv.Event, pollState, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.err != nil {
		return nil, pollState{}, h.err
	}
	if w.lostEvents {
		return nil, pollState{}, historyCleared(h.floor, w.next, h.index)
	}
	for len(w.removedAt) > 0 && w.removedAt[0] < w.next {
		w.removedAt = w.removedAt[1:]
	}
	if w.next < h.first && w.next <= h.index {
		return nil, pollState{behind: true, next: w.next, ring: h.first, removedAt: slices.Clone(w.removedAt)}, nil
	}
	var evs []kv.Event
	for i := h.ring.search(w.next); i < h.ring.n; i++ {
		ev := h.ring.at(i)
		if !w.matches(ev, w.removedAt) {
			continue
		}
		evs = append(evs, ev.deliver())
		if len(evs) == maxFetch {
			w.next = ev.Index + 1
			return evs, pollState{}, nil
		}
	}
	w.next = max(w.next, h.index+1)
	w.idle = len(evs) == 0
	return evs, pollState{idle: w.idle}, nil
}

// wakeAt makes an idle watcher poll from the given index. The watcher is signaled by
// the next sendWakeups. The caller must hold mu.
func (h *hub) wakeAt(w *watcher, index uint64) {
	if !w.idle || index < w.next {
		return
	}
	w.idle = false
	w.next = index
	h.pendingWakeups = append(h.pendingWakeups, w)
}

// wakeupChunk is how many watchers sendWakeups signals before it yields the processor.
const wakeupChunk = 256

// sendWakeups signals the watchers in pendingWakeups. The caller must hold mu. If
// there are many, a goroutine signals them in chunks and yields in between, so that
// the next write is not delayed until all of them have run.
func (h *hub) sendWakeups() {
	if len(h.pendingWakeups) <= wakeupChunk {
		for _, w := range h.pendingWakeups {
			wait.Notify(w.wake)
		}
		clear(h.pendingWakeups)
		h.pendingWakeups = h.pendingWakeups[:0]
		return
	}
	many := h.pendingWakeups
	h.pendingWakeups = nil
	h.wakers.Go(func() {
		for chunk := range slices.Chunk(many, wakeupChunk) {
			for _, w := range chunk {
				wait.Notify(w.wake)
			}
			runtime.Gosched()
		}
	})
}

// markRemovedBelow arranges for the watchers of existing keys below dir to receive the event
// that removes dir. The caller must hold mu until it has published that event.
func (h *hub) markRemovedBelow(dir string, index uint64, exists func(key string) (bool, error)) error {
	s := h.root.lookup(dir, false)
	if s == nil {
		return nil
	}
	for name, child := range s.children {
		err := child.walk(dirPrefix(dir)+name, func(key string, n *trieNode) error {
			if len(n.watchers) == 0 {
				return nil
			}
			ok, err := exists(key)
			if err != nil || !ok {
				return err
			}
			for w := range n.watchers {
				w.removedAt = append(w.removedAt, index)
				h.removals = append(h.removals, removal{w, index})
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// publish adds events to the ring and wakes the watchers that they match. index is the
// new store index, and floor the oldest index in the history. The caller must hold mu.
func (h *hub) publish(evs []event, index, floor uint64) {
	h.index = index
	for i := range evs {
		ev := &evs[i]
		if !ev.refresh { // matches no watcher, and would push other events out of the ring
			ev.memory = ev.size()
			h.ring.push(ev)
			h.bytes += ev.memory
			h.wakeWatchers(ev)
		}
		// Wake the watchers below a removed directory now, not after the loop. A watcher reads
		// from the first event that wakes it, so a later event would make it skip this one.
		for len(h.removals) > 0 && h.removals[0].index == ev.Index {
			h.wakeAt(h.removals[0].w, ev.Index)
			h.removals = h.removals[1:]
		}
	}
	h.removals = nil
	h.sendWakeups()
	h.floor = floor
	h.trim()
}

// trim drops the oldest events from the ring until it is within its limits and has no event
// older than the history or h.first.
func (h *hub) trim() {
	for h.ring.n > 0 {
		ev := h.ring.at(0)
		if ev.Index >= max(h.floor, h.first) && h.bytes <= h.limits.ringBytes && h.ring.n <= h.limits.ringEvents {
			break
		}
		h.bytes -= ev.memory // not ev.size(), which would read memory no longer in the CPU cache
		h.first = max(h.first, ev.Index+1)
		h.ring.pop()
	}
	h.first = max(h.first, h.floor)
}

// wakeWatchers wakes the watchers of the event's key and the recursive watchers above it.
// Watchers below a removed directory are woken by hub.publish.
func (h *hub) wakeWatchers(ev *event) {
	n, lastHidden := segments(ev.Node.Key)
	node, rest := h.root, ev.Node.Key[1:]
	for depth := 0; node != nil; depth++ {
		for w := range node.watchers {
			if depth == n || w.recursive && (w.hidden || depth >= lastHidden) {
				h.wakeAt(w, ev.Index)
			}
		}
		if depth == n {
			return
		}
		var name string
		name, rest = cutSegment(rest)
		node = node.children[name]
	}
}

// lookup returns the trie node of a key; n must be the root. A missing node is created on
// request; otherwise lookup returns nil.
func (n *trieNode) lookup(key string, create bool) *trieNode {
	rest := key[1:]
	for rest != "" {
		var name string
		name, rest = cutSegment(rest)
		next := n.children[name]
		if next == nil {
			if !create {
				return nil
			}
			if n.children == nil {
				n.children = make(map[string]*trieNode)
			}
			next = &trieNode{}
			n.children[name] = next
		}
		n = next
	}
	return n
}

func (n *trieNode) add(w *watcher) {
	if n.watchers == nil {
		n.watchers = make(map[*watcher]struct{})
	}
	n.watchers[w] = struct{}{}
}

// remove deletes a watcher from the node at the given path below n, and prunes empty nodes.
func (n *trieNode) remove(w *watcher, rest string) {
	rest = strings.TrimPrefix(rest, "/")
	if rest == "" {
		delete(n.watchers, w)
		return
	}
	name, rest := cutSegment(rest)
	next := n.children[name]
	if next == nil {
		return
	}
	if next.remove(w, rest); len(next.watchers) == 0 && len(next.children) == 0 {
		delete(n.children, name)
	}
}

// walk calls visit for a node and all nodes below it, in any order.
func (n *trieNode) walk(key string, visit func(key string, n *trieNode) error) error {
	if err := visit(key, n); err != nil {
		return err
	}
	for name, child := range n.children {
		if err := child.walk(dirPrefix(key)+name, visit); err != nil {
			return err
		}
	}
	return nil
}

// eachWatchedAncestor calls visit for key and the directories above it, if they have
// watchers. n must be the root.
func (n *trieNode) eachWatchedAncestor(key string, visit func(key string)) {
	for end := 0; n != nil && end < len(key); {
		name, _ := cutSegment(key[end+1:])
		end += 1 + len(name)
		if n = n.children[name]; n != nil && len(n.watchers) > 0 {
			visit(key[:end])
		}
	}
}

// eachWatcher calls visit for all watchers at the node and below it.
func (n *trieNode) eachWatcher(visit func(*watcher)) {
	for w := range n.watchers {
		visit(w)
	}
	for _, child := range n.children {
		child.eachWatcher(visit)
	}
}

// cutSegment splits "a/b/c" into "a" and "b/c".
func cutSegment(key string) (first, rest string) {
	first, rest, _ = strings.Cut(key, "/")
	return first, rest
}

// A ring is a queue of events, ordered by index.
type ring struct {
	buf  []event // its length is 0 or a power of two
	head int     // index in buf of the oldest event
	n    int     // number of events
}

// at returns the i-th oldest event.
func (r *ring) at(i int) *event { return &r.buf[(r.head+i)&(len(r.buf)-1)] }

// push adds an event. Its index must be the highest.
func (r *ring) push(ev *event) {
	if r.n == len(r.buf) {
		grown := make([]event, max(2*r.n, 64))
		for i := range r.n {
			grown[i] = *r.at(i)
		}
		r.buf, r.head = grown, 0
	}
	r.n++
	*r.at(r.n - 1) = *ev
}

// pop removes the oldest event.
func (r *ring) pop() {
	*r.at(0) = event{} // release the memory of key and values
	r.head = (r.head + 1) & (len(r.buf) - 1)
	r.n--
}

// search returns the position of the first event whose index is at least the given
// one.
func (r *ring) search(index uint64) int {
	return sort.Search(r.n, func(i int) bool { return r.at(i).Index >= index })
}
