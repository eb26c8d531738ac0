package client

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/internal/hidden"
)

// The backoff between polls that end early without an event doubles from minPause to maxPause.
// While no endpoint is reachable, the limit is the lower maxRetryPause, so that the watch
// resumes soon after an outage.
const (
	minPause      = 50 * time.Millisecond
	maxRetryPause = time.Second
	maxPause      = 5 * time.Second
)

// searchTime is the longest time that a server is assumed to need to find and send a past
// event. After this much silence, the client concludes that there is no such event.
const searchTime = 2 * time.Minute

// watcher sends one long poll after the other:
//
//	poll from next -> headers -> (wait) -> event -> next = index of the event + 1 -> poll ...
//	                               |
//	                               +-> (no event within WatchRenewal) -> poll ...
//
// A member of Strake keeps the poll open instead, and sends all events. It marks this by a first event
// with the action "progress", and repeats that event while the watch is quiet.
//
// Watch sends the first poll. The caller's loop over Events sends all others, so the watcher
// needs no goroutine. The current poll is canceled when the context or the loop ends.
type watcher struct {
	client    *Client
	key       string
	recursive bool
	hidden    bool
	began     uint64 // store index when the watch began
	next      uint64 // index of the first event that the next poll may return
	poll      *streamBody
	events    *json.Decoder // of poll
	streams   bool          // poll has sent a progress event
	opened    time.Time     // of poll
	renewal   time.Duration // Config.WatchRenewal when poll began
	polled    uint64        // store index when the current poll began
	empty     []emptyPoll   // polls without an event since the last event or error, oldest first
	pause     time.Duration // before the next poll
}

// emptyPoll is a poll that ended without an event.
type emptyPoll struct {
	index uint64 // store index when the poll began
	began time.Time
}

// Watch implements kv.Store. It fails if no endpoint responds. Once the watch has started, it
// reconnects after each failure until its context ends.
func (c *Client) Watch(ctx context.Context, key string, opts kv.WatchOptions) (*kv.Watch, error) {
	ctx, cancel := context.WithCancel(ctx)
	w := &watcher{client: c, key: kv.Clean(key), recursive: opts.Recursive, hidden: opts.Hidden, next: opts.From}
	if err := w.open(ctx); err != nil {
		cancel()
		return nil, fmt.Errorf("watch %s: %w", key, err)
	}
	w.began = w.polled
	w.next = cmp.Or(w.next, w.began+1)
	return &kv.Watch{
		Index: w.began,
		Events: func(yield func(kv.Event, error) bool) {
			defer cancel()
			w.run(ctx, yield)
		},
	}, nil
}

// run yields events until the watch ends.
func (w *watcher) run(ctx context.Context, yield func(kv.Event, error) bool) {
	defer func() { w.poll.Close() }()
	for {
		ev, err := w.read()
		w.streams = err == nil && (w.streams || ev.Action == actionProgress)
		if !w.streams {
			_ = w.poll.Close() // nothing more to read
		}
		if !errors.Is(err, errRenew) {
			w.empty = nil // measure searchTime from now: a server that was down has not searched its history
		}
		switch {
		case err == nil && ev.Action == actionProgress:
			w.next = max(w.next, ev.Index+1)
		case err == nil:
			w.next = ev.Index + 1
			w.pause = 0
			if w.matches(&ev) && !yield(ev, nil) {
				return
			}
		case errors.Is(err, errRenew):
			w.renew(ctx)
		case time.Since(w.opened) > maxPause:
			w.pause = 0 // no failure: the server or a proxy limits the duration of polls
		}
		if w.streams && ctx.Err() == nil {
			continue
		}
		_ = w.poll.Close()
		if err := w.reopen(ctx); err != nil {
			yield(kv.Event{}, &kv.WatchError{Resume: w.next, Err: err})
			return
		}
	}
}

const actionProgress kv.Action = "progress"

var errRenew = errors.New("no event within Config.WatchRenewal")

// read waits for the next event of the current poll. An empty or incomplete body is an error.
func (w *watcher) read() (kv.Event, error) {
	var expired atomic.Bool
	poll := w.poll // the timer may fire after w.poll has changed
	timer := time.AfterFunc(w.renewal, func() {
		expired.Store(true)
		poll.cancel()
	})
	var b json.RawMessage
	err := w.events.Decode(&b)
	isBegun := err != nil && hasText(w.events.Buffered())
	if err == nil && !w.streams && !bytes.Contains(b[:min(len(b), 22)], []byte(actionProgress)) {
		_, _ = io.Copy(io.Discard, poll) // the connection can be reused after the end of the body
	}
	timer.Stop()
	if err != nil && !isBegun && expired.Load() {
		return kv.Event{}, errRenew
	}
	if err != nil {
		return kv.Event{}, err
	}
	ev, err := decodeEvent(b, 0)
	ev.Index = ev.Node.ModifiedIndex
	return ev, err
}

func hasText(r io.Reader) bool {
	b, _ := io.ReadAll(r) // it reads from memory
	return len(bytes.TrimSpace(b)) > 0
}

// renew advances the start index of a quiet watch, so that the index does not fall out of the
// server's history. It is called after each poll without an event.
//
// Advancing must not skip an event, and a slow network or server can delay an event for
// several polls. So renew lags by searchTime. Example: a poll begins at store index 100. If no
// event has arrived searchTime later, the following polls start at 101.
func (w *watcher) renew(ctx context.Context) {
	w.empty = append(w.empty, emptyPoll{w.polled, time.Now().Add(-w.renewal)})
	for len(w.empty) > 0 && time.Since(w.empty[0].began) >= searchTime {
		w.next = max(w.next, w.empty[0].index+1)
		w.empty = w.empty[1:]
	}
	w.pause = 0
	// Leave a member that has lost its leader: it fails this request, which makes the client
	// switch to another endpoint.
	if _, err := w.client.Leader(ctx); err != nil && ctx.Err() == nil {
		w.client.logger.Debug("endpoint of a watch knows no leader", "key", w.key, "err", err)
	}
}

// matches reports whether the watch delivers an event. Events between two polls come from the
// history of the server. The history also returns events that a running watch does not get:
//
//   - changes of hidden keys;
//   - removals of a directory whose name is only a string prefix of the watched key, such as "/ab"
//     for "/abc".
//
// matches drops both kinds. It never drops events from before the call of Watch, because the
// other implementations of kv.Store deliver them too.
func (w *watcher) matches(ev *kv.Event) bool {
	key := ev.Node.Key
	switch {
	case ev.Index <= w.began || kv.Below(w.key, key):
		return true
	case !w.recursive || !kv.Below(key, w.key):
		return false
	}
	return !hidden.Omits(w.key, key, w.hidden)
}

// reopen starts the next poll, and retries until it succeeds. It returns an error if the
// context ends or the server refuses the watch.
func (w *watcher) reopen(ctx context.Context) error {
	for {
		if w.pause > 0 {
			// The pause is random, so that clients do not all reconnect at the same moment.
			_ = wait.Sleep(ctx, w.pause/2+rand.N(w.pause/2))
		}
		w.pause = min(max(2*w.pause, minPause), maxPause)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		err := w.open(ctx)
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case refused(err):
			return err
		}
		w.pause = min(w.pause, maxRetryPause)
		w.client.logger.Warn("watch interrupted, retrying", "key", w.key, "resume", w.next, "err", err)
	}
}

// open starts a poll.
func (w *watcher) open(ctx context.Context) error {
	q := url.Values{"wait": {"true"}, "recursive": {strconv.FormatBool(w.recursive)}}
	setTrue(q, "hidden", w.hidden)
	q.Set("base64", "true")
	w.renewal = w.client.timeouts.Load().watchRenewal
	q.Set("progress", strconv.FormatInt(w.renewal.Milliseconds()*4/5, 10))
	if w.next > 0 {
		q.Set("waitIndex", strconv.FormatUint(w.next, 10))
	}
	resp, err := w.client.send(ctx, request{method: http.MethodGet, path: keyPath(w.key), query: q, stream: true})
	if err != nil {
		return err
	}
	if resp.stream == nil {
		return decodeKeyError(resp)
	}
	w.poll, w.polled = resp.stream, storeIndex(resp.header)
	w.events, w.streams, w.opened = json.NewDecoder(w.poll), false, time.Now()
	return nil
}

// refused reports whether the server would also refuse a retry.
func refused(err error) bool {
	if e, ok := errors.AsType[*kv.Error](err); ok {
		return e.Code != kv.CodeRaftInternal && e.Code != kv.CodeLeaderElection
	}
	if e, ok := errors.AsType[*StatusError](err); ok {
		return e.Status < 500
	}
	return false
}
