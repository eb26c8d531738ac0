package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/kv"
)

// Config configures Copy. The zero Config copies all keys that are not hidden.
type Config struct {
	// Keys are the files and directories to copy. They may be hidden. Default: the root.
	Keys []string
	// Workers is the number of concurrent writes. Default: 16.
	Workers int
	// Progress is called after each node. It gets the number of finished nodes and the number of
	// all nodes. Calls can be concurrent. Default: no calls.
	Progress func(done, total int)
}

// Report counts the nodes that Copy handled, by outcome. The root is not counted.
type Report struct {
	Index       uint64 // store index of the source at the first read
	Files, Dirs int    // written to the target
	Same        int    // not written, because the target already has an equal node
	Expired     int    // not written, because the node expired during the copy
	Replaced    int    // values with U+FFFD; such a node is also counted in another field
	Conflicts   []Conflict
}

// Conflict is a node that was not copied, because one store has a file where the other has a
// directory.
type Conflict struct {
	Key string
	Err error
}

// ttlTolerance is the largest difference between two expirations that count as equal. They
// differ a little because a TTL is rounded up to a second and a request takes time.
const ttlTolerance = 2 * time.Second

// Copy copies nodes from source to target. Config selects the nodes. Copy continues after a
// Conflict, and stops at any other error. The Report is valid also after an error.
//
//	source --one read per key--> flatten --dirs in order, then files--> workers --> target
func Copy(ctx context.Context, source, target kv.Store, cfg Config) (Report, error) {
	c := copier{target: target, cfg: cfg}
	if len(cfg.Keys) == 0 {
		c.cfg.Keys = []string{"/"}
	}
	if cfg.Workers <= 0 {
		c.cfg.Workers = 16
	}
	for _, key := range c.cfg.Keys {
		if err := c.read(ctx, source, key); err != nil {
			return c.report, err
		}
	}
	c.total = len(c.dirs) + len(c.files)
	err := c.write(ctx)
	return c.report, err
}

// copier is the state of one Copy.
type copier struct {
	target kv.Store
	cfg    Config
	total  int
	done   atomic.Int64

	dirs, files []kv.Node          // nodes of the source, parents before children
	have        map[string]kv.Node // nodes of the target before the copy, by key

	mu     sync.Mutex
	report Report
}

// read reads a key, with all nodes below it, from both stores.
func (c *copier) read(ctx context.Context, source kv.Store, key string) error {
	opts := kv.GetOptions{Recursive: true, Sorted: true, Quorum: true}
	ev, err := source.Get(ctx, key, opts)
	if err != nil {
		return fmt.Errorf("read source: %w", err)
	}
	c.report.Index = cmp.Or(c.report.Index, ev.Index)
	c.flatten(ev.Node)
	ev, err = c.target.Get(ctx, key, opts)
	if errors.Is(err, kv.ErrKeyNotFound) || errors.Is(err, kv.ErrNotDir) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read target: %w", err)
	}
	if c.have == nil {
		c.have = make(map[string]kv.Node)
	}
	remember(c.have, ev.Node)
	return nil
}

func (c *copier) flatten(n kv.Node) {
	children := n.Nodes
	n.Nodes = nil
	switch {
	case n.Key == "/":
	case n.Dir:
		c.dirs = append(c.dirs, n)
	default:
		c.files = append(c.files, n)
	}
	for _, child := range children {
		c.flatten(child)
	}
}

func remember(have map[string]kv.Node, n kv.Node) {
	for _, child := range n.Nodes {
		remember(have, child)
	}
	n.Nodes = nil
	have[n.Key] = n
}

// write first creates all directories, and then writes the files concurrently. This order matters:
// a write to a file in a missing directory would create the directory without a time to live.
func (c *copier) write(ctx context.Context) error {
	for _, n := range c.dirs {
		if err := c.put(ctx, n); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	next := make(chan kv.Node)
	var workers sync.WaitGroup
	for range min(c.cfg.Workers, len(c.files)) {
		workers.Go(func() {
			for n := range next {
				if err := c.put(ctx, n); err != nil {
					cancel(err) // the first error remains the cause
				}
			}
		})
	}
	for _, n := range c.files {
		select {
		case next <- n:
			continue
		case <-ctx.Done():
		}
		break
	}
	close(next)
	workers.Wait()
	return context.Cause(ctx)
}

// put writes one node unless the target already has it.
func (c *copier) put(ctx context.Context, n kv.Node) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if old, ok := c.have[n.Key]; ok && same(old, n) {
		c.count(func(r *Report) { r.Same++ }, n)
		return nil
	}
	ttl, ok := remainingTTL(n)
	if !ok {
		c.count(func(r *Report) { r.Expired++ }, n)
		return nil
	}
	var err error
	if n.Dir {
		_, err = c.target.Create(ctx, n.Key, "", kv.CreateOptions{Dir: true, TTL: ttl})
		if errors.Is(err, kv.ErrKeyExists) {
			err = c.updateDir(ctx, n, ttl)
		}
	} else {
		_, err = c.target.Set(ctx, n.Key, n.Value, kv.SetOptions{TTL: ttl})
	}
	switch {
	case errors.Is(err, kv.ErrNotFile) || errors.Is(err, kv.ErrNotDir):
		c.count(func(r *Report) { r.Conflicts = append(r.Conflicts, Conflict{n.Key, err}) }, n)
		return nil
	case err != nil:
		return fmt.Errorf("write target: %w", err)
	case n.Dir:
		c.count(func(r *Report) { r.Dirs++ }, n)
	default:
		c.count(func(r *Report) { r.Files++ }, n)
	}
	return nil
}

// updateDir changes the time to live of an existing directory. It fails if the key is a file.
func (c *copier) updateDir(ctx context.Context, n kv.Node, ttl time.Duration) error {
	if old, ok := c.have[n.Key]; ok && !old.Dir {
		return &kv.Error{Code: kv.CodeNotDir, Cause: n.Key}
	}
	_, err := c.target.Update(ctx, n.Key, "", kv.UpdateOptions{TTL: ttl})
	return err
}

// count adds a node to the report.
func (c *copier) count(add func(*Report), n kv.Node) {
	c.mu.Lock()
	add(&c.report)
	if strings.ContainsRune(n.Value, '\uFFFD') {
		c.report.Replaced++
	}
	c.mu.Unlock()
	done := c.done.Add(1)
	if c.cfg.Progress != nil {
		c.cfg.Progress(int(done), c.total)
	}
}

// same reports whether the nodes a and b have the same value and about the same expiration.
func same(a, b kv.Node) bool {
	if a.Dir != b.Dir || a.Value != b.Value || a.Expiration.IsZero() != b.Expiration.IsZero() {
		return false
	}
	return a.Expiration.Sub(b.Expiration).Abs() <= ttlTolerance
}

// remainingTTL returns the time to live of a node, or false if it has expired.
func remainingTTL(n kv.Node) (time.Duration, bool) {
	if n.Expiration.IsZero() {
		return 0, true
	}
	ttl := time.Until(n.Expiration)
	return ttl, ttl > 0
}
