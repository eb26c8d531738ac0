package etcdctl

import (
	"context"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/member"
	kvserver "github.com/strakeproject/strake/kv/server"
)

// TestScriptsOfV3 runs each script in testdata/v3 with ETCDCTL_API=3. The command "serve DIR" starts a member
// and makes it the default endpoint.
func TestScriptsOfV3(t *testing.T) {
	serve := func(ts *testscript.TestScript, _ bool, args []string) {
		anyPort := []string{"http://127.0.0.1:0"}
		s := kvserver.New(kvserver.Config{ListenClientURLs: anyPort, ListenPeerURLs: anyPort, Member: member.Config{
			DataDir: ts.MkAbs(args[0]), HeartbeatInterval: 20 * time.Millisecond, ElectionTimeout: 200 * time.Millisecond,
		}})
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan struct{})
		go func() { _ = s.Run(ctx); close(ended) }() // Ready reports the error
		ts.Defer(func() { stop(); <-ended })
		info, err := s.Ready(ctx)
		ts.Check(err)
		ts.Check(info.Member.WaitLevel(ctx, kv.V3Level))
		ts.Setenv("ETCDCTL_API", "3")
		ts.Setenv("ETCDCTL_ENDPOINTS", info.ClientURLs[0])
	}
	testscript.Run(t, testscript.Params{Dir: "testdata/v3", Cmds: map[string]func(*testscript.TestScript, bool, []string){"serve": serve}})
}
