package memnet

import (
	"context"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/wait"
)

// Host is a Network as one machine sees it. Its connections to other addresses have delay, loss and stalls.
type Host struct {
	*Network
	Addr netip.Addr
}

// Dial is like [Network.Dial].
func (h Host) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	return h.dial(ctx, h.Addr, network, address)
}

// SetLinks gives all links between hosts a round trip, and a share of lost packets in each direction.
func (n *Network) SetLinks(roundTrip time.Duration, loss float64) {
	n.links.mu.Lock()
	defer n.links.mu.Unlock()
	n.links.roundTrip = roundTrip
	n.links.loss = loss
}

// Stall drops all packets between a host and the others, from now on for the given time.
func (n *Network) Stall(host netip.Addr, d time.Duration) {
	n.links.mu.Lock()
	defer n.links.mu.Unlock()
	if n.links.stalledUntil == nil {
		n.links.stalledUntil = map[netip.Addr]time.Time{}
	}
	n.links.stalledUntil[host] = time.Now().Add(d)
}

// links models what TCP makes of a bad network. Each write is one packet. The sender repeats a lost packet after
// a timeout, which doubles each time. So a stall of 5 s can silence a connection for 10 s. The model has no fast
// retransmit, no limit of bandwidth and no keepalive probes. mu guards all fields.
type links struct {
	mu           sync.Mutex
	roundTrip    time.Duration
	loss         float64
	stalledUntil map[netip.Addr]time.Time
}

// The timeouts of Linux.
const (
	minRetransmit = 200 * time.Millisecond // beside the round trip
	synRetransmit = time.Second
	maxRetransmit = 2 * time.Minute
)

// transit returns the time in which a packet that is sent now arrives. timeout is the first one, or 0 for that of data.
func (l *links) transit(a, b netip.Addr, timeout time.Duration) (d time.Duration) {
	if !a.IsValid() || a == b {
		return 0
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if timeout == 0 {
		timeout = l.roundTrip + minRetransmit
	}
	stall := max(time.Until(l.stalledUntil[a]), time.Until(l.stalledUntil[b]))
	for d < stall || rand.Float64() < l.loss {
		d += timeout
		timeout = min(2*timeout, maxRetransmit)
	}
	return d + l.roundTrip/2
}

// handshake waits for the first packet of a connection, and for its answer.
func (l *links) handshake(ctx context.Context, a, b netip.Addr) error {
	for range 2 {
		if d := l.transit(a, b, synRetransmit); d > 0 {
			_ = wait.Sleep(ctx, d) // the result has the error
		}
	}
	return ctx.Err()
}
