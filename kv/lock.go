package kv

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv/internal/renewal"
)

// ErrLockLost: the lock expired or was removed while it was held. Another process may
// hold it now.
var ErrLockLost = renewal.ErrLost

// LockOptions are the options of Lock and Lead.
type LockOptions struct {
	// Owner names this process, for example by the hostname. It is the value of the key
	// while this process holds the lock, so others can see the holder.
	Owner string
	// TTL is how long the lock remains after its holder has crashed or lost the
	// connection to the store. Default: 10 s.
	TTL time.Duration
	// Logger receives the store errors after which Lock retries. Default: no logging.
	Logger *slog.Logger
}

// Lock waits until it holds the lock, runs the callback, releases the lock and returns the
// callback's error. Only one process at a time holds the lock of a key.
//
//	err := kv.Lock(ctx, store, "/locks/backup", kv.LockOptions{Owner: hostname},
//		func(ctx context.Context, _ uint64) error {
//			return backup(ctx)
//		})
//
// The callback's context ends when the lock is lost: after a store outage of nearly one TTL,
// or because the key was removed. The callback must then return, and Lock returns an error
// that matches [ErrLockLost]. If the store is unreachable before Lock holds the lock, Lock
// retries until ctx ends. It fails immediately if the store refuses the key.
//
// A process that was suspended may continue for a moment after its lock has expired. If the
// callback writes to another system, use its index argument as a fencing token: send it with each
// write, and let the other system refuse a write whose index is lower than one it has already seen.
// The index is the store index at which the lock was taken, so it is higher for each new holder.
func Lock(ctx context.Context, store Store, key string, opts LockOptions, run func(ctx context.Context, index uint64) error) error {
	opts.TTL = cmp.Or(opts.TTL, renewal.DefaultTTL)
	opts.Logger = cmp.Or(opts.Logger, slog.New(slog.DiscardHandler))
	l := &lock{LockOptions: opts, store: store, key: Clean(key)}
	l.kept = renewal.Lock{TTL: opts.TTL, Renew: l.renew, Logger: opts.Logger.With("key", l.key)}
	if err := l.acquire(ctx); err != nil {
		return fmt.Errorf("lock %s: %w", l.key, err)
	}
	defer l.release(ctx)
	err, lost := l.kept.Hold(ctx, func(ctx context.Context) error { return run(ctx, l.index) })
	if lost != nil {
		return errors.Join(fmt.Errorf("lock %s: %w", l.key, lost), err)
	}
	return err
}

// Lead takes part in the election of a leader: of all processes that call Lead with the same
// key, one is the leader. When this process becomes the leader, Lead runs the callback. If the
// process loses the leadership, the callback's context ends. After the callback has returned,
// Lead takes part in the next election.
//
// If the callback returns while this process is still the leader, the process resigns, and
// Lead returns the callback's error. Lead also returns when ctx ends.
//
// The term is higher for each new leader. It is a fencing token like the index of [Lock].
// To learn who the leader is, [Follow] the key: its value is the LockOptions.Owner of the
// leader, or empty while there is no leader.
func Lead(ctx context.Context, store Store, key string, opts LockOptions, lead func(ctx context.Context, term uint64) error) error {
	for {
		err := Lock(ctx, store, key, opts, lead)
		if !errors.Is(err, ErrLockLost) || ctx.Err() != nil {
			return err
		}
		if opts.Logger != nil {
			opts.Logger.Warn("leadership lost", "key", key, "err", err)
		}
	}
}

// A lock is a key with a TTL. The process that creates the key holds the lock. It
// renews the TTL until it removes the key; the others wait until the key is gone.
type lock struct {
	LockOptions
	store Store
	key   string

	index uint64 // CreatedIndex of the key, which identifies the holder
	kept  renewal.Lock
}

// acquire waits until the key does not exist, and creates it.
func (l *lock) acquire(ctx context.Context) error {
	var reason error // why the lock is not held yet
	for {
		l.kept.Renewed = time.Now()
		ev, err := l.store.Create(ctx, l.key, l.Owner, CreateOptions{TTL: l.TTL})
		if err == nil {
			l.index = ev.Node.CreatedIndex
			return nil
		}
		e, ok := errors.AsType[*Error](err)
		if ok && e.Code == CodeKeyExists {
			reason = renewal.ErrHeld
			_, err = waitForChange(ctx, l.store, l.key, e.Index)
		}
		switch e, ok = errors.AsType[*Error](err); {
		case ctx.Err() != nil:
			return wait.GiveUp(ctx, cmp.Or(reason, err))
		case err == nil, errors.Is(err, ErrHistoryCleared):
			continue
		case ok && e.Code < CodeRaftInternal:
			return err // the store refuses the key, and would refuse it again
		}
		// A failed Create may still have created the key. No cleanup is needed: the key is
		// never renewed and expires.
		l.Logger.Warn("cannot take the lock, retrying", "key", l.key, "err", err)
		reason = err
		if sleep(ctx, retryInterval) != nil {
			return wait.GiveUp(ctx, reason)
		}
	}
}

func (l *lock) renew(ctx context.Context) error {
	cond, err := l.condition(ctx)
	if err == nil {
		_, err = l.store.CompareAndSwap(ctx, l.key, "", cond, UpdateOptions{TTL: l.TTL, Refresh: true})
	}
	return err
}

// release removes the key if it is still the one that this process created.
func (l *lock) release(ctx context.Context) {
	ctx, cancel := context.WithDeadline(context.WithoutCancel(ctx), l.kept.Renewed.Add(l.TTL))
	defer cancel()
	cond, err := l.condition(ctx)
	if err == nil {
		_, err = l.store.CompareAndDelete(ctx, l.key, cond)
	}
	if err != nil && !errors.Is(err, ErrLockLost) {
		l.Logger.Warn("cannot release the lock, it will expire", "key", l.key, "err", err)
	}
}

// condition returns a Condition that holds only while this process owns the lock. It reads the
// key's ModifiedIndex again each time, because a renewal that seemed to fail may have changed it.
func (l *lock) condition(ctx context.Context) (Condition, error) {
	ev, err := l.store.Get(ctx, l.key, GetOptions{Quorum: true})
	switch {
	case errors.Is(err, ErrKeyNotFound):
		return Condition{}, fmt.Errorf("%w: the key is gone", ErrLockLost)
	case err != nil:
		return Condition{}, err
	case ev.Node.CreatedIndex != l.index:
		return Condition{}, fmt.Errorf("%w: %q holds it", ErrLockLost, ev.Node.Value)
	}
	return Condition{PrevIndex: ev.Node.ModifiedIndex}, nil
}
