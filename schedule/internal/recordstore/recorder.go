package recordstore

import (
	"cmp"
	"context"
	"crypto/rand"
	"log/slog"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/record"
)

// This file writes events in the background, so that no operation waits for the history or fails
// because of it.

const (
	maxQueue   = 1000
	retryDelay = 3 * time.Second
	// flushTimeout is the time for the remaining events after the end of Run's context.
	flushTimeout = time.Second
)

// Recorder is a queue of events. Add is safe for concurrent use.
type Recorder struct {
	reg  *Registry
	log  *slog.Logger
	wake chan struct{} // capacity 1

	mu    sync.Mutex
	queue []record.Event // guarded by mu
}

// NewRecorder returns a Recorder. It keeps the events until Run writes them.
func NewRecorder(reg *Registry, log *slog.Logger) *Recorder {
	return &Recorder{reg: reg, log: log, wake: make(chan struct{}, 1)}
}

// Add queues an event without blocking. A zero Time means now.
func (r *Recorder) Add(e record.Event) {
	e.Time, e.ID = cmp.Or(e.Time, time.Now()), cmp.Or(e.ID, rand.Text()) // the ID makes a retry safe
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.queue) == maxQueue {
		r.log.Warn("event dropped: too many wait for the store", "event", e.Text)
		return
	}
	r.queue = append(r.queue, e)
	wait.Notify(r.wake)
}

// Run writes the events in order, and retries while the store is away. It returns soon after ctx ends.
func (r *Recorder) Run(ctx context.Context) {
	for ctx.Err() == nil {
		var retry <-chan time.Time
		wake := r.wake
		if err := r.flush(ctx); err != nil {
			r.log.Debug("failed to record an event, retrying", "err", err)
			retry, wake = time.After(retryDelay), nil
		}
		select {
		case <-ctx.Done():
		case <-retry:
		case <-wake:
		}
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), flushTimeout)
	defer cancel()
	if err := r.flush(ctx); err != nil {
		r.log.Debug("failed to record the last events", "err", err)
	}
}

func (r *Recorder) flush(ctx context.Context) error {
	r.mu.Lock()
	batch := r.queue
	r.mu.Unlock()
	for _, e := range batch {
		if err := r.reg.RecordEvent(ctx, e); err != nil {
			return err
		}
		r.mu.Lock()
		r.queue = r.queue[1:]
		r.mu.Unlock()
	}
	return nil
}
