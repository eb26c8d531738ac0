package state

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/strakeproject/strake/internal/pebbleguard"
)

// A DB is an open Pebble database.
type DB struct {
	*pebble.DB
	users   sync.WaitGroup // goroutines that read the database; Close must wait for them
	failure *failure
	marked  bool   // it has the current format version; owned by Apply
	sizer   *sizer // nil if the size of the cache is fixed
	*reclaimer
}

// Release ends a read that [Ref.Acquire] has begun.
func (db *DB) Release() { db.users.Done() }

// awaitUsers ends a Reclaim, and waits for all readers.
func (db *DB) awaitUsers() {
	db.beginClose()
	db.users.Wait()
}

// A Ref gives readers the current database. It is safe for concurrent use.
type Ref struct {
	mu sync.RWMutex
	db *DB // guarded by mu
}

// Set replaces the database. nil means none.
func (r *Ref) Set(db *DB) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.db = db
}

// Acquire returns the database, or nil. The database stays open until the caller releases it.
func (r *Ref) Acquire() *DB {
	r.mu.RLock()
	defer r.mu.RUnlock()
	if r.db != nil {
		r.db.users.Add(1)
	}
	return r.db
}

// open opens or creates the database in dir.
func (c *Config) open(dir string, readOnly bool) (db *DB, meta Meta, err error) {
	db = &DB{failure: newFailure(c.Logger), reclaimer: &reclaimer{}}
	db.closing, db.beginClose = context.WithCancel(context.Background())
	o := c.options(db.failure)
	if o.ReadOnly = readOnly; readOnly {
		o.CacheSize = 1 << 20
	} else {
		db.sizer = c.setMemory(o, dir)
		defer o.Cache.Unref()
	}
	if db.DB, err = pebble.Open(dir, o); err != nil {
		return nil, meta, db.failure.or(err)
	}
	if db.marked, err = checkFormat(db); err == nil {
		meta, err = ReadMeta(db)
	}
	if err = db.failure.or(err); err != nil {
		return nil, meta, errors.Join(err, db.Close())
	}
	return db, meta, nil
}

// durable returns the log index of the last batch on disk. It returns 0 if the storage
// has failed, because the position is unknown then.
func (db *DB) durable() (uint64, error) {
	it, err := db.NewIter(&pebble.IterOptions{
		LowerBound: metaState, UpperBound: append(metaState[:2:2], 0), OnlyReadGuaranteedDurable: true,
	})
	if err != nil {
		return 0, err
	}
	var st Meta
	if it.First() {
		err = st.decode(it.Value())
	}
	if err := errors.Join(err, it.Close()); err != nil {
		return 0, err
	}
	// After a failed write, Pebble may report lost data as durable.
	if db.failure.or(nil) != nil {
		return 0, nil
	}
	return st.Position.Index, nil
}

// flush makes durable all batches that were committed before the call.
func (db *DB) flush(ctx context.Context) error {
	if err := db.failure.or(nil); err != nil {
		return err
	}
	done, err := db.AsyncFlush()
	if err != nil {
		return db.failure.or(err)
	}
	select {
	case <-done:
	case <-db.failure.failed:
	case <-ctx.Done():
		return ctx.Err()
	}
	return db.failure.or(nil)
}

// options returns the Pebble options. They disable the write-ahead log, since raft applies
// lost batches again from its own log. Storage errors are reported to f. After the first
// storage error nothing more is written to disk.
func (c *Config) options(f *failure) *pebble.Options {
	o := &pebble.Options{
		DisableWAL:         true,
		FormatMajorVersion: pebble.FormatValueSeparation,
		FS:                 c.FS,
		Logger:             engineLogger{f},
		EventListener: &pebble.EventListener{
			BackgroundError: f.report,
			DataCorruption:  func(info pebble.DataCorruptionInfo) { f.report(info.Details) },
		},
	}
	if c.InMemory {
		o.FS = vfs.NewMem()
	}
	if o.FS == nil {
		o.FS = vfs.Default
	}
	o.FS = pebbleguard.Wrap(linkFS{o.FS}, f.report)
	for i := range o.Levels {
		o.Levels[i].FilterPolicy = bloom.FilterPolicy(10)
	}
	o.ApplyCompressionSettings(func() pebble.DBCompressionSettings { return pebble.DBCompressionFastest })
	// Use large table files: creating a file costs as much as writing 100 records.
	o.TargetFileSizes[0] = 8 << 20
	// The usual scheduler looks ten times a second whether it may run more compactions at once, which is a
	// third of the wake-ups of an idle machine. With a fixed limit, the end of one compaction starts the next.
	o.CompactionConcurrencyRange = func() (lower, upper int) { return 1, 1 }
	o.Experimental.CompactionScheduler = pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest()
	o.Experimental.SpanPolicyFunc = storagePolicy
	o.Experimental.ValueSeparationPolicy = func() pebble.ValueSeparationPolicy {
		return pebble.ValueSeparationPolicy{
			Enabled: true, MinimumSize: minBlobBytes, MaxBlobReferenceDepth: 10,
			TargetGarbageRatio: 1, // never rewrite a file: its events are deleted at about the same time
		}
	}
	return o
}

// minBlobBytes is the size from which Pebble stores a changelog record in a blob file,
// separately from its key.
const minBlobBytes = 128

// storagePolicy stores the records of kv/tree's changelog in blob files, so that compactions
// copy only the keys. It also keeps the changelog and the other tables in separate
// files, so that the files of deleted events can be removed whole.
func storagePolicy(start []byte) (pebble.SpanPolicy, []byte, error) {
	together := pebble.SpanPolicy{ValueStoragePolicy: pebble.ValueStorageLowReadLatency}
	begin, end := []byte("e"), []byte("f")
	switch {
	case bytes.Compare(start, begin) < 0:
		return together, begin, nil
	case bytes.Compare(start, end) < 0:
		return pebble.SpanPolicy{}, end, nil
	}
	return together, nil, nil
}

// linkFS falls back to copying if the file system has no hard links. Pebble's own fallback
// comes too late: the guard would already have treated the failed link as a disk failure.
type linkFS struct{ vfs.FS }

// Link implements vfs.FS.
func (f linkFS) Link(from, to string) error {
	err := f.FS.Link(from, to)
	if err == nil || errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrExist) {
		return err
	}
	return vfs.Copy(f.FS, from, to)
}

// Unwrap implements vfs.FS.
func (f linkFS) Unwrap() vfs.FS { return f.FS }

// A failure stops all writes to a database after the first storage error. Later calls
// of Apply, Flush, Checkpoint and Close return that error. Reads still work.
type failure struct {
	log    *slog.Logger
	once   sync.Once
	err    error         // immutable once failed is closed
	failed chan struct{} // closed by the first report
}

func newFailure(log *slog.Logger) *failure {
	return &failure{log: log, failed: make(chan struct{})}
}

// report records the first error and logs it. It ignores later errors, which are
// usually caused by the first.
func (f *failure) report(err error) {
	f.once.Do(func() {
		f.err = fmt.Errorf("storage failed: %w", err)
		close(f.failed)
		// Log the text only: Pebble's errors would add their stack traces.
		f.log.Error("state: storage failed", slog.String("err", err.Error()))
	})
}

// f.or(err) returns the recorded storage error if there is one, else err. Pass Pebble's
// results through it: after a storage error, Pebble may falsely report success.
func (f *failure) or(err error) error {
	select {
	case <-f.failed:
		return f.err
	default:
		return err
	}
}

// engineLogger passes Pebble's messages to the logger.
type engineLogger struct{ failure *failure }

// Infof implements pebble.Logger.
func (l engineLogger) Infof(format string, args ...any) {
	l.failure.log.Debug(fmt.Sprintf(format, args...))
}

// Errorf implements pebble.Logger.
func (l engineLogger) Errorf(format string, args ...any) {
	l.failure.log.Error(fmt.Sprintf(format, args...))
}

// Fatalf implements pebble.Logger. Pebble calls it when it does not know what is on
// disk. If Fatalf returns, Pebble continues with an error.
func (l engineLogger) Fatalf(format string, args ...any) {
	l.failure.report(fmt.Errorf(format, args...))
}
