package httppeer_test

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/raftstore"
	"github.com/strakeproject/strake/raftstore/httppeer"
	"github.com/strakeproject/strake/raftstore/seglog"
)

// tally is a state machine that records the commands it applies.
type tally struct {
	mu   sync.Mutex
	cmds []string
}

func (s *tally) Open(context.Context, string) (raftstore.Position, error) {
	return raftstore.Position{}, nil
}

func (s *tally) Apply(cmds []raftstore.Command, _ raftstore.Position) ([][]byte, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range cmds {
		s.cmds = append(s.cmds, string(c.Data))
	}
	return make([][]byte, len(cmds)), nil
}

func (s *tally) Close() error { return nil }

func (s *tally) all() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return strings.Join(s.cmds, " ")
}

// nodes is a cluster of real members on a network in memory.
type nodes struct {
	t       *testing.T
	dir     string
	initial []raftstore.InitialMember
	tls     func(name string) *httppeer.TLS // nil for plain HTTP
	members map[string]*realNode
	network memnet.Network

	mu    sync.Mutex
	dials map[string]int // by address
}

type realNode struct {
	*raftstore.Node
	state     *tally
	transport *httppeer.Transport
	server    *httptest.Server
	url       string
	network   *memnet.Network
}

func newNodes(t *testing.T, settings func(name string) *httppeer.TLS, names ...string) *nodes {
	c := &nodes{t: t, dir: t.TempDir(), tls: settings, members: make(map[string]*realNode), dials: make(map[string]int)}
	t.Cleanup(func() {
		for name := range c.members {
			c.stop(name)
		}
	})
	for _, name := range names {
		addr := "127.0.0.1:0" // as in the certificates
		c.initial = append(c.initial, raftstore.InitialMember{Name: name, URLs: []string{c.listen(name, addr)}})
	}
	for _, name := range names {
		c.open(name, nil)
	}
	return c
}

// listen starts a listener for a new member and returns its URL.
func (c *nodes) listen(name, addr string, seeds ...string) string {
	c.t.Helper()
	l, err := c.network.Listen("tcp", addr)
	if err != nil {
		c.t.Fatal(err)
	}
	cfg := httppeer.Config{DialContext: c.dial, Seeds: seeds}
	scheme := "http://"
	m := &realNode{server: &httptest.Server{Listener: l}, network: &c.network}
	if c.tls != nil {
		cfg.TLS, scheme = c.tls(name), "https://"
		m.server.Listener = tls.NewListener(l, cfg.TLS.Server())
	}
	m.transport, m.url = httppeer.New(cfg), scheme+l.Addr().String()
	m.server.Config = &http.Server{Handler: m.transport}
	m.server.Start()
	c.members[name] = m
	return m.url
}

func (c *nodes) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	c.mu.Lock()
	c.dials[addr]++
	c.mu.Unlock()
	return c.network.Dial(ctx, network, addr)
}

func (c *nodes) open(name string, join *raftstore.Cluster) {
	c.t.Helper()
	m := c.members[name]
	dir := filepath.Join(c.dir, name)
	log, err := seglog.Open(context.Background(), seglog.Config{Dir: filepath.Join(dir, "log")})
	if err != nil {
		c.t.Fatal(err)
	}
	m.state = &tally{}
	m.Node, err = raftstore.Open(c.t.Context(), raftstore.Config{
		Dir: dir, Name: name, Initial: c.initial, Join: join, URLs: []string{m.url},
		StateMachine: m.state, Log: log, Transport: m.transport, TickInterval: 50 * time.Millisecond,
	})
	if err != nil {
		c.t.Fatalf("open %s: %v", name, err)
	}
}

func (c *nodes) stop(name string) {
	m := c.members[name]
	delete(c.members, name)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if m.Node != nil { // nil if the member was never opened
		_ = m.Close(ctx) // returns an error if the member was removed
	}
	m.server.Close()
}

func (c *nodes) within() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	c.t.Cleanup(cancel)
	return ctx
}

func (c *nodes) propose(name, cmd string) {
	c.t.Helper()
	if _, err := c.members[name].Propose(c.within(), []byte(cmd)); err != nil {
		c.t.Fatalf("propose %s on %s: %v", cmd, name, err)
	}
}

// add adds a voting member.
func (c *nodes) add(via, name string) {
	c.t.Helper()
	m, err := c.members[via].AddLearner(c.within(), name, []string{c.listen(name, "127.0.0.1:0")})
	if err != nil {
		c.t.Fatal(err)
	}
	info := c.members[via].Cluster()
	c.open(name, &info)
	c.eventually("promote "+name, func() error { return c.members[via].Promote(c.within(), m.ID) })
}

func (c *nodes) remove(via, name string) {
	c.t.Helper()
	id := c.members[name].Status().ID
	c.eventually("remove "+name, func() error { return c.members[via].Remove(c.within(), id) })
	c.stop(name)
}

func (c *nodes) eventually(what string, f func() error) {
	c.t.Helper()
	var err error
	for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		if err = f(); err == nil {
			return
		}
	}
	c.t.Fatalf("%s: %v", what, err)
}

// catchesUp waits until a member has applied commands.
func (c *nodes) catchesUp(name, want string) {
	c.t.Helper()
	c.eventually(name+" catches up", func() error {
		if got := c.members[name].state.all(); got != want {
			return fmt.Errorf("it has %q, want %q", got, want)
		}
		return nil
	})
}

// intruder is a client that is not a member and connects to a member's peer port.
type intruder struct {
	id, storage uint64
	url         string      // its own URL, which it claims in requests
	tls         *tls.Config // nil for plain HTTP
}

// send requests an upgrade at path and returns the status and the text of the
// response. If the upgrade succeeds, it sends some frames.
func (i intruder) send(t *testing.T, to *realNode, path string, frames ...[]byte) (int, string) {
	t.Helper()
	addr := to.url[strings.LastIndex(to.url, "/")+1:]
	conn, err := to.network.Dial(t.Context(), "tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if i.tls != nil {
		conn = tls.Client(conn, i.tls)
	}
	req, err := http.NewRequest(http.MethodGet, to.url+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	for k, v := range map[string]string{
		"X-Raft-Cluster": fmt.Sprintf("%x", to.Cluster().ID), "X-Raft-To": fmt.Sprintf("%x", to.Status().ID),
		"X-Raft-From": fmt.Sprintf("%x", i.id), "X-Raft-Storage": fmt.Sprintf("%x", i.storage), "X-Raft-Urls": i.url,
		"Connection": "Upgrade", "Upgrade": "strake-raft/1",
	} {
		req.Header.Set(k, v)
	}
	if err := req.Write(conn); err != nil {
		t.Fatal(err)
	}
	resp, err := http.ReadResponse(bufio.NewReader(conn), req)
	if err != nil {
		t.Fatal(err)
	}
	if resp.StatusCode == http.StatusSwitchingProtocols {
		for _, f := range frames {
			head := binary.BigEndian.AppendUint32(nil, uint32(len(f)))
			head = binary.BigEndian.AppendUint32(head, crc32.Checksum(f, crc32.MakeTable(crc32.Castagnoli)))
			if _, err := conn.Write(append(head, f...)); err != nil {
				t.Error(err)
			}
		}
		time.Sleep(100 * time.Millisecond) // time for the member to handle the frames
		return resp.StatusCode, ""
	}
	text, _ := io.ReadAll(resp.Body)
	return resp.StatusCode, string(text)
}

var peerPaths = []string{"/raft/v1/stream?kind=control", "/raft/v1/stream?kind=bulk", "/raft/v1/snapshot", "/raft/v1/forward"}

func TestAStrangerIsRefusedAndChangesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newNodes(t, nil, "a")
		a := c.members["a"]
		c.propose("a", "1")
		before := a.Status()
		trap, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer trap.Close()
		goroutines := runtime.NumGoroutine()

		stranger := intruder{id: 0xdead, storage: 1, url: "http://" + trap.Addr().String()}
		beat, err := proto.Marshal(&raftpb.Message{
			Type: raftpb.MsgHeartbeat.Enum(), From: new(stranger.id), To: new(before.ID), Term: new(uint64(1000)),
		})
		if err != nil {
			t.Fatal(err)
		}
		entry, err := proto.Marshal(&raftpb.Message{
			Type: raftpb.MsgApp.Enum(), From: new(stranger.id), To: new(before.ID), Term: new(uint64(1000)),
			Index: new(before.Last), LogTerm: new(before.Term), Commit: new(before.Last + 1),
			Entries: []*raftpb.Entry{{Index: new(before.Last + 1), Term: new(uint64(1000))}},
		})
		if err != nil {
			t.Fatal(err)
		}
		for _, path := range peerPaths {
			if status, text := stranger.send(t, a, path, beat, entry); status != http.StatusForbidden {
				t.Errorf("%s: status %d, want 403: %s", path, status, text)
			}
		}
		if now := a.Status(); now.Leader != before.ID || now.Term != before.Term {
			t.Errorf("member %x leads in term %d, want %x in term %d", now.Leader, now.Term, before.ID, before.Term)
		}
		c.propose("a", "2")
		if peers := a.transport.Peers(); len(peers) != 0 {
			t.Errorf("the member has peers %+v, want none", peers)
		}
		c.mu.Lock()
		if len(c.dials) != 0 {
			t.Errorf("the member has dialled %v", c.dials)
		}
		c.mu.Unlock()
		c.eventually("goroutines end", func() error {
			if n := runtime.NumGoroutine(); n > goroutines {
				return fmt.Errorf("%d run, %d before the stranger came", n, goroutines)
			}
			return nil
		})
	})
}

func TestACertificateIsGoodForItsMemberOnly(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ca := testAuthority(t, "ca")
		c := newNodes(t, func(name string) *httppeer.TLS { return loadTLS(t, fileConfig(ca.files(t, name))) }, "a", "b")
		c.propose("a", "1")
		a, b := c.members["a"], c.members["b"]
		i := slices.IndexFunc(a.Members(), func(m raftstore.Member) bool { return m.ID == b.Status().ID })
		c.eventually("b's disk is on record", func() error {
			if a.Members()[i].Storage == 0 {
				return fmt.Errorf("it is not")
			}
			return nil
		})
		known := a.Members()[i]
		// A member that has not started yet, so the cluster does not know its disk id.
		newcomer, err := a.AddLearner(t.Context(), "c", []string{c.listen("c", "127.0.0.1:0")})
		if err != nil {
			t.Fatal(err)
		}
		elsewhere := ca.pairFor(t, "elsewhere", net.IPv4(127, 0, 0, 9))
		own := ca.pair(t, "b")
		for _, tc := range []struct {
			name string
			id   uint64
			cert tls.Certificate
			want int
			text string
		}{
			{"unknown id, certificate of another host", 0xdead, elsewhere, http.StatusForbidden, "unknown member"},
			{"unknown id, certificate of this host", 0xdead, own, http.StatusForbidden, "unknown member"},
			{"id of a new member, certificate of another host", newcomer.ID, elsewhere, http.StatusForbidden, "none of the hosts"},
			{"id of a member, certificate of another host", known.ID, elsewhere, http.StatusForbidden, "none of the hosts"},
			{"id of a member, its certificate", known.ID, own, http.StatusSwitchingProtocols, ""},
		} {
			in := intruder{id: tc.id, storage: known.Storage, tls: &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{tc.cert}}}
			for _, path := range peerPaths {
				if status, text := in.send(t, a, path); status != tc.want || !strings.Contains(text, tc.text) {
					t.Errorf("%s: %s: status %d, want %d: %q, want %q", tc.name, path, status, tc.want, text, tc.text)
				}
			}
		}
		c.propose("b", "2")
		info := a.Cluster()
		c.open("c", &info)
		c.catchesUp("c", "1 2")
	})
}

func TestAMemberThatWasAwayLearnsOfItsNewLeader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newNodes(t, nil, "a", "b", "x")
		c.propose("a", "1")
		away := c.members["x"].url
		addr := strings.TrimPrefix(away, "http://")
		c.stop("x")
		c.add("a", "c")
		c.propose("a", "2")
		lead := func(name string) {
			t.Helper()
			id := c.members[name].Status().ID
			c.eventually(name+" leads", func() error {
				for _, m := range c.members {
					if m.Node != nil && m.Status().Leader != id {
						_ = m.TransferLeadership(c.within(), id) // the next round checks the result
						return fmt.Errorf("%x leads", m.Status().Leader)
					}
				}
				return nil
			})
		}
		lead("c")
		c.listen("x", addr)
		c.open("x", nil)
		c.catchesUp("x", "1 2")

		// All other members are replaced while this one is away. It knows no current
		// member, so it needs a URL in Seeds.
		c.stop("x")
		c.add("c", "d")
		c.add("c", "e")
		for _, name := range []string{"a", "b", "c"} {
			c.remove("d", name)
		}
		c.propose("d", "3")
		c.listen("x", addr, c.members["e"].url)
		c.open("x", nil)
		c.catchesUp("x", "1 2 3")
	})
}
