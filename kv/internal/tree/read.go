package tree

import (
	"bytes"
	"context"
	"fmt"
	"sort"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/state"
)

// Get reads a file, or a directory with its children, from the state applied on this
// member. It ignores opts.Quorum: for a quorum read, the caller must call
// [raftstore.Node.ReadBarrier] first. Children are always sorted. The result is at least
// as new as the event's Index, so a watch from Index+1 misses no change.
func (t *Tree) Get(key string, opts kv.GetOptions) (kv.Event, error) {
	key = clean(key)
	index := t.Index()
	db, err := t.acquire()
	if err != nil {
		return kv.Event{}, err
	}
	defer db.Release()
	r, err := t.readFile(db, key)
	if err != nil {
		return kv.Event{}, fmt.Errorf("tree: get %q: %w", key, err)
	}
	if r != nil {
		return getEvent(r.node(key, calendar{offset: t.wallOffset.Load()}), max(index, r.modified)), nil
	}
	snap := db.NewSnapshot()
	defer snap.Close()
	return getFromSnapshot(snap, key, index, t.wallOffset.Load(), opts)
}

// readFile is the fast path of Get and List: a file takes a single lookup and so needs no
// snapshot. It returns nil for a directory or a missing key.
func (t *Tree) readFile(db *state.DB, key string) (*record, error) {
	if key == "/" {
		return nil, nil
	}
	r, known := t.cache.getCommitted(key)
	if !known {
		var err error
		if r, err = readRecord(db, key); err != nil {
			return nil, err
		}
	}
	if r == nil || r.dir {
		return nil, nil
	}
	return r, nil
}

// getFromSnapshot is Get on a snapshot that is at least as new as index.
func getFromSnapshot(r pebble.Reader, key string, index uint64, wallOffset int64, opts kv.GetOptions) (kv.Event, error) {
	node := kv.Node{Key: "/", Dir: true}
	if key != "/" {
		rec, err := readRecord(r, key)
		if err == nil && rec == nil {
			err = notFoundError(func(key string) (*record, error) { return readRecord(r, key) }, key, index)
		}
		if err != nil {
			return kv.Event{}, err
		}
		node = rec.node(key, calendar{offset: wallOffset})
		index = max(index, rec.modified)
	}
	if !node.Dir {
		return getEvent(node, index), nil
	}
	l := lister{recursive: opts.Recursive, hidden: opts.Hidden, wallOffset: wallOffset}
	if err := l.run(r, key); err != nil {
		return kv.Event{}, fmt.Errorf("tree: list %q: %w", key, err)
	}
	node.Nodes = l.nodes
	return getEvent(node, max(index, l.newest)), nil
}

func getEvent(node kv.Node, index uint64) kv.Event {
	return kv.Event{Action: kv.ActionGet, Node: node, Index: index}
}

// A lister reads a directory in one pass over its subtree. In key order, a sibling can come
// between a directory and its children: "/a", "/a-b", "/a/c".
type lister struct {
	recursive  bool
	hidden     bool
	wallOffset int64 // state.Meta.WallOffset
	it         *pebble.Iterator
	nodes      []kv.Node
	newest     uint64 // highest ModifiedIndex read
}

func (l *lister) run(r pebble.Reader, dir string) error {
	lower, upper := subtreeBounds(dir)
	it, err := r.NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return err
	}
	defer it.Close()
	l.it = it
	it.First()
	if l.nodes, err = l.list(lower); err != nil {
		return err
	}
	return it.Error()
}

// list returns the children of a directory and advances the iterator past them. The prefix is
// the directory's database key plus "/".
func (l *lister) list(prefix []byte) ([]kv.Node, error) {
	var nodes []kv.Node
	for l.it.Valid() && bytes.HasPrefix(l.it.Key(), prefix) {
		k := l.it.Key()
		rest := k[len(prefix):]
		slash := bytes.IndexByte(rest, '/')
		switch {
		case omitsChild(prefix, rest, l.hidden):
			l.it.SeekGE(append(bytes.Clone(prefix), '_'+1))
		case slash < 0:
			key := string(k[1:])
			r, err := decodeRecord(l.it.Value())
			if err != nil {
				return nil, fmt.Errorf("%w of %q", err, key)
			}
			l.newest = max(l.newest, r.modified)
			nodes = append(nodes, r.node(key, calendar{offset: l.wallOffset}))
			l.it.Next()
		case l.recursive:
			child := k[:len(prefix)+slash]
			i := sort.Search(len(nodes), func(i int) bool { return nodes[i].Key >= string(child[1:]) })
			if i == len(nodes) || nodes[i].Key != string(child[1:]) {
				return nil, fmt.Errorf("%q has no parent", k[1:])
			}
			below, err := l.list(append(bytes.Clone(child), '/'))
			if err != nil {
				return nil, err
			}
			nodes[i].Nodes = below
		default:
			l.it.SeekGE(append(bytes.Clone(k[:len(prefix)+slash]), '/'+1))
		}
	}
	return nodes, nil
}

// List passes a file, or a directory followed by its children, to the callback; see kv.Lister.
// It ignores opts.Quorum, like [Tree.Get]. While List runs, Pebble cannot free the disk space
// of overwritten data.
func (t *Tree) List(ctx context.Context, key string, opts kv.GetOptions, each func(index uint64, n kv.Node) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	key = clean(key)
	index := t.Index()
	db, err := t.acquire()
	if err != nil {
		return err
	}
	defer db.Release()
	r, err := t.readFile(db, key)
	if err != nil {
		return fmt.Errorf("tree: list %q: %w", key, err)
	}
	if r != nil {
		return each(max(index, r.modified), r.node(key, calendar{offset: t.wallOffset.Load()}))
	}
	snap := db.NewSnapshot()
	defer snap.Close()
	st, err := state.ReadMeta(snap)
	if err != nil {
		return fmt.Errorf("tree: list %q: %w", key, err)
	}
	top, err := topNode(snap, key, st)
	if err != nil {
		return err
	}
	if err := each(st.Index, top); err != nil || !top.Dir {
		return err
	}
	w := walker{ctx: ctx, recursive: opts.Recursive, hidden: opts.Hidden, wallOffset: st.WallOffset, each: func(n kv.Node) error { return each(st.Index, n) }}
	return w.run(snap, key)
}

// topNode returns the node of the key itself, without children.
func topNode(r pebble.Reader, key string, st state.Meta) (kv.Node, error) {
	if key == "/" {
		return kv.Node{Key: "/", Dir: true}, nil
	}
	rec, err := readRecord(r, key)
	if err == nil && rec == nil {
		err = notFoundError(func(key string) (*record, error) { return readRecord(r, key) }, key, st.Index)
	}
	if err != nil {
		return kv.Node{}, err
	}
	return rec.node(key, calendar{offset: st.WallOffset}), nil
}

// A walker passes the nodes below a directory to a callback, depth first.
//
// In the database other keys may be between a directory and its children: "/a", "/a-b",
// "/a/c". After /a the walker seeks forward to /a/c, then back to /a-b. When the walker
// reaches /a/c again, it skips this key.
type walker struct {
	ctx        context.Context
	recursive  bool
	hidden     bool
	wallOffset int64 // state.Meta.WallOffset
	each       func(kv.Node) error
	it         *pebble.Iterator
}

func (w *walker) run(r pebble.Reader, dir string) error {
	lower, upper := subtreeBounds(dir)
	it, err := r.NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return fmt.Errorf("tree: list %q: %w", dir, err)
	}
	defer it.Close()
	w.it = it
	it.First()
	if err := w.list(lower); err != nil {
		return err
	}
	if err := it.Error(); err != nil {
		return fmt.Errorf("tree: list %q: %w", dir, err)
	}
	return nil
}

// list visits the children of a directory, starting at the iterator. The prefix is the
// directory's database key plus "/".
func (w *walker) list(prefix []byte) error {
	for w.it.Valid() && bytes.HasPrefix(w.it.Key(), prefix) {
		k := w.it.Key()
		rest := k[len(prefix):]
		switch slash := bytes.IndexByte(rest, '/'); {
		case omitsChild(prefix, rest, w.hidden):
			w.it.SeekGE(append(bytes.Clone(prefix), '_'+1))
		case slash >= 0: // below a child: already listed, or not recursive
			w.it.SeekGE(append(bytes.Clone(k[:len(prefix)+slash]), '/'+1))
		default:
			if err := w.child(string(k[1:])); err != nil {
				return err
			}
		}
	}
	return nil
}

// child visits the node at the iterator and, in a recursive listing, its subtree. It leaves
// the iterator where the listing of the parent continues.
func (w *walker) child(key string) error {
	if err := w.ctx.Err(); err != nil {
		return err
	}
	r, err := decodeRecord(w.it.Value())
	if err != nil {
		return fmt.Errorf("tree: list: %w of %q", err, key)
	}
	if err := w.each(r.node(key, calendar{offset: w.wallOffset})); err != nil {
		return err
	}
	if w.it.Next(); !r.dir || !w.recursive {
		return nil
	}
	below := nodeKey(dirPrefix(key))
	switch {
	case !w.it.Valid():
		return nil
	case bytes.HasPrefix(w.it.Key(), below):
		return w.list(below)
	case bytes.Compare(w.it.Key(), below) > 0:
		return nil // no children
	}
	next := bytes.Clone(w.it.Key())
	w.it.SeekGE(below)
	if err := w.list(below); err != nil {
		return err
	}
	w.it.SeekGE(next)
	return nil
}

// omitsChild is hidden.Omits for a key of the database. The prefix is that of its directory, and has a tag and a slash at least.
func omitsChild(prefix, rest []byte, isAsked bool) bool {
	isRoot := len(prefix) == 2
	return len(rest) > 0 && rest[0] == '_' && (isRoot || !isAsked)
}
