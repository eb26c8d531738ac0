package clientv3test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	_ "net/http/pprof"
	"net/url"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/server"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// The test binary is also each server: "serve KIND NAME DIR ADDRESS CLUSTER".
func TestMain(m *testing.M) {
	if len(os.Args) != 7 || os.Args[1] != "serve" {
		os.Exit(m.Run())
	}
	kind, name, dir, address, cluster := os.Args[2], os.Args[3], os.Args[4], os.Args[5], os.Args[6]
	switch kind {
	case "etcd":
		serveEtcd(name, dir, address, cluster)
	case "floor":
		serveFloor(dir, address)
	}
	// SIGUSR1 makes the wall clock jump.
	var jump atomic.Int64
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGUSR1)
	go func() {
		for range signals {
			jump.Store(int64(rand.N(48*time.Hour) - 24*time.Hour))
		}
	}()
	clients, files := listenURLs(address)
	panic(server.New(server.Config{
		ClientTLS:        server.TLS{CAFile: files[0], CertFile: files[1], KeyFile: files[2]},
		ListenClientURLs: clients, ListenPeerURLs: []string{peerURL(address)}, Profiler: http.DefaultServeMux,
		Member: member.Config{
			Name: name, DataDir: dir, InitialCluster: must(member.ParseCluster(cluster)), DialPeer: dialUnlessCut(dir),
			Now: func() time.Time { return time.Now().Add(time.Duration(jump.Load())) },
		},
	}).Run(context.Background()))
}

func serveEtcd(name, dir, address, cluster string) {
	cfg := embed.NewConfig()
	cfg.Name, cfg.Dir, cfg.InitialCluster, cfg.LogLevel = name, dir, cluster, "error"
	clients, peers := []url.URL{*must(url.Parse(clientURL(address)))}, []url.URL{*must(url.Parse(peerURL(address)))}
	cfg.ListenClientUrls, cfg.AdvertiseClientUrls, cfg.ListenPeerUrls, cfg.AdvertisePeerUrls = clients, clients, peers, peers
	if all, files := listenURLs(address); len(all) > 1 {
		cfg.ListenClientUrls = append(cfg.ListenClientUrls, *must(url.Parse(all[1])))
		cfg.ClientTLSInfo.TrustedCAFile, cfg.ClientTLSInfo.CertFile, cfg.ClientTLSInfo.KeyFile = files[0], files[1], files[2]
	}
	panic(<-must(embed.StartEtcd(cfg)).Err())
}

// tlsVariable has the files of the authority, the certificate and the key. With it, a server also listens on tlsPort.
const tlsVariable, tlsPort = "CLIENTV3TEST_TLS", ":22381"

func listenURLs(address string) (urls []string, files [3]string) {
	urls = []string{clientURL(address)}
	if copy(files[:], filepath.SplitList(os.Getenv(tlsVariable))) > 0 {
		urls = append(urls, "https://"+address+tlsPort)
	}
	return urls, files
}

func clientURL(address string) string { return "http://" + address + ":22379" }
func peerURL(address string) string   { return "http://" + address + ":22380" }

// loopback returns an address that no other test uses.
func loopback() string {
	return fmt.Sprintf("127.%d.%d.%d", 1+rand.N(250), rand.N(255), 1+rand.N(250))
}

// dialUnlessCut cuts a member off from the peers that the file DIR.cut lists, see node.cut.
func dialUnlessCut(dir string) func(context.Context, string, string) (net.Conn, error) {
	var cut atomic.Value
	cut.Store("")
	go func() {
		for range time.Tick(50 * time.Millisecond) {
			list, _ := os.ReadFile(dir + ".cut")
			cut.Store(string(list))
		}
	}()
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return cuttable{conn, func() bool { return strings.Contains(cut.Load().(string), "//"+address) }}, nil
	}
}

type cuttable struct {
	net.Conn
	isCut func() bool
}

func (c cuttable) Write(b []byte) (int, error) {
	if c.isCut() {
		return 0, errors.Join(net.ErrClosed, c.Close())
	}
	return c.Conn.Write(b)
}

// A node is a server in a process of its own.
type node struct {
	t                                 testing.TB
	kind, name, dir, address, cluster string
	process                           *exec.Cmd
	kill                              func()
}

// plan returns the nodes of a cluster, and starts none.
func plan(t testing.TB, kind string, size int) (nodes []*node) {
	var cluster []string
	for i := range size {
		n := &node{t: t, kind: kind, name: fmt.Sprint("n", i), dir: t.TempDir() + "/data", address: loopback()}
		nodes, cluster = append(nodes, n), append(cluster, n.name+"="+peerURL(n.address))
	}
	for _, n := range nodes {
		n.cluster = strings.Join(cluster, ",")
	}
	return nodes
}

func startCluster(t testing.TB, kind string, size int) ([]*node, *clientv3.Client) {
	nodes := plan(t, kind, size)
	for _, n := range nodes {
		n.start()
	}
	for _, n := range nodes {
		n.connect()
	}
	return nodes, connect(t, clientv3.Config{}, nodes...)
}

func (n *node) start() {
	n.process = exec.Command(os.Args[0], "serve", n.kind, n.name, n.dir, n.address, n.cluster)
	if isProgram := strings.Contains(n.kind, "/"); isProgram {
		n.process = exec.Command(n.kind, "--name", n.name, "--data-dir", n.dir, "--initial-cluster", n.cluster,
			"--listen-client-urls", clientURL(n.address), "--advertise-client-urls", clientURL(n.address),
			"--listen-peer-urls", peerURL(n.address), "--initial-advertise-peer-urls", peerURL(n.address))
	}
	n.kill = run(n.t, n.process)
}

// cut makes the node fail to send to the given ones.
func (n *node) cut(others ...*node) {
	var list string
	for _, other := range others {
		list += peerURL(other.address) + "\n"
	}
	must(0, os.WriteFile(n.dir+".cut", []byte(list), 0o600))
}

// connect waits until the node serves a linearizable read.
func (n *node) connect() *clientv3.Client {
	c := connect(n.t, clientv3.Config{}, n)
	await(n.t, "a read on "+n.name, func(ctx context.Context) error {
		_, err := c.Get(ctx, "a")
		return err
	})
	return c
}

func endpoints(nodes []*node) (all []string) {
	for _, n := range nodes {
		all = append(all, clientURL(n.address))
	}
	return all
}

func connect(t testing.TB, cfg clientv3.Config, nodes ...*node) *clientv3.Client {
	cfg.Endpoints, cfg.Logger = endpoints(nodes), zap.NewNop()
	c := must(clientv3.New(cfg))
	t.Cleanup(func() { c.Close() })
	return c
}

func leaderOf(t testing.TB, c *clientv3.Client, nodes []*node) (leader *node) {
	await(t, "a leader", func(ctx context.Context) error {
		for _, n := range nodes {
			if st, err := c.Status(ctx, clientURL(n.address)); err == nil && st.Leader == st.Header.MemberId {
				leader = n
				return nil
			}
		}
		return errors.New("no node leads")
	})
	return leader
}

// run starts a program in a process group of its own, and returns a function that kills the group. A failed
// test shows the end of the output.
func run(t testing.TB, cmd *exec.Cmd) (kill func()) {
	log := must(os.CreateTemp(t.TempDir(), ""))
	defer log.Close()
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr.Setpgid = log, log, true
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL // a timeout or a panic runs no cleanup
	must(0, cmd.Start())
	kill = sync.OnceFunc(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait()
	})
	t.Cleanup(func() {
		if kill(); t.Failed() {
			out := must(os.ReadFile(log.Name()))
			t.Logf("%s:\n%s", cmd, out[max(len(out)-4000, 0):])
		}
	})
	return kill
}

func await(t testing.TB, what string, try func(context.Context) error) {
	t.Helper()
	for start := time.Now(); ; time.Sleep(20 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		err := try(ctx)
		if cancel(); err == nil {
			return
		}
		if time.Since(start) > 3*time.Minute {
			t.Fatalf("waiting for %s: %v", what, err)
		}
	}
}

func program(t testing.TB, name string) string {
	path, err := exec.LookPath(name)
	if err != nil {
		t.Skip(name + " is not on PATH")
	}
	return path
}

// listens spares a new client its pause of a second after a refused connection.
func (n *node) listens(ctx context.Context) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", strings.TrimPrefix(clientURL(n.address), "http://"))
	if err == nil {
		conn.Close()
	}
	return err
}
