package httppeer

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/strakeproject/strake/internal/raft/wire"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/raftstore"
)

const (
	forwardPath = "/raft/v1/forward"
	forwardKind = "forward"
	// maxForward is the largest frame for a batch of forwarded commands.
	maxForward = maxFrame
	// maxInFlight limits the bytes of all unanswered batches to one peer. A batch
	// that is larger than the limit is sent alone.
	maxInFlight = 16 << 20
	// A side closes the connection if it receives nothing for forwardTimeout. Each
	// side sends a keepalive every keepaliveInterval.
	forwardTimeout = 10 * keepaliveInterval
	// forwardIdleTimeout is how long an unused connection stays open.
	forwardIdleTimeout = time.Minute
	// cancelGrace is how long to wait for the outcome of a batch after its
	// cancellation.
	cancelGrace = 50 * time.Millisecond
	// forwardAttempts is the maximum number of connections to try for one batch. A batch is
	// retried only if none of it was written, so that it is never executed twice.
	forwardAttempts = 3
)

// Forward sends commands to a peer and returns their outcomes. It never sends a
// command twice.
//
// If the commands do not fit into one frame, Forward sends several frames, one
// after the other. A single command that does not fit into a frame fails with
// ErrTooLarge. At most 16 MiB of commands are in flight to a peer; further calls
// wait. When ctx ends, Forward waits up to 50 ms longer for the outcome.
func (t *Transport) Forward(ctx context.Context, to uint64, cmds [][]byte) ([]raftstore.Outcome, error) {
	var outs []raftstore.Outcome
	for first := true; len(cmds) > 0; first = false {
		n := batchLen(cmds)
		if n == 0 {
			outs = append(outs, raftstore.Outcome{Err: raftstore.ErrTooLarge})
			cmds = cmds[1:]
			continue
		}
		part, err := t.forward(ctx, to, cmds[:n])
		if err != nil && first && n == len(cmds) {
			return nil, err
		}
		if err != nil {
			part = failedOutcomes(n, err)
		}
		outs = append(outs, part...)
		cmds = cmds[n:]
	}
	return outs, nil
}

// batchLen returns how many of the commands fit into one frame. It returns 0 if the
// first one does not fit.
func batchLen(cmds [][]byte) int {
	size := 30 // upper bound for kind, id and count
	for i, c := range cmds {
		if size += 10 + len(c); size > maxForward {
			return i
		}
	}
	return len(cmds)
}

func failedOutcomes(n int, err error) []raftstore.Outcome {
	outs := make([]raftstore.Outcome, n)
	for i := range outs {
		outs[i].Err = err
	}
	return outs
}

// forward sends one batch, which must fit into a frame.
func (t *Transport) forward(ctx context.Context, to uint64, cmds [][]byte) (outs []raftstore.Outcome, err error) {
	p := t.peer(to)
	if p == nil {
		return nil, fmt.Errorf("%w: forward: no peer %x", raftstore.ErrDropped, to)
	}
	err = errNotRunning
	sent := false
	t.whileRunning(func() { outs, sent, err = t.forwardTo(ctx, p, cmds) })
	switch {
	case err == nil:
		return outs, nil
	case sent:
		return nil, fmt.Errorf("%w: forward to %x: %w", raftstore.ErrOutcomeUnknown, to, err)
	}
	return nil, fmt.Errorf("%w: forward to %x: %w", raftstore.ErrDropped, to, err)
}

// forwardTo sends one batch. If it fails, sent reports whether the peer may have
// received the batch.
func (t *Transport) forwardTo(ctx context.Context, p *peer, cmds [][]byte) (outs []raftstore.Outcome, sent bool, err error) {
	size := int64(0)
	for _, c := range cmds {
		size += int64(len(c)) + messageOverhead
	}
	share := min(size, maxInFlight)
	if err := p.forwarder.inFlight.Acquire(ctx, share); err != nil {
		return nil, false, err
	}
	defer p.forwarder.inFlight.Release(share)
	for range forwardAttempts {
		c, err := p.forwarder.connect(ctx, t, p)
		if err != nil {
			return nil, false, err
		}
		b := &batch{cmds: cmds, size: size, done: make(chan struct{})}
		if err = c.send(ctx, b); errors.Is(err, errForwardClosed) {
			continue // nothing of the batch was written
		}
		if err != nil {
			return nil, false, err
		}
		c.await(ctx, b)
		return b.outs, b.sent, b.err
	}
	return nil, false, errForwardClosed
}

// forwarder owns the connection that forwards commands to one peer.
type forwarder struct {
	inFlight *semaphore.Weighted // of maxInFlight bytes

	mu       sync.Mutex
	lastDial *forwardDial // nil before the first
}

// forwardDial is one attempt to connect. Immutable after done is closed.
type forwardDial struct {
	done chan struct{} // closed when conn or err is set
	conn *forwardConn
	err  error
}

func newForwarder() *forwarder { return &forwarder{inFlight: semaphore.NewWeighted(maxInFlight)} }

// connect returns the open connection, or opens one. Concurrent calls share one dial.
// The connection may close before the caller uses it.
func (f *forwarder) connect(ctx context.Context, t *Transport, p *peer) (*forwardConn, error) {
	d := f.currentDial(t, p)
	select {
	case <-d.done:
		return d.conn, d.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// currentDial returns the last dial if it is still running or its connection is open.
// Otherwise it starts a new one.
func (f *forwarder) currentDial(t *Transport, p *peer) *forwardDial {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.lastDial != nil && f.lastDial.usable() {
		return f.lastDial
	}
	d := &forwardDial{done: make(chan struct{})}
	t.tasks.Go(func() { d.run(t, p) })
	f.lastDial = d
	return d
}

func (d *forwardDial) usable() bool {
	select {
	case <-d.done:
		return d.err == nil && d.conn.usable()
	default:
		return true
	}
}

// run opens a connection, passes it to the waiting callers, and serves it until it
// closes.
func (d *forwardDial) run(t *Transport, p *peer) {
	conn, _, err := t.dial(p.ctx, p, forwardPath, "")
	if err != nil {
		d.err = err
		close(d.done)
		return
	}
	d.conn = newForwardConn(conn)
	close(d.done)
	d.conn.run(p.ctx, &t.tasks)
}

// Forwarded commands use an upgraded connection on which both sides send frames:
//
//	client      1, uvarint id, commands   batch; ids increase
//	            2, uvarint id             cancel: the caller has stopped waiting
//	server      1, uvarint id, outcomes   all outcomes of a batch, or the last of them
//	            2, uvarint id, outcomes   some outcomes, more will follow
//	            3, uvarint id             go away: batches with a larger id are not executed
//	both        empty                     keepalive
//
//	commands    uvarint count, then per command uvarint length, bytes
//	outcomes    uvarint count, then per outcome a status byte, uvarint index,
//	            uvarint length, result
//
// The server answers batches in any order. A member that stops sends "go away" before
// it closes the connection. So the client knows which batches were not executed and
// can safely retry them.
const (
	batchFrame  = 1
	cancelFrame = 2

	outcomesFrame = 1
	partialFrame  = 2
	goAwayFrame   = 3
)

// forwardConn is the client side of a connection for forwarded commands.
//
//	caller   --> writeLock --> connection --> server
//	caller   <-- batch.done <-- run       <-- server
//	maintain --> keepalives, cancels; closes an unused connection
type forwardConn struct {
	*sharedConn
	cancelWakeup chan struct{} // receives when canceled is not empty
	ended        chan struct{} // closed when the connection has ended

	mu       sync.Mutex
	closed   bool      // accepts no more batches
	failed   bool      // a write has failed
	lastID   uint64    // of the latest batch
	lastUsed time.Time // when a batch last completed
	pending  map[uint64]*batch
	canceled []uint64 // ids of batches to cancel
}

// batch is a batch of commands and its outcomes.
type batch struct {
	cmds [][]byte
	size int64
	id   uint64

	done chan struct{} // closed when outs, sent and err are set
	outs []raftstore.Outcome
	sent bool // the server may have received the batch
	err  error
}

var (
	errForwardClosed = errors.New("the connection was closed")
	errGoingAway     = errors.New("peer is shutting down")
)

func newForwardConn(conn *timeoutConn) *forwardConn {
	conn.readTimeout, conn.onTransfer = forwardTimeout, func(int, int, time.Time) {}
	return &forwardConn{
		sharedConn:   newSharedConn(conn),
		cancelWakeup: make(chan struct{}, 1),
		ended:        make(chan struct{}),
		lastUsed:     time.Now(),
		pending:      make(map[uint64]*batch),
	}
}

// usable reports whether the connection accepts batches.
func (c *forwardConn) usable() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.closed
}

// send writes a batch to the connection. After an error nothing was written. After a nil
// result, wait on b.done for the outcome.
func (c *forwardConn) send(ctx context.Context, b *batch) error {
	select {
	case c.writeLock <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	defer c.unlock()
	if err := c.register(b); err != nil {
		return err
	}
	if b.size > writeChunk {
		// A large write may block for long. The only way to cancel it in the middle of a frame
		// is to close the connection.
		defer context.AfterFunc(ctx, c.disconnect)()
	}
	// Send pending cancels first: they free capacity at the server.
	if !c.sendCancels() || c.sendFrame(appendCommands(c.startFrame(batchFrame, b.id), b.cmds)) != nil {
		c.markFailed() // run then completes the batch
	}
	return nil
}

// markFailed refuses new batches after a failed write. The connection stays open for up to
// keepaliveInterval, so answers to earlier batches can still arrive.
func (c *forwardConn) markFailed() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed, c.failed = true, true
}

// disconnect closes the connection and refuses all further batches.
func (c *forwardConn) disconnect() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.Close()
}

// register assigns the next id to a batch.
func (c *forwardConn) register(b *batch) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return errForwardClosed
	}
	c.lastID++
	b.id = c.lastID
	c.pending[b.id] = b
	return nil
}

// await waits until the batch completes. If ctx ends first, it asks the server to cancel the
// batch and waits up to cancelGrace longer, in the hope of learning whether the batch was
// executed.
func (c *forwardConn) await(ctx context.Context, b *batch) {
	select {
	case <-b.done:
		return
	case <-ctx.Done():
	}
	c.mu.Lock()
	c.canceled = append(c.canceled, b.id)
	c.mu.Unlock()
	wait.Notify(c.cancelWakeup)
	timer := time.NewTimer(cancelGrace)
	defer timer.Stop()
	select {
	case <-b.done:
		return
	case <-timer.C:
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.complete(b, nil, true, ctx.Err())
}

// complete sets the result of a batch, unless it already has one. Call it with mu
// held.
func (c *forwardConn) complete(b *batch, outs []raftstore.Outcome, sent bool, err error) {
	if c.pending[b.id] != b {
		return
	}
	delete(c.pending, b.id)
	c.lastUsed = time.Now()
	b.outs, b.sent, b.err = outs, sent, err
	close(b.done)
}

// run serves the connection until it breaks or ctx ends. Then it completes all pending
// batches with an error.
func (c *forwardConn) run(ctx context.Context, tasks *sync.WaitGroup) {
	defer c.Close()
	defer context.AfterFunc(ctx, c.disconnect)()
	tasks.Go(c.maintain)
	err := c.read()
	if ctx.Err() != nil {
		err = ctx.Err()
	}
	close(c.ended)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for _, b := range c.pending {
		c.complete(b, nil, true, fmt.Errorf("connection lost before the answer: %w", err))
	}
}

// read handles the server's frames.
func (c *forwardConn) read() error {
	return c.readFrames(func(payload []byte) error {
		d := &wire.Decoder{Rest: payload}
		switch kind, id := d.Byte(), d.Uvarint(); kind {
		case outcomesFrame, partialFrame:
			outs, err := decodeOutcomes(d)
			if err != nil {
				return err
			}
			return c.handleOutcomes(id, outs, kind == outcomesFrame)
		case goAwayFrame:
			if err := checkEnd(d); err != nil {
				return err
			}
			c.handleGoAway(id)
			return nil
		default:
			return errMalformed
		}
	})
}

// handleOutcomes adds outcomes to a batch. If last is true, no more outcomes will
// follow. Outcomes of a canceled batch are ignored.
func (c *forwardConn) handleOutcomes(id uint64, outs []raftstore.Outcome, last bool) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	b := c.pending[id]
	switch {
	case id > c.lastID:
		return errMalformed
	case b == nil:
		return nil
	}
	b.outs = append(b.outs, outs...)
	switch n := len(b.outs); {
	case n > len(b.cmds) || last && n < len(b.cmds):
		return fmt.Errorf("%d outcomes for %d commands", n, len(b.cmds))
	case last:
		c.complete(b, b.outs, true, nil)
	}
	return nil
}

// handleGoAway completes the batches that the server will not execute: all with an id
// larger than the given one.
func (c *forwardConn) handleGoAway(id uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for _, b := range c.pending {
		if b.id > id {
			c.complete(b, nil, false, errGoingAway)
		}
	}
}

// maintain is the connection's background goroutine. It sends keepalive and cancel frames, and
// closes the connection when it has failed or is unused.
func (c *forwardConn) maintain() {
	for beat := wait.Beat(keepaliveInterval); ; {
		select {
		case <-c.ended:
			return
		case now := <-beat:
			beat = wait.Beat(keepaliveInterval)
			if c.closeIfUnused(now) {
				c.disconnect()
			} else if !c.sendKeepalive() {
				c.markFailed()
			}
		case <-c.cancelWakeup:
			c.writeLock <- struct{}{} // does not block for ever: all writes time out
			if !c.sendCancels() {
				c.markFailed()
			}
			c.unlock()
		}
	}
}

// closeIfUnused marks the connection as closed if it was idle for forwardIdleTimeout. It
// returns true in that case, and after a failed write. The caller must then close the socket.
func (c *forwardConn) closeIfUnused(now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failed {
		return true
	}
	if len(c.pending) > 0 || now.Sub(c.lastUsed) < forwardIdleTimeout {
		return false
	}
	c.closed = true
	return true
}

// sendCancels sends the pending cancels. It returns false if a write fails. Call it
// with writeLock held.
func (c *forwardConn) sendCancels() bool {
	c.mu.Lock()
	ids := c.canceled
	c.canceled = nil
	c.mu.Unlock()
	for _, id := range ids {
		if c.sendFrame(c.startFrame(cancelFrame, id)) != nil {
			return false
		}
	}
	return true
}

type sharedConn struct {
	*timeoutConn
	writeLock chan struct{} // mutex that select can wait for: contains an item while it is held
	frameBuf  []byte        // reused for each frame; guarded by writeLock
}

func newSharedConn(conn *timeoutConn) *sharedConn {
	return &sharedConn{timeoutConn: conn, writeLock: make(chan struct{}, 1), frameBuf: make([]byte, frameHeader, 1<<10)}
}

// readFrames calls handle for each frame except keepalives, until the connection
// breaks or handle fails.
func (c *sharedConn) readFrames(handle func(payload []byte) error) error {
	r := bufio.NewReaderSize(c.timeoutConn, 16<<10)
	for {
		payload, err := readFrame(r)
		if err == nil && len(payload) > 0 {
			err = handle(payload)
		}
		if err != nil {
			return err
		}
	}
}

func (c *sharedConn) unlock() { <-c.writeLock }

// startFrame returns the beginning of a frame. Append the payload and pass the frame to
// sendFrame. Hold writeLock during both calls.
func (c *sharedConn) startFrame(kind byte, id uint64) []byte {
	return binary.AppendUvarint(append(c.frameBuf[:frameHeader], kind), id)
}

// maxFrameBuf is the largest buffer that is kept for the next frame.
const maxFrameBuf = 1 << 20

// sendFrame completes the header of a frame and writes it.
func (c *sharedConn) sendFrame(frame []byte) error {
	if cap(frame) <= maxFrameBuf {
		c.frameBuf = frame
	}
	_, err := c.Write(fillHeader(frame))
	return err
}

// sendKeepalive sends an empty frame, unless another goroutine is writing just now.
// It returns false if the write fails.
func (c *sharedConn) sendKeepalive() bool {
	select {
	case c.writeLock <- struct{}{}:
		defer c.unlock()
		return c.sendFrame(c.frameBuf[:frameHeader]) == nil
	default:
		return true
	}
}

// forwardServer is the server side of a connection for forwarded commands.
//
//	read           --> one goroutine per batch --> Handler.ServeForward --> writeLock --> connection
//	serveForwards: sends keepalives; on shutdown sends "go away" and waits for the batches
type forwardServer struct {
	*sharedConn
	t        *Transport
	inFlight *semaphore.Weighted // of maxInFlight bytes
	handlers sync.WaitGroup      // one per batch

	mu      sync.Mutex
	closed  bool                          // accepts no more batches
	lastID  uint64                        // of the last accepted batch
	cancels map[uint64]context.CancelFunc // by batch id
}

// serveForwards executes the batches that arrive on a connection, until it breaks. When
// `shutdown` is canceled, it refuses new batches, answers the accepted ones, and returns.
func (t *Transport) serveForwards(shutdown context.Context, conn *timeoutConn) error {
	conn.readTimeout = forwardTimeout
	s := &forwardServer{
		sharedConn: newSharedConn(conn), t: t,
		inFlight: semaphore.NewWeighted(maxInFlight),
		cancels:  make(map[uint64]context.CancelFunc),
	}
	ctx, cancel := context.WithCancel(t.ctx)
	defer cancel()
	ended, answered := make(chan error, 1), make(chan struct{})
	t.tasks.Go(func() { ended <- s.read(ctx) })
	shuttingDown := shutdown.Done()
	for {
		select {
		case <-wait.Beat(keepaliveInterval):
			if !s.sendKeepalive() {
				s.Close()
				cancel()
			}
		case <-shuttingDown:
			shuttingDown = nil
			s.sendGoAway()
			t.tasks.Go(func() {
				s.handlers.Wait()
				close(answered)
			})
		case <-answered:
			s.Close()
			return <-ended
		case err := <-ended:
			s.stopAccepting()
			s.Close()
			cancel()
			s.handlers.Wait()
			return err
		}
	}
}

// stopAccepting refuses all further batches and returns the id of the last accepted
// one.
func (s *forwardServer) stopAccepting() (last uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	return s.lastID
}

// sendGoAway refuses all further batches and tells the client.
func (s *forwardServer) sendGoAway() {
	last := s.stopAccepting()
	s.writeLock <- struct{}{}
	defer s.unlock()
	// If this fails, the client reports ErrOutcomeUnknown, which is still correct.
	_ = s.sendFrame(s.startFrame(goAwayFrame, last))
}

// read handles the client's frames until the connection ends.
func (s *forwardServer) read(ctx context.Context) error {
	return s.readFrames(func(payload []byte) error {
		d := &wire.Decoder{Rest: payload}
		switch kind, id := d.Byte(), d.Uvarint(); kind {
		case batchFrame:
			cmds, err := decodeCommands(d)
			if err != nil {
				return err
			}
			size := min(int64(len(payload)), maxInFlight)
			if s.inFlight.Acquire(ctx, size) != nil {
				return nil // ctx has ended; the batch is not executed
			}
			return s.startBatch(ctx, id, size, cmds)
		case cancelFrame:
			s.cancel(id)
			return checkEnd(d)
		default:
			return errMalformed
		}
	})
}

// startBatch executes a batch in a goroutine, unless the server accepts no more.
func (s *forwardServer) startBatch(ctx context.Context, id uint64, size int64, cmds [][]byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil
	}
	if id <= s.lastID {
		return errMalformed
	}
	s.lastID = id
	ctx, s.cancels[id] = context.WithCancel(ctx)
	s.handlers.Go(func() {
		defer s.inFlight.Release(size)
		outs := s.t.handler.ServeForward(ctx, cmds)
		s.cancel(id)
		s.sendOutcomes(id, outs)
	})
	return nil
}

// cancel ends the context of a batch that is still being executed.
func (s *forwardServer) cancel(id uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if cancel := s.cancels[id]; cancel != nil {
		cancel()
		delete(s.cancels, id)
	}
}

// partialFrameSize is the size at which outcomes are split into several frames. One
// large outcome can exceed it.
const partialFrameSize = 1 << 20

// sendOutcomes sends the outcomes of a batch. If that fails, it closes the connection,
// and the client reports ErrOutcomeUnknown.
func (s *forwardServer) sendOutcomes(id uint64, outs []raftstore.Outcome) {
	s.writeLock <- struct{}{}
	defer s.unlock()
	for {
		n, kind := outcomesLen(outs), byte(outcomesFrame)
		if n < len(outs) {
			kind = partialFrame
		}
		if s.sendFrame(appendOutcomes(s.startFrame(kind, id), outs[:n])) != nil {
			s.Close()
			return
		}
		if outs = outs[n:]; len(outs) == 0 {
			return
		}
	}
}

// outcomesLen returns how many of the outcomes to send in one frame. A result that
// exceeds the largest frame is replaced by ErrOutcomeUnknown.
func outcomesLen(outs []raftstore.Outcome) int {
	size := 0
	for i := range outs {
		if len(outs[i].Result) > maxFrame-100 {
			outs[i] = raftstore.Outcome{Err: raftstore.ErrOutcomeUnknown}
		}
		if size += 20 + len(outs[i].Result); size > partialFrameSize && i > 0 {
			return i
		}
	}
	return len(outs)
}
