package member

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/strakeproject/strake/kv/internal/stats"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/httppeer"
)

// Activity returns statistics of the member and its connections.
func (m plumbing) Activity() stats.Member {
	s := m.meter.activity(time.Now())
	st := m.node.Status()
	s.ID, s.Leading = st.ID, st.Leader != 0 && st.Leader == st.ID
	s.Expired = m.tree.Expired()
	return s
}

// A meter is a raftstore.Transport that counts the messages of the transport it wraps.
//
//	Node --Send--> meter --> Transport --> peers
//	Node <--Receive-- meteredHandler <-- Transport
type meter struct {
	*httppeer.Transport
	opened time.Time

	mu             sync.Mutex
	leader         uint64
	leaderSince    time.Time
	sent, received rateWindow
	peers          map[uint64]*peerMeter
}

// peerMeter counts the messages of one peer.
type peerMeter struct {
	appends    uint64
	sampled    time.Time // time of the last round trip sample
	roundTrips samples
}

func newMeter(t *httppeer.Transport) *meter {
	now := time.Now()
	return &meter{Transport: t, opened: now, leaderSince: now, peers: make(map[uint64]*peerMeter)}
}

// Start implements raftstore.Transport.
func (m *meter) Start(self raftstore.Member, clusterID uint64, h raftstore.Handler) error {
	return m.Transport.Start(self, clusterID, meteredHandler{h, m})
}

// Send implements raftstore.Transport.
func (m *meter) Send(msg raftstore.Message) {
	if isAppend(msg.Data) {
		m.recordSent(msg.To, len(msg.Data), time.Now())
	}
	m.Transport.Send(msg)
}

// RemovePeer implements raftstore.Transport.
func (m *meter) RemovePeer(id uint64) {
	m.Transport.RemovePeer(id)
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.peers, id)
}

type meteredHandler struct {
	raftstore.Handler
	meter *meter
}

// Receive implements raftstore.Handler.
func (h meteredHandler) Receive(from uint64, data []byte) error {
	h.meter.recordReceived(from, data, time.Now())
	return h.Handler.Receive(from, data)
}

// isAppend reports whether an encoded raft message is an append. The type is the first
// field of the message.
func isAppend(data []byte) bool {
	num, kind, n := protowire.ConsumeTag(data)
	if n < 0 || num != 1 || kind != protowire.VarintType {
		return false
	}
	v, n := protowire.ConsumeVarint(data[n:])
	return n > 0 && v == uint64(raftpb.MsgApp)
}

// peer returns the counters of a peer. The caller must hold mu.
func (m *meter) peer(id uint64) *peerMeter {
	p := m.peers[id]
	if p == nil {
		p = &peerMeter{}
		m.peers[id] = p
	}
	return p
}

func (m *meter) recordSent(to uint64, size int, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.sent.add(size, now)
	m.peer(to).appends++
}

const sampleInterval = time.Second

func (m *meter) recordReceived(from uint64, data []byte, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if isAppend(data) {
		m.received.add(len(data), now)
	}
	p := m.peer(from)
	if now.Sub(p.sampled) < sampleInterval {
		return
	}
	p.sampled = now
	all := m.Transport.Peers()
	if i := slices.IndexFunc(all, func(s httppeer.PeerStats) bool { return s.ID == from }); i >= 0 && all[i].RTT > 0 {
		p.roundTrips.add(all[i].RTT)
	}
}

// followLeader records each change of the leader until ctx ends.
func (m *meter) followLeader(ctx context.Context, n *raftstore.Node) {
	events := n.Events(ctx)
	m.recordLeader(n.Status().Leader, time.Now())
	for ev := range events {
		if ev.Kind == raftstore.EventLeader {
			m.recordLeader(ev.Leader, ev.Time)
		}
	}
}

func (m *meter) recordLeader(id uint64, at time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if id != m.leader {
		m.leader, m.leaderSince = id, at
	}
}

func (m *meter) activity(now time.Time) stats.Member {
	reached := m.Transport.Peers()
	m.mu.Lock()
	defer m.mu.Unlock()
	s := stats.Member{
		Started: m.opened, LeaderSince: m.leaderSince,
		Sent: m.sent.traffic(now), Received: m.received.traffic(now),
	}
	for _, r := range reached {
		ps := stats.Peer{ID: r.ID, Dropped: r.Dropped}
		if p := m.peers[r.ID]; p != nil {
			ps.Appends, ps.RoundTrip = p.appends, p.roundTrips.latency()
		}
		s.Peers = append(s.Peers, ps)
	}
	slices.SortFunc(s.Peers, func(a, b stats.Peer) int { return cmp.Compare(a.ID, b.ID) })
	return s
}

// rateWindowSize is the number of messages over which a rate is computed. After
// rateTimeout without a message the rate is 0. Both are the same as in etcd 3.4.
const (
	rateWindowSize = 200
	rateTimeout    = time.Second
)

// A rateWindow keeps time and size of the latest messages in one direction.
type rateWindow struct {
	count uint64
	times [rateWindowSize]time.Time
	sizes [rateWindowSize]int
	n     int // number of messages in the window
	next  int // index of the next message
	bytes int // sum of sizes
}

func (f *rateWindow) add(size int, now time.Time) {
	f.count++
	f.bytes += size - f.sizes[f.next]
	f.times[f.next], f.sizes[f.next] = now, size
	f.next = (f.next + 1) % rateWindowSize
	f.n = min(f.n+1, rateWindowSize)
}

func (f *rateWindow) traffic(now time.Time) stats.Traffic {
	t := stats.Traffic{Messages: f.count}
	if f.n == 0 {
		return t
	}
	last := f.times[(f.next+rateWindowSize-1)%rateWindowSize]
	first := f.times[(f.next+rateWindowSize-f.n)%rateWindowSize]
	if took := last.Sub(first).Seconds(); took > 0 && now.Sub(last) <= rateTimeout {
		t.PerSecond = float64(f.n) / took
		t.BytesPerSecond = float64(f.bytes) / took
	}
	return t
}

// samples computes mean and deviation of durations with Welford's method.
type samples struct {
	n                   float64
	mean, squares       float64
	current, least, top time.Duration
}

func (s *samples) add(d time.Duration) {
	if s.n == 0 || d < s.least {
		s.least = d
	}
	s.current, s.top = d, max(s.top, d)
	s.n++
	off := float64(d) - s.mean
	s.mean += off / s.n
	s.squares += off * (float64(d) - s.mean)
}

func (s *samples) latency() stats.Latency {
	if s.n == 0 {
		return stats.Latency{}
	}
	return stats.Latency{
		Current: s.current, Average: time.Duration(s.mean), Deviation: time.Duration(math.Sqrt(s.squares / s.n)),
		Min: s.least, Max: s.top,
	}
}
