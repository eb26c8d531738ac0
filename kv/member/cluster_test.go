package member_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/raftstore"
)

// Short times make the tests faster. The tests also pass with longer times.
const (
	heartbeat = 20 * time.Millisecond
	election  = 200 * time.Millisecond
)

// A cluster is several members in this process. They use real files and a network that
// tests can interrupt.
type cluster struct {
	t       *testing.T
	dir     string
	initial []raftstore.InitialMember
	addrs   []string
	net     *network
	tune    func(*member.Config) // if not nil, changes how members are opened
	gone    map[int]bool         // removed members
	ready   bool                 // the cluster runs, so new members must join it
	members []*member.Member     // nil when stopped
}

// newCluster starts a cluster on a network in memory. Call it inside synctest.Test.
func newCluster(t *testing.T, n int) *cluster {
	t.Helper()
	return newTunedCluster(t, n, nil)
}

func newTunedCluster(t *testing.T, n int, tune func(*member.Config)) *cluster {
	t.Helper()
	return newClusterOn(t, inMemory(), n, tune)
}

func newClusterOn(t *testing.T, network *network, n int, tune func(*member.Config)) *cluster {
	t.Helper()
	c := &cluster{t: t, dir: t.TempDir(), net: network, tune: tune, gone: map[int]bool{}}
	var ls []net.Listener
	for range n {
		ls = append(ls, c.place())
	}
	var wg sync.WaitGroup
	for i, l := range ls {
		wg.Go(func() { c.open(i, l) })
	}
	wg.Wait()
	c.ready = true
	t.Cleanup(c.stop)
	if t.Failed() {
		t.FailNow()
	}
	return c
}

// place adds a member to the configuration of the cluster and returns its peer listener.
// It does not start the member.
func (c *cluster) place() net.Listener {
	c.t.Helper()
	i := len(c.members)
	l := c.listen("127.0.0.1:0")
	addr := l.Addr().String()
	c.addrs = append(c.addrs, addr)
	c.net.name(addr, i)
	c.initial = append(c.initial, raftstore.InitialMember{Name: fmt.Sprintf("m%d", i), URLs: []string{"http://" + addr}})
	c.members = append(c.members, nil)
	return l
}

func (c *cluster) listen(addr string) net.Listener {
	c.t.Helper()
	l, err := c.net.listen("tcp", addr)
	if err != nil {
		c.t.Fatal(err)
	}
	return l
}

// add calls AddMember on the member with number via, starts the new member and returns its
// number.
func (c *cluster) add(via int) int {
	c.t.Helper()
	i := len(c.members)
	l := c.place()
	if _, err := c.members[via].AddMember(c.t.Context(), c.initial[i].URLs); err != nil {
		c.t.Fatalf("add member: %v", err)
	}
	if c.open(i, l); c.members[i] == nil {
		c.t.FailNow()
	}
	return i
}

// remove calls RemoveMember for member i on the member with number via.
func (c *cluster) remove(via, i int) {
	c.t.Helper()
	id := c.id(i)
	var err error
	deadline := time.Now().Add(10 * time.Second)
	waitFor(c.t, func() bool { // a new leader refuses until it has heard from the others
		err = c.members[via].RemoveMember(c.t.Context(), id)
		return !errors.Is(err, raftstore.ErrWouldLoseQuorum) || time.Now().After(deadline)
	})
	if err != nil {
		c.t.Fatalf("remove member %x: %v", id, err)
	}
	c.gone[i] = true
}

// id returns the ID of a member, which may be stopped.
func (c *cluster) id(i int) uint64 {
	c.t.Helper()
	for _, m := range c.members {
		if m == nil {
			continue
		}
		for _, info := range m.Members() {
			if slices.Equal(info.PeerURLs, c.initial[i].URLs) {
				return info.ID
			}
		}
	}
	c.t.Fatalf("nobody knows %v", c.initial[i])
	return 0
}

// awaitVote waits until a member sees itself as a voter.
func (c *cluster) awaitVote(i int) {
	c.t.Helper()
	m := c.members[i]
	waitFor(c.t, func() bool {
		return slices.ContainsFunc(m.Members(), func(info kv.Member) bool { return info.ID == m.ID() && !info.Learner })
	})
}

// waitFor polls until a condition is true.
func waitFor(t *testing.T, cond func() bool) {
	t.Helper()
	for !cond() {
		select {
		case <-t.Context().Done():
			t.Fatal("the test ended first")
		case <-time.After(time.Millisecond):
		}
	}
}

func (c *cluster) config(i int, l net.Listener) member.Config {
	cfg := member.Config{
		Name: c.initial[i].Name, DataDir: filepath.Join(c.dir, c.initial[i].Name),
		PeerListeners: []net.Listener{l}, DialPeer: c.net.dialer(i),
		AdvertisePeerURLs:   c.initial[i].URLs,
		AdvertiseClientURLs: []string{fmt.Sprintf("http://client%d", i)},
		HeartbeatInterval:   heartbeat, ElectionTimeout: election,
		Existing: c.ready,
	}
	for i, m := range c.initial {
		if !c.gone[i] {
			cfg.InitialCluster = append(cfg.InitialCluster, m)
		}
	}
	if c.tune != nil {
		c.tune(&cfg)
	}
	return cfg
}

func (c *cluster) open(i int, l net.Listener) {
	m, err := member.Open(context.Background(), c.config(i, l))
	if err != nil {
		c.t.Error(err)
		return
	}
	c.members[i] = m
}

// start opens a member that was stopped.
func (c *cluster) start(i int) {
	c.t.Helper()
	if c.open(i, c.listen(c.addrs[i])); c.members[i] == nil {
		c.t.FailNow()
	}
}

// halt stops a member.
func (c *cluster) halt(i int) {
	c.t.Helper()
	if err := c.members[i].Close(context.Background()); err != nil {
		c.t.Error(err)
	}
	c.members[i] = nil
}

func (c *cluster) stop() {
	c.net.heal()
	var wg sync.WaitGroup
	for i, m := range c.members {
		if m != nil {
			wg.Go(func() { c.halt(i) })
		}
	}
	wg.Wait()
}

// leader waits until the members have a leader. It returns the numbers of the leader
// and of another running member.
func (c *cluster) leader() (leader, other int) {
	c.t.Helper()
	for {
		leader, other = -1, -1
		for i, m := range c.members {
			if m == nil {
				continue
			}
			if err := m.CheckHealth(c.t.Context()); err != nil {
				c.t.Fatal(err)
			}
			if m.Leader() == m.ID() {
				leader = i
			} else {
				other = i
			}
		}
		if leader >= 0 { // else the leader has changed during the loop
			return leader, other
		}
	}
}

// A network connects the members, except those that a test has isolated.
type network struct {
	listen func(network, addr string) (net.Listener, error)
	dial   func(ctx context.Context, network, addr string) (net.Conn, error)

	mu    sync.Mutex
	place map[string]int // member number by address
	cut   map[int]bool   // isolated members
	conns map[net.Conn][2]int
}

var errCut = errors.New("network is cut")

// onSockets returns a network of real sockets, which needs the real clock.
func onSockets() *network {
	return &network{
		listen: net.Listen,
		dial:   new(net.Dialer).DialContext,
		place:  map[string]int{},
		cut:    map[int]bool{},
		conns:  map[net.Conn][2]int{},
	}
}

func inMemory() *network {
	var memory memnet.Network
	n := onSockets()
	n.listen = memory.Listen
	n.dial = memory.Dial
	return n
}

func (n *network) name(addr string, i int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.place[addr] = i
}

func (n *network) dialer(from int) func(ctx context.Context, network, addr string) (net.Conn, error) {
	return func(ctx context.Context, proto, addr string) (net.Conn, error) {
		conn, err := n.dial(ctx, proto, addr)
		if err != nil {
			return nil, err
		}
		n.mu.Lock()
		defer n.mu.Unlock()
		to := n.place[addr]
		if n.cut[from] || n.cut[to] {
			return nil, errors.Join(errCut, conn.Close())
		}
		n.conns[conn] = [2]int{from, to}
		return conn, nil
	}
}

// isolate cuts a member off from all others.
func (n *network) isolate(i int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut[i] = true
	for conn, ends := range n.conns {
		if ends[0] == i || ends[1] == i {
			conn.Close()
			delete(n.conns, conn)
		}
	}
}

func (n *network) heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.cut)
}

func set(t *testing.T, s kv.Store, key, value string) kv.Event {
	t.Helper()
	ev, err := s.Set(t.Context(), key, value, kv.SetOptions{})
	if err != nil {
		t.Fatalf("set %s: %v", key, err)
	}
	return ev
}

func wantValue(t *testing.T, s kv.Store, key, value string, opts kv.GetOptions) {
	t.Helper()
	ev, err := s.Get(t.Context(), key, opts)
	if err != nil || ev.Node.Value != value {
		t.Errorf("get %s = %q, %v, want %q", key, ev.Node.Value, err, value)
	}
}
