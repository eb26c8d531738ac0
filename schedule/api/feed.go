package api

import (
	"context"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/wait"
)

// retryDelay is the pause of a feed after an error.
const retryDelay = 250 * time.Millisecond

// feed passes the values of one source to many followers. Server and Client each have one for the status:
//
//		registry.Cache ─▶ feed ─┬─▶ connection ─▶ feed ─┬─▶ FollowStatus
//		                        └─▶ connection          └─▶ WaitForStatus
//
//	 1. The source runs only while there are followers. It begins with a read of the present state.
//	 2. A follower gets values only from runs that have begun after it has joined. So it sees its own writes.
//	 3. A new follower therefore ends the run, as soon as that has published once. Followers that join in
//	    the meantime share the next run.
//	 4. A follower has room for one value. A later one replaces it.
type feed[T any] struct {
	// source publishes until ctx ends. If it returns earlier, it runs again.
	source func(ctx context.Context, publish func(T)) error

	mu           sync.Mutex
	followers    map[chan update[T]]bool // true if the present run serves it
	endRun       context.CancelFunc      // nil if the goroutine does not run
	hasPublished bool                    // in the present run
}

// update is a value, or the error that has ended a run.
type update[T any] struct {
	value T
	err   error
}

// join adds a follower, which must call leave.
func (f *feed[T]) join(ctx context.Context) chan update[T] {
	f.mu.Lock()
	defer f.mu.Unlock()
	inbox := make(chan update[T], 1)
	if f.endRun == nil {
		f.followers, f.endRun = map[chan update[T]]bool{}, func() {}
		go f.run(sockets.Background(ctx))
	}
	f.followers[inbox] = false
	if f.hasPublished {
		f.endRun()
	}
	return inbox
}

func (f *feed[T]) leave(inbox chan update[T]) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.followers, inbox)
	if len(f.followers) == 0 {
		f.endRun()
	}
}

func (f *feed[T]) run(base context.Context) {
	for ctx := f.beginRun(base); ctx != nil; ctx = f.beginRun(base) {
		err := f.source(ctx, func(value T) { f.publish(update[T]{value: value}) })
		if err != nil && ctx.Err() == nil {
			f.publish(update[T]{err: err})
			_ = wait.Sleep(ctx, retryDelay)
		}
	}
}

// beginRun returns nil if there are no followers.
func (f *feed[T]) beginRun(base context.Context) (ctx context.Context) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.endRun()
	f.endRun, f.hasPublished = nil, false
	for inbox := range f.followers {
		f.followers[inbox] = true
	}
	if len(f.followers) > 0 {
		ctx, f.endRun = context.WithCancel(base)
	}
	return ctx
}

func (f *feed[T]) publish(u update[T]) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.hasPublished = true
	for inbox, isServed := range f.followers {
		if !isServed {
			f.endRun()
			continue
		}
		select {
		case <-inbox:
		default:
		}
		inbox <- u
	}
}
