package mvcc

import (
	"slices"
	"sync"
)

// A writeCache has the current records of recently written keys. Each put reads the version that it replaces,
// and a search in a large memtable costs as much as the write itself. A range shares the values, and saves their copy.
//
// The applier updates the cache while it holds core.mu for a commit. So a record is as new as the head.
// A nil cache knows nothing.
type writeCache struct {
	mu      sync.RWMutex
	records map[string][]byte // the values are immutable
	bytes   int
}

const (
	maxWriteCache = 16 << 20
	// cachedOverhead is about the memory of an entry without its key and record.
	cachedOverhead = 80
)

// get returns the latest committed version of a key. The version shares the memory of the key and of the cache.
func (c *writeCache) get(key []byte) (v KeyValue, ok bool) {
	if c == nil {
		return v, false
	}
	c.mu.RLock()
	record := c.records[string(key)]
	c.mu.RUnlock()
	if record == nil {
		return v, false
	}
	v, err := decodeRecord(key, record)
	return v, err == nil
}

// update copies the changes of a batch, since they share the memory of whole log entries.
func (c *writeCache) update(changed map[string]*KeyValue) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.records == nil {
		c.records = map[string][]byte{}
	}
	for key, v := range changed {
		c.remove(key)
		// A few large values would displace all others. Their search is cheap beside their copy.
		if v == nil || len(v.Value) > maxInlineValue {
			continue
		}
		record := appendRecord(nil, v)
		c.records[key] = slices.Clip(record)
		c.bytes += cachedOverhead + len(key) + len(record)
	}
	for key := range c.records { // in random order
		if c.bytes <= maxWriteCache {
			break
		}
		c.remove(key)
	}
}

// remove needs mu.
func (c *writeCache) remove(key string) {
	if record, ok := c.records[key]; ok {
		c.bytes -= cachedOverhead + len(key) + len(record)
		delete(c.records, key)
	}
}

func (c *writeCache) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.records = nil
	c.bytes = 0
}
