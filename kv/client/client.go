package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv"
)

// Client is a kv.Store over HTTP. It is safe for concurrent use. It has no goroutines of its
// own.
type Client struct {
	door
	cfg       Config
	transport http.RoundTripper
	logger    *slog.Logger
	endpoints atomic.Pointer[endpoints]
	timeouts  atomic.Pointer[timeouts]
}

// plumbing has the methods of a Client that only kv/cluster calls.
type plumbing struct{ *Client }

type door = friend.Door[plumbing]

// timeouts are the current values of Config.Timeout and Config.WatchRenewal.
type timeouts struct {
	request, watchRenewal time.Duration
}

// endpoints is a list of URLs.
type endpoints struct {
	urls    []*url.URL   // immutable
	current atomic.Int64 // index of the endpoint that gets the next request
}

// New returns a Client. It sends no request. It fails if an endpoint is not an http or https URL.
func New(cfg Config) (*Client, error) {
	if len(cfg.Endpoints) == 0 {
		cfg.Endpoints = DefaultEndpoints()
	}
	urls, err := parseEndpoints(cfg.Endpoints)
	if err != nil {
		return nil, err
	}
	c := &Client{cfg: cfg, transport: cfg.Transport, logger: cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))}
	c.door = friend.NewDoor(plumbing{c})
	friend.Of(c).SetTimeouts(cfg.Timeout, cfg.WatchRenewal)
	if c.transport == nil {
		connect := min(c.timeouts.Load().request, maxConnectTime)
		c.transport = &http.Transport{
			Proxy:               http.ProxyFromEnvironment,
			DialContext:         (&net.Dialer{Timeout: connect}).DialContext,
			TLSClientConfig:     cfg.TLS,
			TLSHandshakeTimeout: connect,
			MaxIdleConnsPerHost: 64,
			IdleConnTimeout:     90 * time.Second,
			DisableCompression:  true,
		}
	}
	c.endpoints.Store(&endpoints{urls: urls})
	return c, nil
}

// SetTimeouts replaces Config.Timeout and Config.WatchRenewal for later requests. Zero means the default.
func (c plumbing) SetTimeouts(timeout, watchRenewal time.Duration) {
	c.timeouts.Store(&timeouts{cmp.Or(timeout, 10*time.Second), cmp.Or(watchRenewal, 30*time.Second)})
}

// maxConnectTime limits the time to connect if Config.Timeout is longer.
const maxConnectTime = 10 * time.Second

func parseEndpoints(list []string) ([]*url.URL, error) {
	urls := make([]*url.URL, 0, len(list))
	for _, s := range list {
		u, err := url.Parse(strings.TrimSpace(s))
		if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
			return nil, fmt.Errorf("client: endpoint %q is not a URL like http://host:2379", s)
		}
		urls = append(urls, &url.URL{Scheme: u.Scheme, Host: u.Host, Path: strings.TrimRight(u.Path, "/")})
	}
	return urls, nil
}

// Endpoints returns the URLs in use. The first one gets the next request.
func (c *Client) Endpoints() []string {
	eps := c.endpoints.Load()
	n, current := len(eps.urls), int(eps.current.Load())
	list := make([]string, n)
	for i := range list {
		list[i] = eps.urls[(current+i)%n].String()
	}
	return list
}

// SetEndpoints replaces the endpoints. The first one gets the next request.
func (c *Client) SetEndpoints(list []string) error {
	if len(list) == 0 {
		return errors.New("client: no endpoints")
	}
	urls, err := parseEndpoints(list)
	if err == nil {
		c.endpoints.Store(&endpoints{urls: urls})
	}
	return err
}

// Sync replaces the endpoints with the client URLs of all members, as the cluster reports
// them. If the cluster reports none, the endpoints do not change.
func (c *Client) Sync(ctx context.Context) error {
	members, err := c.Members(ctx)
	if err != nil {
		return err
	}
	var list []string
	for _, m := range members {
		list = append(list, m.ClientURLs...)
	}
	if len(list) == 0 {
		return nil
	}
	urls, err := parseEndpoints(list)
	if err != nil {
		return fmt.Errorf("sync endpoints: %w", err)
	}
	next := &endpoints{urls: urls}
	current := c.Endpoints()[0]
	if i := slices.IndexFunc(urls, func(u *url.URL) bool { return u.String() == current }); i > 0 {
		next.current.Store(int64(i))
	}
	c.endpoints.Store(next)
	return nil
}

// AutoSync calls Sync now and after each interval, until ctx ends. It logs errors and returns
// only the context's error.
func (c *Client) AutoSync(ctx context.Context, interval time.Duration) error {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		if err := c.Sync(ctx); err != nil && ctx.Err() == nil {
			c.logger.Warn("sync of endpoints failed", "err", err)
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Close closes idle connections. It does not end watches: cancel their contexts.
func (c *Client) Close() {
	if t, ok := c.transport.(interface{ CloseIdleConnections() }); ok {
		t.CloseIdleConnections()
	}
}

// UnavailableError says that no endpoint has responded. The request has changed nothing, and a
// retry is safe. The error matches kv.ErrNotApplied.
type UnavailableError struct {
	Errs []error // one for each endpoint, in the order of the attempts
}

// Error returns the errors of all endpoints.
func (e *UnavailableError) Error() string {
	var b strings.Builder
	b.WriteString("client: etcd cluster is unavailable or misconfigured")
	for i, err := range e.Errs {
		fmt.Fprintf(&b, "; error #%d: %v", i, err)
	}
	return b.String()
}

// Unwrap returns the errors of all endpoints and kv.ErrNotApplied.
func (e *UnavailableError) Unwrap() []error {
	return append(slices.Clone(e.Errs), kv.ErrNotApplied)
}

// StatusError is a response that is neither a success nor a kv.Error.
type StatusError struct {
	Status  int
	Message string // the server's message, if it sent one
}

// Error returns the server's message, or the status.
func (e *StatusError) Error() string {
	return cmp.Or(e.Message, fmt.Sprintf("unexpected status code %d", e.Status))
}

// Is matches [kv.ErrInternal] if the status is 502, 503 or 504. A proxy sends these while it reaches no
// member.
func (e *StatusError) Is(target error) bool {
	return target == kv.ErrInternal && e.Status >= http.StatusBadGateway && e.Status <= http.StatusGatewayTimeout
}

type request struct {
	method string
	path   string
	query  url.Values
	form   url.Values // body of a PUT or POST on a key
	json   []byte     // body of other requests
	// stream is set for a watch: the body of a successful response is left unread, in
	// response.stream.
	stream bool
	// repeatable is set if a second delivery does no harm. The request is then retried like a read.
	repeatable bool
}

func (r *request) write() bool { return r.method != http.MethodGet && !r.repeatable }

type response struct {
	status int
	header http.Header
	body   []byte
	stream *streamBody // replaces body if request.stream is set and the request succeeded
}

// send sends a request to the current endpoint. If the endpoint fails, send tries the other
// endpoints in order. It does not repeat a write that an endpoint may have received, unless
// Config.RepeatWrites is set.
func (c *Client) send(ctx context.Context, req request) (*response, error) {
	eps := c.endpoints.Load()
	first := int(eps.current.Load())
	var errs []error
	var failed *response // the last response with a server error
	unknown := false     // whether a failed endpoint may have received the write
	for i := range eps.urls {
		n := (first + i) % len(eps.urls)
		resp, sent, err := c.sendTo(ctx, eps.urls[n], req)
		if err == nil && resp.status < 500 {
			eps.current.Store(int64(n))
			return resp, nil
		}
		// Switch later requests to the next endpoint, whether or not this request is retried.
		eps.current.CompareAndSwap(int64(n), int64((n+1)%len(eps.urls)))
		if err == nil && req.write() && !c.cfg.RepeatWrites {
			return resp, nil
		}
		if err == nil {
			failed = resp
			continue
		}
		if ctx.Err() != nil {
			err = ctx.Err()
		}
		unknown = unknown || sent && req.write()
		if unknown && (!c.cfg.RepeatWrites || ctx.Err() != nil) {
			return nil, fmt.Errorf("%w: %w", kv.ErrOutcomeUnknown, err)
		}
		if ctx.Err() != nil {
			return nil, err
		}
		c.logger.Info("endpoint failed", "endpoint", eps.urls[n].String(), "err", err)
		errs = append(errs, err)
	}
	if failed != nil {
		return failed, nil
	}
	if unknown {
		return nil, fmt.Errorf("%w: %w", kv.ErrOutcomeUnknown, errors.Join(errs...))
	}
	return nil, &UnavailableError{Errs: errs}
}

var errTimeout = errors.New("Config.Timeout exceeded")

// sendTo sends a request to one endpoint. The bool reports whether the request may have
// arrived there.
func (c *Client) sendTo(ctx context.Context, endpoint *url.URL, req request) (resp *response, sent bool, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	timer := time.AfterFunc(c.timeouts.Load().request, func() { cancel(errTimeout) })
	defer func() {
		timer.Stop()
		if err != nil || resp.stream == nil {
			cancel(nil)
		}
	}()
	var connected atomic.Bool
	if req.write() {
		ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
			// Resetting is safe: net/http retries a write on a new connection only if it sent
			// nothing on the previous one.
			GetConn: func(string) { connected.Store(false) },
			GotConn: func(httptrace.GotConnInfo) { connected.Store(true) },
		})
	}
	r, err := c.transport.RoundTrip(c.newRequest(ctx, endpoint, req))
	if err != nil {
		if errors.Is(context.Cause(ctx), errTimeout) {
			err = fmt.Errorf("client: endpoint %s exceeded header timeout", endpoint)
		}
		return nil, connected.Load(), err
	}
	resp = &response{status: r.StatusCode, header: r.Header}
	if req.stream && r.StatusCode == http.StatusOK {
		resp.stream = &streamBody{ReadCloser: r.Body, cancel: func() { cancel(nil) }}
		return resp, true, nil
	}
	defer r.Body.Close()
	if resp.body, err = io.ReadAll(r.Body); err != nil {
		return nil, true, fmt.Errorf("read response of %s: %w", endpoint, err)
	}
	return resp, true, nil
}

// streamBody is a response body that cancels the request when it is closed.
type streamBody struct {
	io.ReadCloser
	cancel context.CancelFunc
}

func (b *streamBody) Close() error {
	b.cancel()
	return b.ReadCloser.Close()
}

func (c *Client) newRequest(ctx context.Context, endpoint *url.URL, req request) *http.Request {
	u := *endpoint
	u.Path += req.path
	u.RawQuery = req.query.Encode()
	r := (&http.Request{
		Method: req.method,
		URL:    &u,
		Host:   u.Host,
		Header: make(http.Header, 4),
	}).WithContext(ctx)
	var body, contentType string
	switch {
	case req.form != nil:
		body, contentType = req.form.Encode(), "application/x-www-form-urlencoded"
	case req.json != nil:
		body, contentType = string(req.json), "application/json"
	}
	if contentType != "" {
		r.Header.Set("Content-Type", contentType)
		r.ContentLength = int64(len(body))
		r.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(strings.NewReader(body)), nil }
		r.Body, _ = r.GetBody() // never fails
	}
	if c.cfg.Username != "" {
		r.SetBasicAuth(c.cfg.Username, c.cfg.Password)
	}
	if c.cfg.Trace != nil {
		c.cfg.Trace(r, body)
	}
	return r
}
