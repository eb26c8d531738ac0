package etcd

import (
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/strakeproject/strake/cmd/internal/proctest"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/kv/member"
)

// installedEtcd is the path of the machine's etcd, or "". During the tests, PATH has this program first.
var installedEtcd string

func TestMain(m *testing.M) {
	// The tests mostly wait for elections, so several run at once. The command line overrides this.
	if err := flag.Set("test.parallel", "6"); err != nil {
		panic(err)
	}
	installedEtcd, _ = exec.LookPath("etcd")
	testscript.Main(m, map[string]func(){"etcd": Main})
}

func TestFlags(t *testing.T) {
	t.Parallel()
	testscript.Run(t, testscript.Params{
		Dir: "testdata/script",
		// status N ARGS... runs etcd and expects it to exit with N.
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"status": func(ts *testscript.TestScript, _ bool, args []string) {
				err := ts.Exec("etcd", args[1:]...)
				exit, ok := errors.AsType[*exec.ExitError](err)
				if got := fmt.Sprint(exit.ExitCode()); !ok || got != args[0] {
					ts.Fatalf("etcd %v: %v, want exit status %s", args[1:], err, args[0])
				}
			},
		},
	})
}

// A server is a running etcd process with a client.
type process struct {
	*client.Client
	*proctest.Process
	url string
	tls *tls.Config // of the client; nil for http
}

var serving = regexp.MustCompile(`msg="serving clients" addr=(\S+)`)

// start starts etcd and waits until it serves clients.
func start(t *testing.T, args ...string) *process {
	t.Helper()
	return launch(t, nil, nil, args...).await(t)
}

// launch starts etcd with additional environment variables. It does not wait.
func launch(t *testing.T, env []string, settings *tls.Config, args ...string) *process {
	t.Helper()
	cmd := proctest.Self("etcd", args...)
	cmd.Env = append(os.Environ(), env...)
	return &process{Process: proctest.Start(t, cmd, serving), tls: settings}
}

// await waits until the server serves clients.
func (s *process) await(t *testing.T) *process {
	t.Helper()
	s.url = "http://" + s.Ready(t)
	if s.tls != nil {
		s.url = strings.Replace(s.url, "http", "https", 1)
	}
	var err error
	if s.Client, err = client.New(client.Config{Endpoints: []string{s.url}, TLS: s.tls}); err != nil {
		t.Fatal(err)
	}
	return s
}

// startAll starts several servers at the same time, since members of a new cluster wait for each
// other.
func startAll(t *testing.T, n int, settings *tls.Config, args func(i int) []string) []*process {
	t.Helper()
	var servers []*process
	for i := range n {
		servers = append(servers, launch(t, nil, settings, args(i)...))
	}
	for _, s := range servers {
		s.await(t)
	}
	return servers
}

// anyPort returns flags that make a member listen for clients on any free port.
func anyPort(scheme string) []string {
	return []string{"--listen-client-urls=" + scheme + "://127.0.0.1:0", "--advertise-client-urls=" + scheme + "://client:1"}
}

// quick returns flags for fast elections.
func quick() []string { return []string{"--heartbeat-interval=20", "--election-timeout=200"} }

// terminate sends SIGTERM. The exit status must be 0.
func (s *process) terminate(t *testing.T) {
	t.Helper()
	s.Stop(t, syscall.SIGTERM)
}

func TestAMemberServesClientsAndComesBack(t *testing.T) {
	t.Parallel()
	args := []string{
		"-data-dir", filepath.Join(t.TempDir(), "data"), "--listen-peer-urls=http://127.0.0.1:0",
		"--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://client:1",
	}
	s := start(t, args...)
	if _, err := s.Set(t.Context(), "/a", "1", kv.SetOptions{}); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Create(t.Context(), "/a", "1", kv.CreateOptions{}); !errors.Is(err, kv.ErrKeyExists) {
		t.Errorf("create of an existing key: %v", err)
	}
	watching, err := http.Get(s.url + "/v2/keys/a?wait=true")
	if err != nil {
		t.Fatal(err)
	}
	defer watching.Body.Close()
	s.terminate(t)
	if b, _ := io.ReadAll(watching.Body); len(b) > 0 { // the response may also be cut off
		t.Errorf("a watch of a server that stops answers %s", b)
	}

	s = start(t, args...)
	defer s.terminate(t)
	ev, err := s.Get(t.Context(), "/a", kv.GetOptions{Quorum: true})
	if err != nil || ev.Node.Value != "1" {
		t.Errorf("after a restart /a is %+v, %v", ev.Node, err)
	}
	if got, want := body(t, s.url+"/health"), `{"health":"true"}`; got != want {
		t.Errorf("health is %s, want %s", got, want)
	}
	if got := body(t, s.url+"/v2/members"); !strings.Contains(got, `"name":"default"`) {
		t.Errorf("members are %s", got)
	}
}

func body(t *testing.T, url string) string {
	t.Helper()
	resp, err := http.Get(url)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(b))
}

func TestThreeMembersMakeACluster(t *testing.T) {
	t.Parallel()
	peers := proctest.FreeURLs(t, 3)
	var list []string
	for i, u := range peers {
		list = append(list, fmt.Sprintf("n%d=%s", i, u))
	}
	var servers []*process
	for i, u := range peers {
		servers = append(servers, start(t, "--name", fmt.Sprintf("n%d", i), "--data-dir", t.TempDir(),
			"--listen-peer-urls", u, "--initial-advertise-peer-urls", u, "--initial-cluster", strings.Join(list, ","),
			"--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://client:1"))
	}
	for i, s := range servers {
		key := fmt.Sprintf("/k%d", i)
		if _, err := s.Set(t.Context(), key, "v", kv.SetOptions{}); err != nil {
			t.Fatal(err)
		}
		for j, other := range servers {
			if _, err := other.Get(t.Context(), key, kv.GetOptions{Quorum: true}); err != nil {
				t.Errorf("server %d does not have %s: %v", j, key, err)
			}
		}
	}
	servers[0].terminate(t)
	if _, err := servers[1].Set(t.Context(), "/after", "v", kv.SetOptions{}); err != nil {
		t.Errorf("two of three members take no write: %v", err)
	}
	for _, s := range servers[1:] {
		s.terminate(t)
	}
}

func TestAServerJoinsAClusterAndLeavesIt(t *testing.T) {
	t.Parallel()
	peers := proctest.FreeURLs(t, 2)
	ls, err := member.Listen(t.Context(), peers[:1])
	if err != nil {
		t.Fatal(err)
	}
	m, err := member.Open(t.Context(), member.Config{
		Name: "n0", DataDir: t.TempDir(), PeerListeners: ls, AdvertisePeerURLs: peers[:1],
	})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close(t.Context())
	if _, err := m.Set(t.Context(), "/a", "1", kv.SetOptions{}); err != nil {
		t.Fatal(err)
	}
	added, err := m.AddMember(t.Context(), peers[1:])
	if err != nil {
		t.Fatal(err)
	}
	s := start(t, "--name=n1", "--data-dir", t.TempDir(), "--initial-cluster-state=existing",
		"--listen-peer-urls", peers[1], "--initial-advertise-peer-urls", peers[1],
		"--initial-cluster", fmt.Sprintf("n0=%s,n1=%s", peers[0], peers[1]), "--strict-reconfig-check=false",
		"--snapshot-count=1000", "--listen-client-urls=http://127.0.0.1:0", "--advertise-client-urls=http://client:1")
	ev, err := s.Get(t.Context(), "/a", kv.GetOptions{Quorum: true})
	if err != nil || ev.Node.Value != "1" {
		t.Errorf("the new server has %+v, %v", ev.Node, err)
	}
	if err := m.RemoveMember(t.Context(), added.ID); err != nil {
		t.Fatal(err)
	}
	<-s.Ended
	if err := s.Wait(); err != nil {
		t.Errorf("removed, the server ended with %v", err)
	}
}
