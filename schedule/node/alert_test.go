//go:build linux

package node_test

import (
	"encoding/json"
	"net/http"
	"regexp"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/schedule/node"
)

// serveWebhook serves HTTP until the test ends, and returns the URL.
func serveWebhook(t testing.TB, handler http.HandlerFunc) string {
	l := must(sockets.Listen(t.Context(), "127.0.0.1:0"))
	server := &http.Server{Handler: handler}
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })
	return "http://" + l.Addr().String()
}

func TestAlertsSurviveTheSenderTheReceiverAndTheQuorum(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		var isDown atomic.Bool
		calls := make(chan string, 100)
		hook := serveWebhook(t, func(w http.ResponseWriter, r *http.Request) {
			var m struct{ Text, Machine string }
			if json.NewDecoder(r.Body).Decode(&m) != nil || isDown.Load() {
				w.WriteHeader(http.StatusBadGateway)
				return
			}
			calls <- m.Machine + ": " + m.Text
		})
		expect := func(want string) {
			t.Helper()
			select {
			case got := <-calls:
				if !regexp.MustCompile("^" + want + "$").MatchString(got) {
					t.Fatalf("got the call %q, want %q", got, want)
				}
			case <-limited(t).Done():
				t.Fatalf("got no call, want %q", want)
			}
		}
		configs := map[string]node.Config{}
		for _, name := range []string{"a", "b", "c"} {
			cfg := config(t, name)
			cfg.Alert, cfg.TTL = node.AlertConfig{URL: hook, After: 2 * time.Second}, 5*time.Second
			configs[name] = cfg
		}
		a := start(t, configs["a"], nil)
		b, c := start(t, configs["b"], a), start(t, configs["c"], a)

		isDown.Store(true)
		check(a.Close(limited(t))) // the sender
		awaitStatus(t, c, ".*a does not respond.*; alerts on b: webhook failed: status 502")
		isDown.Store(false)
		expect("b: Problem: a does not respond: .*")

		check(b.Close(limited(t)))
		expect("c: Problem: no quorum on c: .*; no response from a, b")

		b = open(t, configs["b"])
		expect("c: Resolved: no quorum on c: .*")
		a = open(t, configs["a"])
		expect("[ab]: Resolved: a does not respond: .*")

		var history string
		for _, e := range must(c.Fleet().Events(t.Context(), time.Time{})) {
			history += e.Text + "\n"
		}
		if want := `(?s)a is lost: .*b has sent an alert: Problem.*c reached no quorum.*a is up again`; !regexp.MustCompile(want).MatchString(history) {
			t.Errorf("got the events\n%s\nwant %s", history, want)
		}

		var closing sync.WaitGroup // one after the other, the last would wait for a quorum
		for _, n := range []*node.Node{a, b, c} {
			closing.Go(func() { check(n.Close(limited(t))) })
		}
		closing.Wait()
	})
}
