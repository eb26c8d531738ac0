package tree

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/vfs"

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
	o.FS = guard(linkFS{o.FS}, f.report)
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
// comes too late: guardFS would already have treated the failed link as a disk failure.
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

// guard wraps fsys so that a disk error does not crash the process. Pebble panics on a
// write error, often in its own goroutines, where the caller cannot recover. guard therefore
// hides disk errors from Pebble. At the first error of an operation that changes the disk:
//
//  1. guard reports the error to the callback, only once. The callback must not
//     use the database.
//  2. guard stops changing the disk. The files are then as after a power loss, and Pebble
//     can open them again.
//  3. guard keeps later writes in memory, so that the database works until it is closed.
//
// Pebble then reports success for data that is not on disk. So the caller must check for a
// reported disk error after each flush, after each checkpoint and after each read with
// OnlyReadGuaranteedDurable.
//
// guard also syncs a directory before a marker file in it is created or removed. Pebble 2.1
// does not, so on some file systems a crash could leave a marker that names a missing file.
//
// A failed write to fsys must not modify its buffer, since guard then writes the same
// buffer to memory.
func guard(fsys vfs.FS, failed func(error)) vfs.FS {
	return &guardFS{FS: fsys, failed: failed, memory: vfs.NewMem()}
}

// guardFS uses FS until the first error, and memory after it.
type guardFS struct {
	vfs.FS
	failed func(error)
	once   sync.Once
	frozen atomic.Bool // an operation has failed
	memory *vfs.MemFS  // files written after the first error, all in one directory
}

// check reports whether err is a disk error, and if so stops all further writes to the disk.
// fs.ErrNotExist and fs.ErrExist are not disk errors.
func (f *guardFS) check(op, path string, err error) bool {
	if err == nil || errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrExist) {
		return false
	}
	f.once.Do(func() {
		if !strings.Contains(err.Error(), path) { // errors of the operating system contain the path
			err = fmt.Errorf("%s %s: %w", op, path, err)
		}
		// Report the error first. Once f.frozen is set, writes succeed without reaching the
		// disk, and callers must already know not to trust them.
		f.failed(err)
		f.frozen.Store(true)
	})
	return true
}

// change runs an operation that modifies the disk. It returns false if the disk has failed,
// now or earlier; the caller must fall back to f.memory.
func (f *guardFS) change(op, path string, do func() error) (bool, error) {
	if f.frozen.Load() {
		return false, nil
	}
	err := do()
	if f.check(op, path, err) {
		return false, nil
	}
	return true, err
}

// inMemory returns the name in f.memory of the file with the given path.
func inMemory(path string) string { return strings.ReplaceAll(path, "/", "%") }

func (f *guardFS) create(op, name string, create func() (vfs.File, error)) (vfs.File, error) {
	var file vfs.File
	done, err := f.change(op, name, func() (err error) {
		file, err = create()
		return err
	})
	if !done {
		return f.memory.Create(inMemory(name), vfs.WriteCategoryUnspecified)
	}
	if err != nil {
		return nil, err
	}
	return &guardFile{File: file, fs: f, name: name}, nil
}

// Create implements vfs.FS.
func (f *guardFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if err := f.syncBeforeMarker(name); err != nil {
		return nil, err
	}
	return f.create("create", name, func() (vfs.File, error) { return f.FS.Create(name, category) })
}

// ReuseForWrite implements vfs.FS.
func (f *guardFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	return f.create("reuse", from, func() (vfs.File, error) { return f.FS.ReuseForWrite(from, to, category) })
}

// OpenReadWrite implements vfs.FS.
func (f *guardFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return f.create("open", name, func() (vfs.File, error) { return f.FS.OpenReadWrite(name, category, opts...) })
}

// Open implements vfs.FS. A file in memory is newer than the one on disk.
func (f *guardFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	if f.frozen.Load() {
		if file, err := f.memory.Open(inMemory(name)); err == nil {
			return file, nil
		}
	}
	return f.FS.Open(name, opts...)
}

// OpenDir implements vfs.FS.
func (f *guardFS) OpenDir(name string) (vfs.File, error) {
	dir, err := f.FS.OpenDir(name)
	if err != nil {
		return nil, err
	}
	return &guardFile{File: dir, fs: f, name: name}, nil
}

// Stat implements vfs.FS.
func (f *guardFS) Stat(name string) (vfs.FileInfo, error) {
	if f.frozen.Load() {
		if info, err := f.memory.Stat(inMemory(name)); err == nil {
			return info, nil
		}
	}
	return f.FS.Stat(name)
}

// Rename implements vfs.FS.
func (f *guardFS) Rename(from, to string) error {
	done, err := f.change("rename", from, func() error { return f.FS.Rename(from, to) })
	if !done {
		_ = f.memory.Rename(inMemory(from), inMemory(to)) // fails if the file is on disk, where it keeps its name
	}
	return err
}

// Link implements vfs.FS.
func (f *guardFS) Link(from, to string) error {
	_, err := f.change("link", from, func() error { return f.FS.Link(from, to) })
	return err
}

// MkdirAll implements vfs.FS.
func (f *guardFS) MkdirAll(dir string, perm fs.FileMode) error {
	_, err := f.change("mkdir", dir, func() error { return f.FS.MkdirAll(dir, perm) })
	return err
}

// syncBeforeMarker syncs the directory of a marker file that is about to be created or
// removed. It does nothing for other files.
func (f *guardFS) syncBeforeMarker(name string) error {
	if !strings.HasPrefix(f.PathBase(name), "marker.") {
		return nil
	}
	dir, err := f.OpenDir(f.PathDir(name))
	if f.check("open", f.PathDir(name), err) {
		return nil
	}
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// Remove implements vfs.FS. An error does not count as a disk failure, since a leftover file
// does no harm.
func (f *guardFS) Remove(name string) error {
	if err := f.syncBeforeMarker(name); err != nil {
		return err
	}
	if f.frozen.Load() {
		return nil
	}
	return f.FS.Remove(name)
}

// RemoveAll implements vfs.FS.
func (f *guardFS) RemoveAll(name string) error {
	if f.frozen.Load() {
		return nil
	}
	return f.FS.RemoveAll(name)
}

// Unwrap implements vfs.FS.
func (f *guardFS) Unwrap() vfs.FS { return f.FS }

// guardFile is a file or directory that was opened before the disk failed. Only one
// goroutine writes to it.
type guardFile struct {
	vfs.File
	fs      *guardFS
	name    string
	written int64
	copied  vfs.File // in memory; nil until the first write after the failure
}

// Write implements vfs.File.
func (f *guardFile) Write(p []byte) (n int, err error) {
	done, err := f.fs.change("write", f.name, func() (err error) {
		n, err = f.File.Write(p)
		return err
	})
	if done {
		f.written += int64(n)
		return n, err
	}
	return f.copy().Write(p)
}

// copy returns a copy of the file in memory, with everything written so far.
func (f *guardFile) copy() vfs.File {
	if f.copied == nil {
		// Ignore errors: creating a file in memory never fails. If the disk cannot be read,
		// the copy is too short, and its reader reports that.
		f.copied, _ = f.fs.memory.Create(inMemory(f.name), vfs.WriteCategoryUnspecified)
		_, _ = io.Copy(f.copied, io.NewSectionReader(f.File, 0, f.written))
	}
	return f.copied
}

// WriteAt implements vfs.File.
func (f *guardFile) WriteAt(p []byte, off int64) (n int, err error) {
	done, err := f.fs.change("write", f.name, func() (err error) {
		n, err = f.File.WriteAt(p, off)
		return err
	})
	if !done {
		return len(p), nil
	}
	return n, err
}

// Sync implements vfs.File.
func (f *guardFile) Sync() error {
	_, err := f.fs.change("sync", f.name, f.File.Sync)
	return err
}

// SyncData implements vfs.File.
func (f *guardFile) SyncData() error {
	_, err := f.fs.change("sync", f.name, f.File.SyncData)
	return err
}

// SyncTo implements vfs.File.
func (f *guardFile) SyncTo(length int64) (full bool, err error) {
	_, err = f.fs.change("sync", f.name, func() (err error) {
		full, err = f.File.SyncTo(length)
		return err
	})
	return full, err
}

// Close implements vfs.File.
func (f *guardFile) Close() error {
	if f.copied != nil {
		_ = f.copied.Close() // never fails
	}
	err := f.File.Close()
	if f.fs.check("close", f.name, err) {
		return nil
	}
	return err
}

var (
	_ vfs.FS   = (*guardFS)(nil)
	_ vfs.File = (*guardFile)(nil)
)
