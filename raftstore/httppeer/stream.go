package httppeer

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"os"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/raftstore"
)

// stream is the sending side of the control stream or the bulk stream to one peer. It keeps its
// message queue across reconnects.
//
// The client sends frames: messages, and empty ones as pings. The server answers
// each ping with one byte, the echo, and sends nothing else. A ping is sent when
// the connection opens and then every keepaliveInterval, unless the echo of the
// previous ping is still missing. Each side closes the connection if it receives
// nothing within readTimeoutOf(kind).
//
//	              ping, messages, ping, ...
//	writer      ---------------------------------->  reader
//	echo reader <----------------------------------  (the same goroutine)
//	              echo, echo, ...
type stream struct {
	kind    string
	queue   *sendQueue
	traffic *traffic
	redial  chan struct{} // the peer has dialled this member, so it is probably back
}

const (
	streamPath  = "/raft/v1/stream"
	kindParam   = "kind"
	controlKind = "control"
	bulkKind    = "bulk"
	echoByte    = 0x06
)

// readTimeoutOf returns how long a side of a stream waits for data before it closes
// the connection. The time is longer for a bulk stream, because a ping waits behind
// all messages in flight.
func readTimeoutOf(kind string) time.Duration {
	if kind == bulkKind {
		return 10 * keepaliveInterval
	}
	return 3 * keepaliveInterval
}

const (
	minRedialDelay = 50 * time.Millisecond
	maxRedialDelay = 2 * time.Second
)

// runStream keeps one stream to a peer open and writes the queue to it. While the
// peer is unreachable, queued messages are dropped: raft repeats the messages that
// still matter.
func (t *Transport) runStream(p *peer, s *stream) {
	query := url.Values{kindParam: {s.kind}}.Encode()
	opened := false
	for delay := minRedialDelay; ; delay = min(2*delay, maxRedialDelay) {
		conn, u, err := t.dial(p.ctx, p, streamPath, query)
		if err == nil {
			if p.reachability.streamOpened(s.kind) {
				t.log.Info("httppeer: peer reachable", "peer", p, "url", u)
			}
			s.traffic.streamOpened(opened)
			opened = true
			delay = minRedialDelay
			err = t.writeStream(p.ctx, conn, s)
			s.traffic.streamClosed()
			p.markFailed(u)
		}
		if p.ctx.Err() != nil {
			return
		}
		p.reachability.streamLost(s.kind, err, func(level slog.Level) {
			t.log.Log(p.ctx, level, "httppeer: peer lost", "peer", p, "stream", s.kind, "url", u, "err", err)
		})
		s.traffic.addDropped(s.queue.discard())
		t.handler.Unreachable(p.id)
		if s.pause(p.ctx, delay) != nil {
			return
		}
	}
}

// pause waits before the next dial. The time is random, so that members do not dial each other at
// the same moment. A dial of the peer shortens it, but not to zero: two members whose streams break
// at once would wake each other without a rest.
func (s *stream) pause(ctx context.Context, delay time.Duration) error {
	select {
	case <-s.redial:
		return wait.Sleep(ctx, minRedialDelay/2+rand.N(minRedialDelay))
	case <-time.After(delay/2 + rand.N(delay)):
	case <-ctx.Done():
	}
	return ctx.Err()
}

// writeStream writes queued messages until the connection breaks or ctx ends. All
// messages that are waiting go out with one flush.
func (t *Transport) writeStream(ctx context.Context, conn *timeoutConn, s *stream) error {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	conn.onTransfer = func(_, written int, _ time.Time) { s.traffic.addSent(written) }
	pings := &pinger{conn: conn.Conn, timeout: readTimeoutOf(s.kind), traffic: s.traffic}
	ended := make(chan error, 1)
	t.tasks.Go(func() {
		ended <- pings.readEchoes(conn.reader)
		conn.Close() // unblocks a pending write
	})
	w := bufio.NewWriterSize(conn, 64<<10)
	var beat <-chan time.Time // nil if a ping is due
	var messages [][]byte
	for {
		if beat == nil {
			if beat = wait.Beat(keepaliveInterval); pings.startPing(time.Now()) {
				writeFrame(w, nil)
			}
		}
		messages = s.queue.takeAll(messages)
		for _, m := range messages {
			writeFrame(w, m)
		}
		err := w.Flush()
		s.queue.release(messages)
		if err != nil {
			s.traffic.addDropped(len(messages)) // an upper bound: some may have arrived
			select {
			case err = <-ended: // the reader knows why the connection broke
			default:
			}
			return err
		}
		select {
		case <-s.queue.wake:
		case <-beat:
			beat = nil
		case err := <-ended:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// pinger sends the pings of one connection and checks their echoes.
type pinger struct {
	conn    net.Conn
	timeout time.Duration
	traffic *traffic

	mu           sync.Mutex
	pingSent     time.Time // time of the latest ping
	awaitingEcho bool      // the latest ping has no echo yet
}

// startPing reports whether the caller must write a ping now, and starts its timeout.
func (g *pinger) startPing(now time.Time) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.awaitingEcho {
		return false
	}
	g.pingSent, g.awaitingEcho = now, true
	_ = g.conn.SetReadDeadline(now.Add(g.timeout)) // on a closed connection, the next read fails
	return true
}

// readEchoes reads echoes until the connection breaks or an echo is late. It returns
// the reason.
func (g *pinger) readEchoes(r io.ByteReader) error {
	for {
		b, err := r.ReadByte()
		switch {
		case errors.Is(err, os.ErrDeadlineExceeded):
			return fmt.Errorf("timeout: peer did not answer for %v", g.timeout)
		case err == io.EOF:
			return errors.New("peer closed the connection")
		case err != nil:
			return err
		case !g.handleEcho(b, time.Now()):
			return fmt.Errorf("peer sent unexpected byte %#x", b)
		}
	}
}

func (g *pinger) handleEcho(b byte, now time.Time) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.awaitingEcho || b != echoByte {
		return false
	}
	g.awaitingEcho = false
	_ = g.conn.SetReadDeadline(time.Time{})
	g.traffic.addReceived(1, now)
	g.traffic.addRTT(now.Sub(g.pingSent))
	return true
}

// serveStream serves one stream of a peer. A new stream replaces the open one of the
// same kind, because the peer dials again only when it considers the old connection
// dead.
func (t *Transport) serveStream(w http.ResponseWriter, r *http.Request, peer raftstore.Member) {
	kind := r.URL.Query().Get(kindParam)
	if kind != controlKind && kind != bulkKind {
		http.Error(w, fmt.Sprintf("kind of stream is %q, want %s or %s", kind, controlKind, bulkKind), http.StatusBadRequest)
		return
	}
	t.serveUpgraded(w, r, peer, kind, closeOnShutdown(func(conn *timeoutConn) error {
		if p := t.peer(peer.ID); p != nil {
			wait.Notify(p.control.redial)
			wait.Notify(p.bulk.redial)
		}
		return t.readStream(conn, peer.ID, kind)
	}))
}

// readStream passes messages to the Handler and echoes pings, until the connection
// breaks or the peer sends nothing within the timeout.
func (t *Transport) readStream(conn *timeoutConn, from uint64, kind string) error {
	conn.readTimeout = readTimeoutOf(kind)
	conn.onTransfer = func(read, written int, now time.Time) {
		p := t.peer(from)
		if p == nil {
			return
		}
		if read > 0 {
			p.traffic.addReceived(read, now)
		}
		p.traffic.addSent(written)
	}
	r := bufio.NewReaderSize(conn, 64<<10)
	for {
		payload, err := readFrame(r)
		if err != nil {
			return err
		}
		if len(payload) == 0 {
			_, err = conn.Write([]byte{echoByte})
		} else {
			err = t.handler.Receive(from, payload)
		}
		if err != nil {
			return err
		}
	}
}

const (
	maxControlQueue = 1 << 20
	maxBulkQueue    = 32 << 20
	// messageOverhead is added to the size of each queued message, so that the limits
	// also bound the memory for many small messages.
	messageOverhead = 64
)

// sendQueue holds the messages for one stream. Messages count towards the limit until
// they are written.
type sendQueue struct {
	max  int
	wake chan struct{} // receives after each push

	mu         sync.Mutex
	messages   [][]byte
	bytes      int  // size of messages, and of those taken but not yet released
	overflowed bool // a message was dropped, and the queue has not been half empty since
}

func newQueue(max int) *sendQueue { return &sendQueue{max: max, wake: make(chan struct{}, 1)} }

// pushResult is the result of sendQueue.push.
type pushResult int

const (
	queued       pushResult = iota
	droppedFirst            // the first message dropped since the queue was half empty
	dropped                 // dropped like others before
)

// push adds a message, or drops it if the queue is full. An empty queue accepts a
// message of any size.
func (q *sendQueue) push(data []byte) pushResult {
	cost := len(data) + messageOverhead
	q.mu.Lock()
	if q.bytes > 0 && q.bytes+cost > q.max {
		defer q.mu.Unlock()
		if q.overflowed {
			return dropped
		}
		q.overflowed = true
		return droppedFirst
	}
	q.messages = append(q.messages, data)
	q.bytes += cost
	q.mu.Unlock()
	wait.Notify(q.wake)
	return queued
}

// takeAll removes and returns all queued messages. They count towards the limit until the
// caller passes them to sendQueue.release. `reuse` is nil or an earlier result, whose memory is
// recycled.
func (q *sendQueue) takeAll(reuse [][]byte) [][]byte {
	clear(reuse)
	q.mu.Lock()
	defer q.mu.Unlock()
	messages := q.messages
	q.messages = reuse[:0]
	return messages
}

// release subtracts written messages from the size of the queue.
func (q *sendQueue) release(messages [][]byte) {
	n := 0
	for _, m := range messages {
		n += len(m) + messageOverhead
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.bytes -= n
	if q.bytes <= q.max/2 {
		q.overflowed = false
	}
}

// discard empties the queue and returns how many messages were in it.
func (q *sendQueue) discard() int {
	messages := q.takeAll(nil)
	q.release(messages)
	return len(messages)
}

func (q *sendQueue) size() int64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	return int64(q.bytes)
}
