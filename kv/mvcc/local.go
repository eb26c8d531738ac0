package mvcc

import (
	"context"
	"sync"
	"time"

	"github.com/strakeproject/strake/kv/internal/state"
	"github.com/strakeproject/strake/raftstore"
)

// Local is a Store in one process, without a cluster. After a crash it may lack the latest writes. For
// writes that survive a crash, use a cluster of one member from kv/member.
//
// Inside a testing/synctest bubble, leases and the retention follow the bubble's clock.
type Local struct {
	*Store
	log     *localLog
	stop    context.CancelFunc
	leading sync.WaitGroup
}

// OpenLocal opens the store in a directory. With an empty name, the store is in memory and Close discards
// it. The caller must close the store.
func OpenLocal(ctx context.Context, dir string, cfg Config) (*Local, error) {
	log := &localLog{}
	log.store = newStore(cfg, log)
	engine := state.Config{InMemory: dir == "", Logger: cfg.Logger}
	if engine.InMemory {
		engine.CacheBytes = 4 << 20
	}
	log.machine = state.New(engine, plumbing{log.store}.Section())
	pos, err := log.machine.Open(ctx, dir)
	if err != nil {
		return nil, err
	}
	log.index = pos.Index
	l := &Local{Store: log.store, log: log}
	ctx, l.stop = context.WithCancel(context.WithoutCancel(ctx))
	l.leading.Go(func() { plumbing{l.Store}.Lead(ctx, localTerm) })
	return l, nil
}

// Close ends all watches and releases the store. Later requests fail with ErrClosed.
func (l *Local) Close() error {
	l.stop()
	l.leading.Wait()
	l.log.mu.Lock()
	defer l.log.mu.Unlock()
	l.log.err = ErrClosed
	return l.log.machine.Close()
}

const localTerm = 1

// localLog is a state.Replicator that applies each command at once.
type localLog struct {
	store   *Store
	machine *state.Machine

	mu    sync.Mutex
	index uint64
	err   error // once set, all proposals fail
}

func (l *localLog) Propose(_ context.Context, cmd []byte) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err == nil {
		l.index++
		c := raftstore.Command{Index: l.index, Term: localTerm, Stamp: l.Clock(), Data: cmd}
		_, l.err = l.machine.Apply([]raftstore.Command{c}, raftstore.Position{Index: c.Index, Term: c.Term})
	}
	return l.err
}

func (l *localLog) ReadBarrier(ctx context.Context) error { return ctx.Err() }

func (l *localLog) AskLeader(ctx context.Context, request []byte) ([]byte, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		return nil, l.err
	}
	return plumbing{l.store}.Answer(localTerm, request), ctx.Err()
}

func (*localLog) Clock() int64 { return time.Now().UnixNano() }

func (*localLog) ID() uint64 { return 1 }
