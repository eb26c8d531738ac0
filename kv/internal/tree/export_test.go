package tree

import (
	"context"
	"crypto/sha256"
	"fmt"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/strakeproject/strake/kv/internal/stored"
)

// Limits are the limits of the history, for tests that need a short history.
type Limits struct {
	Events     uint64
	Age        time.Duration // 0 means 1 ns
	Bytes      int64
	RingEvents int
}

// WithLimits returns the config with these limits.
func (c Config) WithLimits(l Limits) Config {
	c.limits = limits{events: l.Events, age: max(l.Age, 1), bytes: l.Bytes, ringEvents: l.RingEvents}
	return c
}

// WithFS returns the config with another file system.
func (c Config) WithFS(fs vfs.FS) Config {
	c.fs = fs
	return c
}

// WithMemTable returns the config with another memtable size.
func (c Config) WithMemTable(bytes int) Config {
	c.memTable = bytes
	return c
}

// OpenLocalTree opens a Local with the configuration of a Tree.
func OpenLocalTree(dir string, cfg Config) (*Local, error) { return openLocal(dir, cfg) }

// WithMaxPointDeletes returns the config with another maxPointDeletes.
func (c Config) WithMaxPointDeletes(n int) Config {
	c.maxPointDeletes = n
	return c
}

// Floor returns the oldest index of the history.
func (t *Tree) Floor() uint64 { return t.floor.Load() }

// Floor returns the oldest index of the history.
func (l *Local) Floor() uint64 { return l.tree.Floor() }

// Watchers returns the number of watchers in the hub.
func (l *Local) Watchers() int {
	n := 0
	l.tree.hub.mu.Lock()
	defer l.tree.hub.mu.Unlock()
	l.tree.hub.root.eachWatcher(func(*watcher) { n++ })
	return n
}

// Digest returns a hash of the whole database, including the history.
func (t *Tree) Digest() (string, error) {
	h := sha256.New()
	err := stored.Scan(t.db, []byte{0}, []byte{0xff}, func(k, v []byte) (bool, error) {
		fmt.Fprintf(h, "%d %d %s%s", len(k), len(v), k, v)
		return true, nil
	})
	return fmt.Sprintf("%x", h.Sum(nil)[:8]), err
}

type Result = result

var DecodeCommand = decodeCommand

func (c *Command) DecodeResult(b []byte) (Result, error) { return c.decodeResult(b) }

// Encode returns the result as Apply does.
func (r *result) Encode() []byte { return r.append(nil) }

func IsClean(key string) bool { return isClean(key) }

// Cached returns the size of the record cache in bytes.
func (t *Tree) Cached() int64 { return t.cache.bytes }

// Compact compacts the whole database.
func (t *Tree) Compact(ctx context.Context) error {
	return t.db.Compact(ctx, []byte{0}, []byte{0xff}, false)
}
