package tree

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/raftstore"
)

// Why no write-ahead log is needed: each batch contains its position in the raft
// log. Pebble adds a batch to one memtable as a whole, range deletions included, and
// writes memtables to disk in order, each with one edit of the manifest. A crash or a
// checkpoint therefore always leaves the state after some batch.

// Durable returns the log index up to which the state survives a crash. It is 0 for a
// tree in memory.
func (t *Tree) Durable() uint64 {
	if t.cfg.InMemory {
		return 0
	}
	db, err := t.acquire()
	if err != nil {
		return t.durable.Load()
	}
	defer db.users.Done()
	index, err := db.durable()
	if err != nil {
		t.cfg.Logger.Warn("failed to read the durable position of the key space", slog.Any("err", err))
	}
	for {
		known := t.durable.Load()
		if index <= known || t.durable.CompareAndSwap(known, index) {
			return max(index, known)
		}
	}
}

// Flush makes durable all commands that were applied before the call.
func (t *Tree) Flush(ctx context.Context) error {
	db, err := t.acquire()
	if err != nil {
		return err
	}
	defer db.users.Done()
	if err := db.flush(ctx); err != nil {
		return fmt.Errorf("tree: flush: %w", err)
	}
	return nil
}

// Checkpoint copies the state to the new directory dir and returns the position of the
// copy in the raft log. The copy includes every Apply that returned before the call.
// Checkpoint uses hard links if the file system has them.
func (t *Tree) Checkpoint(ctx context.Context, dir string) (raftstore.Position, error) {
	if t.cfg.InMemory {
		return raftstore.Position{}, errors.New("tree: a state in memory has no files to copy")
	}
	db, err := t.acquire()
	if err != nil {
		return raftstore.Position{}, err
	}
	defer db.users.Done()
	if err := db.flush(ctx); err != nil {
		return raftstore.Position{}, fmt.Errorf("tree: checkpoint: %w", err)
	}
	if err := db.failure.or(db.Checkpoint(dir)); err != nil {
		return raftstore.Position{}, fmt.Errorf("tree: checkpoint: %w", err)
	}
	// Apply may have added batches between the flush and the copy.
	return t.Check(ctx, dir)
}

// Check returns the position of the checkpoint in dir. It fails if the checkpoint is
// damaged or has a format that Install does not support.
func (t *Tree) Check(_ context.Context, dir string) (raftstore.Position, error) {
	f := newFailure(t.cfg.Logger)
	o := t.options(f)
	o.ReadOnly = true
	o.CacheSize = 1 << 20
	db, err := pebble.Open(dir, o)
	var st state
	if err == nil {
		if _, err = checkFormat(db); err == nil {
			st, err = readState(db)
		}
		err = errors.Join(err, db.Close())
	}
	if err = f.or(err); err != nil {
		return raftstore.Position{}, fmt.Errorf("tree: read checkpoint %s: %w", dir, err)
	}
	return st.pos, nil
}

// Install replaces the state with the checkpoint in dir. Reads continue meanwhile. A
// watch continues if the history of the checkpoint contains all events that the watch
// still needs. Otherwise the watch ends with kv.ErrHistoryCleared.
func (t *Tree) Install(_ context.Context, dir string) (raftstore.Position, error) {
	old := t.db
	if old == nil {
		return raftstore.Position{}, ErrClosed
	}
	db, st, hist, err := t.openDatabase(dir)
	if err != nil {
		return raftstore.Position{}, fmt.Errorf("tree: install %s: %w", dir, err)
	}
	if err := t.replaceDatabase(old, db, st, hist); err != nil {
		return raftstore.Position{}, fmt.Errorf("tree: install %s: %w", dir, errors.Join(err, db.Close()))
	}
	old.users.Wait()
	if err := old.Close(); err != nil {
		// Harmless: the old database is not used any more.
		t.cfg.Logger.Warn("failed to close the replaced state", slog.Any("err", err))
	}
	if err := errors.Join(t.timer.reload(db), t.loadLeases(db)); err != nil {
		return raftstore.Position{}, fmt.Errorf("tree: install %s: %w", dir, err)
	}
	return st.pos, nil
}

// replaceDatabase makes db the current database. On failure the old database stays in use. It
// holds hub.mu, so no watch registers or polls meanwhile.
func (t *Tree) replaceDatabase(old, db *database, st state, hist history) error {
	if st.index < t.state.index {
		return fmt.Errorf("it is at index %d, older than the state at %d", st.index, t.state.index)
	}
	t.hub.mu.Lock()
	defer t.hub.mu.Unlock()
	floor := hist.floor(st.index)
	if floor <= t.hub.index+1 {
		if err := t.hub.markRemovals(old, db, st.index); err != nil {
			return err
		}
	}
	t.setDatabase(db, st, hist)
	t.hub.skipTo(st.index, floor)
	return nil
}

// markRemovals makes sure that watchers learn of directory removals that this member skips by
// installing a snapshot. A watcher of /a/b must see the removal of /a only if /a/b existed at
// that moment. To find out, markRemovals starts from the old database and tracks the watched
// keys through the skipped events.
func (h *hub) markRemovals(old, db *database, index uint64) error {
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
	err := db.readEvents(h.index+1, index, func() error { return nil }, func(ev event) bool {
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
