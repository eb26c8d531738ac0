package httpapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	beat "github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/auth"
	"github.com/strakeproject/strake/kv/httpapi/internal/fastpath"
)

// serveProgress serves a watch with the parameter progress=MILLISECONDS, which etcd ignores. The response
// is a stream of all events. It begins with a line such as
//
//	{"action":"progress","node":{"modifiedIndex":7}}
//
// which says that no event up to this index will follow. The line is repeated at the given interval while
// this member knows a leader. So a client needs no new request for each event, and none to learn that a
// quiet watch still works.
func (a *API) serveProgress(ctx context.Context, w fastpath.ResponseWriter, r *keyRequest, key string) {
	defer w.SetTimeout(a.cfg.WriteTimeout) // for the end of the body
	opts := kv.WatchOptions{Recursive: r.params.recursive, Hidden: r.params.hidden, From: r.params.waitIndex}
	for first := true; ctx.Err() == nil; {
		// The end of a watch tells how far it has come.
		period, cancel := context.WithTimeout(ctx, beat.UntilBeat(r.params.progress))
		watch, err := a.cfg.Store.Watch(period, key, opts)
		if err != nil && period.Err() != nil { // the beat was too near
			cancel()
			continue
		}
		switch {
		case err == nil:
			opts.From, err = a.streamPeriod(w, watch, opts.From, r.params.extra, first)
		case first:
			a.writeError(ctx, w, r, err)
		}
		// The client's next request gets the error, and is checked against the permissions of that time.
		if cancel(); err != nil || a.checkKey(ctx, r, r.path[len(keysPrefix):]) != nil {
			return
		}
		first = false
	}
}

// streamPeriod sends a line of progress and the events of a watch. It returns the index for the next watch.
func (a *API) streamPeriod(w fastpath.ResponseWriter, watch *kv.Watch, from uint64, extra fields, first bool) (next uint64, err error) {
	send := func(write func() error) error {
		w.SetTimeout(a.cfg.WriteTimeout)
		defer w.Idle()
		if err := write(); err != nil {
			return err
		}
		return w.Flush()
	}
	from = cmp.Or(from, watch.Index+1)
	if h := a.success(watch.Index); first {
		err = send(func() error { return w.Begin(&h) })
	}
	if err == nil && (first || a.cfg.Cluster.Leader() != 0 || a.cfg.Cluster == Cluster(noCluster{})) {
		err = send(func() error {
			return w.Write(fmt.Appendf(nil, "{\"action\":\"progress\",\"node\":{\"modifiedIndex\":%d}}\n", from-1))
		})
	}
	if err != nil {
		return 0, err
	}
	for ev, err := range watch.Events {
		if end, ok := errors.AsType[*kv.WatchError](err); ok && errors.Is(err, context.DeadlineExceeded) {
			return max(end.Resume, from), nil
		}
		if from = ev.Index + 1; err == nil && !auth.Reserved(ev.Node.Key) {
			err = send(func() error { return a.sendEvent(w, &ev, extra) })
		}
		if err != nil {
			return 0, err
		}
	}
	return 0, context.Canceled
}

// progress returns the interval of serveProgress, or 0.
func (c *checker) progress() time.Duration {
	if !c.form.given[progress] {
		return 0
	}
	return time.Duration(min(max(c.uint(progress), 50), 3_600_000)) * time.Millisecond
}
