package etcdctl

import (
	"bufio"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/strakeproject/strake/cmd/internal/proctest"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/member"
	kvserver "github.com/strakeproject/strake/kv/server"
)

// serveV3 runs a member until stop is called, and returns its client URL.
func serveV3(t *testing.T, dir, listen string) (url string, stop func(), err error) {
	s := kvserver.New(kvserver.Config{ListenClientURLs: []string{listen}, ListenPeerURLs: []string{"http://127.0.0.1:0"}, Member: member.Config{
		DataDir: dir, HeartbeatInterval: 20 * time.Millisecond, ElectionTimeout: 200 * time.Millisecond,
	}})
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() { _ = s.Run(ctx); close(ended) }() // Ready reports the error
	stop = func() { cancel(); <-ended }
	info, err := s.Ready(ctx)
	if err != nil {
		return "", stop, err
	}
	return info.ClientURLs[0], stop, info.Member.WaitLevel(ctx, kv.V3Level)
}

// TestScriptsOfV3 runs each script in testdata/v3 with ETCDCTL_API=3. The command "serve DIR" starts a member
// and makes it the default endpoint. "serve-unix DIR" does so on a socket.
func TestScriptsOfV3(t *testing.T) {
	t.Parallel()
	serveAt := func(ts *testscript.TestScript, dir, listen string) {
		url, stop, err := serveV3(t, ts.MkAbs(dir), listen)
		ts.Defer(stop)
		ts.Check(err)
		ts.Setenv("ETCDCTL_API", "3")
		ts.Setenv("ETCDCTL_ENDPOINTS", url)
	}
	testscript.Run(t, testscript.Params{Dir: "testdata/v3", Cmds: map[string]func(*testscript.TestScript, bool, []string){
		"serve": func(ts *testscript.TestScript, _ bool, args []string) { serveAt(ts, args[0], "http://127.0.0.1:0") },
		"serve-unix": func(ts *testscript.TestScript, _ bool, args []string) {
			dir, err := os.MkdirTemp("/tmp", "etcd") // the path of a socket must be short
			ts.Check(err)
			ts.Defer(func() { _ = os.RemoveAll(dir) })
			serveAt(ts, args[0], "unix://"+dir+"/s")
			ts.Setenv("ETCDCTL_ENDPOINTS", "unix://"+dir+"/s")
		},
	}})
}

// watchRig has a watch of the key "a" at the first two of three URLs, and at most one member at a time.
type watchRig struct {
	*testing.T
	ctx      context.Context
	dir      string
	urls     []string
	stop     func() // ends the member
	watch    *exec.Cmd
	out, err io.Reader
}

func newWatchRig(t *testing.T) *watchRig {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	r := &watchRig{T: t, ctx: ctx, dir: t.TempDir(), urls: proctest.FreeURLs(t, 3), stop: func() {}}
	t.Cleanup(cancel)
	r.serve(0)
	r.put(0, "a", "1")
	r.watch = r.etcdctl(r.urls[0]+","+r.urls[1], "watch", "--rev=1", "--", "-a", "b") // the range has only the key a
	var errOut, errErr error
	r.out, errOut = r.watch.StdoutPipe()
	r.err, errErr = r.watch.StderrPipe()
	if err := errors.Join(errOut, errErr, r.watch.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.watch.Wait() }) // the end of ctx has killed it
	r.expect("PUT\na\n1\n")
	return r
}

func (r *watchRig) etcdctl(endpoints string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(r.ctx, "etcdctl", append([]string{"--endpoints", endpoints, "--dial-timeout=30s"}, args...)...)
	cmd.Env = append(cmd.Environ(), "ETCDCTL_API=3")
	return cmd
}

// serve replaces the member by one at a URL.
func (r *watchRig) serve(url int) {
	r.stop()
	_, stop, err := serveV3(r.T, r.dir, r.urls[url])
	r.stop = stop
	if r.Cleanup(stop); err != nil {
		r.Fatal(err)
	}
}

func (r *watchRig) put(url int, key, value string) {
	if out, err := r.etcdctl(r.urls[url], "put", key, value).CombinedOutput(); err != nil {
		r.Fatalf("%v: %s", err, out)
	}
}

func (r *watchRig) expect(want string) {
	got := make([]byte, len(want))
	if _, err := io.ReadFull(r.out, got); err != nil || string(got) != want {
		r.Fatalf("got %q, %v, want %q", got, err, want)
	}
}

func TestAWatchOfV3GoesOnAtAnotherEndpoint(t *testing.T) {
	t.Parallel()
	r := newWatchRig(t)
	r.serve(2) // where the watch cannot see it
	r.put(2, "a", "2")
	r.serve(1)
	r.put(1, "a", "3")
	r.expect("PUT\na\n2\nPUT\na\n3\n")
}

func TestAWatchOfV3EndsAtAnotherCluster(t *testing.T) {
	t.Parallel()
	r := newWatchRig(t)
	file := filepath.Join(t.TempDir(), "snapshot")
	r.dir = t.TempDir()
	for _, args := range [][]string{{"snapshot", "save", file}, {"snapshot", "restore", file, "--data-dir", r.dir, "--bump-revision=1000", "--mark-compacted"}} {
		if out, err := r.etcdctl(r.urls[0], args...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	r.put(0, "a", "2")
	r.expect("PUT\na\n2\n")
	r.serve(0)
	if text, _ := io.ReadAll(r.err); !strings.Contains(string(text), "belongs to another cluster") {
		t.Errorf("the watch says %q, want the reason", text)
	}
}

// A watch that falls behind the revisions of other keys cannot go on after a compaction.
func TestAQuietWatchOfV3KeepsUpWithTheRevision(t *testing.T) {
	t.Parallel()
	r := newWatchRig(t)
	r.put(0, "b", "1")
	for lines := bufio.NewScanner(r.err); !strings.Contains(lines.Text(), "will go on at revision 4:"); {
		time.Sleep(2 * revisionInterval)
		if r.serve(0); !lines.Scan() {
			t.Fatal("the watch has stayed behind")
		}
	}
}
