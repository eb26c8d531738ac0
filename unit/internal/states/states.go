// Package states keeps the states of a Runner's units and reports their changes. All Runners
// implement States and Watch with it.
package states

import (
	"context"
	"iter"
	"maps"
	"slices"
	"sync"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/unit"
)

// Table contains the latest state of each unit. Its methods are safe for concurrent use.
type Table struct {
	closed <-chan struct{}

	mu       sync.Mutex
	states   map[string]unit.State
	watchers map[*watcher]struct{}
}

// watcher belongs to one call of Watch.
type watcher struct {
	// pending contains the latest state of each unit that has changed since the last read,
	// oldest change first. It is guarded by Table.mu.
	pending []unit.State
	more    chan struct{} // capacity 1; has an element if pending has grown
}

// New returns an empty table. Closing the given channel ends all calls of Watch.
func New(closed <-chan struct{}) *Table {
	return &Table{closed: closed, states: map[string]unit.State{}, watchers: map[*watcher]struct{}{}}
}

// Get returns the state of a unit, or the zero State.
func (t *Table) Get(name string) unit.State {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.states[name]
}

// List returns all states sorted by name.
func (t *Table) List() []unit.State {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.list()
}

func (t *Table) list() []unit.State {
	list := make([]unit.State, 0, len(t.states))
	for _, name := range slices.Sorted(maps.Keys(t.states)) {
		list = append(list, t.states[name])
	}
	return list
}

// Set stores a state. Watch reports it if it has changed.
func (t *Table) Set(state unit.State) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.states[state.Name] != state {
		t.states[state.Name] = state
		t.report(state)
	}
}

// Remove deletes a unit. Watch reports its last state with Load "not-found".
func (t *Table) Remove(name string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if state, ok := t.states[name]; ok {
		delete(t.states, name)
		state.Load = "not-found"
		t.report(state)
	}
}

func (t *Table) report(state unit.State) {
	for w := range t.watchers {
		w.pending = slices.DeleteFunc(w.pending, func(s unit.State) bool { return s.Name == state.Name })
		w.pending = append(w.pending, state)
		wait.Notify(w.more)
	}
}

// Watch yields the state of each unit, and then every change until ctx ends or the table is
// closed. See [unit.Runner].
func (t *Table) Watch(ctx context.Context) iter.Seq[unit.State] {
	return func(yield func(unit.State) bool) {
		w := &watcher{more: make(chan struct{}, 1)}
		t.mu.Lock()
		w.pending = t.list()
		t.watchers[w] = struct{}{}
		t.mu.Unlock()
		defer func() {
			t.mu.Lock()
			defer t.mu.Unlock()
			delete(t.watchers, w)
		}()
		for closed := false; ; {
			for state, ok := t.next(w); ok && ctx.Err() == nil; state, ok = t.next(w) {
				if !yield(state) {
					return
				}
			}
			if closed {
				return
			}
			select {
			case <-ctx.Done():
				return
			case <-t.closed:
				closed = true // yield the last changes, then return
			case <-w.more:
			}
		}
	}
}

// next removes and returns the oldest pending change.
func (t *Table) next(w *watcher) (state unit.State, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(w.pending) == 0 {
		return unit.State{}, false
	}
	state = w.pending[0]
	w.pending = w.pending[1:]
	return state, true
}
