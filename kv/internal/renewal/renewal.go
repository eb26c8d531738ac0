// Package renewal keeps a lock that expires, for both key spaces of the store.
package renewal

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"
)

const (
	// DefaultTTL is the default of kv.LockOptions.TTL.
	DefaultTTL = 10 * time.Second
	// perTTL is how often a holder renews its lock within one TTL.
	perTTL = 5
)

var (
	// ErrLost is kv.ErrLockLost.
	ErrLost = errors.New("lock lost")
	// ErrHeld is the reason for a wait while the store works.
	ErrHeld = errors.New("another holder has the lock")
)

// A Lock is renewed during Hold.
type Lock struct {
	TTL time.Duration
	// Renewed is when the latest successful renewal was sent. Hold changes it.
	Renewed time.Time
	// Renew fails with ErrLost if the lock is gone.
	Renew  func(context.Context) error
	Logger *slog.Logger
}

// Hold runs a callback, and keeps the lock meanwhile. The callback's context ends with the lock.
// lost is nil, or matches ErrLost.
func (l *Lock) Hold(ctx context.Context, run func(context.Context) error) (result, lost error) {
	held, end := context.WithCancelCause(ctx)
	var keeping sync.WaitGroup
	defer keeping.Wait()
	defer end(nil)
	keeping.Go(func() { end(l.keep(held)) })
	result = run(held)
	if cause := context.Cause(held); errors.Is(cause, ErrLost) {
		return result, cause
	}
	return result, nil
}

// keep renews the lock until ctx ends or the lock is lost. If the store stays unreachable, the
// lock counts as lost one renewal interval before it expires. This leaves time for the
// holder to stop, and allows for a store whose clock runs faster than the local one.
func (l *Lock) keep(ctx context.Context) error {
	interval := l.TTL / perTTL
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
		sent, end := time.Now(), l.Renewed.Add(l.TTL-interval)
		// After a timeout, kv/client sends the next attempt to another endpoint.
		attempt, cancel := context.WithTimeout(ctx, min(interval, time.Until(end)))
		err := l.Renew(attempt)
		cancel()
		switch {
		case err == nil:
			l.Renewed = sent
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, ErrLost):
			return err
		case !time.Now().Before(end):
			return fmt.Errorf("%w: not renewed in time: %v", ErrLost, err)
		default:
			l.Logger.Warn("cannot renew the lock, retrying", "err", err)
		}
	}
}
