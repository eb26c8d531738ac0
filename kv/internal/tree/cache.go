package tree

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
)

// A recordCache keeps the records that commands used recently, so that Apply and reads
// of files rarely go to the database. It also remembers keys that do not exist. Apply
// updates it with every write, so it is never stale.
//
// Records changed by a batch are pending until the batch is committed. Until then only
// Apply sees them. Pending records must stay in the cache, because a plain Pebble batch
// cannot be read. So the cache may exceed maxBytes during a batch. If the cache grows too
// far, txn.limitCache makes the batch readable and evicts pending records.
//
// Eviction uses the CLOCK algorithm, an approximation of LRU.
type recordCache struct {
	maxBytes int64

	mu      sync.RWMutex // Apply locks it to write; other goroutines lock it to read
	bytes   int64
	entries map[string]*cacheEntry
	clock   []*cacheEntry // all entries, in any order
	hand    int           // index in clock of the next entry to examine for eviction
	pending []*cacheEntry // all entries with pending set
}

type cacheEntry struct {
	key     string
	rec     *record     // nil: the key does not exist
	slot    int         // index in clock
	used    atomic.Bool // used since the hand last passed the entry
	pending bool        // changed by a batch that is not committed
}

// entryBytes is the approximate memory of an entry without its key and value.
const entryBytes = 192

func newRecordCache(maxBytes int64) *recordCache {
	return &recordCache{maxBytes: maxBytes, entries: make(map[string]*cacheEntry)}
}

func (e *cacheEntry) size() int64 {
	n := entryBytes + int64(len(e.key))
	if e.rec != nil {
		n += int64(len(e.rec.value))
	}
	return n
}

// get returns the record of a key, or nil if the key does not exist. The second result is
// false if the cache does not know the key. Only Apply may call it.
func (c *recordCache) get(key string) (*record, bool) {
	e := c.entries[key]
	if e == nil {
		return nil, false
	}
	e.touch()
	return e.rec, true
}

// getCommitted is like get, but does not return pending records. Any goroutine may call it.
func (c *recordCache) getCommitted(key string) (*record, bool) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	e := c.entries[key]
	if e == nil || e.pending {
		return nil, false
	}
	e.touch()
	return e.rec, true
}

func (e *cacheEntry) touch() {
	if !e.used.Load() {
		e.used.Store(true)
	}
}

// put stores the record of a key. The record must not be modified afterwards. A pending
// (uncommitted) record is visible only to Apply.
func (c *recordCache) put(key string, r *record, pending bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.entries[key]
	if e == nil {
		key = strings.Clone(key) // key may share the memory of a larger string
		e = &cacheEntry{key: key, slot: len(c.clock)}
		c.entries[key] = e
		c.clock = append(c.clock, e)
	} else {
		c.bytes -= e.size()
	}
	if pending && !e.pending {
		e.pending = true
		c.pending = append(c.pending, e)
	}
	e.rec = r
	e.touch()
	c.bytes += e.size()
}

// commit makes pending records visible to readers. Apply calls it after the commit of
// the batch.
func (c *recordCache) commit() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.pending {
		e.pending = false
	}
	clear(c.pending)
	c.pending = c.pending[:0]
	c.evictLocked(c.maxBytes)
}

// remove removes a key from the cache.
func (c *recordCache) remove(key string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.removeLocked(key)
}

// removeLocked is remove for callers that hold mu.
func (c *recordCache) removeLocked(key string) {
	e := c.entries[key]
	if e == nil {
		return
	}
	c.bytes -= e.size()
	delete(c.entries, key)
	last := c.clock[len(c.clock)-1]
	c.clock[e.slot], last.slot = last, e.slot
	c.clock[len(c.clock)-1] = nil
	c.clock = c.clock[:len(c.clock)-1]
}

func (c *recordCache) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.entries = make(map[string]*cacheEntry)
	c.bytes, c.clock, c.hand, c.pending = 0, nil, 0, nil
}

// evict removes entries that were not used recently until the cache has at most
// maxBytes.
func (c *recordCache) evict() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.evictLocked(c.maxBytes)
}

// restBytes is the size of the cache after a shrink.
const restBytes = 8 << 20

// shrink frees all but restBytes. It does not empty the cache, because reads never fill it again.
func (c *recordCache) shrink() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.evictLocked(restBytes)
	c.clock = slices.Clone(c.clock)
	c.entries = make(map[string]*cacheEntry, len(c.clock)) // a map never gives memory back
	for _, e := range c.clock {
		c.entries[e.key] = e
	}
}

// evictLocked evicts entries down to a size. The caller holds mu.
func (c *recordCache) evictLocked(maxBytes int64) {
	for c.bytes > maxBytes {
		if c.hand >= len(c.clock) {
			c.hand = 0
		}
		if e := c.clock[c.hand]; e.used.Swap(false) {
			c.hand++
		} else {
			c.removeLocked(e.key)
		}
	}
}
