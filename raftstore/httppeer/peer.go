package httppeer

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/raft/raftstats"
	"github.com/strakeproject/strake/raftstore"
)

// PeerStats are statistics about the connections with one peer. The byte counts cover
// the streams, not forwarded commands and snapshots.
type PeerStats struct {
	ID   uint64
	Name string
	// Active is true if the peer sent anything within the last 3 s. A healthy peer
	// sends at least once a second.
	Active bool
	// Heard is the time when the peer last sent anything; zero if it never did.
	Heard time.Time
	// RTT is the average round-trip time of about the last eight pings on the
	// control stream. It is 0 until it is known.
	RTT time.Duration
	// Streams is how many of the two streams to the peer are open.
	Streams int
	// Queued is the number of bytes that wait to be sent.
	Queued int64
	// Sent and Received count the bytes of messages and pings on the streams.
	Sent, Received int64
	// Dropped counts messages that were not sent because a queue was full or the peer
	// was unreachable.
	Dropped uint64
	// Reconnects counts how often a broken stream to the peer was opened again.
	Reconnects uint64
	// Err is the last failure of a stream, such as a wrong certificate. It is nil while all streams are open.
	Err error

	roundTrips
}

// roundTrips is the door to the round-trip times of all pings, for the metrics of kv/server.
type roundTrips = friend.Door[raftstats.Histogram]

// Peers returns statistics about all peers, sorted by id.
func (t *Transport) Peers() []PeerStats {
	peers := *t.peers.Load()
	all := make([]PeerStats, 0, len(peers))
	for _, p := range peers {
		all = append(all, p.stats(time.Now()))
	}
	slices.SortFunc(all, func(a, b PeerStats) int { return cmp.Compare(a.ID, b.ID) })
	return all
}

// Unreachable returns nil, or one error with PeerStats.Err of each peer that has one. A Node adds it to ErrNoLeader.
// It wraps only the errors that a wrong setting causes: raftstore.ErrMismatch, and *tls.CertificateVerificationError.
func (t *Transport) Unreachable() error {
	var all unreachable
	for _, p := range t.Peers() {
		if p.Err == nil {
			continue
		}
		reason := fmt.Sprintf("member %s: %v", p.Name, p.Err)
		if errors.Is(p.Err, raftstore.ErrMismatch) {
			reason += ": all founders need the same list of members, and a directory keeps the list of its first start; after a recovery, join with an empty one"
			all.causes = append(all.causes, raftstore.ErrMismatch)
		}
		if rejected, ok := errors.AsType[*tls.CertificateVerificationError](p.Err); ok {
			all.causes = append(all.causes, rejected)
		}
		all.reasons = append(all.reasons, reason)
	}
	if all.reasons == nil {
		return nil
	}
	return &all
}

type unreachable struct {
	reasons []string
	causes  []error
}

func (u *unreachable) Error() string   { return strings.Join(u.reasons, "; ") }
func (u *unreachable) Unwrap() []error { return u.causes }

// peer is the client side of the connections to another member.
type peer struct {
	id            uint64
	control, bulk *stream
	forwarder     *forwarder
	traffic       *traffic
	reachability  *reachability
	ctx           context.Context // ends when the peer is removed or the Transport stops
	cancel        context.CancelFunc

	mu      sync.Mutex
	name    string
	urls    []string // replaced by update; the slice itself never changes
	nextURL int      // index of the URL to dial next, modulo len(urls)
}

func newPeer(ctx context.Context, m raftstore.Member) *peer {
	p := &peer{id: m.ID, name: m.Name, urls: m.PeerURLs, forwarder: newForwarder(), traffic: new(traffic), reachability: newReachability()}
	p.control = &stream{kind: controlKind, queue: newQueue(maxControlQueue), traffic: p.traffic, redial: make(chan struct{}, 1)}
	p.bulk = &stream{kind: bulkKind, queue: newQueue(maxBulkQueue), traffic: p.traffic, redial: make(chan struct{}, 1)}
	p.ctx, p.cancel = context.WithCancel(ctx)
	return p
}

// update replaces the name and the URLs.
func (p *peer) update(m raftstore.Member) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.name, p.urls, p.nextURL = m.Name, m.PeerURLs, 0
}

var errNoURL = errors.New("the peer's URL is not known")

// url returns the URL to dial next.
func (p *peer) url() (string, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.urls) == 0 {
		return "", errNoURL
	}
	return p.urls[p.nextURL%len(p.urls)], nil
}

func (p *peer) allURLs() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.urls
}

// markFailed makes the next dial use another URL than u, if the peer has one.
func (p *peer) markFailed(u string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.urls) > 0 && p.urls[p.nextURL%len(p.urls)] == u {
		p.nextURL++
	}
}

// String returns the peer's name for the log, or its id if it has none.
func (p *peer) String() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return cmp.Or(p.name, formatID(p.id))
}

func (p *peer) stats(now time.Time) PeerStats {
	s := p.traffic.stats(now)
	s.ID, s.Name = p.id, p.String()
	s.Queued = p.control.queue.size() + p.bulk.queue.size()
	s.Err = p.reachability.failure()
	return s
}

// traffic counts what this member and a peer send to each other.
type traffic struct {
	sentBytes, receivedBytes atomic.Int64
	heard                    atomic.Int64 // Unix time in ns; 0 for never
	dropped                  atomic.Uint64

	mu        sync.Mutex
	connStats PeerStats           // only Streams, Reconnects and RTT; guarded by mu
	rtts      raftstats.Histogram // guarded by mu
}

func (c *traffic) stats(now time.Time) PeerStats {
	c.mu.Lock()
	s := c.connStats
	s.roundTrips = friend.NewDoor(c.rtts)
	c.mu.Unlock()
	s.Sent, s.Received, s.Dropped = c.sentBytes.Load(), c.receivedBytes.Load(), c.dropped.Load()
	if heard := c.heard.Load(); heard != 0 {
		s.Heard = time.Unix(0, heard)
		s.Active = now.Sub(s.Heard) <= activeTimeout
	}
	return s
}

func (c *traffic) addSent(n int) { c.sentBytes.Add(int64(n)) }

func (c *traffic) addReceived(n int, now time.Time) {
	c.receivedBytes.Add(int64(n))
	c.heard.Store(now.UnixNano())
}

func (c *traffic) addDropped(messages int) { c.dropped.Add(uint64(messages)) }

// addRTT adds the round-trip time of a ping to the average.
func (c *traffic) addRTT(took time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rtts.Observe(took)
	if c.connStats.RTT == 0 {
		c.connStats.RTT = took
		return
	}
	c.connStats.RTT += (took - c.connStats.RTT) / 8
}

func (c *traffic) streamOpened(again bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.connStats.Streams++
	if again {
		c.connStats.Reconnects++
	}
}

func (c *traffic) streamClosed() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.connStats.Streams--
}

// startupGrace is how long a new peer may be unreachable before this is reported. The
// members of a new cluster do not all start at the same moment.
const startupGrace = 10 * time.Second

// reachability keeps an unreachable peer from flooding the log. An outage gives one warning
// when it begins, and one line when all streams are open again. Repeated failures, and failures
// while the peer may still be starting, are logged at debug level.
type reachability struct {
	mu       sync.Mutex
	created  time.Time
	wasOpen  map[string]bool // kinds of streams that have been open before
	down     map[string]bool // kinds of streams that are broken now
	reported bool            // the loss of the peer was logged
	last     error           // of the stream that has failed last; nil while down is empty
}

func newReachability() *reachability {
	return &reachability{created: time.Now(), wasOpen: make(map[string]bool), down: make(map[string]bool)}
}

// streamLost records that a stream broke or could not be opened. It passes the callback the
// level at which to log this failure.
func (r *reachability) streamLost(kind string, err error, log func(slog.Level)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.down[kind] = true
	r.last = err
	starting := !r.wasOpen[kind] && time.Since(r.created) < startupGrace && isStartupError(err)
	if r.reported || starting {
		log(slog.LevelDebug)
		return
	}
	r.reported = true
	log(slog.LevelWarn)
}

// streamOpened records that a stream is open. It returns true if this ends an outage that was
// logged as a warning.
func (r *reachability) streamOpened(kind string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.wasOpen[kind] = true
	delete(r.down, kind)
	if len(r.down) == 0 {
		r.last = nil
	}
	if !r.reported || len(r.down) > 0 {
		return false
	}
	r.reported = false
	return true
}

func (r *reachability) failure() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.last
}

// errNotServing means that the peer answered 503: its Transport has not started yet or
// has stopped.
var errNotServing = errors.New("peer is not running")

// isStartupError reports whether err is normal while a peer is starting. A wrong
// certificate, for example, is not.
func isStartupError(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial" || errors.Is(err, errNotServing)
}
