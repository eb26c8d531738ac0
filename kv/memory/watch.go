package memory

import (
	"cmp"
	"context"
	"fmt"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/hidden"
)

// change is an event with the details that decide which watches match.
type change struct {
	action  kv.Action
	node    kv.Node
	prev    *kv.Node
	refresh bool  // only the TTL has changed, and no watch matches
	removed *node // the removed node with all nodes below it, or nil
}

// watcher is a running watch.
type watcher struct {
	key       string
	recursive bool
	hidden    bool
	from      uint64        // index of the first change that can match
	wake      chan struct{} // capacity 1; receives an item when queue or Store.closed has changed
	queue     []kv.Event    // events to deliver; guarded by Store.mu
	forgotten uint64        // first index that the watch has missed since its end, or 0; guarded by Store.mu
}

// commit gives a change the next index, and adds it to the history and to the queues of matching
// watches. It returns the result of the operation.
func (s *Store) commit(c change) kv.Event {
	s.index++
	c.node.ModifiedIndex = s.index
	answer := kv.Event{Action: c.action, Node: c.node, PrevNode: c.prev, Index: s.index}
	ev := answer
	if !c.node.Expiration.IsZero() || c.prev != nil && !c.prev.Expiration.IsZero() {
		ev.Time = now()
	}
	for len(s.history) > 0 && s.history[0].Index < s.oldest() {
		s.history = s.history[1:]
	}
	if !c.refresh {
		s.history = append(s.history, ev)
		for w := range s.watchers {
			if s.index >= w.from && w.matches(c) {
				s.enqueue(w, ev)
			}
		}
	}
	return copyPrevNode(answer)
}

// oldest returns the first index in the history.
func (s *Store) oldest() uint64 {
	kept := uint64(max(s.HistoryEvents, 1))
	return max(s.index, kept) - kept + 1
}

// enqueue adds an event to the queue of a watch. It drops the event if the reader has fallen
// behind the history, because that watch will fail anyway.
func (s *Store) enqueue(w *watcher, ev kv.Event) {
	if len(w.queue) == 0 || w.queue[0].Index >= s.oldest() {
		w.queue = append(w.queue, ev)
		w.signal()
	}
}

func (w *watcher) signal() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// matches reports whether a watch delivers a new change:
//   - a change of the watched key;
//   - the removal of a directory that contained the watched key;
//   - with a recursive watch, a change below the watched key. Hidden keys are omitted: a watch of /a
//     omits /a/_b and /a/_b/c.
func (w *watcher) matches(c change) bool {
	key := c.node.Key
	switch {
	case key == w.key:
		return true
	case c.removed != nil && kv.Below(w.key, key):
		return c.removed.nearest(w.key).Key == w.key
	default:
		return w.recursive && kv.Below(key, w.key) && !hidden.Omits(w.key, key, w.hidden)
	}
}

// matchesPast reports whether a watch delivers a change from the history. As in etcd 3.4, hidden keys
// match, and the removal of a directory matches all keys below it, even if they did not exist.
func (w *watcher) matchesPast(ev kv.Event) bool {
	removesDir := ev.Node.Dir && (ev.Action == kv.ActionDelete || ev.Action == kv.ActionExpire)
	return ev.Node.Key == w.key ||
		w.recursive && kv.Below(ev.Node.Key, w.key) ||
		removesDir && kv.Below(w.key, ev.Node.Key)
}

// Watch implements kv.Store.
func (s *Store) Watch(ctx context.Context, key string, opts kv.WatchOptions) (*kv.Watch, error) {
	w := &watcher{key: kv.Clean(key), recursive: opts.Recursive, hidden: opts.Hidden, from: opts.From, wake: make(chan struct{}, 1)}
	began, err := s.do(ctx, func() (kv.Event, error) {
		w.from = cmp.Or(w.from, s.index+1)
		if w.from < s.oldest() {
			return kv.Event{}, s.cleared(w.from)
		}
		for _, ev := range s.history {
			if ev.Index >= w.from && w.matchesPast(ev) {
				w.queue = append(w.queue, ev)
			}
		}
		s.watchers[w] = struct{}{}
		return kv.Event{Index: s.index}, nil
	})
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { s.forget(w) }) // needed if the caller never ranges over Events
	return &kv.Watch{Index: began.Index, Events: func(yield func(kv.Event, error) bool) {
		defer s.forget(w)
		defer stop()
		for {
			ev, err := s.dequeue(ctx, w)
			if ev.Index == 0 && err == nil {
				select {
				case <-w.wake:
				case <-ctx.Done():
				}
				continue
			}
			if !yield(ev, err) || err != nil {
				return
			}
		}
	}}, nil
}

func (s *Store) forget(w *watcher) {
	s.mu.Lock()
	defer s.mu.Unlock()
	w.forgotten = cmp.Or(w.forgotten, s.index+1)
	delete(s.watchers, w)
}

// dequeue returns the next event of a watch, or a zero Event if the queue is empty. An error is a
// *kv.WatchError and ends the watch.
func (s *Store) dequeue(ctx context.Context, w *watcher) (kv.Event, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	resume := max(w.from, cmp.Or(w.forgotten, s.index+1))
	if len(w.queue) > 0 {
		resume = w.queue[0].Index
	}
	err := ctx.Err()
	switch {
	case err != nil:
	case s.closed:
		err = errClosed()
	case len(w.queue) == 0:
		return kv.Event{}, nil
	case resume < s.oldest():
		err = s.cleared(resume)
	default:
		ev := w.queue[0]
		w.queue = w.queue[1:]
		return copyPrevNode(ev), nil
	}
	return kv.Event{}, &kv.WatchError{Resume: resume, Err: err}
}

// cleared returns the error for an index that is older than the history.
func (s *Store) cleared(from uint64) error {
	return s.fail(kv.CodeHistoryCleared, fmt.Sprintf("the requested history has been cleared [%d/%d]", s.oldest(), from))
}

// copyPrevNode returns the event with a copy of PrevNode, because callers may change it.
func copyPrevNode(ev kv.Event) kv.Event {
	if ev.PrevNode != nil {
		prev := *ev.PrevNode
		ev.PrevNode = &prev
	}
	return ev
}
