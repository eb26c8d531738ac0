package kv

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"
)

// RegisterOptions are the options of [Register].
type RegisterOptions struct {
	// TTL is how long the key remains after a crash. Default: 10 s.
	TTL time.Duration
	// Logger receives the store errors after which Register retries. Default: no logging.
	Logger *slog.Logger
}

// Register keeps a key alive until ctx ends, and then deletes it. Use it to tell that a worker or a service runs.
//
// It writes the key again if that has expired or was deleted, as after an outage of the store. Its refreshes wake no
// watch. It returns nil when ctx ends, and an error at once if the store refuses the key.
func Register(ctx context.Context, store Store, key, value string, o RegisterOptions) error {
	ttl := cmp.Or(o.TTL, 10*time.Second)
	log := cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), ttl)
		defer cancel()
		if value == "" { // a condition cannot name it
			_, _ = store.Delete(ctx, key, DeleteOptions{})
		} else {
			_, _ = store.CompareAndDelete(ctx, key, Condition{PrevValue: value}) // after an error, the key expires
		}
	}()
	for isWritten := false; ; {
		err := keepAlive(ctx, store, key, value, ttl, isWritten)
		pause := ttl / 3
		switch e, ok := errors.AsType[*Error](err); {
		case err == nil:
			isWritten = true
		case ok && e.Code < CodeRaftInternal:
			return err
		case ctx.Err() == nil:
			log.Warn("cannot keep the key alive, retrying", "key", key, "err", err)
			pause = min(pause, retryInterval)
		}
		if sleep(ctx, pause) != nil {
			return nil
		}
	}
}

func keepAlive(ctx context.Context, store Store, key, value string, ttl time.Duration, isWritten bool) error {
	ctx, cancel := context.WithTimeout(ctx, ttl/2)
	defer cancel()
	if isWritten {
		if _, err := store.Set(ctx, key, "", SetOptions{TTL: ttl, Refresh: true}); !errors.Is(err, ErrKeyNotFound) {
			return err
		}
	}
	_, err := store.Set(ctx, key, value, SetOptions{TTL: ttl})
	return err
}
