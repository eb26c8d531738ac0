package etcdctl

import (
	"context"
	"io"
	"os/exec"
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
// and makes it the default endpoint.
func TestScriptsOfV3(t *testing.T) {
	serve := func(ts *testscript.TestScript, _ bool, args []string) {
		url, stop, err := serveV3(t, ts.MkAbs(args[0]), "http://127.0.0.1:0")
		ts.Defer(stop)
		ts.Check(err)
		ts.Setenv("ETCDCTL_API", "3")
		ts.Setenv("ETCDCTL_ENDPOINTS", url)
	}
	testscript.Run(t, testscript.Params{Dir: "testdata/v3", Cmds: map[string]func(*testscript.TestScript, bool, []string){"serve": serve}})
}

// The member comes back at a third URL, where the watch cannot see it, and then at the second endpoint.
func TestAWatchOfV3GoesOnAtAnotherEndpoint(t *testing.T) {
	t.Setenv("ETCDCTL_API", "3")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	dir, urls := t.TempDir(), proctest.FreeURLs(t, 3)
	put := func(url, value string) (stop func()) {
		_, stop, err := serveV3(t, dir, url)
		t.Cleanup(stop)
		if err != nil {
			t.Fatal(err)
		}
		if out, err := exec.CommandContext(ctx, "etcdctl", "--endpoints", url, "--dial-timeout=30s", "put", "a", value).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return stop
	}
	stop := put(urls[0], "1")
	watch := exec.CommandContext(ctx, "etcdctl", "--endpoints", urls[0]+","+urls[1], "--dial-timeout=30s", "watch", "--rev=1", "a")
	out, err := watch.StdoutPipe()
	if err == nil {
		err = watch.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	defer func() { cancel(); _ = watch.Wait() }() // it is killed
	expect := func(want string) {
		got := make([]byte, len(want))
		if _, err := io.ReadFull(out, got); err != nil || string(got) != want {
			t.Fatalf("got %q, %v, want %q", got, err, want)
		}
	}
	expect("PUT\na\n1\n")
	stop()
	put(urls[2], "2")()
	put(urls[1], "3")
	expect("PUT\na\n2\nPUT\na\n3\n")
}
