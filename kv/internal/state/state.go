// Package state owns the database of a member: one Pebble database, its position in the raft log, and its
// checkpoints. The key spaces of the packages tree and mvcc are [Section]s of it. They write to one batch, so a
// crash, a snapshot or a backup has all of them at the same log entry.
//
// The first byte of a database key is its table. This package has the keys "ma", "mc", "mf" and "mp". Package tree has
// the other tables with a lower-case letter, and kv/mvcc has the upper-case letters.
//
// The database needs no write-ahead log, because each batch contains its position in the raft
// log. Pebble adds a batch to one memtable as a whole, range deletions included, and
// writes memtables to disk in order, each with one edit of the manifest. A crash or a
// checkpoint therefore always leaves the state after some batch.
package state

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/strakeproject/strake/raftstore"
)

// ErrClosed is the error of a Machine that is not open.
var ErrClosed = errors.New("state: not open")

// Config configures a Machine.
type Config struct {
	// InMemory keeps the state in memory instead of in the directory given to Open.
	InMemory bool
	// CacheBytes limits the memory for blocks read from disk. Default: a sixteenth of the files, from 16 to 128 MiB,
	// and 128 MiB during fast writes. Some time after these, the Machine shrinks its buffers, and calls
	// [runtime/debug.FreeOSMemory] once.
	CacheBytes int64
	// MemTableBytes is the size of the write buffer. Default: a quarter of CacheBytes, at least 1 MiB.
	// Without CacheBytes it is 8 MiB, and 32 MiB during fast writes.
	MemTableBytes int
	// FS has the files. Default: the file system of the machine.
	FS vfs.FS
	// Logger receives the messages of Pebble. Default: none.
	Logger *slog.Logger

	failures chan error // capacity 1; see Machine.Failures
}

// A Section is one key space in the database. The Machine calls one method at a time.
//
// If a Section has a method Shrink(), the Machine calls it when its buffers shrink after fast writes. Shrink
// frees the caches of the section. It must not acquire the database, or wait for a reader.
//
// The hash covers, and Salvage repairs, only the sections of kv/internal/tree and kv/mvcc.
type Section interface {
	// Owns reports whether a command is for this section. The first section gets all commands that no
	// other section owns.
	Owns(cmd []byte) bool
	// Load makes the section use a database that was opened, installed or rewritten. After a success,
	// readers must no longer acquire the previous database.
	Load(db *DB, meta Meta) error
	// Begin starts the work on one batch.
	Begin(b *Batch) Txn
	// Unload ends the use of the database for good.
	Unload()
}

// A Txn is the work of one Section on one batch.
type Txn interface {
	// Apply applies a command, and appends its result. An error ends the member.
	Apply(c *raftstore.Command, results []byte) ([]byte, error)
	// Prepare makes the last writes to the batch.
	Prepare() error
	// Publish shows the committed batch to readers.
	Publish() error
	// Close is always the last call, also after an error.
	Close()
}

// A Machine is the state machine for raft. It passes each command to its section.
//
//	Apply -> Txn.Apply for each command -> Txn.Prepare -> commit -> Txn.Publish -> results
type Machine struct {
	cfg      Config
	sections []Section
	ref      Ref
	durable  atomic.Uint64 // the highest log index known to be durable

	// The fields below belong to the owner: Open, Apply, Rewrite, Install and Close.
	db      *DB
	partial *DB // only some sections use it, because its installation has failed
	closed  bool
	meta    Meta     // after the last committed batch
	done    progress // likewise
	txns    []Txn
	ends    []int // where each result ends in the encoded results
	record  []byte
}

var _ raftstore.Snapshotter = (*Machine)(nil)

// New returns a Machine. Call Open before anything else.
func New(cfg Config, first Section, others ...Section) *Machine {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	cfg.failures = make(chan error, 1)
	return &Machine{cfg: cfg, sections: append([]Section{first}, others...)}
}

// Open implements [raftstore.StateMachine].
func (m *Machine) Open(_ context.Context, dir string) (raftstore.Position, error) {
	if m.db != nil || m.closed {
		return raftstore.Position{}, errors.New("opened twice")
	}
	if err := m.use(dir); err != nil {
		return raftstore.Position{}, fmt.Errorf("open %s: %w", dir, err)
	}
	return m.meta.Position, nil
}

// Install implements [raftstore.Snapshotter]. Reads continue meanwhile.
func (m *Machine) Install(_ context.Context, dir string) (raftstore.Position, error) {
	old, err := m.acquire()
	if err != nil {
		return raftstore.Position{}, err
	}
	err = m.use(dir)
	old.Release()
	if err != nil {
		return raftstore.Position{}, fmt.Errorf("install %s: %w", dir, err)
	}
	old.awaitUsers()
	if err := old.closeUnlessLost(); err != nil {
		// Harmless: the old database is not used any more.
		m.cfg.Logger.Warn("failed to close the replaced state", slog.Any("err", err))
	}
	return m.meta.Position, nil
}

// acquire returns the database for the owner, who must release it.
func (m *Machine) acquire() (*DB, error) {
	switch {
	case m.db == nil || m.partial != nil:
		return nil, ErrClosed
	case !m.db.acquire():
		return nil, m.db.failure.or(ErrClosed)
	}
	return m.db, nil
}

// use opens the database in dir, and makes it the current one.
func (m *Machine) use(dir string) error {
	db, meta, err := m.cfg.open(dir, false)
	if err != nil {
		return err
	}
	db.machine = m
	done, err := readProgress(db)
	if err != nil {
		return errors.Join(db.failure.or(err), db.Close())
	}
	for i, s := range m.sections {
		switch err := s.Load(db, meta); {
		case err != nil && i == 0:
			return errors.Join(db.failure.or(err), db.Close())
		case err != nil:
			m.partial = db
			return db.failure.or(err)
		}
	}
	m.db, m.meta, m.done = db, meta, done
	m.ref.Set(db)
	return nil
}

// Rewrite commits a change that is not replicated, and loads all sections again. Call it right after Open,
// on the first member of a new cluster.
func (m *Machine) Rewrite(change func(*Batch) error) error {
	db, err := m.acquire()
	if err != nil {
		return err
	}
	defer db.Release()
	b, err := m.newBatch(0)
	if err != nil {
		return err
	}
	defer b.discard()
	if err = change(b); err == nil {
		err = m.commit(b, nil, progress{})
	}
	for _, s := range m.sections {
		if err == nil {
			err = s.Load(m.db, m.meta)
		}
	}
	return err
}

// Durable implements [raftstore.Snapshotter]. It is 0 for a state in memory.
func (m *Machine) Durable() uint64 {
	if m.cfg.InMemory {
		return 0
	}
	db := m.ref.Acquire()
	if db == nil {
		return m.durable.Load()
	}
	defer db.Release()
	index, err := db.durable()
	if err != nil {
		m.cfg.Logger.Warn("failed to read the durable position of the key space", slog.Any("err", err))
	}
	for {
		known := m.durable.Load()
		if index <= known || m.durable.CompareAndSwap(known, index) {
			return max(index, known)
		}
	}
}

// Flush implements [raftstore.Snapshotter].
func (m *Machine) Flush(ctx context.Context) error {
	db := m.ref.Acquire()
	if db == nil {
		return ErrClosed
	}
	defer db.Release()
	if err := db.flush(ctx); err != nil {
		return fmt.Errorf("flush: %w", err)
	}
	db.noteFreed(0, minReclaimAtFlush)
	return nil
}

// Checkpoint implements [raftstore.Snapshotter].
func (m *Machine) Checkpoint(ctx context.Context, dir string) (raftstore.Position, error) {
	if m.cfg.InMemory {
		return raftstore.Position{}, errors.New("a state in memory has no files to copy")
	}
	db := m.ref.Acquire()
	if db == nil {
		return raftstore.Position{}, ErrClosed
	}
	defer db.Release()
	err := db.flush(ctx)
	if err == nil {
		err = db.failure.or(checkpointError(db.Checkpoint(dir)))
	}
	if err != nil {
		return raftstore.Position{}, fmt.Errorf("checkpoint: %w", err)
	}
	// Apply may have added batches between the flush and the copy.
	return m.Check(ctx, dir)
}

// Check implements [raftstore.Snapshotter].
func (m *Machine) Check(_ context.Context, dir string) (raftstore.Position, error) {
	db, meta, err := m.cfg.open(dir, true)
	if err == nil {
		err = db.failure.or(db.Close())
	}
	if err != nil {
		return raftstore.Position{}, fmt.Errorf("read checkpoint %s: %w", dir, err)
	}
	return meta.Position, nil
}

// Close makes the state durable and releases it. It returns an error if the storage has failed.
func (m *Machine) Close() (err error) {
	for _, s := range m.sections {
		s.Unload()
	}
	m.ref.Set(nil)
	for _, db := range []*DB{m.db, m.partial} {
		if db != nil {
			db.awaitUsers()
			err = errors.Join(err, db.failure.or(errors.Join(db.flush(context.Background()), db.closeUnlessLost())))
		}
	}
	m.db, m.partial, m.closed = nil, nil, true
	if err != nil {
		return fmt.Errorf("close: %w", err)
	}
	return nil
}
