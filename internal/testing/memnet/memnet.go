// Package memnet is a TCP network in memory, for tests under testing/synctest. The fake clock
// stands still while a goroutine waits on a real socket, but not while it waits on this network.
//
// Unlike net.Pipe and gRPC's bufconn, a write never waits for the reader. crypto/tls and HTTP/2
// hold a mutex while they write, and a goroutine that waits for a mutex stops the fake clock too.
package memnet

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"
)

const (
	firstFreePort = 32768
	backlog       = 1024 // connections that wait for Accept; a listener refuses more
)

// A Network connects dialers to listeners. The zero value is ready. Use it inside one bubble.
//
// An address is IP:PORT or localhost:PORT. Each IP address exists, and none is a wildcard.
// The errors match those of real sockets with errors.Is.
type Network struct {
	mu        sync.Mutex
	listeners map[netip.AddrPort]*listener // guarded by mu
	picked    uint16                       // counts the ports that freePort has tried; guarded by mu
	links     links
}

// Listen is like net.Listen. Port 0 picks a free port.
func (n *Network) Listen(network, address string) (net.Listener, error) {
	addr, err := parse(network, address)
	if err != nil {
		return nil, &net.OpError{Op: "listen", Net: network, Err: err}
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if addr.Port() == 0 {
		addr = n.freePort(addr.Addr())
	}
	if n.listeners[addr] != nil {
		return nil, opError("listen", addr, syscall.EADDRINUSE)
	}
	if n.listeners == nil {
		n.listeners = map[netip.AddrPort]*listener{}
	}
	l := &listener{network: n, addr: addr, waiting: make(chan net.Conn, backlog)}
	n.listeners[addr] = l
	return l, nil
}

// Dial is like net.Dialer.DialContext. The connection comes from 127.0.0.1.
func (n *Network) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	return n.dial(ctx, netip.Addr{}, network, address)
}

// dial connects from a host. Without one, the connection has no delay.
func (n *Network) dial(ctx context.Context, host netip.Addr, network, address string) (net.Conn, error) {
	to, err := parse(network, address)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: err}
	}
	if err := n.links.handshake(ctx, host, to.Addr()); err != nil {
		return nil, opError("dial", to, err)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	l := n.listeners[to]
	if l == nil || len(l.waiting) == backlog {
		return nil, opError("dial", to, syscall.ECONNREFUSED)
	}
	from := n.freePort(netip.MustParseAddr("127.0.0.1"))
	transit := func() time.Duration { return n.links.transit(host, to.Addr(), 0) }
	up := newStream(transit)
	down := newStream(transit)
	l.waiting <- &conn{local: to, remote: from, in: up, out: down}
	return &conn{local: from, remote: to, in: down, out: up}, nil
}

func (n *Network) freePort(ip netip.Addr) netip.AddrPort {
	for {
		addr := netip.AddrPortFrom(ip, firstFreePort+n.picked%firstFreePort)
		n.picked++
		if n.listeners[addr] == nil {
			return addr
		}
	}
}

type listener struct {
	network *Network
	addr    netip.AddrPort
	waiting chan net.Conn // sends and the close hold network.mu
}

func (l *listener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.addr) }

func (l *listener) Accept() (net.Conn, error) {
	c, ok := <-l.waiting
	if !ok {
		return nil, opError("accept", l.addr, net.ErrClosed)
	}
	return c, nil
}

func (l *listener) Close() error {
	l.network.mu.Lock()
	defer l.network.mu.Unlock()
	if l.network.listeners[l.addr] != l {
		return opError("close", l.addr, net.ErrClosed)
	}
	delete(l.network.listeners, l.addr)
	close(l.waiting)
	for c := range l.waiting {
		c.Close()
	}
	return nil
}

// A stream is one direction of a connection. mu guards all fields.
type stream struct {
	mu            sync.Mutex
	changed       sync.Cond
	transit       func() time.Duration // of what is written now; constant
	travelling    []segment            // in the order of writing
	data          bytes.Buffer         // has arrived
	ended         bool                 // the close of the writer has arrived
	readerClosed  bool
	writerClosed  bool
	readDeadline  time.Time
	writeDeadline time.Time
}

// segment is one write, or the close of the writer.
type segment struct {
	data    []byte
	isEnd   bool
	arrival time.Time
}

func newStream(transit func() time.Duration) *stream {
	s := &stream{transit: transit}
	s.changed.L = &s.mu
	return s
}

// update runs change under the lock, and wakes the readers.
func (s *stream) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
	s.changed.Broadcast()
}

// send puts a segment on its way. The caller holds mu.
func (s *stream) send(sent segment) {
	sent.arrival = time.Now().Add(s.transit())
	s.travelling = append(s.travelling, sent)
	s.changed.Broadcast()
}

// receive takes the segments that have arrived. As in TCP, a late one holds back all later ones. The caller holds mu.
func (s *stream) receive() {
	for len(s.travelling) > 0 && hasPassed(s.travelling[0].arrival) {
		s.data.Write(s.travelling[0].data)
		s.ended = s.ended || s.travelling[0].isEnd
		s.travelling = s.travelling[1:]
	}
}

// wait returns after a change, at the next arrival, or at the read deadline. The caller holds mu.
func (s *stream) wait() {
	wake := func() { s.update(func() {}) }
	if !s.readDeadline.IsZero() {
		defer time.AfterFunc(time.Until(s.readDeadline), wake).Stop()
	}
	if len(s.travelling) > 0 {
		defer time.AfterFunc(time.Until(s.travelling[0].arrival), wake).Stop()
	}
	s.changed.Wait()
}

type conn struct {
	local, remote netip.AddrPort
	in, out       *stream
}

func (c *conn) LocalAddr() net.Addr  { return net.TCPAddrFromAddrPort(c.local) }
func (c *conn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.remote) }

func (c *conn) Read(p []byte) (int, error) {
	s := c.in
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		s.receive()
		switch {
		case s.readerClosed:
			return 0, opError("read", c.remote, net.ErrClosed)
		case hasPassed(s.readDeadline):
			return 0, opError("read", c.remote, os.ErrDeadlineExceeded)
		case s.data.Len() > 0 || len(p) == 0:
			return s.data.Read(p)
		case s.ended:
			return 0, io.EOF
		}
		s.wait()
	}
}

func (c *conn) Write(p []byte) (int, error) {
	s := c.out
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.writerClosed:
		return 0, opError("write", c.remote, net.ErrClosed)
	case hasPassed(s.writeDeadline):
		return 0, opError("write", c.remote, os.ErrDeadlineExceeded)
	case s.readerClosed:
		return 0, opError("write", c.remote, syscall.EPIPE)
	}
	s.send(segment{data: bytes.Clone(p)})
	return len(p), nil
}

func (c *conn) Close() error {
	c.in.update(func() { c.in.readerClosed = true })
	return c.CloseWrite()
}

// CloseWrite is like net.TCPConn.CloseWrite.
func (c *conn) CloseWrite() error {
	c.out.update(func() {
		c.out.writerClosed = true
		c.out.send(segment{isEnd: true})
	})
	return nil
}

func (c *conn) SetDeadline(t time.Time) error {
	if err := c.SetReadDeadline(t); err != nil {
		return err
	}
	return c.SetWriteDeadline(t)
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.in.update(func() { c.in.readDeadline = t })
	return nil
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	c.out.update(func() { c.out.writeDeadline = t })
	return nil
}

func hasPassed(deadline time.Time) bool {
	return !deadline.IsZero() && !time.Now().Before(deadline)
}

func parse(network, address string) (netip.AddrPort, error) {
	if network != "tcp" {
		return netip.AddrPort{}, net.UnknownNetworkError(network)
	}
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return netip.AddrPort{}, err
	}
	if host == "localhost" {
		host = "127.0.0.1"
	}
	return netip.ParseAddrPort(net.JoinHostPort(host, port))
}

func opError(op string, addr netip.AddrPort, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Addr: net.TCPAddrFromAddrPort(addr), Err: err}
}
