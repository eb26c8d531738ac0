package tree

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
	"github.com/strakeproject/strake/raftstore"
)

// A database is an open Pebble database.
type database struct {
	*pebble.DB
	users   sync.WaitGroup // goroutines that read the database; Close must wait for them
	failure *failure
	marked  bool // it has the current format version; owned by Apply
}

// acquire returns the current database for reading. The caller must call users.Done
// afterwards.
func (t *Tree) acquire() (*database, error) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if t.db == nil {
		return nil, t.closedError()
	}
	t.db.users.Add(1)
	return t.db, nil
}

// openDatabase opens or creates the database in dir and reads the state and the
// history segments.
func (t *Tree) openDatabase(dir string) (*database, state, history, error) {
	db := &database{failure: newFailure(t.cfg.Logger)}
	var err error
	if db.DB, err = pebble.Open(dir, t.options(db.failure)); err != nil {
		return nil, state{}, history{}, db.failure.or(err)
	}
	st, hist, err := db.load()
	if err = db.failure.or(err); err != nil {
		return nil, state{}, history{}, errors.Join(err, db.Close())
	}
	return db, st, hist, nil
}

// load reads the state and the history segments.
func (db *database) load() (st state, hist history, err error) {
	if db.marked, err = checkFormat(db); err != nil {
		return st, hist, err
	}
	if st, err = readState(db); err != nil {
		return st, hist, err
	}
	err = hist.load(db)
	return st, hist, err
}

// checkFormat returns an error if the database has an unknown format version. A new database has none
// yet. The first commit writes the current one.
func checkFormat(r pebble.Reader) (isCurrent bool, err error) {
	format, err := get(r, metaFormat)
	isCurrent = bytes.Equal(format, []byte{formatVersion})
	if format != nil && !isCurrent && !bytes.Equal(format, []byte{1}) {
		err = fmt.Errorf("%w: the key space has format %x, this program knows %02x", raftstore.ErrLevel, format, formatVersion)
	}
	return isCurrent, err
}

// readState reads the state of the last batch. It returns the zero state if there is
// none.
func readState(r pebble.Reader) (st state, err error) {
	b, err := get(r, metaState)
	if err == nil && b != nil {
		err = st.decode(b)
	}
	if err == nil {
		st.pos.Membership, err = get(r, metaMembership)
	}
	return st, err
}

// durable returns the log index of the last batch on disk. It returns 0 if the storage
// has failed, because the position is unknown then.
func (db *database) durable() (uint64, error) {
	it, err := db.NewIter(&pebble.IterOptions{
		LowerBound: metaState, UpperBound: append(metaState[:2:2], 0), OnlyReadGuaranteedDurable: true,
	})
	if err != nil {
		return 0, err
	}
	var st state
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
	return st.pos.Index, nil
}

// flush makes durable all batches that were committed before the call.
func (db *database) flush(ctx context.Context) error {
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
func (t *Tree) options(f *failure) *pebble.Options {
	o := &pebble.Options{
		DisableWAL:         true,
		FormatMajorVersion: pebble.FormatValueSeparation,
		FS:                 t.cfg.fs,
		MemTableSize:       uint64(t.cfg.memTable),
		Logger:             engineLogger{f},
		EventListener: &pebble.EventListener{
			BackgroundError: f.report,
			DataCorruption:  func(info pebble.DataCorruptionInfo) { f.report(info.Details) },
		},
	}
	if t.cfg.InMemory {
		o.FS = vfs.NewMem()
	}
	if o.FS == nil {
		o.FS = vfs.Default
	}
	o.FS = pebbleguard.Wrap(linkFS{o.FS}, f.report)
	o.MemTableStopWritesThreshold = 3
	// Pebble counts memtables as part of the cache, so add their size.
	o.CacheSize = t.cfg.CacheBytes + 3*int64(o.MemTableSize)
	for i := range o.Levels {
		o.Levels[i].FilterPolicy = bloom.FilterPolicy(10)
	}
	o.ApplyCompressionSettings(func() pebble.DBCompressionSettings { return pebble.DBCompressionFastest })
	// Use large table files: creating a file costs as much as writing 100 records.
	o.TargetFileSizes[0] = 8 << 20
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

// storagePolicy stores the records of the changelog in blob files, so that compactions
// copy only the keys. It also keeps the changelog and the other tables in separate
// files, so that the files of deleted events can be removed whole.
func storagePolicy(start []byte) (pebble.SpanPolicy, []byte, error) {
	together := pebble.SpanPolicy{ValueStoragePolicy: pebble.ValueStorageLowReadLatency}
	begin, end := []byte{tableEvent}, tableEnd(tableEvent)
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
		f.log.Error("tree: storage failed", slog.String("err", err.Error()))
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
