package recordstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/unitfile"
	"github.com/strakeproject/strake/unit"
)

// DefaultPrefix is the root of fleet's keys.
const DefaultPrefix = "/_coreos.com/fleet/"

// Config holds the options of a Registry. The zero value is right for most programs.
type Config struct {
	// Prefix is the root of the registry's keys. Default DefaultPrefix.
	Prefix string
	// Timeout is the time limit for each request to the store, except watches. Default
	// 5 s.
	Timeout time.Duration
	// Derive selects how the scheduler uses the limits in a unit's [record.Service] section,
	// such as MemoryMax. All programs of a cluster must use the same value. Default
	// unitfile.Estimate.
	Derive unitfile.Derive
	// SecretKey encrypts the secrets. It is random text, for example from crypto/rand.Text, and
	// must be the same on all machines. Default: secrets are disabled.
	SecretKey string
	// Level is the source of the cluster's level. The registry refuses unit options above that level.
	// Default: the lowest level of the machines that are up.
	Level Leveler
	// Now is the wall clock of this machine. Default: time.Now.
	Now func() time.Time
	// ReadClock asks a machine for its wall clock, see [stored.AgreedTime]. Default: this machine counts as the only one.
	ReadClock func(ctx context.Context, machineID string) (time.Time, error)
	// GuardData gives up two rules of fleet that lose data. A service stays with its
	// [unit.Profile.State], and a plan gives AtMostOnce= to the only writer of a network volume, so the store must have
	// leases. All programs of a cluster must use the same value. Package node sets it. Default: off.
	GuardData bool
	// Logger receives warnings about unreadable entries and failed watches. Default:
	// no logging.
	Logger *slog.Logger
}

// Registry reads and writes the state of a cluster. All methods are safe for concurrent
// use. Returned errors name the key or the unit. They wrap an error of this package, of
// package kv, or of the context.
type Registry struct {
	store     kv.Store
	keys      keyLayout
	timeout   time.Duration
	secretKey string
	level     Leveler
	clock     *wallClock
	guardData bool
	derive    unitfile.Derive
	log       *slog.Logger
	recorded  atomic.Uint64 // weighs the events that this Registry has written, see trimEvery

	mu     sync.Mutex
	caches map[*replica]*Cache // the first cache of each open replica; guarded by mu
}

// New returns the registry in store. It does no I/O.
func New(store kv.Store, cfg Config) *Registry {
	cfg.Prefix = cmp.Or(cfg.Prefix, DefaultPrefix)
	if cfg.Timeout <= 0 {
		cfg.Timeout = 5 * time.Second
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	return &Registry{
		store:     store,
		keys:      keyLayout(strings.TrimSuffix(kv.Clean(cfg.Prefix), "/")),
		timeout:   cfg.Timeout,
		secretKey: cfg.SecretKey,
		level:     cfg.Level,
		clock:     newWallClock(cfg),
		guardData: cfg.GuardData,
		derive:    cfg.Derive,
		log:       cfg.Logger,
		caches:    make(map[*replica]*Cache),
	}
}

// Errors for errors.Is. A call that returns one of them had no effect.
var (
	// ErrUnitNotFound: no unit has that name.
	ErrUnitNotFound = errkind.NotFound(errors.New("unit does not exist"))
	// ErrUnitExists: another unit has that name.
	ErrUnitExists = errkind.Conflict(errors.New("unit already exists"))
	// ErrScheduled: the unit is already scheduled to a machine. Unschedule it first.
	ErrScheduled = errors.New("unit is already scheduled")
	// ErrNotScheduled: the unit is not scheduled to the machine given in the call.
	ErrNotScheduled = errors.New("unit is not scheduled to that machine")
	// ErrPinned: the unit is pinned to another machine.
	ErrPinned = errors.New("unit is pinned to another machine")
	// ErrRolloutChanged: another process has changed the rollout or the file of the unit.
	// Read the unit again.
	ErrRolloutChanged = errors.New("rollout has changed")
	// ErrMachineExists: another machine is registered with the same ID. Retry when it
	// has left or its TTL has expired.
	ErrMachineExists = errors.New("machine ID is taken by another machine")
	// ErrSuperseded: a newer process has joined with the same machine ID. The older
	// process must stop.
	ErrSuperseded = errors.New("a later process of this machine has taken over")
	// ErrLeaseHeld: another engine leads. Retry when its lease has expired.
	ErrLeaseHeld = errors.New("lease is held by another engine")
	// ErrLeaseLost: the lease has expired or another engine has taken it.
	ErrLeaseLost = errors.New("lease is lost")
	// ErrNewerEngine: the cluster runs engines of a newer version.
	ErrNewerEngine = errors.New("cluster runs a newer engine version")
	// ErrRebalancePending: the engine has not yet handled the previous rebalance
	// request. Retry later.
	ErrRebalancePending = errors.New("a rebalance is under way")
)

// errCorrupt marks a unit whose keys have invalid values.
var errCorrupt = errors.New("cannot be read")

// about puts a subject such as "unit web.service" before the text of an error. It returns nil for nil.
func about(subject string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", subject, err)
}

// exists reports whether a key exists.
func (r *Registry) exists(ctx context.Context, key string) (bool, error) {
	_, err := r.read(ctx, key, false)
	if errors.Is(err, kv.ErrKeyNotFound) {
		return false, nil
	}
	return err == nil, err
}

// read reads a key. If recursive is set, the event also has all keys below it.
func (r *Registry) read(ctx context.Context, key string, recursive bool) (kv.Event, error) {
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	ev, err := r.store.Get(ctx, key, kv.GetOptions{Recursive: recursive, Sorted: true, Quorum: true})
	if err != nil {
		return ev, fmt.Errorf("read %s: %w", key, err)
	}
	return ev, nil
}

// write runs a callback that writes to the store, and copies the result to the open caches, so
// that the caller can read its own write there. If the key refers to a unit file, pass that
// file; otherwise pass nil.
func (r *Registry) write(ctx context.Context, verb, key string, file *unit.File, change func(context.Context) (kv.Event, error)) (kv.Event, error) {
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	ev, err := change(ctx)
	if err != nil {
		return ev, fmt.Errorf("%s %s: %w", verb, key, err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range r.caches {
		c.applyLocal(ev, file)
	}
	return ev, nil
}

func (r *Registry) set(ctx context.Context, key, value string, ttl time.Duration) (kv.Event, error) {
	return r.setFor(ctx, key, value, lifetime{ttl: ttl})
}

func (r *Registry) create(ctx context.Context, key, value string, ttl time.Duration) (kv.Event, error) {
	return r.createFor(ctx, key, value, lifetime{ttl: ttl})
}

func (r *Registry) compareAndSwap(ctx context.Context, key, value string, cond kv.Condition, ttl time.Duration) (kv.Event, error) {
	return r.swapFor(ctx, key, value, cond, lifetime{ttl: ttl})
}

func (r *Registry) setFor(ctx context.Context, key, value string, life lifetime) (kv.Event, error) {
	return r.write(ctx, "write", key, nil, func(ctx context.Context) (kv.Event, error) {
		return r.store.Set(ctx, key, value, kv.SetOptions{TTL: life.ttl, Lease: life.lease})
	})
}

func (r *Registry) createFor(ctx context.Context, key, value string, life lifetime) (kv.Event, error) {
	return r.write(ctx, "create", key, nil, func(ctx context.Context) (kv.Event, error) {
		return r.store.Create(ctx, key, value, kv.CreateOptions{TTL: life.ttl, Lease: life.lease})
	})
}

func (r *Registry) swapFor(ctx context.Context, key, value string, cond kv.Condition, life lifetime) (kv.Event, error) {
	return r.write(ctx, "swap", key, nil, func(ctx context.Context) (kv.Event, error) {
		return r.store.CompareAndSwap(ctx, key, value, cond, kv.UpdateOptions{TTL: life.ttl, Lease: life.lease})
	})
}

// delete removes a key. It returns no error if the key does not exist.
func (r *Registry) delete(ctx context.Context, key string, opts kv.DeleteOptions) error {
	_, err := r.write(ctx, "delete", key, nil, func(ctx context.Context) (kv.Event, error) {
		return r.store.Delete(ctx, key, opts)
	})
	if errors.Is(err, kv.ErrKeyNotFound) {
		return nil
	}
	return err
}

func (r *Registry) compareAndDelete(ctx context.Context, key string, cond kv.Condition) error {
	_, err := r.write(ctx, "delete", key, nil, func(ctx context.Context) (kv.Event, error) {
		return r.store.CompareAndDelete(ctx, key, cond)
	})
	return err
}

// refresh extends the TTL of a key. Watchers do not get an event.
func (r *Registry) refresh(ctx context.Context, key string, ttl time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	_, err := r.store.Set(ctx, key, "", kv.SetOptions{TTL: ttl, Refresh: true})
	return about("refresh "+key, err)
}

// deleteIfEmpty removes a directory if it has no entries.
func (r *Registry) deleteIfEmpty(ctx context.Context, key string) error {
	err := r.delete(ctx, key, kv.DeleteOptions{Dir: true})
	if errors.Is(err, kv.ErrDirNotEmpty) {
		return nil
	}
	return err
}

// conditionFailed reports whether a conditional write failed because the key has
// another value or does not exist.
func conditionFailed(err error) bool {
	return errors.Is(err, kv.ErrCompareFailed) || errors.Is(err, kv.ErrKeyNotFound)
}

func keyOf(n *kv.Node) stored.Key { return stored.Key{Index: n.ModifiedIndex, Value: n.Value} }
