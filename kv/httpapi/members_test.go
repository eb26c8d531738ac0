package httpapi_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/auth"
	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/internal/stats"
	"github.com/strakeproject/strake/kv/member"
)

// servers is a cluster in this process. Its members communicate in memory and store
// their state on disk. Each has its own API.
type servers struct {
	t    *testing.T
	dir  string
	urls []string // peer URLs
	list []*memberServer
	net  memnet.Network
}

type memberServer struct {
	*member.Member
	auth *auth.Authority
	http *httptest.Server
}

func startServers(t *testing.T, n int) *servers {
	t.Helper()
	c := &servers{t: t, dir: t.TempDir(), list: make([]*memberServer, n)}
	ls := make([]net.Listener, n)
	for i := range ls {
		ls[i] = c.place()
	}
	c.startAll(ls)
	t.Cleanup(func() {
		for _, s := range c.list {
			s.stop(t)
		}
	})
	return c
}

// place returns the peer listener of a new member and adds its URL to urls.
func (c *servers) place() net.Listener {
	c.t.Helper()
	l := c.listen("127.0.0.1:0")
	c.urls = append(c.urls, "http://"+l.Addr().String())
	return l
}

func (c *servers) listen(addr string) net.Listener {
	l, err := c.net.Listen("tcp", addr)
	if err != nil {
		panic(err) // start runs outside the goroutine of the test
	}
	return l
}

func (c *servers) dialPeer(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := c.net.Dial(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return delayedConn{conn}, nil
}

// delayedConn gives the statistics a latency to measure on the fake clock.
type delayedConn struct{ net.Conn }

func (c delayedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if err == nil {
		time.Sleep(time.Millisecond)
	}
	return n, err
}

func memberName(i int) string { return fmt.Sprintf("m%d", i) }

func (c *servers) startAll(ls []net.Listener) {
	c.t.Helper()
	var wg sync.WaitGroup
	for i, l := range ls {
		wg.Go(func() { c.list[i] = c.start(i, l, false) })
	}
	wg.Wait()
	if c.t.Failed() {
		c.t.FailNow()
	}
}

func (c *servers) start(i int, l net.Listener, existing bool) *memberServer {
	var list []string
	for j, u := range c.urls {
		list = append(list, memberName(j)+"="+u)
	}
	initial, err := member.ParseCluster(strings.Join(list, ","))
	if err != nil {
		c.t.Error(err)
		return nil
	}
	m, err := member.Open(c.t.Context(), member.Config{
		Name: memberName(i), DataDir: filepath.Join(c.dir, memberName(i)),
		PeerListeners: []net.Listener{l}, AdvertisePeerURLs: c.urls[i : i+1],
		InitialCluster: initial, Existing: existing, AdvertiseClientURLs: []string{fmt.Sprintf("http://client%d:2379", i)},
		DialPeer:          c.dialPeer,
		HeartbeatInterval: 50 * time.Millisecond, ElectionTimeout: time.Second,
	})
	if err != nil {
		c.t.Errorf("open %s: %v", memberName(i), err)
		return nil
	}
	a, err := auth.Open(c.t.Context(), auth.Config{Store: m, Cost: bcrypt.MinCost})
	if err != nil {
		c.t.Errorf("open auth of %s: %v", memberName(i), err)
		return nil
	}
	api := httpapi.New(httpapi.Config{Store: m, Auth: a})
	server := &httptest.Server{Listener: c.listen("127.0.0.1:0"), Config: &http.Server{Handler: api}}
	server.Start()
	server.Client().Transport = &http.Transport{DialContext: c.net.Dial}
	return &memberServer{m, a, server}
}

func (s *memberServer) stop(t *testing.T) {
	if s == nil {
		return
	}
	s.http.CloseClientConnections() // ends watches
	s.http.Close()
	s.auth.Close()
	// t.Context() has already ended during cleanup.
	if err := s.Close(context.WithoutCancel(t.Context())); err != nil {
		t.Errorf("stop: %v", err)
	}
}

// ask sends a request and returns status and body. The parameter who has the form
// name:password, or is empty for a guest.
func (s *memberServer) ask(t *testing.T, method, path, who, body string) string {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, s.http.URL+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	if strings.HasPrefix(body, "{") {
		req.Header.Set("Content-Type", "application/json")
	} else {
		req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	if name, password, ok := strings.Cut(who, ":"); ok {
		req.SetBasicAuth(name, password)
	}
	resp, err := s.http.Client().Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(fmt.Sprint(resp.StatusCode, " ", string(b)))
}

// expect repeats a request until the response starts with want, since other members apply a
// change a moment later.
func (s *memberServer) expect(t *testing.T, want, method, path, who, body string) {
	t.Helper()
	for begun := time.Now(); ; time.Sleep(time.Millisecond) {
		got := s.ask(t, method, path, who, body)
		if strings.HasPrefix(got, want) {
			return
		}
		if time.Since(begun) > 30*time.Second {
			t.Fatalf("%s %s as %q: got %s, want %s", method, path, who, got, want)
		}
	}
}

func TestUsersAndRolesApplyToAllMembersAndAfterARestart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startServers(t, 3)
		a, b := c.list[0], c.list[1]
		a.expect(t, "201", "PUT", "/v2/auth/users/root", "", `{"user":"root","password":"top"}`)
		b.expect(t, "200", "PUT", "/v2/auth/users/al", "", `{"user":"al","password":"pw","roles":["r"]}`)
		a.expect(t, "201", "PUT", "/v2/auth/roles/r", "", `{"role":"r","permissions":{"kv":{"read":["/a*"],"write":["/a*"]}}}`)
		b.expect(t, "201", "PUT", "/v2/auth/roles/guest", "", `{"role":"guest"}`)
		a.expect(t, "200", "PUT", "/v2/auth/enable", "", "")
		check := func() {
			t.Helper()
			for i, s := range c.list {
				s.expect(t, "401", "GET", "/v2/keys/a", "", "")
				s.expect(t, "401", "GET", "/v2/keys/a", "al:no", "")
				s.expect(t, "401", "GET", "/v2/keys/b", "al:pw", "")
				s.expect(t, "20", "PUT", fmt.Sprintf("/v2/keys/a%d", i), "al:pw", "value=1")
				s.expect(t, `200 {"users":[{"user":"al",`, "GET", "/v2/auth/users", "root:top", "")
				s.expect(t, "401", "DELETE", "/v2/members/1", "al:pw", "")
				s.expect(t, "404", "DELETE", "/v2/members/1", "root:top", "")
				s.expect(t, "400", "GET", "/v2/keys/_strake/auth", "root:top", "")
			}
		}
		check()

		ls := make([]net.Listener, 3)
		for i, s := range c.list {
			s.stop(t)
			ls[i] = c.listen(strings.TrimPrefix(c.urls[i], "http://"))
		}
		c.startAll(ls)
		check()
	})
}

func TestMembersAreAddedAndRemovedOverHTTP(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startServers(t, 3)
		l := c.place()
		body := fmt.Sprintf(`{"peerURLs":[%q]}`, c.urls[3])
		answer := c.list[0].ask(t, "POST", "/v2/members", "", body)
		var added struct{ ID string }
		if err := json.Unmarshal([]byte(strings.TrimPrefix(answer, "201 ")), &added); err != nil || added.ID == "" {
			t.Fatalf("add: %s", answer)
		}
		c.list[1].expect(t, `409 {"message":"membership: peerURL exists"}`, "POST", "/v2/members", "", body)
		c.list = append(c.list, c.start(3, l, true))
		c.list[0].expect(t, "200 http://client0:2379, http://client1:2379, http://client2:2379, http://client3:2379", "GET", "/v2/machines", "", "")

		c.list[2].expect(t, "204", "PUT", "/v2/members/"+added.ID, "", body)
		c.list[2].expect(t, "409", "PUT", "/v2/members/"+added.ID, "", fmt.Sprintf(`{"peerURLs":[%q]}`, c.urls[0]))
		c.list[2].expect(t, "404", "PUT", "/v2/members/12", "", `{"peerURLs":["http://127.0.0.1:1"]}`)
		c.list[2].expect(t, "400", "PUT", "/v2/members/"+added.ID, "", `{"peerURLs":["http://127.0.0.1"]}`)
		c.list[1].expect(t, "204", "DELETE", "/v2/members/"+added.ID, "", "")
		c.list[0].expect(t, `410 {"message":"Member permanently removed: `+added.ID, "DELETE", "/v2/members/"+added.ID, "", "")
		gone := c.list[3]
		c.list = c.list[:3]
		<-gone.Done()
		gone.http.Close()
		gone.auth.Close()
	})
}

func TestStatisticsShowTheMembers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startServers(t, 3)
		for i := range 10 {
			c.list[i%3].expect(t, "201", "PUT", fmt.Sprintf("/v2/keys/k%d", i), "", "value=1&ttl=1")
		}
		for _, s := range c.list {
			for i := range 10 {
				s.expect(t, "404", "GET", fmt.Sprintf("/v2/keys/k%d", i), "", "") // expired
			}
			leads := s.Leader() == s.ID()
			id := fmt.Sprintf(`"id":"%x"`, s.ID())
			self := s.ask(t, "GET", "/v2/stats/self", "", "")
			state := map[bool]string{true: "StateLeader", false: "StateFollower"}[leads]
			if !strings.Contains(self, id) || !strings.Contains(self, state) || !strings.Contains(self, fmt.Sprintf(`"leader":"%x"`, s.Leader())) {
				t.Errorf("self: %s, want %s, %s, leader %x", self, id, state, s.Leader())
			}
			s.expect(t, `200 {"getsSuccess":`, "GET", "/v2/stats/store", "", "")
			if store := s.ask(t, "GET", "/v2/stats/store", "", ""); !strings.Contains(store, `"expireCount":10`) {
				t.Errorf("store: %s, want 10 expired", store)
			}
			if !leads {
				s.expect(t, `403 {"message":"not current leader"}`, "GET", "/v2/stats/leader", "", "")
				continue
			}
			checkFollowers(t, c, s)
		}
	})
}

// checkFollowers waits until the leader has statistics of all followers.
func checkFollowers(t *testing.T, c *servers, leader *memberServer) {
	t.Helper()
	for begun := time.Now(); ; time.Sleep(time.Millisecond) {
		answer := leader.ask(t, "GET", "/v2/stats/leader", "", "")
		var stats struct {
			Followers map[string]struct {
				Latency struct{ Current, Minimum, Maximum float64 }
				Counts  struct{ Success, Fail int }
			}
		}
		if err := json.Unmarshal([]byte(strings.TrimPrefix(answer, "200 ")), &stats); err != nil {
			t.Fatalf("leader: %s: %v", answer, err)
		}
		heard := 0
		for _, s := range c.list {
			if f := stats.Followers[fmt.Sprintf("%x", s.ID())]; s != leader && f.Counts.Success > 0 && f.Latency.Minimum > 0 && f.Latency.Maximum < 60_000 {
				heard++
			}
		}
		if heard == 2 && len(stats.Followers) == 2 {
			return
		}
		if time.Since(begun) > 30*time.Second {
			t.Fatalf("statistics of the followers: %s", answer)
		}
	}
}

// trio is a cluster of three members. The second one has not started. A sick trio has no
// leader.
type trio struct {
	friend.Door[stats.Source]
	sick bool

	mu      sync.Mutex
	members []kv.Member
	removed []uint64
}

func newTrio(sick bool) *trio {
	c := &trio{sick: sick, members: []kv.Member{
		{ID: 0xce2a822cea30bfca, Name: "c", PeerURLs: []string{"http://c:2380"}, ClientURLs: []string{"http://c:4001", "http://c:2379"}},
		{ID: 0x2e, Name: "", PeerURLs: []string{"http://b:2380"}},
		{ID: 0x1a, Name: "a", PeerURLs: []string{"http://a:7001", "http://a:2380"}, ClientURLs: []string{"http://a:2379"}},
	}}
	c.Door = friend.NewDoor[stats.Source](c)
	return c
}

func (*trio) ClusterID() uint64          { return 0xcdf818194e3a8c }
func (*trio) Raft() (index, term uint64) { return 42, 7 }

func (c *trio) Members() []kv.Member {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.members)
}

func (c *trio) Leader() uint64 {
	if c.sick {
		return 0
	}
	return 0x1a
}

// Activity returns the statistics of member a, which leads unless the cluster is sick.
func (c *trio) Activity() stats.Member {
	bubble := time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC) // the initial time of a synctest bubble
	a := stats.Member{
		ID: 0x1a, Started: bubble.Add(-time.Hour), Leading: !c.sick, LeaderSince: bubble.Add(-90 * time.Second),
		Sent: stats.Traffic{Messages: 7, PerSecond: 2.5, BytesPerSecond: 1000}, Received: stats.Traffic{Messages: 3},
		Expired: 5,
	}
	a.Peers = []stats.Peer{
		{ID: 0xce2a822cea30bfca, Appends: 6, Dropped: 1, RoundTrip: stats.Latency{
			Current: time.Millisecond, Average: 1500 * time.Microsecond, Deviation: 500 * time.Microsecond,
			Min: time.Millisecond, Max: 2 * time.Millisecond,
		}},
		{ID: 0x2e},
	}
	return a
}

func (c *trio) CheckHealth(ctx context.Context) error {
	if c.sick {
		<-ctx.Done()
		return ctx.Err()
	}
	return nil
}

func (c *trio) AddMember(ctx context.Context, urls []string) (kv.Member, error) {
	m := kv.Member{ID: 0xadd, PeerURLs: urls}
	return m, c.change(ctx, 0, urls, func(int) { c.members = append(c.members, m) })
}

func (c *trio) UpdateMember(ctx context.Context, id uint64, urls []string) error {
	return c.change(ctx, id, urls, func(i int) { c.members[i].PeerURLs = urls })
}

func (c *trio) RemoveMember(ctx context.Context, id uint64) error {
	return c.change(ctx, id, nil, func(i int) {
		c.removed = append(c.removed, id)
		c.members = slices.Delete(c.members, i, i+1)
	})
}

var errNoLeader = errors.New("no leader")

func (c *trio) change(_ context.Context, id uint64, urls []string, do func(i int)) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.IndexFunc(c.members, func(m kv.Member) bool { return m.ID == id })
	switch {
	case c.sick:
		return errNoLeader
	case slices.Contains(c.removed, id):
		return kv.ErrMemberRemoved
	case id != 0 && i < 0:
		return kv.ErrMemberNotFound
	}
	for j, m := range c.members {
		if j != i && slices.ContainsFunc(urls, func(u string) bool { return slices.Contains(m.PeerURLs, u) }) {
			return kv.ErrMemberExists
		}
	}
	do(i)
	return nil
}
