package proxy

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptrace"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// Config configures a Proxy. PeerURLs or File is required. The defaults are those of etcd.
type Config struct {
	// PeerURLs are the peer URLs of some members.
	PeerURLs []string
	// File contains the peer URLs of all members. If it exists, the proxy ignores PeerURLs. Default: no
	// file.
	File string
	// ReadOnly allows only GET requests. All others fail with status 501.
	ReadOnly bool

	// RefreshInterval is the time between two requests for the list of members. Default: 30 s.
	RefreshInterval time.Duration
	// FailureWait is how long the proxy skips a member after it could not be reached. Default: 5 s.
	FailureWait time.Duration
	// DialTimeout is the connect timeout. Default: 1 s.
	DialTimeout time.Duration
	// WriteTimeout limits each write to a member. Default: 5 s.
	WriteTimeout time.Duration
	// ReadTimeout limits each read from a member. Default: none, because a watch may send nothing for a
	// long time.
	ReadTimeout time.Duration

	// TLS configures connections to https client URLs, and PeerTLS to https peer URLs. Default: the root
	// certificates of the system.
	TLS, PeerTLS *tls.Config

	// Observer counts requests. Default: none.
	Observer Observer
	// Logger receives the errors of requests to members. Default: no logging.
	Logger *slog.Logger
}

// Observer counts requests. The proxy calls its methods concurrently.
type Observer interface {
	// Accepted is called at the start of a request.
	Accepted(method string)
	// Handled is called after a member's response was forwarded, with the duration of the request.
	Handled(method string, status int, took time.Duration)
	// Dropped is called if a request got no response from a member. The reasons are those of etcd's
	// metrics.
	Dropped(method, reason string)
}

type noObserver struct{}

func (noObserver) Accepted(string)                    {}
func (noObserver) Handled(string, int, time.Duration) {}
func (noObserver) Dropped(string, string)             {}

// Proxy is an http.Handler that forwards requests to members.
type Proxy struct {
	cfg     Config
	members *http.Transport // for client URLs
	peers   *http.Client    // for peer URLs

	// Owned by Run.
	peerURLs []string // of all known members
	saved    []string // content of Config.File
	lost     bool     // whether the last request for the list of members failed

	mu        sync.Mutex
	endpoints []*endpoint // guarded by mu; the slice is immutable
}

var _ http.Handler = (*Proxy)(nil)

// New returns a Proxy. It responds with status 503 until Run has found a member.
func New(cfg Config) (*Proxy, error) {
	if len(cfg.PeerURLs) == 0 && cfg.File == "" {
		return nil, errNoPeers
	}
	cfg.RefreshInterval = cmp.Or(cfg.RefreshInterval, 30*time.Second)
	cfg.FailureWait = cmp.Or(cfg.FailureWait, 5*time.Second)
	cfg.DialTimeout = cmp.Or(cfg.DialTimeout, time.Second)
	cfg.WriteTimeout = cmp.Or(cfg.WriteTimeout, 5*time.Second)
	cfg.Observer = cmp.Or[Observer](cfg.Observer, noObserver{})
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	return &Proxy{
		cfg: cfg, members: cfg.transport(cfg.TLS),
		peers: &http.Client{Transport: cfg.transport(cfg.PeerTLS), Timeout: peerTimeout},
	}, nil
}

var errNoPeers = errors.New("proxy: no peer URL of any member is known")

// ServeHTTP forwards a request to a member.
func (p *Proxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	switch {
	case p.cfg.ReadOnly && r.Method != http.MethodGet:
		w.WriteHeader(http.StatusNotImplemented)
	case r.URL.Path == "/v2/config/local/proxy" && r.Method == http.MethodGet:
		p.serveConfig(w)
	default:
		p.forward(w, r)
	}
}

// serveConfig responds with the URLs of the endpoints that are in use.
func (p *Proxy) serveConfig(w http.ResponseWriter) {
	urls := []string{} // [] in JSON, not null
	for _, e := range p.available() {
		urls = append(urls, e.url.String())
	}
	b, err := json.Marshal(map[string][]string{"endpoints": urls})
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(append(b, '\n')) // an error means that the client has disconnected
}

// maxBody limits the size of a request body. Members accept 10 MiB.
const maxBody = 32 << 20

// Reasons for Observer.Dropped.
const (
	droppedNoEndpoints = "zero_endpoints"
	droppedRequest     = "failed_reading_request"
	droppedResponse    = "failed_getting_response"
)

func (p *Proxy) forward(w http.ResponseWriter, r *http.Request) {
	start := time.Now()
	p.cfg.Observer.Accepted(r.Method)
	drop := func(reason string, status int, message string) {
		p.cfg.Observer.Dropped(r.Method, reason)
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(status)
		_, _ = io.WriteString(w, `{"message":"httpproxy: `+message+`"}`) // an error means that the client has disconnected
	}
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBody))
	if err != nil {
		status := http.StatusInternalServerError
		if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
			status = http.StatusRequestEntityTooLarge
		}
		drop(droppedRequest, status, "failed to read request body")
		return
	}
	endpoints := p.available()
	if len(endpoints) == 0 {
		drop(droppedNoEndpoints, http.StatusServiceUnavailable, "zero endpoints currently available")
		return
	}
	resp := p.send(r, body, endpoints)
	if resp == nil {
		drop(droppedResponse, http.StatusBadGateway, fmt.Sprintf("unable to get response from %d endpoint(s)", len(endpoints)))
		return
	}
	defer resp.Body.Close()
	err = copyResponse(w, resp)
	p.cfg.Observer.Handled(r.Method, resp.StatusCode, time.Since(start))
	if err != nil {
		panic(http.ErrAbortHandler) // closes the connection, so that the client sees that the response is incomplete
	}
}

// send sends a request to one endpoint after the other until one responds. It returns nil if there is
// no response. It does not repeat a write that a failed endpoint may have received.
func (p *Proxy) send(r *http.Request, body []byte, endpoints []*endpoint) *http.Response {
	for _, e := range endpoints {
		resp, sent, err := p.sendTo(r, body, e)
		switch {
		case err == nil:
			return resp
		case r.Context().Err() != nil:
			return nil
		}
		e.markFailed(p.cfg.FailureWait)
		p.cfg.Logger.Warn("proxy: endpoint failed", "url", e.url.String(), "wait", p.cfg.FailureWait, "err", err)
		if sent && r.Method != http.MethodGet && r.Method != http.MethodHead && r.Method != http.MethodOptions {
			return nil
		}
	}
	return nil
}

// sendTo sends a request to one endpoint. The bool reports whether the request may have
// arrived there.
func (p *Proxy) sendTo(r *http.Request, body []byte, e *endpoint) (resp *http.Response, sent bool, err error) {
	var connected atomic.Bool
	ctx := httptrace.WithClientTrace(r.Context(), &httptrace.ClientTrace{
		// Resetting is safe: net/http retries a write on a new connection only if it sent
		// nothing on the previous one.
		GetConn: func(string) { connected.Store(false) },
		GotConn: func(httptrace.GotConnInfo) { connected.Store(true) },
	})
	out := r.Clone(ctx)
	out.URL.Scheme, out.URL.Host = e.url.Scheme, e.url.Host
	out.RequestURI, out.Close = "", false
	out.Body = http.NoBody
	if len(body) > 0 {
		out.Body = io.NopCloser(bytes.NewReader(body))
	}
	out.ContentLength, out.TransferEncoding = int64(len(body)), nil
	removeHopByHop(out.Header)
	if host, _, err := net.SplitHostPort(r.RemoteAddr); err == nil {
		out.Header.Set("X-Forwarded-For", strings.Join(append(r.Header.Values("X-Forwarded-For"), host), ", "))
	}
	resp, err = p.members.RoundTrip(out)
	return resp, connected.Load(), err
}

// copyResponse forwards a response as it arrives, because the response to a watch may take hours.
func copyResponse(w http.ResponseWriter, resp *http.Response) error {
	removeHopByHop(resp.Header)
	for k, v := range resp.Header {
		w.Header()[k] = v
	}
	w.WriteHeader(resp.StatusCode)
	flusher := http.NewResponseController(w)
	_ = flusher.Flush()
	buf := make([]byte, 32<<10)
	for {
		n, err := resp.Body.Read(buf)
		if n > 0 {
			if _, err := w.Write(buf[:n]); err != nil {
				return err
			}
			_ = flusher.Flush() // if it fails, the next Write returns the error
		}
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// removeHopByHop removes the headers that belong to one connection (RFC 9110, section 7.6.1).
func removeHopByHop(h http.Header) {
	for _, list := range h.Values("Connection") {
		for name := range strings.SplitSeq(list, ",") {
			h.Del(strings.TrimSpace(name))
		}
	}
	for _, name := range []string{
		"Connection", "Keep-Alive", "Proxy-Authenticate", "Proxy-Authorization", "Proxy-Connection",
		"Te", "Trailer", "Transfer-Encoding", "Upgrade",
	} {
		h.Del(name)
	}
}

// transport returns a transport with the timeouts of the Config.
func (c *Config) transport(settings *tls.Config) *http.Transport {
	dialer := &net.Dialer{Timeout: c.DialTimeout}
	return &http.Transport{
		DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := dialer.DialContext(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			return timeoutConn{conn, c.ReadTimeout, c.WriteTimeout}, nil
		},
		TLSClientConfig:     settings,
		TLSHandshakeTimeout: c.DialTimeout + c.WriteTimeout,
		MaxIdleConnsPerHost: 64,
		IdleConnTimeout:     time.Minute, // less than the idle timeout of the members
		DisableCompression:  true,
	}
}

// timeoutConn limits the time of each read and write.
type timeoutConn struct {
	net.Conn
	read, write time.Duration
}

func (c timeoutConn) Read(b []byte) (int, error) {
	if c.read > 0 {
		if err := c.SetReadDeadline(time.Now().Add(c.read)); err != nil {
			return 0, err
		}
	}
	return c.Conn.Read(b)
}

func (c timeoutConn) Write(b []byte) (int, error) {
	if c.write > 0 {
		if err := c.SetWriteDeadline(time.Now().Add(c.write)); err != nil {
			return 0, err
		}
	}
	return c.Conn.Write(b)
}
