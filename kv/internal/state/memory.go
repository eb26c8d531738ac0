package state

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/internal/stored"
	"github.com/strakeproject/strake/raftstore"
)

// Without Config.CacheBytes, the buffers follow the load. A small memtable makes a stream of writes two to
// three times as expensive, because each flush starts a compaction. Large buffers are a waste at rest.
//
//  1. Pebble doubles the memtable each time that it is full. Slow writes get a flush before that, so the
//     memtable stays at restMemTable.
//  2. Fast writes let it grow to maxMemTable, and the block cache to maxCache. See [DB.IsGrown].
//  3. After a restPeriod with few writes, the DB closes Pebble and opens it again. Pebble has no other way
//     to shrink a memtable, and always keeps a second one as a spare.
const (
	restMemTable = 8 << 20
	maxMemTable  = 32 << 20
	// With less than minCache, a put takes a quarter more processor time.
	minCache = 16 << 20
	maxCache = 128 << 20

	// stepBytes is less than half of restMemTable: Pebble doubles a memtable that is fuller at a flush.
	stepBytes = restMemTable * 3 / 8
	// slowStep is the least time in which slow writes reach stepBytes.
	slowStep   = 10 * time.Second
	restPeriod = 20 * time.Second

	// recordOverhead is about the memory that a memtable adds to each record.
	recordOverhead = 48
	// memTables is the number of full memtables at which writes wait for a flush.
	memTables = 3
)

// cacheFor returns the block cache for files of some size. The kernel caches the other blocks, and can drop them.
func cacheFor(files int64) int64 { return min(max(files/16, minCache), maxCache) }

// A sizer lets the buffers of a database follow the load.
type sizer struct {
	written atomic.Int64 // bytes, since the start
	isGrown atomic.Bool

	// The fields below belong to the owner of the Machine, and to reopen while it holds the gate.
	cache     *pebble.Cache
	release   func() // ends the reservation of the part of the cache that is not in use
	stepBegan time.Time
	stepEnd   int64 // the value of written that ends the step
}

// setMemory sets the sizes in the options. The caller must end its reference to o.Cache.
func (c *Config) setMemory(o *pebble.Options, dir string, s *sizer) {
	memTable := int64(maxMemTable)
	if s == nil {
		memTable = min(max(c.CacheBytes/4, 1<<20), 1<<30)
	}
	memTable = cmp.Or(int64(c.MemTableBytes), memTable)
	o.MemTableSize = uint64(memTable)
	o.MemTableStopWritesThreshold = memTables
	// Pebble counts memtables as part of the cache, so add their size.
	o.Cache = pebble.NewCache(cmp.Or(c.CacheBytes, maxCache) + memTables*memTable)
	if s == nil {
		return
	}
	// Compact after four flushes, not after two: a compaction rewrites much more than a flush has added.
	o.L0CompactionThreshold = 8
	o.L0StopWritesThreshold = 20
	var files int64
	names, _ := o.FS.List(dir) // a new database has none
	for _, name := range names {
		if info, err := o.FS.Stat(o.FS.PathJoin(dir, name)); err == nil {
			files += info.Size()
		}
	}
	s.cache = o.Cache
	s.isGrown.Store(false)
	s.limitCache(files)
	s.beginStep()
}

// limitCache reserves the part of the cache that only fast writes may use.
func (s *sizer) limitCache(files int64) {
	s.release = s.cache.Reserve(int(max(s.cache.MaxSize()-cacheFor(files)-restMemTable*3/2, 0)))
}

func (s *sizer) beginStep() {
	s.stepBegan = time.Now()
	s.stepEnd = s.written.Load() + stepBytes
}

// IsGrown reports whether fast writes have let the buffers grow. A [Section] may then fill caches of its own,
// which its method Shrink frees.
func (db *DB) IsGrown() bool { return db.sizer != nil && db.sizer.isGrown.Load() }

// noteWrite adapts the buffers after each stepBytes. The owner of the Machine calls it before a commit.
func (db *DB) noteWrite(b *Batch) error {
	s := db.sizer
	if s == nil {
		return nil
	}
	written := s.written.Add(int64(b.Len()) + recordOverhead*int64(b.Count()))
	if written < s.stepEnd || s.isGrown.Load() {
		return nil
	}
	s.release()
	metrics := db.Metrics()
	isFast := time.Since(s.stepBegan) < slowStep
	hasDoubled := metrics.MemTable.Size >= 2*restMemTable // by one large batch, or by records written ahead
	if isFast || hasDoubled {
		s.isGrown.Store(true)
		db.users.Go(db.shrinkAtRest)
		return nil
	}
	s.limitCache(int64(metrics.DiskSpaceUsage()))
	s.beginStep()
	_, err := db.AsyncFlush()
	return err
}

// shrinkAtRest waits for a restPeriod with few writes, and then gives the memory of the buffers back.
func (db *DB) shrinkAtRest() {
	for {
		before := db.sizer.written.Load()
		if wait.Sleep(db.closing, restPeriod) != nil {
			return
		}
		if db.sizer.written.Load()-before >= stepBytes {
			continue
		}
		// This flush is long, so the users of the database must not wait for it.
		if db.flush(db.closing) != nil {
			return
		}
		if db.lockWhenIdle() {
			break
		}
	}
	if err := db.reopen(); err != nil {
		db.failure.report(fmt.Errorf("reopen the database: %w", err))
	}
	for _, s := range db.machine.sections {
		if s, ok := s.(interface{ Shrink() }); ok {
			s.Shrink()
		}
	}
	db.gate.Unlock()
	// The buffers were part of the heap, and a quiet process would keep it for minutes.
	debug.FreeOSMemory()
}

// lockWhenIdle locks the gate at a moment without a user and without a compaction, or gives up after a
// restPeriod. It never waits for the lock, since new users would then wait for a long read.
func (db *DB) lockWhenIdle() bool {
	const pause = 100 * time.Millisecond
	for range restPeriod / pause {
		if db.Metrics().Compact.NumInProgress == 0 && db.gate.TryLock() {
			return true
		}
		if wait.Sleep(db.closing, pause) != nil {
			break
		}
	}
	return false
}

// reopen replaces Pebble by a new instance on the same files. It needs the gate. After an error, db.DB may be nil.
func (db *DB) reopen() error {
	db.compactions.Unregister() // else Close would wait for the compaction that the flush starts
	// After an error the old instance stays, because only its memtable has the last batches.
	if err := db.flush(context.Background()); err != nil {
		return err
	}
	last, err := stored.Get(db, metaState)
	if err != nil {
		return err
	}
	err = db.Close()
	db.DB = nil
	if err = errors.Join(err, db.checkFiles(last)); err != nil {
		return err
	}
	db.DB, err = db.openPebble(false)
	return err
}

// checkFiles fails unless the closed database ends with the given state record. Pebble takes damage in its
// manifest for an interrupted write. An instance that can write would then delete the later tables.
func (db *DB) checkFiles(want []byte) error {
	files, err := db.openPebble(true)
	if err != nil {
		return err
	}
	got, err := stored.Get(files, metaState)
	if err == nil && !bytes.Equal(got, want) {
		err = fmt.Errorf("%w: the files lack the last batch", raftstore.ErrCorrupt)
	}
	return errors.Join(err, files.Close())
}
