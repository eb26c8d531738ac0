package mvcc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/leases"
	"github.com/strakeproject/strake/kv/internal/state"
)

// Config configures a Store. Give all members of a cluster the same values.
type Config struct {
	// QuotaBytes limits the size of all keys and values, the history included. The first write beyond it
	// raises [AlarmNoSpace]. Default 2 GiB; negative means no limit.
	QuotaBytes int64
	// Retention makes the leader compact the history that is older than this. Default: it does not.
	Retention time.Duration
	// RetainRevisions makes the leader compact all but this many revisions. Default: it does not. With
	// Retention, a revision stays while one of the two wants it.
	RetainRevisions int64
	// MaxTxnOps limits the conditions of a Txn, and the requests in each branch. Default 128.
	MaxTxnOps int
	// MinLeaseTTL is the shortest TTL of a lease. Default 1 s; for a member 1.5 election timeouts.
	MinLeaseTTL time.Duration
	// WatchBytes limits the recent events in memory. Slower watches read from the disk. Default 16 MiB.
	WatchBytes int
	// Logger receives alarms, and the errors of background work. Default: none.
	Logger *slog.Logger
}

// A Store is the v3 key space on one member. It is safe for concurrent use.
//
//	write --command-->  raft log  --> applier --commit--> head --> hub --> watches
//	  ^---------------------result-------'                 |
//	read ---barrier--> snapshot of the database, with its head
type Store struct {
	door
	*core
	caller caller
}

// core is what all results of [plumbing.As] share.
type core struct {
	cfg           Config
	replicator    state.Replicator
	db            state.Ref
	leases        *leases.Table
	hub           hub
	counts        countCache
	cache         writeCache
	puts, deletes atomic.Int64
	dirty         chan struct{} // capacity 1; signaled when a compaction has left records to delete
	importing     sync.Mutex    // held by Import, and while leases expire
	applier       applier       // owned by the state.Machine

	// The applier holds mu from before a commit until it has published the batch. So a reader that holds mu
	// finds the database, the head and the hub at the same revision.
	mu   sync.RWMutex
	head head

	callsMu  sync.Mutex
	calls    map[int64]chan<- outcome // by request ID; guarded by callsMu
	lastCall int64                    // begins at random, so that members and restarts use other IDs
}

func newStore(cfg Config, r state.Replicator) *Store {
	cfg.QuotaBytes = cmp.Or(cfg.QuotaBytes, 2<<30)
	cfg.MaxTxnOps = cmp.Or(cfg.MaxTxnOps, 128)
	cfg.MinLeaseTTL = max(cfg.MinLeaseTTL, kv.MinLeaseTTL)
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	start := time.Now()
	shared := &core{
		cfg: cfg, replicator: r, head: emptyHead(), dirty: make(chan struct{}, 1),
		leases: leases.New(func() time.Duration { return time.Since(start) }),
		hub:    hub{maxBytes: cmp.Or(cfg.WatchBytes, 16<<20), groups: map[groupKey]*group{}},
		calls:  map[int64]chan<- outcome{}, lastCall: rand.Int64(),
	}
	return shared.storeFor(caller{})
}

func (s *core) storeFor(c caller) *Store {
	store := &Store{core: s, caller: c}
	store.door = friend.NewDoor(plumbing{store})
	return store
}

// Section returns the part of the Store that applies commands.
func (s plumbing) Section() state.Section { return section{s.core} }

// Lead expires leases and compacts the history, until ctx ends.
func (s plumbing) Lead(ctx context.Context, term uint64) {
	var tasks sync.WaitGroup
	for what, step := range map[string]func(context.Context) error{
		"expire leases":             func(ctx context.Context) error { return s.expireLeases(ctx, term) },
		"compact the history":       s.compactOld,
		"delete compacted versions": s.cleanWhenDirty,
	} {
		tasks.Go(func() {
			for ctx.Err() == nil {
				if err := step(ctx); err != nil && ctx.Err() == nil {
					s.cfg.Logger.Warn("v3: failed to "+what+", retrying", "err", err)
					_ = wait.Sleep(ctx, retryDelay)
				}
			}
		})
	}
	tasks.Wait()
}

const retryDelay = 200 * time.Millisecond

// Range reads keys. It fails with ErrCompacted or ErrFutureRevision if the store lacks the revision.
func (s *Store) Range(ctx context.Context, r Range) (Result, error) { return s.Do(ctx, Op{Range: &r}) }

// Put writes a key.
func (s *Store) Put(ctx context.Context, p Put) (Result, error) { return s.Do(ctx, Op{Put: &p}) }

// Delete deletes keys. It fails with ErrTooLarge if they have more than 1 GiB.
func (s *Store) Delete(ctx context.Context, d Delete) (Result, error) {
	return s.Do(ctx, Op{Delete: &d})
}

// Txn runs a transaction.
func (s *Store) Txn(ctx context.Context, t Txn) (Result, error) { return s.Do(ctx, Op{Txn: &t}) }

// Do runs any request.
func (s *Store) Do(ctx context.Context, o Op) (res Result, err error) {
	if err := o.validate(s.cfg.MaxTxnOps); err != nil {
		return res, err
	}
	readOnly, serializable := o.reads()
	if !readOnly {
		size := o.putBytes()
		if err := s.admit(ctx, size, func(h head) error { return h.checkKeys(s.caller, o) }); err != nil {
			return res, err
		}
		return s.propose(ctx, appendOp(s.command(codeOp, int(size)), o))
	}
	if serializable {
		err = s.awaitCaughtUp(ctx)
	} else {
		err = s.Sync(ctx)
	}
	if err != nil {
		return res, err
	}
	if r := o.Range; r != nil && r.single() {
		if res, ok := s.readKey(ctx, r); ok {
			return res, nil
		}
	}
	err = s.inView(ctx, func(v *view) error {
		if err = v.checkKeys(s.caller, o); err == nil {
			res, err = v.query(o)
		}
		return err
	})
	return res, err
}

// Sync returns when this member has applied all writes that were acknowledged before the call.
func (s *Store) Sync(ctx context.Context) error { return s.replicator.ReadBarrier(ctx) }

// awaitCaughtUp holds back a read while a new member would answer from an empty store.
func (s *core) awaitCaughtUp(ctx context.Context) error {
	if member, ok := s.replicator.(interface{ AwaitCaughtUp(context.Context) error }); ok {
		return member.AwaitCaughtUp(ctx)
	}
	return nil
}

// readKey reads one key without the cost of a snapshot. It gives up at an error or a concurrent write.
func (s *Store) readKey(ctx context.Context, r *Range) (Result, bool) {
	v := view{head: s.currentHead(), ctx: ctx, cache: &s.cache}
	db := s.db.Acquire()
	if db == nil {
		return Result{}, false
	}
	defer db.Release()
	if v.reader = db; r.Revision > 0 || v.checkKeys(s.caller, Op{Range: r}) != nil {
		return Result{}, false
	}
	res, err := v.read(r)
	unchanged := len(res.KeyValues) == 1 && res.KeyValues[0].ModRevision <= v.revision
	return res, err == nil && (unchanged || s.Revision() == v.revision)
}

// inView calls read with the state that this member has applied.
func (s *core) inView(ctx context.Context, read func(*view) error) error {
	s.mu.RLock()
	db := s.db.Acquire()
	if db == nil {
		s.mu.RUnlock()
		return ErrClosed
	}
	snapshot := db.NewSnapshot()
	v := view{head: s.head, ctx: ctx, reader: snapshot, counts: &s.counts, cache: &s.cache}
	s.mu.RUnlock()
	defer db.Release()
	defer snapshot.Close()
	return db.NoteRead(read(&v))
}

func (s *core) currentHead() head {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.head
}

// Revision returns the revision that this member has applied.
func (s *Store) Revision() int64 { return s.currentHead().revision }

// admit makes the checks of a write before it enters the log, so that strangers can neither fill the log
// nor raise an alarm. The applier checks the permissions again.
func (s *Store) admit(ctx context.Context, size int64, allowed func(head) error) error {
	h := s.currentHead()
	if allowed(h) != nil || h.exceeds(s.cfg.QuotaBytes, size) { // this member may lag behind
		if err := s.Sync(ctx); err != nil {
			return errors.Join(err, kv.ErrNotApplied)
		}
		h = s.currentHead()
	}
	if err := allowed(h); err != nil || !h.exceeds(s.cfg.QuotaBytes, size) {
		return err
	}
	return s.raiseNoSpace(ctx, h)
}

func (s *Store) proposeAsRoot(ctx context.Context, cmd []byte) (Result, error) {
	if err := s.admit(ctx, 0, func(h head) error { return h.checkRoot(s.caller) }); err != nil {
		return Result{}, err
	}
	return s.propose(ctx, cmd)
}

// command begins a command. size is the expected length of its arguments.
func (s *Store) command(code byte, size int) []byte {
	b := append(make([]byte, 0, 64+size), code, 0, 0, 0, 0, 0, 0, 0, 0)
	return appendBytes(appendBool(b, s.caller.checked), []byte(s.caller.user))
}

// propose gives a command its request ID, and returns its result.
func (s *core) propose(ctx context.Context, cmd []byte) (Result, error) {
	if err := ctx.Err(); err != nil {
		return Result{}, errors.Join(err, kv.ErrNotApplied)
	}
	done := make(chan outcome, 1)
	s.callsMu.Lock()
	s.lastCall++
	id := s.lastCall
	s.calls[id] = done
	s.callsMu.Unlock()
	appendNumber(cmd[:1], id)
	err := s.replicator.Propose(ctx, cmd)
	select {
	case o := <-done:
		return o.Result, o.err
	default:
	}
	if s.takeCall(id); err == nil { // a snapshot has overtaken the command
		err = fmt.Errorf("%w: this member has not seen the result", kv.ErrOutcomeUnknown)
	}
	return Result{}, err
}

// takeCall returns where the result of a request must go, or nil. It does so once for each request.
func (s *core) takeCall(id int64) chan<- outcome {
	s.callsMu.Lock()
	defer s.callsMu.Unlock()
	done := s.calls[id]
	delete(s.calls, id)
	return done
}
