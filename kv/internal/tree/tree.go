package tree

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/leases"
	"github.com/strakeproject/strake/kv/internal/state"
	"github.com/strakeproject/strake/kv/internal/stored"
	"github.com/strakeproject/strake/raftstore"
)

// ErrClosed is wrapped by every error of a Tree that is not open.
var ErrClosed = errors.New("tree: not open")

// Config configures a Tree. The zero value is a tree on disk.
type Config struct {
	// InMemory keeps the state in memory instead of in the directory given to Open.
	// Close discards it.
	InMemory bool
	// CacheBytes limits the memory for blocks read from disk. The write buffer is a quarter of it, and the recent
	// events in memory an eighth. Default: it follows the files and the load, see [state.Config]; 4 MiB if InMemory.
	CacheBytes int64
	// RecordBytes limits the cache of recently used nodes, so that commands rarely read
	// nodes from disk. Default: half of CacheBytes, or else 32 MiB; 1 MiB if InMemory.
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
	wallOffset atomic.Int64  // copy of state.Meta.WallOffset for readers

	expired atomic.Uint64 // number of nodes expired since Open

	machine *state.Machine
	ref     state.Ref // the database for readers

	// The fields below belong to the owner: Open, Apply, Install and Close.
	db      *state.DB // nil before Open and after Close
	hist    history
	cache   *recordCache
	scratch scratch
	ranges  int // number of range deletions since the last flush by limitRanges
}

var _ raftstore.Snapshotter = (*Tree)(nil)

// Levels is the [raftstore.Levels] of a Tree. Set it in raftstore.Config, as package member does. A member
// then stops at a command of a later version, before Apply could take that command for nonsense.
type Levels struct{}

// MaxLevel implements [raftstore.Levels].
func (Levels) MaxLevel() int { return kv.MaxLevel }

// CommandLevel implements [raftstore.Levels].
func (Levels) CommandLevel(cmd []byte) (int, error) {
	if level, isOwn := state.CommandLevel(cmd); isOwn {
		return level, nil
	}
	c, err := decodeCommand(cmd)
	return c.level(), err
}

// New returns a Tree. Call Open before anything else.
func New(cfg Config) *Tree { return NewShared(cfg) }

// NewShared is like New, but the database also holds other key spaces. Apply passes their commands on.
func NewShared(cfg Config, others ...state.Section) *Tree {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.CacheBytes == 0 && cfg.InMemory {
		cfg.CacheBytes = 4 << 20
	}
	if cfg.RecordBytes == 0 {
		cfg.RecordBytes = cmp.Or(cfg.CacheBytes/2, 32<<20)
		if cfg.InMemory {
			cfg.RecordBytes = 1 << 20
		}
	}
	if cfg.limits.ringBytes == 0 && !cfg.InMemory {
		cfg.limits.ringBytes = int(cmp.Or(cfg.CacheBytes/8, 2<<20))
	}
	cfg.limits.setDefaults()
	if cfg.maxPointDeletes == 0 {
		cfg.maxPointDeletes = maxPointDeletes
	}
	start := time.Now()
	t := &Tree{
		cfg: cfg, hub: newHub(cfg.limits), timer: expiryTimer{next: never, prune: never, wake: make(chan struct{}, 1)},
		cache: newRecordCache(cfg.RecordBytes), leases: leases.New(func() time.Duration { return time.Since(start) }),
	}
	t.machine = state.New(state.Config{
		InMemory: cfg.InMemory, CacheBytes: cfg.CacheBytes, MemTableBytes: cfg.memTable, FS: cfg.fs, Logger: cfg.Logger,
	}, section{t}, others...)
	return t
}

// Open opens the state in dir and returns its position. If dir holds no state, Open
// creates an empty one.
func (t *Tree) Open(ctx context.Context, dir string) (raftstore.Position, error) {
	pos, err := t.machine.Open(ctx, dir)
	return pos, t.wrap(err)
}

// section has the methods of a Tree that only its state.Machine may call.
type section struct{ t *Tree }

func (section) Owns([]byte) bool { return true }

func (s section) Begin(b *state.Batch) state.Txn {
	return &txn{t: s.t, b: b, state: &b.Meta, next: never}
}

func (s section) Load(db *state.DB, st state.Meta) error {
	t := s.t
	var hist history
	if err := errors.Join(hist.load(db), dropAhead(db, st.Index)); err != nil {
		return err
	}
	leases, err := readLeases(db)
	if err != nil {
		return err
	}
	if t.db == nil {
		t.setDatabase(db, st, hist)
		t.hub.start(st.Index, t.floor.Load())
	} else if err := t.replaceDatabase(t.db, db, st, hist); err != nil {
		return err
	}
	t.leases.Reset(leases)
	t.timer.reset()
	return nil
}

func (s section) Shrink() { s.t.cache.shrink() }

func (s section) Unload() {
	s.t.hub.close(s.t.closedError())
	s.t.timer.close()
	s.t.ref.Set(nil)
	s.t.db = nil
}

// acquire returns the current database for reading. The caller must release it.
func (t *Tree) acquire() (*state.DB, error) {
	if db := t.ref.Acquire(); db != nil {
		return db, nil
	}
	return nil, t.closedError()
}

// wrap converts an error of the state.Machine.
func (t *Tree) wrap(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, state.ErrClosed):
		return t.closedError()
	}
	return fmt.Errorf("tree: %w", err)
}

// setDatabase makes db the current database. The order of the stores matters: floor (oldest
// index in the history), database, store index. Readers load them in reverse:
//
//   - They load the index before the database, so their data is never older than the index.
//   - They load the floor after the database, so they notice if the database lacks old
//     events.
func (t *Tree) setDatabase(db *state.DB, st state.Meta, hist history) {
	t.db, t.hist = db, hist
	t.cache.clear()
	t.timer.setPrune(hist.due(t.cfg.limits))
	t.floor.Store(hist.floor(st.Index))
	t.ref.Set(db)
	t.wallOffset.Store(st.WallOffset)
	t.index.Store(st.Index)
}

// Close makes the state durable and releases it. It ends all watches. It returns an
// error if the storage has failed.
func (t *Tree) Close() error {
	return t.wrap(t.machine.Close())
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
	defer db.Release()
	var ms []kv.Member
	err = stored.Scan(db, []byte{tableMember}, tableEnd(tableMember), func(k, v []byte) (bool, error) {
		if len(k) != 9 {
			return false, fmt.Errorf("malformed member key %x", k)
		}
		d := stored.Decoder{Rest: v}
		m := kv.Member{ID: binary.BigEndian.Uint64(k[1:])}
		if decodeMember(&d, &m); !d.Done() {
			return false, fmt.Errorf("malformed attributes of member %x", m.ID)
		}
		ms = append(ms, m)
		return true, nil
	})
	slices.SortFunc(ms, func(a, b kv.Member) int { return cmp.Compare(a.ID, b.ID) })
	return ms, err
}
