package quadlet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/strakeproject/strake/unit"
)

// resultTTL is how long the result of a job waits for the retry that takes it.
const resultTTL = time.Minute

// podmanQueue runs jobs that call Podman in the background, because any other Podman process can hold
// a lock that they need. They run in order, so that a secret is removed before it is created again.
type podmanQueue struct {
	patience time.Duration // see Config.Patience

	mu      sync.Mutex
	jobs    map[string]*podmanJob // whose results no caller has taken, by key; guarded by mu
	last    *podmanJob            // guarded by mu
	timeout error                 // set if the latest result is a timeout; guarded by mu
}

type podmanJob struct {
	done  chan struct{}
	err   error     // set before done is closed
	ended time.Time // guarded by podmanQueue.mu
}

// do runs a job and returns its result. If Podman is slow, do returns an error and the job continues.
// A later call with the same key then gets the result. A job without a key discards all such results,
// because it may undo their work.
func (q *podmanQueue) do(ctx context.Context, key string, run func(context.Context) error) error {
	job, isPrompt := q.add(context.WithoutCancel(ctx), key, run)
	var impatient <-chan time.Time
	if q.patience > 0 {
		impatient = time.After(q.patience)
	}
	if isPrompt || impatient == nil {
		select {
		case <-job.done:
		case <-impatient:
		case <-ctx.Done():
		}
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if job.ended.IsZero() {
		return cmp.Or(ctx.Err(), q.timeout, fmt.Errorf("waiting for podman: %w", unit.ErrInProgress))
	}
	delete(q.jobs, key)
	return job.err
}

// add finds or starts a job. It reports whether a quick result is likely.
func (q *podmanQueue) add(ctx context.Context, key string, run func(context.Context) error) (_ *podmanJob, isPrompt bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	maps.DeleteFunc(q.jobs, func(_ string, j *podmanJob) bool {
		return key == "" || !j.ended.IsZero() && time.Since(j.ended) > resultTTL
	})
	if job := q.jobs[key]; job != nil {
		return job, false
	}
	job, previous := &podmanJob{done: make(chan struct{})}, q.last
	q.jobs[key], q.last = job, job
	go func() {
		defer close(job.done)
		if previous != nil {
			<-previous.done
		}
		err := run(ctx)
		q.mu.Lock()
		defer q.mu.Unlock()
		if job.err, job.ended, q.timeout = err, time.Now(), nil; errors.Is(err, context.DeadlineExceeded) {
			q.timeout = err
		}
	}()
	return job, q.timeout == nil && (previous == nil || !previous.ended.IsZero())
}
