// Package fastpath is the HTTP server of the etcd v2 API. It serves plain requests for
// keys itself. This takes less CPU time than net/http, and half the memory per watch. All
// other requests go to net/http.
//
// A handler for keys writes to a [ResponseWriter] and does not know which of the two
// servers it runs in. The responses of both are the same, byte for byte.
//
//	                       +-- TLS, or Config.NetHTTPOnly ----------> net/http
//	listener --> Accept ---+                                              ^
//	                       +--> conn: read, parse, Config.ServeKey, --+   |
//	                              ^                                   |   |
//	                              +---- next request -----------------+   |
//	                              +---- request that parseHead rejects ---+
//
// A connection that moved to net/http stays there. The bytes that were already read from
// it are replayed.
//
// Each connection has one goroutine. On Linux another goroutine polls the connections of
// all waiting watches, to notice when a client disconnects. On other systems each waiting
// watch needs a second goroutine. All goroutines end before Serve returns.
package fastpath

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Config configures a Server. All fields are required, except those with a default.
type Config struct {
	// ServeKey serves a plain request for a key. Its first context ends when the client
	// disconnects, its second when the server stops. The response is complete when ServeKey
	// returns.
	ServeKey func(ctx, shutdown context.Context, w ResponseWriter, r Request)
	// ServeHTTP serves all other requests.
	ServeHTTP func(shutdown context.Context, w http.ResponseWriter, r *http.Request)
	// ServeHTTP2 takes over each connection with HTTP/2, and returns when that has ended. It gets the server
	// of the other requests. Default: net/http serves them.
	ServeHTTP2 func(net.Conn, *http.Server)
	// NetHTTPOnly disables the fast path.
	NetHTTPOnly bool
	// ClusterID is the value of the header X-Etcd-Cluster-Id.
	ClusterID string
	// HostWhitelist lists the accepted host names of requests without TLS. Default: all.
	HostWhitelist []string
	Logger        *slog.Logger

	MaxConns       int // of all listeners together
	MaxHeaderBytes int
	MaxBodyBytes   int64 // of the fast path; ServeHTTP must check its own bodies

	HeaderTimeout, ReadTimeout, WriteTimeout, IdleTimeout time.Duration
	// Grace is how long running requests may continue after the end of Serve's context.
	Grace time.Duration
}

// Server serves any number of listeners.
type Server struct {
	cfg     Config
	slots   chan struct{} // one element for each open connection
	inputs  sync.Pool     // elements are *[maxHead]byte
	outputs sync.Pool     // elements are *[]byte
	date    atomic.Pointer[date]
}

// New returns a Server.
func New(cfg Config) *Server {
	return &Server{
		cfg:     cfg,
		slots:   make(chan struct{}, cfg.MaxConns),
		inputs:  sync.Pool{New: func() any { return new([maxHead]byte) }},
		outputs: sync.Pool{New: func() any { return new([]byte) }},
	}
}

// Serve serves l until ctx ends, and closes l. If tlsConfig is not nil, clients may use
// HTTPS as well as HTTP on l. Serve returns nil when ctx has ended, and otherwise the
// error of the listener.
func (s *Server) Serve(ctx context.Context, l net.Listener, tlsConfig *tls.Config) error {
	srv := &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.TLS == nil && !s.allowsHost(r.Host) {
				http.Error(w, fmt.Sprintf("host %q is not in this server's host whitelist; add it there, or use https", r.Host), http.StatusMisdirectedRequest)
				return
			}
			s.cfg.ServeHTTP(ctx, w, r)
		}),
		MaxHeaderBytes:    s.cfg.MaxHeaderBytes,
		ReadHeaderTimeout: s.cfg.HeaderTimeout,
		ReadTimeout:       s.cfg.ReadTimeout,
		WriteTimeout:      s.cfg.WriteTimeout,
		IdleTimeout:       s.cfg.IdleTimeout,
		ErrorLog:          slog.NewLogLogger(s.cfg.Logger.Handler(), slog.LevelDebug),
		Protocols:         new(http.Protocols),
		ConnState: func(_ net.Conn, state http.ConnState) {
			if state == http.StateClosed || state == http.StateHijacked {
				<-s.slots
			}
		},
	}
	srv.Protocols.SetHTTP1(true)
	if s.cfg.ServeHTTP2 == nil {
		srv.Protocols.SetHTTP2(true)
		srv.Protocols.SetUnencryptedHTTP2(true) // for gRPC clients, which get an error
	} else {
		srv.TLSNextProto = map[string]func(*http.Server, *tls.Conn, http.Handler){
			"h2": func(_ *http.Server, c *tls.Conn, _ http.Handler) { s.cfg.ServeHTTP2(c, srv) },
		}
	}

	ln := newListener(ctx, s, l, tlsConfig)
	ln.netHTTP = srv
	var fallback sync.WaitGroup
	fallback.Go(func() { _ = srv.Serve(ln.fallback) }) // returns when srv is closed
	shutdown := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(shutdown)
		grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.cfg.Grace)
		defer cancel()
		ln.closeIdle()
		_ = srv.Shutdown(grace)
		ln.wait(grace)
	})
	err := srv.Serve(ln)
	failed := stop()
	if !failed {
		<-shutdown
	}
	_ = srv.Close()
	ln.closeAll()
	fallback.Wait()
	if failed {
		return fmt.Errorf("serve %s: %w", l.Addr(), err)
	}
	return nil
}

// allowsHost reports whether the whitelist has the name in a Host header.
func (s *Server) allowsHost(host string) bool {
	allowed := s.cfg.HostWhitelist
	if len(allowed) == 0 || slices.Contains(allowed, "*") {
		return true
	}
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	return slices.Contains(allowed, host)
}

// date is the value of a Date header.
type date struct {
	unix int64
	text string
}

// now returns the value of the Date header, which changes once a second.
func (s *Server) now() string {
	t := time.Now()
	d := s.date.Load()
	if d == nil || d.unix != t.Unix() {
		d = &date{t.Unix(), t.UTC().Format(http.TimeFormat)}
		s.date.Store(d)
	}
	return d.text
}

// A listener divides incoming connections between the fast path and net/http. net/http gets a
// connection in one of two ways: from Accept if it never uses the fast path, or from the
// fallbackListener if it leaves the fast path later.
type listener struct {
	net.Listener
	server   *Server
	netHTTP  *http.Server
	tls      *tls.Config     // for clients that use TLS on a plain listener; nil: not allowed
	shutdown context.Context // ends watches
	ctx      context.Context // parent of the contexts of all connections
	cancel   context.CancelFunc
	fallback *fallbackListener
	poller   poller

	closing atomic.Bool
	running sync.WaitGroup // goroutines of conns
	mu      sync.Mutex
	conns   map[*conn]struct{} // guarded by mu; no elements are added after closing is set
}

func newListener(ctx context.Context, s *Server, l net.Listener, tlsConfig *tls.Config) *listener {
	ln := &listener{
		Listener: &limitedListener{Listener: l, slots: s.slots, closed: make(chan struct{})},
		server:   s,
		tls:      tlsConfig,
		shutdown: ctx,
		fallback: &fallbackListener{conns: make(chan net.Conn), closed: make(chan struct{}), addr: l.Addr()},
		conns:    map[*conn]struct{}{},
	}
	ln.ctx, ln.cancel = context.WithCancel(context.WithoutCancel(ctx))
	return ln
}

// Accept returns the next connection for net/http. It starts the fast path for all other
// connections.
func (l *listener) Accept() (net.Conn, error) {
	for {
		nc, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		_, encrypted := nc.(interface{ ConnectionState() tls.ConnectionState })
		if encrypted || l.server.cfg.NetHTTPOnly && l.tls == nil && l.server.cfg.ServeHTTP2 == nil {
			return nc, nil
		}
		l.start(nc)
	}
}

func (l *listener) start(nc net.Conn) {
	c := &conn{conn: nc, listener: l, server: l.server}
	c.ctx, c.cancel = context.WithCancel(l.ctx)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closing.Load() {
		c.cancel()
		l.close(nc)
		return
	}
	l.conns[c] = struct{}{}
	l.running.Go(c.serve)
}

// remove removes a connection from conns after it was closed or moved to net/http.
func (l *listener) remove(c *conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.conns, c)
}

// close closes a connection and frees its slot.
func (l *listener) close(nc net.Conn) {
	_ = nc.Close()
	<-l.server.slots
}

// tlsHandshake is the first byte of a TLS connection. HTTP never starts with it.
const tlsHandshake = 22

// moveToNetHTTP lets net/http continue a connection, or Config.ServeHTTP2.
func (l *listener) moveToNetHTTP(c *replayConn) {
	if serve := l.server.cfg.ServeHTTP2; serve != nil && bytes.HasPrefix(c.unread, []byte("PRI ")) {
		if c.headerDeadline = (time.Time{}); c.SetDeadline(time.Time{}) == nil {
			serve(c, l.netHTTP)
		}
		l.close(c.Conn)
		return
	}
	nc := net.Conn(c)
	if l.tls != nil && len(c.unread) > 0 && c.unread[0] == tlsHandshake {
		nc = tls.Server(c, l.tls)
	}
	select {
	case l.fallback.conns <- nc:
	case <-l.fallback.closed:
		l.close(c.Conn)
	}
}

// closeIdle closes the connections that serve no request now. All other connections are
// closed after their current request.
func (l *listener) closeIdle() {
	l.closing.Store(true)
	l.mu.Lock()
	defer l.mu.Unlock()
	for c := range l.conns {
		c.closeIfIdle()
	}
}

// wait waits until all connections are closed or ctx ends.
func (l *listener) wait(ctx context.Context) {
	done := make(chan struct{})
	go func() { // ends with closeAll at the latest
		l.running.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-ctx.Done():
	}
}

// closeAll closes all connections.
func (l *listener) closeAll() {
	l.closeIdle()
	l.cancel()
	l.mu.Lock()
	for c := range l.conns {
		_ = c.conn.Close() // unblocks a write to a client that does not read
	}
	l.mu.Unlock()
	l.running.Wait()
	l.poller.close()
}

// limitedListener limits the number of open connections: each one takes a slot. The code that
// closes a connection must free its slot.
type limitedListener struct {
	net.Listener
	slots  chan struct{}
	once   sync.Once
	closed chan struct{}
}

// Accept waits for a free slot, then for a connection.
func (l *limitedListener) Accept() (net.Conn, error) {
	select {
	case l.slots <- struct{}{}:
	case <-l.closed:
		return nil, net.ErrClosed
	}
	nc, err := l.Listener.Accept()
	if err != nil {
		<-l.slots
	}
	return nc, err
}

func (l *limitedListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return l.Listener.Close()
}

// fallbackListener passes connections to net/http.
type fallbackListener struct {
	conns  chan net.Conn
	once   sync.Once
	closed chan struct{}
	addr   net.Addr
}

func (l *fallbackListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *fallbackListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

func (l *fallbackListener) Addr() net.Addr { return l.addr }

// A replayConn hands a connection over to net/http. Read first replays the bytes that the fast
// path consumed, and its read error if there was one, before it reads from the network.
type replayConn struct {
	net.Conn
	unread []byte
	err    error
	// headerDeadline keeps net/http from restarting the header timeout after the handover. It
	// caps only the first SetReadDeadline call.
	headerDeadline time.Time
}

func (c *replayConn) Read(b []byte) (int, error) {
	switch {
	case len(c.unread) > 0:
		n := copy(b, c.unread)
		if c.unread = c.unread[n:]; len(c.unread) == 0 {
			c.unread = nil // frees the memory
		}
		return n, nil
	case c.err != nil:
		return 0, c.err
	}
	return c.Conn.Read(b)
}

func (c *replayConn) SetReadDeadline(t time.Time) error {
	if !c.headerDeadline.IsZero() && t.After(c.headerDeadline) {
		t = c.headerDeadline
	}
	c.headerDeadline = time.Time{}
	return c.Conn.SetReadDeadline(t)
}

// CloseWrite lets net/http finish sending before it closes the connection.
func (c *replayConn) CloseWrite() error {
	if w, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return w.CloseWrite()
	}
	return nil
}
