package state

import (
	"cmp"

	"github.com/cockroachdb/pebble/v2"
)

// The bounds of the block cache without Config.CacheBytes. With 4 MiB, a put takes a quarter more processor time.
const minCache, maxCache = 16 << 20, 128 << 20

// cacheFor returns the block cache for files of some size. The kernel caches the other blocks, and can drop them.
func cacheFor(files int64) int64 { return min(max(files/16, minCache), maxCache) }

// sizer lets the block cache follow the size of the files. It belongs to the owner of the Machine.
type sizer struct {
	cache   *pebble.Cache
	release func() // ends the reservation of the part of the cache that is not in use
	changed int64  // bytes that were written or deleted since the last look
}

// setMemory sets the sizes in the options. The caller must end its reference to o.Cache.
func (c *Config) setMemory(o *pebble.Options, dir string) (s *sizer) {
	var files int64
	names, _ := o.FS.List(dir) // a new database has none
	for _, name := range names {
		if info, err := o.FS.Stat(o.FS.PathJoin(dir, name)); err == nil {
			files += info.Size()
		}
	}
	writeBuffer := min(max(cmp.Or(c.CacheBytes, cacheFor(files))/4, 1<<20), 1<<30) // Pebble cannot change it later
	o.MemTableSize, o.MemTableStopWritesThreshold = uint64(cmp.Or(int64(c.MemTableBytes), writeBuffer)), 3
	// Pebble counts memtables as part of the cache, so add their size.
	if o.Cache = pebble.NewCache(cmp.Or(c.CacheBytes, maxCache) + 3*int64(o.MemTableSize)); c.CacheBytes == 0 {
		s = &sizer{cache: o.Cache, release: o.Cache.Reserve(int(maxCache - cacheFor(files)))}
	}
	return s
}

// noteChange adapts the block cache after some megabytes of changes.
func (db *DB) noteChange(bytes int64) {
	s := db.sizer
	if s == nil {
		return
	}
	if s.changed += bytes; s.changed >= minCache {
		s.release()
		s.changed, s.release = 0, s.cache.Reserve(int(maxCache-cacheFor(int64(db.Metrics().DiskSpaceUsage()))))
	}
}
