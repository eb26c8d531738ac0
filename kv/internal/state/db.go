package state

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"path/filepath"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/strakeproject/strake/internal/raft/pebbleguard"
)

// A DB is an open Pebble database.
type DB struct {
	*pebble.DB // guarded by gate; nil after reopen has failed
	// Each user and the owner hold gate for reading. reopen holds it for writing, but never waits for it.
	gate        sync.RWMutex
	compactions pebble.CompactionScheduler // guarded by gate

	cfg     *Config
	dir     string
	fs      vfs.FS
	machine *Machine // nil for a copy that is only read

	users   sync.WaitGroup // goroutines that read the database; Close must wait for them
	failure *failure
	marked  bool   // it has the current format version; owned by Apply
	sizer   *sizer // nil if the sizes of the buffers are fixed
	*reclaimer
}

// Release ends a read that [Ref.Acquire] has begun.
func (db *DB) Release() {
	db.gate.RUnlock()
	db.users.Done()
}

// acquire makes the caller a user. It fails if the database is lost.
func (db *DB) acquire() bool {
	db.users.Add(1)
	db.gate.RLock()
	if db.DB == nil {
		db.Release()
		return false
	}
	return true
}

// goUser runs f in the background, as a user. The caller must be a user too.
func (db *DB) goUser(f func()) {
	db.acquire() // cannot fail, because the caller holds the gate
	go func() {
		defer db.Release()
		f()
	}()
}

// closeUnlessLost closes Pebble, unless reopen has lost it.
func (db *DB) closeUnlessLost() error {
	if db.DB == nil {
		return nil
	}
	return db.Close()
}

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
	if r.db == nil || !r.db.acquire() {
		return nil
	}
	return r.db
}

// open opens or creates the database in dir.
func (c *Config) open(dir string, readOnly bool) (db *DB, meta Meta, err error) {
	db = &DB{cfg: c, dir: dir, failure: newFailure(c.Logger), reclaimer: &reclaimer{}}
	if !readOnly { // the failure of a copy is not one of the Machine
		db.failure.notify = c.failures
	}
	db.fs = c.guardedFS(db.failure)
	db.closing, db.beginClose = context.WithCancel(context.Background())
	if c.CacheBytes == 0 && !readOnly {
		db.sizer = &sizer{}
	}
	if err := db.checkBlobFiles(); err != nil {
		return nil, meta, err
	}
	if db.DB, err = db.openPebble(readOnly); err != nil {
		return nil, meta, db.failure.or(openError(db.fs, dir, err))
	}
	if db.marked, err = checkFormat(db); err == nil {
		meta, err = ReadMeta(db)
	}
	if err = db.failure.or(err); err != nil {
		return nil, meta, errors.Join(err, db.Close())
	}
	return db, meta, nil
}

func (db *DB) openPebble(readOnly bool) (*pebble.DB, error) {
	o := options(db.fs, db.failure)
	o.Experimental.SpanPolicyFunc = db.storagePolicy
	o.Experimental.ValueSeparationPolicy = db.blobPolicy
	db.compactions = o.Experimental.CompactionScheduler
	if o.ReadOnly = readOnly; readOnly {
		o.CacheSize = 1 << 20
	} else {
		db.cfg.setMemory(o, db.dir, db.sizer)
		defer o.Cache.Unref()
	}
	return pebble.Open(db.dir, o)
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

// guardedFS returns a file system that reports its first error to f, and then writes nothing more to disk.
func (c *Config) guardedFS(f *failure) vfs.FS {
	fsys := cmp.Or(c.FS, vfs.Default)
	if c.InMemory {
		fsys = vfs.NewMem()
	}
	return blobFS{bufferFS{pebbleguard.Wrap(linkFS{fsys}, f.report)}, f}
}

// options returns the Pebble options. They disable the write-ahead log, since raft applies
// lost batches again from its own log. Storage errors are reported to f.
func options(fsys vfs.FS, f *failure) *pebble.Options {
	o := &pebble.Options{
		DisableWAL:         true,
		FormatMajorVersion: pebble.FormatValueSeparation,
		FS:                 fsys,
		Logger:             engineLogger{f},
		EventListener: &pebble.EventListener{
			BackgroundError: f.report,
			DataCorruption: func(info pebble.DataCorruptionInfo) {
				f.report(fmt.Errorf("%s: %w", filepath.Base(info.Path), info.Details))
			},
		},
	}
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
	return o
}

// blobPolicy says from which size Pebble stores a value in a blob file, separately from its key. It also says
// how many such files a table file may refer to, before a compaction copies the values.
func (db *DB) blobPolicy() pebble.ValueSeparationPolicy {
	policy := pebble.ValueSeparationPolicy{
		Enabled: true, MinimumSize: 128, MaxBlobReferenceDepth: 10,
		TargetGarbageRatio: 1, // never rewrite a file: its records are deleted at about the same time
	}
	if db.IsGrown() {
		// The undo records of each flush overlap all earlier ones. A scan reads a whole block for each value.
		policy.MinimumSize = 1 << 10
		policy.MaxBlobReferenceDepth = 200
	}
	return policy
}

// fileBorders are the keys at which a new file begins. A compaction rewrites all files that its input overlaps,
// so a file with the end of one large table and the start of the next would draw in both tables.
// The borders surround the undo records, the large values and the current records of kv/mvcc, and the changelog of
// kv/internal/tree.
const fileBorders = "HIJLef"

// storagePolicy stores history in blob files, so that compactions copy only the keys. The files of deleted
// history can be removed whole. This holds for the changelog of kv/internal/tree, and during fast writes for the undo
// records of kv/mvcc. Slow writes would leave a small file of these with each flush.
func (db *DB) storagePolicy(start []byte) (policy pebble.SpanPolicy, end []byte, err error) {
	isChangelog := bytes.HasPrefix(start, []byte("e"))
	isUndo := bytes.HasPrefix(start, []byte("H"))
	usesBlobs := isChangelog || isUndo && db.IsGrown()
	if !usesBlobs {
		policy.ValueStoragePolicy = pebble.ValueStorageLowReadLatency
	}
	for _, border := range []byte(fileBorders) {
		if end := []byte{border}; bytes.Compare(start, end) < 0 {
			return policy, end, nil
		}
	}
	return policy, nil, nil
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
	notify chan<- error  // gets err if it has room; may be nil
}

func newFailure(log *slog.Logger) *failure {
	return &failure{log: log, failed: make(chan struct{})}
}

// report records the first error and logs it. It ignores later errors, which are
// usually caused by the first.
func (f *failure) report(err error) {
	f.once.Do(func() {
		err = asDamage(err)
		f.err = fmt.Errorf("storage failed: %w", err)
		close(f.failed)
		select {
		case f.notify <- f.err:
		default:
		}
		// Log the text only: Pebble's errors would add their stack traces.
		f.log.Error("state: storage failed", slog.String("err", err.Error()))
	})
}

// f.or(err) returns the recorded storage error if there is one, else err. Pass Pebble's
// results through it: after a storage error, Pebble may falsely report success.
func (f *failure) or(err error) error {
	f.noteDamage(err)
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
