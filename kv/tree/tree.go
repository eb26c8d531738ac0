// Package tree is the key space of the etcd v2 API in one process, on the engine that each member of a cluster
// uses. It has files, directories, TTLs, conditional writes and watches:
//
//	store, err := tree.NewLocal()
//	if err != nil {
//		log.Fatal(err)
//	}
//	defer store.Close()
//	_, err = store.Set(ctx, "/config/color", "red", kv.SetOptions{})
//
// For a store on disk or in a cluster, use kv/member. For tests, kv/memory is lighter. A [Tree] measures the
// engine without raft, as examples/versus does.
package tree

import (
	"context"
	"log/slog"

	"github.com/strakeproject/strake/kv"
	engine "github.com/strakeproject/strake/kv/internal/tree"
	"github.com/strakeproject/strake/raftstore"
)

// ErrClosed is wrapped by every error of a Local or a Tree that is not open.
var ErrClosed = engine.ErrClosed

// Local is a store in memory, with leases. Inside a testing/synctest bubble, TTLs follow the bubble's clock. Open
// and close the Local inside the bubble.
type Local struct {
	kv.Store
	kv.Leaser
	kv.Lister
	local *engine.Local
}

// NewLocal opens an empty Local. The caller must close it.
func NewLocal() (*Local, error) {
	local, err := engine.NewLocal()
	if err != nil {
		return nil, err
	}
	return &Local{Store: local, Leaser: local, Lister: local, local: local}, nil
}

// Close ends all watches and discards the keys. Later operations fail.
func (l *Local) Close() error { return l.local.Close() }

// Config configures a Tree.
type Config struct {
	// CacheBytes limits the memory for blocks read from disk. Default: it follows the files and the load.
	CacheBytes int64
	// Logger receives the messages of the storage engine. Default: none.
	Logger *slog.Logger
}

// A Tree is the key space on disk, as a [raftstore.StateMachine]. Call Open, Apply and Close from one goroutine.
// The other methods are safe for concurrent use.
type Tree engine.Tree

// New returns a Tree. Call Open before anything else.
func New(cfg Config) *Tree {
	return (*Tree)(engine.New(engine.Config{CacheBytes: cfg.CacheBytes, Logger: cfg.Logger}))
}

// Open opens the state in dir and returns its position. If dir holds no state, Open creates an empty one.
func (t *Tree) Open(ctx context.Context, dir string) (raftstore.Position, error) {
	return (*engine.Tree)(t).Open(ctx, dir)
}

// Apply commits encoded commands in one batch, together with pos. A crash may lose the latest batches.
func (t *Tree) Apply(cmds []raftstore.Command, pos raftstore.Position) ([][]byte, error) {
	return (*engine.Tree)(t).Apply(cmds, pos)
}

// Get reads a node, as [kv.Store.Get] does.
func (t *Tree) Get(key string, opts kv.GetOptions) (kv.Event, error) {
	return (*engine.Tree)(t).Get(key, opts)
}

// List passes nodes to a callback, as [kv.Lister.List] does.
func (t *Tree) List(ctx context.Context, key string, opts kv.GetOptions, each func(index uint64, n kv.Node) error) error {
	return (*engine.Tree)(t).List(ctx, key, opts, each)
}

// Checkpoint copies the state to the new directory dir, and returns the position of the copy.
func (t *Tree) Checkpoint(ctx context.Context, dir string) (raftstore.Position, error) {
	return (*engine.Tree)(t).Checkpoint(ctx, dir)
}

// Close makes the state durable and releases it. It returns an error if the storage has failed.
func (t *Tree) Close() error { return (*engine.Tree)(t).Close() }

// Op is the operation of a Command.
type Op uint8

// The operations.
const (
	OpSet    = Op(engine.OpSet)
	OpDelete = Op(engine.OpDelete)
)

// Command is one change of a Tree.
type Command struct {
	Op        Op
	Key       string // must be clean, see kv.Clean
	Value     string // for OpSet
	Recursive bool   // for OpDelete: allow a directory with children
}

// Encode returns the data of a [raftstore.Command] for [Tree.Apply].
func (c *Command) Encode() []byte {
	full := engine.Command{Op: engine.Op(c.Op), Key: c.Key, Value: c.Value, Recursive: c.Recursive}
	return full.Encode()
}
