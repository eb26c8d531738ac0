package tree

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/raftstore"
)

// Local is a kv.Store in one process, without a cluster: a Tree that applies its own
// commands. Tests that need no disk can use kv/memory instead.
//
// Inside a testing/synctest bubble TTLs follow the bubble's clock; open and close the
// Local inside the bubble.
//
//	callers --(mu)--> Tree.Apply
//	expirer --(mu)--> Tree.Apply, when a node has expired
//
// Each read and each write first removes expired nodes. The goroutine expirer also
// removes them between the calls, so that watches report an expiry in time.
type Local struct {
	*Writer
	tree     *Tree
	stop     context.CancelFunc
	expirers sync.WaitGroup

	mu  sync.Mutex
	pos raftstore.Position
	err error // error of a failed Apply; later writes return it too
}

var (
	_ kv.Store  = (*Local)(nil)
	_ kv.Lister = (*Local)(nil)
	_ kv.Leaser = (*Local)(nil)
)

// LocalConfig configures a Local.
type LocalConfig struct {
	// Dir is the directory of the state. After a crash the latest changes may be
	// missing. Default: the state is kept in memory and lost by Close.
	Dir string
	// HistoryEvents and HistoryAge set how far in the past a watch can begin. An event
	// is kept if it is one of the latest HistoryEvents or younger than HistoryAge.
	// Defaults: 10,000 and 10 minutes.
	HistoryEvents int
	HistoryAge    time.Duration
}

// NewLocal opens an empty Local in memory.
func NewLocal() (*Local, error) { return OpenLocal(LocalConfig{}) }

// OpenLocal opens a Local. The caller must close it.
func OpenLocal(cfg LocalConfig) (*Local, error) {
	return openLocal(cfg.Dir, Config{
		InMemory: cfg.Dir == "",
		limits:   limits{events: uint64(max(cfg.HistoryEvents, 0)), age: cfg.HistoryAge},
	})
}

func openLocal(dir string, cfg Config) (*Local, error) {
	t := New(cfg)
	pos, err := t.Open(context.Background(), dir)
	if err != nil {
		return nil, err
	}
	ctx, stop := context.WithCancel(context.Background())
	l := &Local{tree: t, stop: stop, pos: pos}
	l.Writer = NewWriter(l.propose)
	l.expirers.Go(func() { l.runExpirer(ctx) })
	l.expirers.Go(func() {
		for t.ExpireLeases(ctx, localTerm, l.propose) == nil { // other calls return the error
		}
	})
	return l, nil
}

// Close ends all watches and releases the store. Later operations fail.
func (l *Local) Close() error {
	l.stop()
	l.expirers.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.tree.Close()
}

// Get implements kv.Store. It ignores opts.Quorum, since a Local always reads the
// latest state.
func (l *Local) Get(ctx context.Context, key string, opts kv.GetOptions) (kv.Event, error) {
	if err := ctx.Err(); err != nil {
		return kv.Event{}, err
	}
	if err := l.expire(); err != nil {
		return kv.Event{}, err
	}
	return l.tree.Get(key, opts)
}

// List implements kv.Lister.
func (l *Local) List(ctx context.Context, key string, opts kv.GetOptions, each func(index uint64, n kv.Node) error) error {
	if err := l.expire(); err != nil {
		return err
	}
	return l.tree.List(ctx, key, opts, each)
}

// Watch implements kv.Store.
func (l *Local) Watch(ctx context.Context, key string, opts kv.WatchOptions) (*kv.Watch, error) {
	return l.tree.Watch(ctx, key, opts)
}

// localTerm is the only term of a Local.
const localTerm = 1

// KeepAlive implements kv.Leaser.
func (l *Local) KeepAlive(ctx context.Context, id kv.LeaseID) (kv.Lease, error) {
	if err := ctx.Err(); err != nil {
		return kv.Lease{}, err
	}
	if !l.tree.RenewLease(localTerm, id) {
		if err := l.Revoke(ctx, id); err != nil {
			return kv.Lease{}, err
		}
	}
	return l.tree.Lease(id)
}

// Index returns the store index: the number of changes so far.
func (l *Local) Index() uint64 { return l.tree.Index() }

// runExpirer removes expired nodes until ctx ends.
func (l *Local) runExpirer(ctx context.Context) {
	for {
		if err := l.tree.WaitDue(ctx, wallClock); err != nil {
			return // ctx ended, or the tree failed; other calls return that error
		}
		if err := l.expire(); err != nil {
			return
		}
	}
}

// expireBatch is the largest number of expired nodes that one command removes.
const expireBatch = 1000

// expire removes expired nodes.
func (l *Local) expire() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.expireLocked(wallClock())
}

// wallClock returns the current time, in the unit of raftstore.Command.Stamp.
func wallClock() int64 { return time.Now().UnixNano() }

func (l *Local) expireLocked(now int64) error {
	for l.tree.timer.isDue(now) {
		if at, err := l.tree.nextExpiry(); err != nil || at > now {
			return err
		}
		c := Command{Op: OpExpire, Max: expireBatch}
		if _, err := l.apply(c.Encode(), now); err != nil {
			return err
		}
	}
	return nil
}

// propose applies a command after removing expired nodes.
func (l *Local) propose(_ context.Context, cmd []byte) ([]byte, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := wallClock()
	if err := l.expireLocked(now); err != nil {
		return nil, err
	}
	return l.apply(cmd, now)
}

func (l *Local) apply(cmd []byte, now int64) ([]byte, error) {
	if l.err != nil {
		return nil, l.err
	}
	next := raftstore.Position{Index: l.pos.Index + 1, Term: localTerm}
	res, err := l.tree.Apply([]raftstore.Command{{Index: next.Index, Term: next.Term, Stamp: now, Data: cmd}}, next)
	if err != nil {
		l.err = &kv.Error{Code: kv.CodeRaftInternal, Cause: fmt.Sprint(err), Err: err}
		return nil, l.err
	}
	l.pos = next
	return res[0], nil
}
