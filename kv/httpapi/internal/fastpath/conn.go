package fastpath

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/http"
	"os"
	"runtime/debug"
	"strconv"
	"sync/atomic"
	"time"
)

// conn serves the requests of one connection. It is also the ResponseWriter of the current
// request.
//
// The fields are owned by the connection's goroutine. Other goroutines may use only c.state
// and c.cancel.
type conn struct {
	conn     net.Conn
	listener *listener
	server   *Server
	ctx      context.Context // of all requests; ends when the client disconnects
	cancel   context.CancelFunc
	state    atomic.Int32

	// Input. c.unread holds the bytes received but not yet parsed. It usually points into the
	// pooled buffer c.input.
	unread        []byte
	input         *[maxHead]byte // from a pool; nil while a watch waits
	skipNewlines  int            // how many newlines to accept before the next request
	start         time.Time      // when the current request, or the wait for it, started
	first         bool           // whether it is the first request
	readDeadline  deadline
	writeDeadline deadline

	// Output.
	output  *[]byte // buffered data, from a pool; nil if there is none
	chunked bool    // whether the current response is sent in chunks
	broken  bool    // the response failed and cannot be completed

	// While a watch waits, either the poller or a disconnectReader notices a disconnect.
	pollID uint64            // ID in the poller; 0 if the poller is not used
	reader *disconnectReader // nil if no disconnectReader is used
}

// States of a conn.
const (
	idle   int32 = iota // waiting for a request
	busy                // serving a request
	closed              // closed while idle
)

// serve serves requests until the connection is closed or moves to net/http.
func (c *conn) serve() {
	defer c.listener.remove(c)
	defer c.cancel()
	defer c.freeInput()
	defer func() {
		if err := recover(); err != nil { // like net/http, close only this connection
			c.server.cfg.Logger.Error("key request panicked", "client", c.conn.RemoteAddr(), "err", err, "stack", string(debug.Stack()))
			c.listener.close(c.conn)
		}
	}()
	for c.start, c.first = time.Now(), true; c.waitForRequest(); c.start, c.first = time.Now(), false {
		head, rest := c.readHead()
		if rest != nil {
			c.listener.moveToNetHTTP(rest)
			return
		}
		if c.listener.closing.Load() || !c.serveRequest(head) {
			break
		}
	}
	c.listener.close(c.conn)
}

// waitForRequest waits for the first bytes of a request. It returns false if the
// connection was closed or the timeout expired.
func (c *conn) waitForRequest() bool {
	minBytes, timeout := 4, c.server.cfg.IdleTimeout // net/http also waits for 4 bytes
	if c.first {
		minBytes, timeout = 1, c.server.cfg.HeaderTimeout
	}
	if len(c.unread) < minBytes {
		c.readDeadline.put(c.start.Add(timeout), c.conn.SetReadDeadline)
		for len(c.unread) < minBytes {
			if c.read(maxHead) != nil {
				return false
			}
		}
		if !c.first {
			c.start = time.Now()
		}
	}
	return c.state.CompareAndSwap(idle, busy)
}

// readHead buffers a whole request and parses its request line and headers. If the fast path
// cannot read or serve the request, readHead returns a replayConn to hand over to net/http.
func (c *conn) readHead() (requestHead, *replayConn) {
	cfg := &c.server.cfg
	headerDeadline := c.start.Add(cfg.HeaderTimeout)
	moved := func(err error) (requestHead, *replayConn) {
		unread := bytes.Clone(c.unread)
		// net/http takes the connection for a new one, and waits for enough bytes to recognize HTTP/2. After
		// a line that is too short for a request, it must send the error at once.
		if i := bytes.IndexByte(unread, '\n'); !c.first && i >= 0 && i < len("G / HTTP/1.1") {
			unread = append(unread, make([]byte, len("PRI * HTTP/2.0"))...)
		}
		return requestHead{}, &replayConn{Conn: c.conn, unread: unread, err: err, headerDeadline: headerDeadline}
	}
	for {
		for c.skipNewlines > 0 && len(c.unread) > 0 && (c.unread[0] == '\r' || c.unread[0] == '\n') {
			c.unread = c.unread[1:]
			c.skipNewlines--
		}
		if cfg.NetHTTPOnly || len(c.unread) > 0 && c.unread[0] == tlsHandshake {
			return moved(nil)
		}
		h, result := parseHead(c.unread)
		if result == accepted && !c.server.allowsHost(string(h.host)) {
			return moved(nil) // net/http responds with the error
		}
		need, by := maxHead, headerDeadline
		switch {
		case result == accepted && h.size <= maxHead && int64(h.body) <= cfg.MaxBodyBytes:
			if need = h.size + h.body; len(c.unread) >= need {
				c.unread = c.unread[h.size:]
				return h, nil
			}
			by = c.start.Add(cfg.ReadTimeout)
		case result != incomplete, len(c.unread) >= maxHead:
			return moved(nil)
		}
		c.readDeadline.put(by, c.conn.SetReadDeadline)
		if err := c.read(need); err != nil {
			return moved(err)
		}
	}
}

// serveRequest serves a request. It returns false if the connection must be closed.
func (c *conn) serveRequest(h requestHead) bool {
	r := Request{Method: h.method, Path: h.path, Query: h.query, Form: string(c.unread[:h.body])}
	if c.unread = c.unread[h.body:]; len(c.unread) == 0 {
		c.unread = nil // frees the memory of a large body
	}
	if c.skipNewlines = 0; h.method == http.MethodPost {
		c.skipNewlines = 4 // as in net/http, for old clients that send a newline after the body
	}
	c.server.cfg.ServeKey(c.ctx, c.listener.shutdown, c, r)
	connected := c.endIdle()
	return connected && c.finish() && c.state.CompareAndSwap(busy, idle) && !c.listener.closing.Load()
}

// closeIfIdle closes the connection if it has no request.
func (c *conn) closeIfIdle() {
	if c.state.CompareAndSwap(idle, closed) {
		_ = c.conn.Close()
	}
}

// read receives more bytes into c.unread, after growing its capacity to at least `need`.
// `need` must exceed len(c.unread).
func (c *conn) read(need int) error {
	b := c.growInput(need)
	n, err := c.conn.Read(b[len(c.unread):])
	for n == 0 && c.readDeadline.extend(err, c.conn.SetReadDeadline) {
		n, err = c.conn.Read(b[len(c.unread):])
	}
	if c.unread = b[:len(c.unread)+n]; n > 0 {
		return nil
	}
	return err
}

// growInput returns a buffer of at least the given size that begins with the bytes of c.unread.
func (c *conn) growInput(need int) []byte {
	if cap(c.unread) >= need {
		return c.unread[:cap(c.unread)]
	}
	if need > maxHead {
		b := make([]byte, need)
		copy(b, c.unread)
		c.freeInput()
		return b
	}
	if c.input == nil {
		c.input = c.server.inputs.Get().(*[maxHead]byte)
	}
	copy(c.input[:], c.unread)
	return c.input[:]
}

// freeInput returns c.input to its pool. c.unread must no longer point into that buffer.
func (c *conn) freeInput() {
	if c.input != nil {
		c.server.inputs.Put(c.input)
		c.input = nil
	}
}

func (c *conn) Respond(h *Header, body []byte) {
	c.SetTimeout(c.server.cfg.WriteTimeout - time.Since(c.start))
	c.appendHeader(h, len(body))
	*c.output = append(*c.output, body...)
	_ = c.Flush() // sets broken if it fails
}

func (c *conn) Begin(h *Header) error {
	c.appendHeader(h, -1)
	c.chunked = true
	return nil
}

func (c *conn) Write(chunk []byte) error {
	if len(chunk) == 0 {
		return nil // an empty chunk would end the response
	}
	b := append(strconv.AppendUint(*c.buffer(), uint64(len(chunk)), 16), "\r\n"...)
	*c.output = append(append(b, chunk...), "\r\n"...)
	if len(*c.output) < flushBytes {
		return nil
	}
	return c.Flush()
}

// finish ends the response. It returns false if the client did not get all of it.
func (c *conn) finish() bool {
	if c.chunked && !c.broken {
		c.chunked = false
		b := c.buffer()
		*b = append(*b, "0\r\n\r\n"...)
		_ = c.Flush() // sets broken if it fails
	}
	return !c.broken
}

func (c *conn) Abort() { c.broken = true }

func (c *conn) SetTimeout(d time.Duration) {
	c.writeDeadline.put(time.Now().Add(d), c.conn.SetWriteDeadline)
}

// flushBytes is the size at which buffered chunks are sent.
const flushBytes = 64 << 10

// buffer returns the buffered output.
func (c *conn) buffer() *[]byte {
	if c.output == nil {
		c.output = c.server.outputs.Get().(*[]byte)
		*c.output = (*c.output)[:0]
	}
	return c.output
}

func (c *conn) Flush() error {
	if c.output == nil {
		return nil
	}
	n, err := c.conn.Write(*c.output)
	for c.writeDeadline.extend(err, c.conn.SetWriteDeadline) {
		var more int
		more, err = c.conn.Write((*c.output)[n:])
		n += more
	}
	c.broken = c.broken || err != nil
	if cap(*c.output) <= 2*flushBytes { // keep large buffers out of the pool
		c.server.outputs.Put(c.output)
	}
	c.output = nil
	return err
}

// appendHeader adds a response header to the output, with the fields in the same order as
// in net/http. length is the length of the body, or negative if it is unknown.
func (c *conn) appendHeader(h *Header, length int) {
	b := append(*c.buffer(), "HTTP/1.1 "...)
	b = strconv.AppendInt(b, int64(h.Status), 10)
	b = append(append(b, ' '), http.StatusText(h.Status)...)
	if length >= 0 {
		b = strconv.AppendInt(append(b, "\r\nContent-Length: "...), int64(length), 10)
	}
	b = append(append(b, "\r\nContent-Type: application/json\r\nX-Etcd-Cluster-Id: "...), c.server.cfg.ClusterID...)
	b = strconv.AppendUint(append(b, "\r\nX-Etcd-Index: "...), h.Index, 10)
	if h.OldestIndex != "" {
		b = append(append(b, "\r\nX-Etcd-Oldest-Index: "...), h.OldestIndex...)
	}
	if h.HasRaft {
		b = strconv.AppendUint(append(b, "\r\nX-Raft-Index: "...), h.RaftIndex, 10)
		b = strconv.AppendUint(append(b, "\r\nX-Raft-Term: "...), h.RaftTerm, 10)
	}
	b = append(append(b, "\r\nDate: "...), c.server.now()...)
	if c.listener.closing.Load() {
		b = append(b, "\r\nConnection: close"...)
	}
	if length < 0 {
		b = append(b, "\r\nTransfer-Encoding: chunked"...)
	}
	*c.output = append(b, "\r\n\r\n"...)
}

// Idle starts the detection of disconnects: with the poller if possible, else with a
// goroutine that reads from the connection.
func (c *conn) Idle() {
	c.writeDeadline.clear(c.conn.SetWriteDeadline)
	if c.reader != nil || c.pollID != 0 {
		return
	}
	if c.unread = bytes.Clone(c.unread); len(c.unread) == 0 {
		c.unread = nil
	}
	c.freeInput()
	if c.pollID = c.listener.poller.add(c); c.pollID != 0 {
		return
	}
	c.readDeadline.clear(c.conn.SetReadDeadline)
	r := &disconnectReader{done: make(chan struct{})}
	c.reader = r
	c.listener.running.Go(func() { r.run(c.conn, c.cancel) })
}

// endIdle stops the detection of disconnects, if it runs. It returns false if the client
// has disconnected.
func (c *conn) endIdle() bool {
	switch r := c.reader; {
	case c.pollID != 0:
		c.listener.poller.remove(c, c.pollID)
		c.pollID = 0
	case r != nil:
		c.readDeadline.put(time.Unix(1, 0), c.conn.SetReadDeadline) // unblocks the reader
		<-r.done
		c.reader = nil
		c.unread = append(c.unread, r.b[:r.n]...)
	default:
		return true
	}
	return c.ctx.Err() == nil
}

// disconnectReader reads from a connection, to notice when the client disconnects.
type disconnectReader struct {
	b    [1]byte // the first byte of the next request, if the client sends it early
	n    int     // 1 if b was read
	done chan struct{}
}

func (r *disconnectReader) run(nc net.Conn, cancel context.CancelFunc) {
	defer close(r.done)
	var err error
	r.n, err = nc.Read(r.b[:])
	if err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		cancel()
	}
}

// A deadline sets a connection's read or write deadline lazily, because setting it for each
// request is slow. Postponing the deadline only records the new time. When the outdated
// deadline fires, deadline.extend sets the recorded one.
//
// Errors from setting a deadline are ignored: the next read or write returns them too.
type deadline struct{ wanted, set time.Time }

func (d *deadline) put(t time.Time, set func(time.Time) error) {
	if d.wanted = t; d.set.IsZero() || t.Before(d.set) {
		d.set = t
		_ = set(t)
	}
}

func (d *deadline) clear(set func(time.Time) error) {
	*d = deadline{}
	_ = set(time.Time{})
}

// extend handles a premature timeout. If err comes from a deadline that was since postponed, extend
// sets the new deadline and returns true. The caller must then repeat the read or write.
func (d *deadline) extend(err error, set func(time.Time) error) bool {
	if !errors.Is(err, os.ErrDeadlineExceeded) || !d.set.Before(d.wanted) {
		return false
	}
	d.set = d.wanted
	_ = set(d.wanted)
	return true
}
