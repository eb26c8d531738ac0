package rpc

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"
)

// ServeConn serves a connection with HTTP/2 until it ends, and closes it. A *tls.Conn must have completed its
// handshake. If the first request is not gRPC, the connection gets the handler and the limits of others. If
// others is nil, all requests must be gRPC.
func (s *Server) ServeConn(c net.Conn, others *http.Server) {
	defer c.Close()
	defer context.AfterFunc(s.stopping, func() { time.AfterFunc(grace, func() { c.Close() }) })()
	served := &conn{Conn: c, metrics: s.metrics, client: clientAddr{Addr: c.RemoteAddr()}, closed: make(chan struct{})}
	if others != nil {
		again, isGRPC, err := findProtocol(c)
		switch {
		case err != nil:
			s.cfg.Logger.Debug("closing a connection with HTTP/2 before its first request", "client", c.RemoteAddr(), "err", err)
			return
		case !isGRPC:
			serveOthers(again, others)
			return
		}
		served.Conn = again
	}
	if encrypted, ok := c.(*tls.Conn); ok {
		served.client.commonName = commonName(new(encrypted.ConnectionState()))
	}
	// grpc-go takes connections only from listeners.
	_ = s.grpc.Serve(&connListener{conn: served, closed: make(chan struct{})})
}

type conn struct {
	net.Conn
	client  clientAddr
	metrics *metrics
	once    sync.Once
	closed  chan struct{}
}

func (c *conn) RemoteAddr() net.Addr { return c.client }

func (c *conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.metrics.received.Add(float64(n))
	return n, err
}

func (c *conn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.metrics.sent.Add(float64(n))
	return n, err
}

func (c *conn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

// clientAddr carries the name in a client's certificate to its calls.
type clientAddr struct {
	net.Addr
	commonName string
}

func commonName(state *tls.ConnectionState) string {
	if state == nil || len(state.VerifiedChains) == 0 {
		return ""
	}
	return state.VerifiedChains[0][0].Subject.CommonName
}

func commonNameOf(ctx context.Context) string {
	if p, ok := peer.FromContext(ctx); ok {
		client, _ := p.Addr.(clientAddr)
		return client.commonName
	}
	return ""
}

// A connListener accepts one connection, and fails when that has ended.
type connListener struct {
	conn     *conn
	accepted bool
	once     sync.Once
	closed   chan struct{}
}

func (l *connListener) Accept() (net.Conn, error) {
	if !l.accepted {
		l.accepted = true
		return l.conn, nil
	}
	select {
	case <-l.conn.closed:
	case <-l.closed:
	}
	return nil, io.EOF // grpc-go would retry after net.ErrClosed, which calls itself temporary
}

func (l *connListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

func (l *connListener) Addr() net.Addr { return l.conn.LocalAddr() }

// codec is the protobuf codec with a pool of its own. The pool of grpc-go takes 1 MiB for each message
// above 32 KiB, and clears it.
type codec struct{ pool sync.Pool }

func (*codec) Name() string { return "proto" }

// Marshal may change the message, see cutList.
func (c *codec) Marshal(v any) (mem.BufferSlice, error) {
	m, ok := v.(proto.Message)
	if !ok {
		return nil, fmt.Errorf("%T is no message", v)
	}
	list := cutList(m)
	size, options := proto.Size(m)+list.size(), proto.MarshalOptions{UseCachedSize: true}
	if mem.IsBelowBufferPoolingThreshold(size) {
		b, err := options.MarshalAppend(make([]byte, 0, size), m)
		return mem.BufferSlice{mem.SliceBuffer(list.append(b))}, err
	}
	buffer := c.Get(size)
	b, err := options.MarshalAppend((*buffer)[:0], m)
	*buffer = list.append(b)
	return mem.BufferSlice{mem.NewBuffer(buffer, c)}, err
}

func (c *codec) Unmarshal(data mem.BufferSlice, v any) error {
	m, ok := v.(proto.Message)
	if !ok {
		return fmt.Errorf("%T is no message", v)
	}
	b := data.MaterializeToBuffer(c)
	defer b.Free()
	return proto.Unmarshal(b.ReadOnlyData(), m)
}

// Get and Put implement mem.BufferPool.
func (c *codec) Get(length int) *[]byte {
	if b, ok := c.pool.Get().(*[]byte); ok && cap(*b) >= length {
		*b = (*b)[:length]
		return b
	}
	return new(make([]byte, length, length+length/8))
}

func (c *codec) Put(b *[]byte) {
	if cap(*b) <= 4<<20 {
		c.pool.Put(b)
	}
}
