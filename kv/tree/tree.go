package tree

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/leases"
	"github.com/strakeproject/strake/raftstore"
)

// ErrClosed is wrapped by every error of a Tree that is not open.
var ErrClosed = errors.New("tree: not open")

// Config configures a Tree. The zero value is a tree on disk.
type Config struct {
	// InMemory keeps the state in memory instead of in the directory given to Open.
	// Close discards it.
	InMemory bool
	// CacheBytes limits the memory for blocks read from disk. Default 128 MiB; 4 MiB
	// if InMemory. The write buffer is a quarter of it, and the recent events in memory an eighth.
	CacheBytes int64
	// RecordBytes limits the cache of recently used nodes, so that commands rarely read
	// nodes from disk. Default: half of CacheBytes; 1 MiB if InMemory.
	RecordBytes int64
	// Logger receives the messages of the storage engine. Default: they are discarded.
	Logger *slog.Logger

	// The fields below are set by this package only. All members of a cluster must
	// have the same limits, because the history is part of the replicated state.
	limits          limits
	maxPointDeletes int // see the constant maxPointDeletes
	memTable        int // size of a Pebble memtable in bytes
	fs              vfs.FS
}

// A Tree is the hierarchical key space as a replicated state machine. Only its owner
// may call the methods of [raftstore.Snapshotter], by the rules stated there. All
// other methods may be called at any time from any goroutine; they read the state that
// has been applied on this member.
//
//	Apply -> txn (one Pebble batch) -> commit -> hub (wakes watchers) -> results
//	Get, List, Members    read Pebble concurrently with Apply
//	Watch                 waits in the hub; reads its ring of events or the changelog
//	Install               opens a second Pebble database and swaps it in
type Tree struct {
	cfg    Config
	hub    *hub
	timer  expiryTimer
	leases *leases.Table

	index      atomic.Uint64 // the store index; set after the commit
	floor      atomic.Uint64 // the oldest index in the history; set before the commit
	wallOffset atomic.Int64  // copy of state.wallOffset for readers

	expired atomic.Uint64 // number of nodes expired since Open

	durable atomic.Uint64 // the highest log index known to be durable

	// mu guards db, which is nil before Open and after Close. Only the owner changes
	// db, so the owner reads it without mu; all other callers use acquire.
	mu sync.RWMutex
	db *database

	// The fields below belong to the owner: Open, Apply, Install and Close.
	state   state // after the last committed batch
	hist    history
	cache   *recordCache
	scratch scratch
	ranges  int // number of range deletions since the last flush by limitRanges
}

var _ raftstore.Snapshotter = (*Tree)(nil)

// state is the metadata of the tree. Each batch stores it together with the changed nodes.
type state struct {
	pos   raftstore.Position
	index uint64 // store index
	clock int64  // the cluster's clock at the last command; never decreases
	// wallOffset is the leader's wall clock minus the cluster's clock. Expiration times
	// are stored in cluster time and converted to wall time for clients. After a wrong
	// wall clock was set right, the next command updates wallOffset.
	wallOffset int64
}

// maxDrift is how far the wall clock may drift before wallOffset is updated. The clocks of
// members differ a little, so without this tolerance each leader change would shift the
// expiration times that clients see.
const maxDrift = int64(time.Second)

// advance updates the cluster's clock and wallOffset from a command's two timestamps: cluster
// time and the leader's wall time. A wall time of 0 leaves wallOffset unchanged.
func (s *state) advance(stamp, wall int64) {
	s.clock = max(s.clock, stamp)
	if drift := wall - s.clock - s.wallOffset; wall != 0 && (drift > maxDrift || drift < -maxDrift) {
		s.wallOffset += drift
	}
}

// formatVersion is the version of the key layout and of all encodings in the database. Format 1
// lacks the wall clock in the state record, and the time in events.
const formatVersion = 2

// Levels is the [raftstore.Levels] of a Tree. Set it in raftstore.Config, as package member does. A member
// then stops at a command of a later version, before Apply could take that command for nonsense.
type Levels struct{}

// MaxLevel implements [raftstore.Levels].
func (Levels) MaxLevel() int { return kv.MaxLevel }

// CommandLevel implements [raftstore.Levels].
func (Levels) CommandLevel(cmd []byte) (int, error) {
	c, err := decodeCommand(cmd)
	return c.level(), err
}

// New returns a Tree. Call Open before anything else.
func New(cfg Config) *Tree {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.CacheBytes == 0 {
		cfg.CacheBytes = 128 << 20
		if cfg.InMemory {
			cfg.CacheBytes = 4 << 20
		}
	}
	if cfg.RecordBytes == 0 {
		cfg.RecordBytes = cfg.CacheBytes / 2
		if cfg.InMemory {
			cfg.RecordBytes = 1 << 20
		}
	}
	if cfg.limits.ringBytes == 0 && !cfg.InMemory {
		cfg.limits.ringBytes = int(cfg.CacheBytes / 8)
	}
	cfg.limits.setDefaults()
	if cfg.maxPointDeletes == 0 {
		cfg.maxPointDeletes = maxPointDeletes
	}
	if cfg.memTable == 0 {
		cfg.memTable = int(min(max(cfg.CacheBytes/4, 1<<20), 1<<30))
	}
	start := time.Now()
	return &Tree{
		cfg: cfg, hub: newHub(cfg.limits), timer: expiryTimer{next: never, wake: make(chan struct{}, 1)},
		cache: newRecordCache(cfg.RecordBytes), leases: leases.New(func() time.Duration { return time.Since(start) }),
	}
}

// Open opens the state in dir and returns its position. If dir holds no state, Open
// creates an empty one.
func (t *Tree) Open(_ context.Context, dir string) (raftstore.Position, error) {
	if t.db != nil || t.hub.closed() {
		return raftstore.Position{}, errors.New("tree: opened twice")
	}
	db, st, hist, err := t.openDatabase(dir)
	if err != nil {
		return raftstore.Position{}, fmt.Errorf("tree: open %s: %w", dir, err)
	}
	t.setDatabase(db, st, hist)
	t.hub.start(st.index, t.floor.Load())
	_, _, err = t.timer.load(db)
	if err = errors.Join(err, t.loadLeases(db)); err != nil {
		return raftstore.Position{}, fmt.Errorf("tree: open %s: %w", dir, err)
	}
	return st.pos, nil
}

// setDatabase makes db the current database. The order of the stores matters: floor (oldest
// index in the history), database, store index. Readers load them in reverse:
//
//   - They load the index before the database, so their data is never older than the index.
//   - They load the floor after the database, so they notice if the database lacks old
//     events.
func (t *Tree) setDatabase(db *database, st state, hist history) {
	t.state, t.hist = st, hist
	t.cache.clear()
	t.floor.Store(hist.floor(st.index))
	t.mu.Lock()
	t.db = db
	t.mu.Unlock()
	t.wallOffset.Store(st.wallOffset)
	t.index.Store(st.index)
}

func (s *state) append(b []byte) []byte {
	b = binary.AppendUvarint(b, s.pos.Index)
	b = binary.AppendUvarint(b, s.pos.Term)
	b = binary.AppendUvarint(b, s.index)
	b = binary.AppendVarint(b, s.clock)
	b = binary.AppendVarint(b, s.pos.Wall)
	return binary.AppendVarint(b, s.wallOffset)
}

func (s *state) decode(b []byte) error {
	d := decoder{b: b}
	s.pos.Index, s.pos.Term = d.uvarint(), d.uvarint()
	s.index, s.clock = d.uvarint(), d.varint()
	s.pos.Wall, s.wallOffset = s.clock, 0 // in format 1 the record ends here, and the clock is the wall clock
	if !d.done() {
		s.pos.Wall, s.wallOffset = d.varint(), d.varint()
	}
	s.pos.Stamp = s.clock
	if !d.done() {
		return errors.New("malformed position record")
	}
	return nil
}

// Close makes the state durable and releases it. It ends all watches. It returns an
// error if the storage has failed.
func (t *Tree) Close() error {
	t.hub.close(t.closedError())
	t.timer.close()
	t.mu.Lock()
	db := t.db
	t.db = nil
	t.mu.Unlock()
	if db == nil {
		return nil
	}
	db.users.Wait()
	err := db.flush(context.Background())
	if err = db.failure.or(errors.Join(err, db.Close())); err != nil {
		return fmt.Errorf("tree: close: %w", err)
	}
	return nil
}

// closedError returns the error for operations on a Tree that is not open.
func (t *Tree) closedError() *kv.Error {
	return &kv.Error{Code: kv.CodeRaftInternal, Cause: "etcdserver: server stopped", Err: ErrClosed}
}

// Index returns the store index: the number of changes so far.
func (t *Tree) Index() uint64 { return t.index.Load() }

// Expired returns how many nodes have expired since Open.
func (t *Tree) Expired() uint64 { return t.expired.Load() }

// Members returns the names and client URLs that members have published, ordered by ID.
func (t *Tree) Members() ([]kv.Member, error) {
	db, err := t.acquire()
	if err != nil {
		return nil, err
	}
	defer db.users.Done()
	var ms []kv.Member
	err = scan(db, []byte{tableMember}, tableEnd(tableMember), func(k, v []byte) (bool, error) {
		if len(k) != 9 {
			return false, fmt.Errorf("malformed member key %x", k)
		}
		d := decoder{b: v}
		m := kv.Member{ID: binary.BigEndian.Uint64(k[1:])}
		if decodeMember(&d, &m); !d.done() {
			return false, fmt.Errorf("malformed attributes of member %x", m.ID)
		}
		ms = append(ms, m)
		return true, nil
	})
	slices.SortFunc(ms, func(a, b kv.Member) int { return cmp.Compare(a.ID, b.ID) })
	return ms, err
}

// get returns a copy of the value of a key, or nil if the key does not exist.
func get(r pebble.Reader, key []byte) ([]byte, error) {
	v, closer, err := r.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read %q: %w", key, err)
	}
	v = append([]byte{}, v...)
	return v, closer.Close()
}

// scan calls fn for each key in the range until fn returns false. The key and value
// are valid only during the call.
func scan(r pebble.Reader, lower, upper []byte, fn func(k, v []byte) (bool, error)) error {
	it, err := r.NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return err
	}
	for ok := it.First(); ok; ok = it.Next() {
		more, err := fn(it.Key(), it.Value())
		if err != nil || !more {
			return errors.Join(err, it.Close())
		}
	}
	return it.Close()
}
