package etcdctl

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/strakeproject/strake/cmd/internal/etcd"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/tree"
)

// ourServer is the name on PATH under which the test binary is cmd/etcd.
const ourServer = "strake-etcd"

func TestMain(m *testing.M) {
	testscript.Main(m, map[string]func(){"etcdctl": Main, ourServer: etcd.Main})
}

// TestScripts runs each script in testdata with a new server at $URL, which is also the default
// endpoint, and another one at $URL2. Additional commands:
//
//	status N COMMAND...       run a command that must have this exit status
//	polled N                  wait until N watches have started
//	grown FILE OTHER          wait until a file is as long as another one
//	member ID NAME [URL]...   add a member to the list that the server reports
//	leaderless                report no leader
//	sick                      report that the server is unhealthy
func TestScripts(t *testing.T) {
	t.Parallel()
	command := func(do func(s *fakeServer, args []string) error) func(*testscript.TestScript, bool, []string) {
		return func(ts *testscript.TestScript, _ bool, args []string) {
			ts.Check(do(ts.Value(serverKey{}).(*fakeServer), args))
		}
	}
	testscript.Run(t, testscript.Params{
		Dir: "testdata",
		Setup: func(env *testscript.Env) error {
			s, err := newServer()
			if err != nil {
				return err
			}
			env.Defer(s.close)
			env.Setenv("ETCDCTL_ENDPOINTS", s.http.URL)
			env.Setenv("URL", s.http.URL)
			other, err := newServer()
			if err != nil {
				return err
			}
			env.Defer(other.close)
			env.Setenv("URL2", other.http.URL)
			env.Values[serverKey{}] = s
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"status":     status,
			"grown":      grown,
			"polled":     command((*fakeServer).polled),
			"member":     command((*fakeServer).member),
			"leaderless": command((*fakeServer).leaderless),
			"sick":       command((*fakeServer).sick),
		},
	})
}

// status runs a command and checks its exit status.
func status(ts *testscript.TestScript, _ bool, args []string) {
	want, err := strconv.Atoi(args[0])
	ts.Check(err)
	got := 0
	if err := ts.Exec(args[1], args[2:]...); err != nil {
		exit, ok := errors.AsType[*exec.ExitError](err)
		if !ok {
			ts.Fatalf("%v", err)
		}
		got = exit.ExitCode()
	}
	if got != want {
		ts.Fatalf("exit status %d, want %d", got, want)
	}
}

func grown(ts *testscript.TestScript, _ bool, args []string) {
	for start := time.Now(); len(ts.ReadFile(args[0])) < len(ts.ReadFile(args[1])); time.Sleep(10 * time.Millisecond) {
		if time.Since(start) > time.Minute {
			ts.Fatalf("%s has only %q", args[0], ts.ReadFile(args[0]))
		}
	}
}

type serverKey struct{}

// fakeServer serves the HTTP API with a store in memory. Scripts control the members that it
// reports.
type fakeServer struct {
	store *tree.Local
	http  *httptest.Server

	mu      sync.Mutex
	begun   *sync.Cond // signals changes of watches
	watches int
	members []kv.Member
	leader  uint64
	failure error
}

func newServer() (*fakeServer, error) {
	store, err := tree.NewLocal()
	if err != nil {
		return nil, err
	}
	s := &fakeServer{store: store, leader: 0x2e1259d415f2a040}
	s.begun = sync.NewCond(&s.mu)
	api := httpapi.New(httpapi.Config{Store: store, Cluster: s})
	s.http = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Get("wait") == "true" {
			w = &watchWriter{ResponseWriter: w, server: s}
		}
		api.ServeHTTP(w, r)
	}))
	s.mu.Lock()
	defer s.mu.Unlock()
	s.members = []kv.Member{{
		ID: s.leader, Name: "a", PeerURLs: []string{"http://127.0.0.1:2380"}, ClientURLs: []string{s.http.URL},
	}}
	return s, nil
}

// watchWriter counts a watch when its headers are sent.
type watchWriter struct {
	http.ResponseWriter
	server *fakeServer
}

func (w *watchWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w *watchWriter) WriteHeader(status int) {
	w.ResponseWriter.WriteHeader(status)
	w.server.mu.Lock()
	defer w.server.mu.Unlock()
	w.server.watches++
	w.server.begun.Broadcast()
}

func (s *fakeServer) close() {
	s.http.CloseClientConnections()
	s.http.Close()
	_ = s.store.Close()
}

func (s *fakeServer) polled(args []string) error {
	n, err := strconv.Atoi(args[0])
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.watches < n {
		s.begun.Wait()
	}
	return nil
}

func (s *fakeServer) member(args []string) error {
	id, err := strconv.ParseUint(args[0], 16, 64)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.members = append(s.members, kv.Member{
		ID: id, Name: args[1], PeerURLs: []string{"http://127.0.0.1:7001"}, ClientURLs: args[2:],
	})
	return nil
}

func (s *fakeServer) leaderless([]string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.leader = 0
	return nil
}

func (s *fakeServer) sick([]string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failure = errors.New("no quorum")
	return nil
}

// The other methods implement httpapi.Cluster.

func (s *fakeServer) ClusterID() uint64          { return 0xcdf818194e3a8c32 }
func (s *fakeServer) Raft() (index, term uint64) { return 1, 1 }

func (s *fakeServer) Members() []kv.Member {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.members)
}

func (s *fakeServer) Leader() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.leader
}

func (s *fakeServer) CheckHealth(context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failure
}
