package mvcc

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/renewal"
	"github.com/strakeproject/strake/raftstore"
)

// Lock is [kv.Lock] in this key space: it waits until it holds the lock, runs the callback, and releases the lock.
// The callback gets a condition that is true only while it holds the lock. So a transaction with this condition
// cannot take effect after a loss of the lock, however long the process was suspended:
//
//	err := store.Lock(ctx, "locks/bank", kv.LockOptions{}, func(ctx context.Context, held mvcc.Compare) error {
//		result, err := store.Txn(ctx, mvcc.Txn{If: []mvcc.Compare{held}, Then: transfer})
//		if err == nil && !result.Succeeded {
//			return kv.ErrLockLost
//		}
//		return err
//	})
//
// held.Number is higher for each new holder. Callers get the lock in the order of their calls. The keys below NAME/ belong
// to the lock, so no name may begin with that. They are the keys of etcd's mutex: its clients and Lock exclude each other.
//
// The callback's context ends when the lock is lost, and the error of Lock then matches [kv.ErrLockLost]. While the cluster
// is unreachable, Lock retries until ctx ends.
func (s *Store) Lock(ctx context.Context, name string, opts kv.LockOptions, run func(ctx context.Context, held Compare) error) error {
	opts.TTL = cmp.Or(opts.TTL, renewal.DefaultTTL)
	opts.Logger = cmp.Or(opts.Logger, slog.New(slog.DiscardHandler)).With("key", name)
	switch {
	case name == "":
		return fmt.Errorf("lock: %w", ErrEmptyKey)
	case opts.TTL < time.Millisecond:
		return fmt.Errorf("lock %s: the TTL %v is too short", name, opts.TTL)
	}
	var reason error
	for {
		hasRun, err := s.tryLock(ctx, name, opts, run)
		_, isRefused := errors.AsType[Error](err)
		switch {
		case hasRun:
			return err
		case isRefused && !errors.Is(err, ErrLeaseNotFound), errors.Is(err, ErrClosed), errors.Is(err, raftstore.ErrStopped):
			return fmt.Errorf("lock %s: %w", name, err)
		case ctx.Err() == nil:
			opts.Logger.Warn("cannot take the lock, retrying", "err", err)
			reason = err
		case errors.Is(err, renewal.ErrHeld), reason == nil:
			reason = err
		}
		if wait.Sleep(ctx, time.Second) != nil {
			return fmt.Errorf("lock %s: %w", name, wait.GiveUp(ctx, reason))
		}
	}
}

// tryLock waits for the lock with one lease.
func (s *Store) tryLock(ctx context.Context, name string, opts kv.LockOptions, run func(context.Context, Compare) error) (hasRun bool, _ error) {
	kept := renewal.Lock{TTL: opts.TTL, Renewed: time.Now(), Logger: opts.Logger}
	lease, err := s.Grant(ctx, Lease{TTL: opts.TTL})
	if err != nil {
		return false, err
	}
	defer func() {
		ctx, cancel := context.WithDeadline(context.WithoutCancel(ctx), kept.Renewed.Add(opts.TTL))
		defer cancel()
		if _, err := s.Revoke(ctx, lease.ID); err != nil && !errors.Is(err, ErrLeaseNotFound) {
			opts.Logger.Warn("cannot release the lock, it will expire", "err", err)
		}
	}()
	c, _, err := s.enroll(ctx, []byte(name), []byte(opts.Owner), lease.ID)
	if err != nil {
		return false, err
	}
	kept.Renew = func(ctx context.Context) error {
		renewed, err := s.KeepAlive(ctx, lease.ID)
		switch {
		case err != nil:
			return err
		case renewed[0].TTL == 0:
			return fmt.Errorf("%w: its lease has ended", kv.ErrLockLost)
		}
		_, err = c.ifPresent(ctx)
		return err
	}
	err, lost := kept.Hold(ctx, func(ctx context.Context) error {
		if err := c.await(ctx); err != nil {
			return err
		}
		hasRun = true
		return run(ctx, c.isPresent)
	})
	if lost != nil {
		return hasRun, errors.Join(fmt.Errorf("lock %s: %w", name, lost), err)
	}
	return hasRun, err
}

// A candidate holds a lock or leads an election, or waits for that. It has the key NAME/LEASE, as in etcd's package
// concurrency, and the oldest key below NAME/ wins.
type candidate struct {
	store     *Store
	rivals    Span
	isPresent Compare // its key is the one that it has created
}

// resignTimeout limits the removal of a candidate whose context has ended.
const resignTimeout = 2 * time.Second

// Campaign returns when a candidate has won, with its key and the revision of that. If it fails, it withdraws
// the candidate. The error matches kv.ErrLockLost if the key is gone.
func (s plumbing) Campaign(ctx context.Context, name, value []byte, lease kv.LeaseID) (key []byte, created int64, _ error) {
	c, isNew, err := s.enroll(ctx, name, value, lease)
	if err == nil {
		err = c.await(ctx)
	}
	if err != nil && isNew { // an older key may belong to a call that has won
		leaving, cancel := context.WithTimeout(context.WithoutCancel(ctx), resignTimeout)
		defer cancel()
		_, _ = c.ifPresent(leaving, Op{Delete: &Delete{Span: c.isPresent.Span}}) // or the key ends with its lease
	}
	return c.isPresent.Key, c.isPresent.Number, err
}

// enroll writes the key of a candidate. A key that exists keeps its place.
func (s *Store) enroll(ctx context.Context, name, value []byte, lease kv.LeaseID) (c candidate, isNew bool, _ error) {
	own := Span{Key: fmt.Appendf(nil, "%s/%x", name, int64(lease))}
	c = candidate{store: s, rivals: Prefix(string(name) + "/"), isPresent: Compare{Span: own, Field: FieldCreateRevision}}
	put := Op{Put: &Put{Key: own.Key, Value: value, Lease: lease}}
	res, err := s.Txn(ctx, Txn{If: []Compare{c.isPresent}, Then: []Op{put}, Else: []Op{{Range: &Range{Span: own}}}})
	if err != nil {
		return c, false, err
	}
	c.isPresent.Number = res.Revision
	for _, old := range res.Results[0].KeyValues {
		c.isPresent.Number = old.CreateRevision
		if !bytes.Equal(old.Value, value) {
			_, err = c.ifPresent(ctx, put)
		}
	}
	return c, res.Succeeded, err
}

// ifPresent runs some Ops, or fails with kv.ErrLockLost.
func (c candidate) ifPresent(ctx context.Context, then ...Op) (Result, error) {
	res, err := c.store.Txn(ctx, Txn{If: []Compare{c.isPresent}, Then: then})
	if err == nil && !res.Succeeded {
		err = fmt.Errorf("%w: the key is gone", kv.ErrLockLost)
	}
	return res, err
}

// await waits until all older candidates are gone. It watches only the one just before it.
func (c candidate) await(ctx context.Context) error {
	older := &Range{Span: c.rivals, MaxCreateRevision: c.isPresent.Number - 1, SortBy: FieldCreateRevision, Descending: true, Limit: 1}
	for {
		res, err := c.ifPresent(ctx, Op{Range: older})
		if err != nil || len(res.Results[0].KeyValues) == 0 {
			return err
		}
		deletion := Watch{Span: Span{Key: res.Results[0].KeyValues[0].Key}, From: res.Revision + 1, NoPuts: true}
		for _, err := range c.store.Watch(ctx, deletion) {
			if ctx.Err() != nil {
				return fmt.Errorf("%w: %w", ctx.Err(), renewal.ErrHeld)
			}
			if err != nil && !errors.Is(err, ErrCompacted) {
				return err
			}
			break
		}
	}
}
