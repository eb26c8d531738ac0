package httppeer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/raftstore"
)

// Transport is a raftstore.Transport over HTTP. Create it with New; the zero value
// does not work. All methods are safe for concurrent use.
//
//	Send --> queue --> writer, one per peer and stream: dials, writes, redials
//	                   echo reader, one per connection: detects dead peers
//	peer's stream --> reader, one per connection --> Handler.Receive
//	Forward, SendSnapshot: the caller's goroutine and one that reads the replies
//
// Each peer has its own goroutines, so a slow peer delays no other peer. Close ends
// all goroutines. RemovePeer ends the goroutines of one peer.
type Transport struct {
	log          *slog.Logger
	tls          *TLS
	snapshotRate int64
	seeds        []string
	dialContext  func(ctx context.Context, network, addr string) (net.Conn, error)

	self      raftstore.Member // set by Start, like clusterID and handler
	clusterID uint64
	handler   raftstore.Handler

	ctx    context.Context
	cancel context.CancelFunc
	tasks  sync.WaitGroup

	peers atomic.Pointer[map[uint64]*peer] // copied and replaced with mu held; a published map never changes

	mu          sync.Mutex // guards the fields below
	started     bool
	stopped     bool
	incoming    map[net.Conn]incomingConn
	lastRefusal refusal
	refresh     *memberRefresh // the latest; nil before the first
}

var _ raftstore.Transport = (*Transport)(nil)

// Config configures a Transport. The zero value is the default.
type Config struct {
	// Logger receives a line when a peer is lost, when it is reachable again, and
	// when a request is refused. A new peer has 10 s to start before it counts as
	// lost. Single connection attempts are logged at debug level. Default: no
	// logging.
	Logger *slog.Logger
	// If TLS is set, all peers must use TLS, and their URLs must be https. Serve
	// the Transport on a listener with TLS.Server. Default: no TLS; peers are
	// trusted, and their URLs must be http.
	TLS *TLS
	// Seeds are additional peer URLs to ask for the member list when a sender is
	// unknown. They help a member that was away while all other members were replaced.
	// Default: none.
	Seeds []string
	// DialContext opens connections to peers. Default: a net.Dialer with a timeout
	// of 2 s.
	DialContext func(ctx context.Context, network, addr string) (net.Conn, error)
	// SnapshotRate is the maximum rate at which a snapshot is sent, in bytes per
	// second. Set it if snapshots slow down other traffic. Default: no limit.
	SnapshotRate int64
}

const (
	connectTimeout = 2 * time.Second
	// dialTimeout covers everything before the first frame: name look-up, connection,
	// TLS and upgrade.
	dialTimeout = 5 * time.Second
	// writeTimeout limits how long a write may make no progress.
	writeTimeout = 5 * time.Second
	// keepaliveInterval is the time between two pings on a stream, and between two
	// keepalive frames on other connections.
	keepaliveInterval = time.Second
	// activeTimeout is how long a peer counts as active after it last sent anything.
	activeTimeout = 3 * keepaliveInterval
)

// New returns a Transport. It opens no connection before a Node calls Start.
func New(cfg Config) *Transport {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if cfg.DialContext == nil {
		cfg.DialContext = (&net.Dialer{Timeout: connectTimeout}).DialContext
	}
	t := &Transport{
		log:          cfg.Logger,
		tls:          cfg.TLS,
		seeds:        cfg.Seeds,
		dialContext:  cfg.DialContext,
		snapshotRate: max(cfg.SnapshotRate, 0),
		incoming:     make(map[net.Conn]incomingConn),
	}
	t.peers.Store(&map[uint64]*peer{})
	t.ctx, t.cancel = context.WithCancel(context.Background())
	return t
}

// Start starts to serve requests and to dial the peers. The Node calls it once.
func (t *Transport) Start(self raftstore.Member, clusterID uint64, h raftstore.Handler) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.started || t.stopped {
		return errors.New("httppeer: Transport was already started; create one for each Node")
	}
	t.self, t.clusterID, t.handler = self, clusterID, h
	t.started = true
	for _, p := range *t.peers.Load() {
		t.startPeer(p)
	}
	return nil
}

// SetPeer adds a peer or updates its name and URLs.
func (t *Transport) SetPeer(m raftstore.Member) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.peer(m.ID); p != nil {
		p.update(m)
		return
	}
	p := newPeer(t.ctx, m)
	peers := maps.Clone(*t.peers.Load())
	peers[m.ID] = p
	t.peers.Store(&peers)
	if t.started && !t.stopped {
		t.startPeer(p)
	}
}

// RemovePeer closes the streams to and from a peer. Commands that the peer has already
// forwarded are still answered, because its own removal may be one of them.
func (t *Transport) RemovePeer(id uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.peer(id); p != nil {
		p.cancel()
		peers := maps.Clone(*t.peers.Load())
		delete(peers, id)
		t.peers.Store(&peers)
	}
	for _, conn := range t.incoming {
		if conn.peer == id {
			conn.shutdown()
		}
	}
}

// startPeer starts the streams to a peer. Call it with mu held and only while the
// Transport is running.
func (t *Transport) startPeer(p *peer) {
	t.tasks.Go(func() { t.runStream(p, p.control) })
	t.tasks.Go(func() { t.runStream(p, p.bulk) })
}

// Send queues a message for its peer and never blocks. The queues of a peer hold at
// most 1 MiB of control messages and 32 MiB of bulk messages, counting 64 extra
// bytes per message. When a queue is full, Send drops the message and reports the
// peer as unreachable. Send does not repeat this report until the queue has been at
// least half empty.
func (t *Transport) Send(m raftstore.Message) {
	p := t.peer(m.To)
	if p == nil {
		return
	}
	s := p.control
	if m.Bulk {
		s = p.bulk
	}
	switch s.queue.push(m.Data) {
	case queued:
	case droppedFirst:
		t.handler.Unreachable(m.To)
		fallthrough
	case dropped:
		p.traffic.addDropped(1)
	}
}

func (t *Transport) peer(id uint64) *peer { return (*t.peers.Load())[id] }

// Close closes all connections and waits until all requests, forwards and snapshots
// have ended.
func (t *Transport) Close() {
	t.mu.Lock()
	t.stopped = true
	t.mu.Unlock()
	t.cancel()
	t.tasks.Wait()
}

// whileRunning runs f, and Close waits for f to return. If the Transport is not
// running, whileRunning does not call f and returns false.
func (t *Transport) whileRunning(f func()) bool {
	t.mu.Lock()
	if !t.started || t.stopped {
		t.mu.Unlock()
		return false
	}
	t.tasks.Add(1)
	t.mu.Unlock()
	defer t.tasks.Done()
	f()
	return true
}

var errNotRunning = errors.New("httppeer: the transport is not running")

// callPeer runs f with a context that ends when ctx ends, the peer is removed or the
// Transport stops.
func (t *Transport) callPeer(ctx context.Context, to uint64, f func(ctx context.Context, p *peer) error) error {
	p := t.peer(to)
	if p == nil {
		return fmt.Errorf("no peer %x", to)
	}
	err := errNotRunning
	t.whileRunning(func() {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(p.ctx, cancel)()
		err = f(ctx, p)
	})
	return err
}
