package tree

import (
	"context"
	"errors"
	"fmt"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/state"
	"github.com/strakeproject/strake/raftstore"
)

// Durable returns the log index up to which the state survives a crash. It is 0 for a
// tree in memory.
func (t *Tree) Durable() uint64 {
	return t.machine.Durable()
}

// Flush makes durable all commands that were applied before the call.
func (t *Tree) Flush(ctx context.Context) error {
	return t.wrap(t.machine.Flush(ctx))
}

// Checkpoint copies the state to the new directory dir and returns the position of the
// copy in the raft log. The copy includes every Apply that returned before the call.
// Checkpoint uses hard links if the file system has them.
func (t *Tree) Checkpoint(ctx context.Context, dir string) (raftstore.Position, error) {
	pos, err := t.machine.Checkpoint(ctx, dir)
	return pos, t.wrap(err)
}

// Check returns the position of the checkpoint in dir. It fails if the checkpoint is
// damaged or has a format that Install does not support.
func (t *Tree) Check(ctx context.Context, dir string) (raftstore.Position, error) {
	pos, err := t.machine.Check(ctx, dir)
	return pos, t.wrap(err)
}

// Install replaces the state with the checkpoint in dir. Reads continue meanwhile. A
// watch continues if the history of the checkpoint contains all events that the watch
// still needs. Otherwise the watch ends with kv.ErrHistoryCleared.
func (t *Tree) Install(ctx context.Context, dir string) (raftstore.Position, error) {
	pos, err := t.machine.Install(ctx, dir)
	return pos, t.wrap(err)
}

// replaceDatabase makes db the current database. On failure the old database stays in use. It
// holds hub.mu, so no watch registers or polls meanwhile.
func (t *Tree) replaceDatabase(old, db *state.DB, st state.Meta, hist history) error {
	if st.Index < t.Index() {
		return fmt.Errorf("it is at index %d, older than the state at %d", st.Index, t.Index())
	}
	t.hub.mu.Lock()
	defer t.hub.mu.Unlock()
	floor := hist.floor(st.Index)
	if floor <= t.hub.index+1 {
		if err := t.hub.markRemovals(old, db, st.Index); err != nil {
			return err
		}
	}
	t.setDatabase(db, st, hist)
	t.hub.skipTo(st.Index, floor)
	return nil
}

// markRemovals makes sure that watchers learn of directory removals that this member skips by
// installing a snapshot. A watcher of /a/b must see the removal of /a only if /a/b existed at
// that moment. To find out, markRemovals starts from the old database and tracks the watched
// keys through the skipped events.
func (h *hub) markRemovals(old, db *state.DB, index uint64) error {
	if len(h.root.children) == 0 {
		return nil
	}
	changed := make(map[string]bool) // whether a watched key exists after the events so far
	exists := func(key string) (bool, error) {
		if now, ok := changed[key]; ok {
			return now, nil
		}
		r, err := readRecord(old, key)
		return r != nil, err
	}
	var failed error
	err := readEvents(db, h.index+1, index, func() error { return nil }, func(ev event) bool {
		failed = h.markRemoval(&ev, exists, changed)
		return failed == nil
	})
	return errors.Join(failed, err)
}

// markRemoval updates changed and marks the watchers for one event.
func (h *hub) markRemoval(ev *event, exists func(string) (bool, error), changed map[string]bool) error {
	key := ev.Node.Key
	switch ev.Action {
	case kv.ActionDelete, kv.ActionExpire, kv.ActionCompareAndDelete:
	default:
		// The event created the key or left it in place, so its parents exist too.
		h.root.eachWatchedAncestor(key, func(key string) { changed[key] = true })
		return nil
	}
	if ev.Node.Dir {
		if err := h.markRemovedBelow(key, ev.Index, exists); err != nil {
			return err
		}
	}
	node := h.root.lookup(key, false)
	if node == nil {
		return nil
	}
	return node.walk(key, func(key string, n *trieNode) error {
		if len(n.watchers) > 0 {
			changed[key] = false
		}
		return nil
	})
}
