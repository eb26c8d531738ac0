package httpapi

import (
	"context"
	"errors"
	"net/http"
	"path"
	"strings"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/auth"
	"github.com/strakeproject/strake/kv/httpapi/internal/fastpath"
)

const keysPrefix = "/v2/keys"

// A keyRequest is a request for a key, from the fast path or from net/http.
//
//	fast path --serveFast--+
//	                       +--> serveKey --> serveWatch, serveList or serveOperation
//	net/http --serveKeys---+
type keyRequest struct {
	method string
	path   string // unescaped; starts with keysPrefix
	params params
	err    error // set if the parameters are invalid
	user   auth.Credentials
}

func (r *keyRequest) readOnly() bool {
	return r.method == http.MethodGet || r.method == http.MethodHead
}

// serveFast serves a request from the fast path. Requests with credentials never take the fast
// path, so the user is always the guest.
func (a *API) serveFast(ctx, shutdown context.Context, w fastpath.ResponseWriter, r fastpath.Request) {
	req := keyRequest{method: r.Method, path: r.Path}
	req.params, req.err = decode(r.Method, r.Query, r.Form)
	a.serveKey(ctx, shutdown, w, &req)
}

// serveKeys serves a request from net/http.
func (a *API) serveKeys(w http.ResponseWriter, r *http.Request, shutdown context.Context) {
	switch r.Method {
	case http.MethodHead, http.MethodGet, http.MethodPut, http.MethodPost, http.MethodDelete:
	default:
		methodNotAllowed(w, "HEAD,GET,PUT,POST,DELETE")
		return
	}
	req := keyRequest{method: r.Method, path: r.URL.Path}
	req.params, req.err = a.decodeHTTP(r)
	if a.cfg.Auth != nil {
		req.user = a.credentials(r)
	}
	a.clusterHeader(w.Header())
	a.serveKey(r.Context(), shutdown, fastpath.NewResponseWriter(w), &req)
}

// decodeHTTP reads and checks the parameters of a request.
func (a *API) decodeHTTP(r *http.Request) (params, error) {
	var body string
	if takesForm(r.Method) {
		buf := a.buffers.Get().(*[]byte)
		defer a.buffers.Put(buf)
		var err error
		if body, err = formBody(r, buf, a.cfg.MaxBodyBytes); err != nil {
			return params{}, &kv.Error{Code: kv.CodeInvalidForm, Cause: err.Error()}
		}
	}
	return decode(r.Method, r.URL.RawQuery, body)
}

// serveKey serves a request for a key. ctx ends when the client disconnects. The second
// context ends watches when the server stops.
//
// The stack frames of serveKey and its callers stay in memory while a watch waits. If they
// grow, a watch can need a stack of 8 KiB instead of 4 KiB. BenchmarkWaitingWatches measures
// this.
func (a *API) serveKey(ctx, shutdown context.Context, w fastpath.ResponseWriter, r *keyRequest) {
	q := &r.params
	raw := strings.TrimPrefix(r.path, keysPrefix)
	key := cleanKey(raw)
	err := r.err
	if err == nil {
		err = a.checkKey(ctx, r, raw)
	}
	if err == nil && auth.Reserved(key) {
		err = &kv.Error{Code: kv.CodeReservedKey, Cause: key}
	}
	if err != nil {
		a.writeError(ctx, w, r, err)
		return
	}
	count := a.counts.method(r.method)
	count.received.Add(1)
	if q.wait && !q.quorum {
		a.serveWatch(ctx, shutdown, w, r, key)
		return
	}
	start := time.Now()
	if l, ok := a.cfg.Store.(kv.Lister); ok && r.readOnly() {
		err = a.serveList(ctx, w, r, l, key)
	} else {
		err = a.serveOperation(ctx, w, r, key)
	}
	if err == nil {
		count.observe(time.Since(start))
	}
}

// serveOperation calls the store and responds with the event or the error. It also returns
// the error.
func (a *API) serveOperation(ctx context.Context, w fastpath.ResponseWriter, r *keyRequest, key string) error {
	q := &r.params
	if !r.readOnly() || q.quorum {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, a.cfg.RequestTimeout)
		defer cancel()
	}
	op, ev, err := do(ctx, a.cfg.Store, r.method, key, q)
	a.counts.addOperation(op, err)
	if err != nil {
		a.writeError(ctx, w, r, err)
		return err
	}
	a.writeEvent(w, &ev, q.extra, q.noValueOnSuccess && (r.method == http.MethodPut || r.method == http.MethodPost))
	return nil
}

// cleanKey is like kv.Clean, but does not allocate if the key is clean.
func cleanKey(raw string) string {
	if !strings.HasPrefix(raw, "/") {
		return kv.Clean(raw)
	}
	return path.Clean(raw)
}

// do calls the method of the store that a request asks for.
func do(ctx context.Context, s kv.Store, method, key string, q *params) (operation, kv.Event, error) {
	switch method {
	case http.MethodPut:
		return put(ctx, s, key, q)
	case http.MethodPost:
		ev, err := s.CreateInOrder(ctx, key, q.value, kv.CreateOptions{TTL: q.ttl, Lease: q.lease, Dir: q.dir})
		return opCreate, ev, err
	case http.MethodDelete:
		if q.conditional() {
			ev, err := s.CompareAndDelete(ctx, key, q.condition())
			return opCompareAndDelete, ev, err
		}
		ev, err := s.Delete(ctx, key, kv.DeleteOptions{Dir: q.dir, Recursive: q.recursive})
		return opDelete, ev, err
	}
	ev, err := s.Get(ctx, key, kv.GetOptions{
		Recursive: q.recursive,
		Hidden:    q.hidden,
		Sorted:    q.sorted,
		Quorum:    q.quorum && method == http.MethodGet,
	})
	if q.recursive {
		return opGetRecursive, ev, err
	}
	return opGet, ev, err
}

// put chooses the operation of a PUT. The order of precedence is: prevExist=false, then
// prevValue and prevIndex, then prevExist=true.
func put(ctx context.Context, s kv.Store, key string, q *params) (operation, kv.Event, error) {
	switch {
	case q.prevExistGiven && !q.prevExist:
		ev, err := s.Create(ctx, key, q.value, kv.CreateOptions{TTL: q.ttl, Lease: q.lease, Dir: q.dir})
		return opCreate, ev, err
	case q.conditional():
		ev, err := s.CompareAndSwap(ctx, key, q.value, q.condition(), kv.UpdateOptions{TTL: q.ttl, Lease: q.lease, Refresh: q.refresh})
		return opSwap, ev, err
	case q.prevExistGiven:
		ev, err := s.Update(ctx, key, q.value, kv.UpdateOptions{TTL: q.ttl, Lease: q.lease, Refresh: q.refresh})
		return opUpdate, ev, err
	}
	ev, err := s.Set(ctx, key, q.value, kv.SetOptions{TTL: q.ttl, Lease: q.lease, Dir: q.dir, Refresh: q.refresh})
	return opSet, ev, err
}

// writeEvent responds with an event. If actionOnly is set, the response contains only the
// action of the event.
func (a *API) writeEvent(w fastpath.ResponseWriter, ev *kv.Event, extra fields, actionOnly bool) {
	buf := a.buffers.Get().(*[]byte)
	defer a.freeBuffer(buf)
	b := (*buf)[:0]
	if actionOnly {
		b = append(append(append(b, `{"action":"`...), ev.Action...), "\"}\n"...)
	} else {
		b = appendEvent(b, ev, time.Now(), extra)
	}
	*buf = b
	h := a.success(ev.Index)
	if ev.Action == kv.ActionCreate || ev.Action == kv.ActionSet && ev.PrevNode == nil {
		h.Status = http.StatusCreated
	}
	w.Respond(&h, b)
}

// success returns the header of a successful response.
func (a *API) success(index uint64) fastpath.Header {
	h := fastpath.Header{Status: http.StatusOK, Index: index, HasRaft: true}
	h.RaftIndex, h.RaftTerm = a.cfg.Cluster.Raft()
	return h
}

// writeError responds with an error. An error that is not a *kv.Error becomes error 300.
func (a *API) writeError(ctx context.Context, w fastpath.ResponseWriter, r *keyRequest, err error) {
	e, ok := errors.AsType[*kv.Error](err)
	if !ok {
		e = &kv.Error{Code: kv.CodeRaftInternal, Cause: err.Error()}
		if errors.Is(err, context.DeadlineExceeded) {
			e.Cause = "etcdserver: request timed out"
		}
	}
	h := fastpath.Header{Status: statusOf(e.Code), Index: e.Index}
	a.counts.method(r.method).addFailure(h.Status)
	if h.Status == http.StatusInternalServerError && !errors.Is(ctx.Err(), context.Canceled) {
		a.cfg.Logger.Warn("key request failed", "method", r.method, "path", r.path, "err", err)
	}
	if e.Code == kv.CodeHistoryCleared { // the cause ends with "[oldest index/requested index]"
		if _, oldest, ok := strings.Cut(e.Cause, "["); ok {
			h.OldestIndex, _, _ = strings.Cut(oldest, "/")
		}
	}
	w.Respond(&h, appendError(nil, e))
}

// statusOf returns the HTTP status for an error code.
func statusOf(c kv.Code) int {
	switch c {
	case kv.CodeKeyNotFound, kv.CodeLeaseNotFound:
		return http.StatusNotFound
	case kv.CodeNotFile, kv.CodeDirNotEmpty:
		return http.StatusForbidden
	case kv.CodeUnauthorized:
		return http.StatusUnauthorized
	case kv.CodeCompareFailed, kv.CodeKeyExists:
		return http.StatusPreconditionFailed
	case kv.CodeRaftInternal, kv.CodeLeaderElection:
		return http.StatusInternalServerError
	}
	return http.StatusBadRequest
}

// serveWatch responds with the next event. With stream=true it responds with all events until
// the client disconnects. If the store ends the watch or the server shuts down, the client
// gets an empty or incomplete body and must retry.
func (a *API) serveWatch(ctx, shutdown context.Context, w fastpath.ResponseWriter, r *keyRequest, key string) {
	if a.counts.watches.Add(1) > int64(a.cfg.MaxWatches) {
		a.counts.watches.Add(-1)
		a.writeError(ctx, w, r, &kv.Error{Code: kv.CodeRaftInternal, Cause: "etcdserver: too many watches"})
		return
	}
	defer a.counts.watches.Add(-1)
	a.counts.watchRequests.Add(1)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(shutdown, cancel)()

	q := &r.params
	if q.progress > 0 {
		copied := *r // r itself would move to the heap
		a.serveProgress(ctx, w, &copied, key)
		return
	}
	watch, err := a.cfg.Store.Watch(ctx, key, kv.WatchOptions{Recursive: q.recursive, Hidden: q.hidden, From: q.waitIndex})
	if err != nil {
		a.writeError(ctx, w, r, err)
		return
	}
	// Send the header now: it tells the client that the watch has started, and at which
	// index.
	h := a.success(watch.Index)
	w.SetTimeout(a.cfg.WriteTimeout)
	defer w.SetTimeout(a.cfg.WriteTimeout) // for the end of the body
	if w.Begin(&h) != nil || w.Flush() != nil {
		return
	}
	w.Idle()
	stream, extra := q.stream, q.extra // if the loop used q, r would move to the heap, which slows down all requests
	for ev, err := range watch.Events {
		if err != nil {
			if ctx.Err() == nil && !errors.Is(err, context.Canceled) {
				a.cfg.Logger.Info("watch ended", "key", key, "err", err)
			}
			return
		}
		if auth.Reserved(ev.Node.Key) {
			continue // a watch of past events also yields the changes of hidden keys
		}
		w.SetTimeout(a.cfg.WriteTimeout)
		if a.sendEvent(w, &ev, extra) != nil || !stream || w.Flush() != nil {
			return
		}
		w.Idle()
	}
}

func (a *API) sendEvent(w fastpath.ResponseWriter, ev *kv.Event, extra fields) error {
	buf := a.buffers.Get().(*[]byte)
	defer a.freeBuffer(buf)
	*buf = appendEvent((*buf)[:0], ev, time.Now(), extra)
	return w.Write(*buf)
}

const (
	// listChunkBytes is the size at which a part of a listing is sent.
	listChunkBytes = 64 << 10
	// listChunkTimeout is how long a client may take to read a chunk. It is short because
	// the store cannot delete old files during a listing.
	listChunkTimeout = 30 * time.Second
)

// serveList responds with a file, or a directory and its children. It sends nodes while
// the store lists them, so it needs little memory even for a large directory. If it fails, it
// responds with the error and also returns it.
func (a *API) serveList(ctx context.Context, w fastpath.ResponseWriter, r *keyRequest, store kv.Lister, key string) error {
	buf := a.buffers.Get().(*[]byte)
	defer a.freeBuffer(buf)
	l := &listing{api: a, w: w, b: (*buf)[:0], with: r.params.extra | withValue}
	q := &r.params
	opts := kv.GetOptions{Recursive: q.recursive, Hidden: q.hidden, Sorted: q.sorted, Quorum: q.quorum && r.method == http.MethodGet}
	err := l.run(ctx, store, key, opts)
	op := opGet
	if q.recursive {
		op = opGetRecursive
	}
	a.counts.addOperation(op, err)
	switch {
	case err != nil && l.started:
		w.Abort()
	case err != nil:
		a.writeError(ctx, w, r, err)
	case l.started:
		l.finish()
		_ = l.send()                     // fails if the client has disconnected
		w.SetTimeout(a.cfg.WriteTimeout) // for buffered data
	default:
		l.finish()
		h := a.success(l.index)
		w.Respond(&h, l.b)
	}
	*buf = l.b
	return err
}

// A listing streams the nodes from kv.Lister into the JSON of a get response. It relies on
// each directory arriving before its children.
type listing struct {
	api     *API
	w       fastpath.ResponseWriter
	timer   *time.Timer // timeout of a quorum read, until the first node; else nil
	started bool        // whether a part of the response was sent
	b       []byte      // the part of the response that was not sent yet
	with    fields
	now     time.Time
	index   uint64    // store index
	open    []openDir // directories whose JSON object is not closed yet, outermost first
}

type openDir struct {
	key               string
	created, modified uint64
	hasChildren       bool
}

// run streams the listing to the client. The request timeout applies only until the first node
// arrives, because from there on the client's reading speed sets the pace.
func (l *listing) run(ctx context.Context, store kv.Lister, key string, opts kv.GetOptions) error {
	if !opts.Quorum {
		return store.List(ctx, key, opts, l.handle)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	l.timer = time.AfterFunc(l.api.cfg.RequestTimeout, func() { cancel(context.DeadlineExceeded) })
	defer l.timer.Stop()
	err := store.List(ctx, key, opts, l.handle)
	if err != nil && errors.Is(context.Cause(ctx), context.DeadlineExceeded) {
		return context.DeadlineExceeded
	}
	return err
}

// handle adds a node to the buffer. When the buffer has reached listChunkBytes, handle sends
// it.
func (l *listing) handle(index uint64, n kv.Node) error {
	if l.now.IsZero() {
		l.index, l.now = index, time.Now()
		if l.timer != nil {
			l.timer.Stop()
		}
	}
	l.add(&n)
	if len(l.b) < listChunkBytes || len(l.open) == 0 { // a single file is not split
		return nil
	}
	return l.send()
}

func (l *listing) send() error {
	l.w.SetTimeout(listChunkTimeout)
	if !l.started {
		l.started = true
		h := l.api.success(l.index)
		if err := l.w.Begin(&h); err != nil {
			return err
		}
	}
	err := l.w.Write(l.b)
	l.b = l.b[:0]
	return err
}

func (l *listing) add(n *kv.Node) {
	if l.open == nil {
		l.b = append(l.b, `{"action":"get","node":`...)
	}
	for len(l.open) > 1 && l.open[len(l.open)-1].key != kv.Parent(n.Key) {
		l.closeDir()
	}
	if last := len(l.open) - 1; last >= 0 {
		if l.open[last].hasChildren {
			l.b = append(l.b, ',')
		} else {
			l.b = append(l.b, `"nodes":[`...)
		}
		l.open[last].hasChildren = true
	}
	l.b = appendNodeHead(l.b, n, l.now, l.with)
	if !n.Dir {
		l.b = appendNodeTail(l.b, n)
		return
	}
	l.open = append(l.open, openDir{key: n.Key, created: n.CreatedIndex, modified: n.ModifiedIndex})
}

// closeDir ends the JSON of the innermost directory.
func (l *listing) closeDir() {
	last := &l.open[len(l.open)-1]
	if last.hasChildren {
		l.b = append(l.b, `],`...)
	}
	l.b = appendNodeTail(l.b, &kv.Node{CreatedIndex: last.created, ModifiedIndex: last.modified})
	l.open = l.open[:len(l.open)-1]
}

// finish ends the JSON.
func (l *listing) finish() {
	for len(l.open) > 0 {
		l.closeDir()
	}
	l.b = append(l.b, "}\n"...)
}
