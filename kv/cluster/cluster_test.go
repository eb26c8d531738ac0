//go:build linux

package cluster_test

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// machine is a Node at a loopback address of its own.
type machine struct {
	*cluster.Node
	t             testing.TB
	cfg           cluster.Config
	self          trust.Machine
	id            *trust.Identity
	stop, stopRun func()
	// afterPause runs when a recovery has stopped the member, before the source gets the response.
	afterPause atomic.Pointer[func()]
	runDelay   time.Duration // the recovery port answers for this long before Run begins
}

func newMachine(t testing.TB, name string) *machine {
	addr := memnet.Addr()
	return &machine{t: t, self: trust.Machine{Name: name, ID: name, Addr: addr}, cfg: cluster.Config{
		Dir: t.TempDir(), ClientPort: 12379, PeerPort: 12380, RecoveryPort: 12381, ReplaceAfter: 4 * time.Second, Interval: 300 * time.Millisecond,
		Logger: slog.New(slog.NewTextHandler(t.Output(), nil)).With("on", name),
	}}
}

func create(t testing.TB, size int) *machine {
	m := newMachine(t, "a")
	must(cluster.Create(t.Context(), m.cfg, m.self, size))
	m.start()
	m.awaitMembers("a")
	return m
}

func (m *machine) start() {
	m.id = must(trust.Load(m.cfg.Dir))
	m.Node = must(cluster.New(m.cfg, m.id))
	ctx, cancel := context.WithCancel(m.t.Context())
	var running sync.WaitGroup
	delay := m.runDelay
	running.Go(func() {
		time.Sleep(delay)
		m.Run(ctx)
		m.Close()
	})
	recovery := m.RecoveryHandler()
	server := &http.Server{ErrorLog: log.New(io.Discard, "", 0), Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		recovery.ServeHTTP(w, r)
		if f := m.afterPause.Load(); f != nil && strings.HasSuffix(r.URL.Path, "/pause") {
			(*f)()
		}
	})}
	l := must(sockets.ListenTLS(m.t.Context(), m.self.Addr.String()+":12381", m.id.Server(tls.VerifyClientCertIfGiven)))
	server.BaseContext = sockets.BaseContext(ctx)
	go server.Serve(l)
	m.stopRun = func() { cancel(); running.Wait() }
	m.stop = func() { cancel(); l.Close(); server.Close(); running.Wait() }
	m.t.Cleanup(m.stop)
}

// admit starts a new machine that joins through m.
func (m *machine) admit(name string) *machine {
	l := must(sockets.ListenTLS(m.t.Context(), "127.0.0.1:0", m.id.Server(tls.VerifyClientCertIfGiven)))
	defer l.Close()
	server := &http.Server{Handler: m.id.JoinHandler(m.Store()), BaseContext: sockets.BaseContext(m.t.Context())}
	go server.Serve(l)
	next, ctx := newMachine(m.t, name), m.t.Context()
	next.self.Witness = name == "witness"
	must(trust.Join(ctx, next.cfg.Dir, l.Addr().String(), must(m.id.NewToken(ctx, m.Store(), time.Hour)), next.self))
	next.start()
	return next
}

func (m *machine) await(want string, get func() string) {
	m.t.Helper()
	for start := time.Now(); get() != want; time.Sleep(50 * time.Millisecond) {
		if time.Since(start) > 90*time.Second {
			m.t.Fatalf("on %s: got %s, want %s; last check: %v", m.self.Name, get(), want, m.Err())
		}
	}
}

// awaitMembers waits for a list such as "a b c?". The question mark is for a member that is down or
// has no vote.
func (m *machine) awaitMembers(want string) {
	m.t.Helper()
	m.await(want, func() string {
		s, err := m.Status(m.t.Context())
		if err != nil {
			return err.Error()
		}
		var names []string
		for _, member := range s.Members {
			if !member.Healthy || member.Learner {
				member.Machine.Name += "?"
			}
			names = append(names, member.Machine.Name)
		}
		slices.Sort(names)
		return strings.Join(names, " ")
	})
}

// keepWriting writes through m until check is called. check reads each acknowledged write on a machine.
func (m *machine) keepWriting() (check func(on *machine)) {
	var acknowledged []string
	var writer sync.WaitGroup
	writing, stop := context.WithCancel(m.t.Context())
	writer.Go(func() {
		for i, tick := 0, time.Tick(20*time.Millisecond); writing.Err() == nil; i++ {
			if ev, err := m.Store().Set(writing, fmt.Sprint("/written/", i), "x", kv.SetOptions{}); err == nil {
				acknowledged = append(acknowledged, ev.Node.Key)
			}
			<-tick
		}
	})
	return func(on *machine) {
		stop()
		if writer.Wait(); len(acknowledged) < 10 {
			m.t.Errorf("only %d writes succeeded", len(acknowledged))
		}
		for _, key := range acknowledged {
			must(on.Store().Get(m.t.Context(), key, kv.GetOptions{}))
		}
	}
}

func TestSparesReplaceMembersAndNoWriteIsLost(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		a := create(t, 3)
		b, c := a.admit("b"), a.admit("c")
		a.awaitMembers("a b c")
		d := c.admit("d")
		check := d.keepWriting()

		a.stop()
		d.awaitMembers("a? b c")
		d.awaitMembers("b c d")

		// The lost machine returns as a spare, and replaces a machine that leaves.
		a.start()
		a.await("[]", func() string { return fmt.Sprint(must(filepath.Glob(a.cfg.Dir + "/store*"))) })
		must(0, b.Remove(t.Context(), b.id.Self()))
		d.awaitMembers("a c d")
		if _, err := b.Status(t.Context()); err == nil {
			t.Error("a removed machine can read the store")
		}
		peer := http.Client{Transport: memnet.Transport(t, b.id.Client())}
		if _, err := peer.Get("https://" + d.self.Addr.String() + ":12380/members"); err == nil {
			t.Error("a removed machine can use the peer port")
		}
		check(a)
	})
}

func TestAMachineReplacesItsOwnMemberIfTheDataIsGone(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		a := create(t, 3)
		b, c := a.admit("b"), a.admit("c")
		a.awaitMembers("a b c")
		check := b.keepWriting()

		c.stop()
		b.awaitMembers("a b c?")
		if err := b.Remove(t.Context(), a.id.Self()); !errors.Is(err, cluster.ErrWouldLoseQuorum) {
			t.Errorf("removal of the second healthy member: got %v", err)
		}
		must(0, os.RemoveAll(c.cfg.Dir+"/store"))
		c.start()
		b.awaitMembers("a b c")
		check(c)
	})
}

func TestAMemberReturnsAfterAllItsPeersWereReplaced(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		a := create(t, 3)
		b, c := a.admit("b"), a.admit("c")
		a.awaitMembers("a b c")
		d := a.admit("d")
		a.stop()
		d.awaitMembers("b c d")
		must(0, errors.Join(d.Remove(t.Context(), b.id.Self()), d.Remove(t.Context(), c.id.Self())))

		a.start()
		d.awaitMembers("a d")

		// A machine that cannot listen does not add itself.
		must(d.Store().Set(t.Context(), "/_cluster/store/size", "2", kv.SetOptions{}))
		e := d.admit("e")
		e.stop()
		l := must(sockets.Listen(t.Context(), e.self.Addr.String()+":12380"))
		e.start()
		must(d.Store().Set(t.Context(), "/_cluster/store/size", "3", kv.SetOptions{}))
		e.await("this machine cannot", func() string { return fmt.Sprintf("%.19v", e.Err()) })
		d.awaitMembers("a d")
		l.Close()
		d.awaitMembers("a d e")
	})
}

func TestAStoreGrowsToFiveAndShrinksToOne(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		a := create(t, 5)
		others := []*machine{a.admit("b"), a.admit("c"), a.admit("d"), a.admit("e")}
		a.awaitMembers("a b c d e")
		e := others[3]
		for i, m := range append(others[:3:3], a) {
			must(0, e.Remove(t.Context(), m.id.Self()))
			e.awaitMembers([]string{"a c d e", "a d e", "a e", "e"}[i])
		}
		if e.Remove(t.Context(), e.id.Self()) == nil {
			t.Error("the last machine was removed")
		}
	})
}

func TestABackupNeedsTheSecretOfTheCluster(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		a, ctx := create(t, 1), t.Context()
		spare := a.admit("b")
		spare.awaitMembers("a")
		must(a.Store().Set(ctx, "/confidential", "hunter2", kv.SetOptions{}))
		var remote, local bytes.Buffer
		must(0, spare.Backup(ctx, &remote))
		a.stop()
		must(0, a.BackupLocal(ctx, &local))

		for _, backup := range []string{remote.String(), local.String()} {
			if strings.Contains(backup, "hunter2") || strings.Contains(backup, "MANIFEST") {
				t.Error("the backup is readable")
			}
			restore := func(backup, secret string) (*machine, error) {
				m := newMachine(t, "new")
				_, err := cluster.Restore(ctx, m.cfg, m.self, strings.NewReader(backup), secret, cluster.RestoreSteps{})
				return m, err
			}
			if _, err := restore(backup, "guess"); !errors.Is(err, cluster.ErrWrongSecret) {
				t.Errorf("restore with another secret: got %v", err)
			}
			if _, err := restore(backup[:len(backup)-1], a.id.Secret()); err == nil {
				t.Error("a truncated backup was restored")
			}
			m := must(restore(backup, a.id.Secret()))
			m.start()
			m.awaitMembers("new")
			if got := must(m.Store().Get(ctx, "/confidential", kv.GetOptions{})).Node.Value; got != "hunter2" || len(m.id.Machines()) != 1 {
				t.Errorf("after the restore: value %q, machines %v", got, m.id.Machines())
			}
		}
	})
}

// The gateway asks the kernel for the user of a connection, so its tests need real sockets.
func TestTheGatewayServesOnlyTheGivenUsers(t *testing.T) {
	t.Parallel()
	a, ctx := create(t, 1), t.Context()
	spare := a.admit("b")
	spare.awaitMembers("a")
	gateway := func(l net.Listener, user int) (*client.Client, string) {
		go spare.ServeGateway(ctx, l, []uint32{uint32(user)})
		url := "http://" + l.Addr().String()
		return must(client.New(client.Config{Endpoints: []string{url + "/member/" + spare.self.Addr.String()}})), url
	}
	allowed, url := gateway(must(net.Listen("tcp", "127.0.0.1:0")), os.Getuid())
	watch := must(allowed.Watch(ctx, "/a b", kv.WatchOptions{}))
	must(allowed.Set(ctx, "/a b", "1", kv.SetOptions{}))
	for ev, err := range watch.Events {
		if ev.Node.Value != "1" {
			t.Errorf("the watch has yielded %v, %v", ev, err)
		}
		break
	}
	for m, want := range map[*machine]bool{a: true, spare: false} {
		if got, _ := allowed.Healthy(ctx, url+"/member/"+m.self.Addr.String()); got != want {
			t.Errorf("health of %s: got %v, want %v", m.self.Name, got, want)
		}
	}
	refused, refusedURL := gateway(must(net.Listen("tcp", "127.0.0.1:0")), os.Getuid()+1)
	if _, err := refused.Get(ctx, "/a b", kv.GetOptions{}); err == nil || !strings.Contains(err.Error(), "may not use the store") {
		t.Errorf("read by another user: got %v", err)
	}

	putV3 := func(url string) error {
		conn := must(grpc.NewClient(strings.TrimPrefix(url, "http://"), grpc.WithTransportCredentials(insecure.NewCredentials())))
		defer conn.Close()
		_, err := etcdserverpb.NewKVClient(conn).Put(ctx, &etcdserverpb.PutRequest{Key: []byte("a")})
		return err
	}
	must(0, a.Member().WaitLevel(ctx, kv.V3Level))
	if own, foreign := putV3(url), putV3(refusedURL); own != nil || foreign == nil || a.Member().V3().Revision() != 2 {
		t.Errorf("over gRPC: got %v, and %v for another user, want only one write", own, foreign)
	}
}

// A lookup by ports alone would find the socket of root.
func TestTheGatewayTellsSocketsWithTheSamePortApart(t *testing.T) {
	t.Parallel()
	if os.Getuid() != 0 {
		t.Skip("needs root, to give a socket to another user")
	}
	a, l := create(t, 1), must(net.Listen("tcp", "127.0.0.1:0"))
	go a.ServeGateway(t.Context(), l, []uint32{0})
	get := func(from *net.TCPAddr, user int, header string, want int) net.Conn {
		d := net.Dialer{LocalAddr: from, Control: func(_, _ string, c syscall.RawConn) error {
			return c.Control(func(fd uintptr) { must(0, syscall.Fchown(int(fd), user, user)) })
		}}
		conn := must(d.Dial("tcp", l.Addr().String()))
		t.Cleanup(func() { conn.Close() })
		fmt.Fprintf(conn, "GET /v2/keys HTTP/1.1\r\n%s\r\n\r\n", header)
		if got := must(http.ReadResponse(bufio.NewReader(conn), nil)).StatusCode; got != want {
			t.Fatalf("user %d at %s with %q: got status %d, want %d", user, from, header, got, want)
		}
		return conn
	}
	for range 20 {
		root := get(&net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}, 0, "Host: localhost", http.StatusOK)
		get(&net.TCPAddr{IP: a.self.Addr.AsSlice(), Port: root.LocalAddr().(*net.TCPAddr).Port}, 1000, "Host: localhost", http.StatusForbidden)
	}
	get(nil, 0, "Host: rebound.example", http.StatusForbidden)
	get(nil, 0, "Host: localhost\r\nOrigin: https://site.example", http.StatusForbidden)
}
