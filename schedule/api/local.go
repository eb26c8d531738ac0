package api

import (
	"context"
	"net"
	"sync"
)

// Client returns a client that reaches the server within this process, without a socket. It ignores
// Endpoint, TLS and Dial. The caller must close the client, which ends its requests.
func (s *Server) Client(cfg ClientConfig) (*Client, error) {
	l := &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}
	cfg.Endpoint, cfg.TLS, cfg.Dial = "http://localserver", nil, l.dial
	c, err := NewClient(cfg)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	serving.Go(func() { _ = s.Serve(ctx, l) }) // l fails only after cancel
	c.stopServer = func() {
		cancel()
		serving.Wait()
	}
	return c, nil
}

// pipeListener is the net.Listener that passes the connections of dial to the server:
//
//	Client ── dial ──> net.Pipe ──> Server
type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{} // closed by Close
	once   sync.Once     // closes the channel only once
}

// dial opens a connection to the server.
func (s *pipeListener) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	client, server := net.Pipe()
	select {
	case s.conns <- server:
		return client, nil
	case <-s.closed:
		return nil, net.ErrClosed
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Accept returns the next connection that dial has opened.
func (s *pipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-s.conns:
		return conn, nil
	case <-s.closed:
		return nil, net.ErrClosed
	}
}

// Close makes Accept return an error.
func (s *pipeListener) Close() error {
	s.once.Do(func() { close(s.closed) })
	return nil
}

// Addr returns a placeholder, because the server has no address.
func (s *pipeListener) Addr() net.Addr { return &net.UnixAddr{Name: "localserver", Net: "pipe"} }
