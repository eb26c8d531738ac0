//go:build linux

package node_test

import (
	"bytes"
	"encoding/json"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/schedule/node"
	"github.com/strakeproject/strake/schedule/record"
)

// inbox is a webhook that answers after a delay.
type inbox struct {
	testing.TB
	url   string
	calls chan string
}

func newInbox(t testing.TB, delay time.Duration) inbox {
	calls := make(chan string, 100)
	url := serveWebhook(t, func(_ http.ResponseWriter, r *http.Request) {
		var m struct{ Text, Machine string }
		check(json.NewDecoder(r.Body).Decode(&m))
		calls <- m.Machine + ": " + m.Text
		time.Sleep(delay)
	})
	return inbox{t, url + "/sesame-of-the-hook", calls}
}

// expect waits for the next call.
func (i inbox) expect(want string) {
	i.Helper()
	select {
	case got := <-i.calls:
		if !regexp.MustCompile("^" + want + "$").MatchString(got) {
			i.Fatalf("got the call %q, want %q", got, want)
		}
	case <-time.After(5 * time.Minute):
		i.Fatalf("got no call, want %q", want)
	}
}

func (i inbox) expectSilence() {
	i.Helper()
	select {
	case got := <-i.calls:
		i.Fatalf("got the call %q, want none", got)
	case <-time.After(4 * time.Minute):
	}
}

// closeAll closes nodes together. One after the other, the last would wait for a quorum.
func closeAll(t testing.TB, nodes ...*node.Node) {
	var closing sync.WaitGroup
	for _, n := range nodes {
		closing.Go(func() { check(n.Close(limited(t))) })
	}
	closing.Wait()
}

func TestMachinesThatJoinHaveTheReceiverAlsoWithoutAQuorum(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		hook := newInbox(t, 0)
		last := config(t, "c")
		a := start(t, config(t, "a"), nil)
		check(a.SetAlerts(limited(t), node.AlertConfig{URL: hook.url}))
		hook.expect(".*: Test: .*")
		b := start(t, config(t, "b"), a)
		c := start(t, last, a)

		check(a.Close(limited(t)))
		hook.expect("b: Problem: a does not respond: .*")
		closeAll(t, b, c)
		open(t, last)
		hook.expect("c: Problem: no quorum on c: .*")

		check(filepath.WalkDir(last.Dir, func(path string, _ fs.DirEntry, _ error) error {
			if text, _ := os.ReadFile(path); bytes.Contains(text, []byte("sesame-of-the-hook")) {
				t.Errorf("%s has the URL in plain text", path)
			}
			return nil
		}))
	})
}

func TestASenderThatReturnsRepeatsNoCallOfTheLastOne(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		hook := newInbox(t, 14*time.Second)
		first := config(t, "a")
		a := start(t, first, nil)
		b, c := start(t, config(t, "b"), a), start(t, config(t, "c"), a)
		check(a.SetAlerts(limited(t), node.AlertConfig{URL: hook.url, After: time.Second}))
		hook.expect(".*: Test: .*")
		check(a.Close(limited(t)))
		hook.expect("b: Problem: a does not respond: .*")
		a = open(t, first) // while b waits for the answer
		hook.expect("a: Resolved: a does not respond: .*")
		hook.expectSilence()
		closeAll(t, a, b, c)
	})
}

func TestARestoreHasTheReceiverAndADrillStaysSilent(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		hook := newInbox(t, 0)
		want := node.AlertConfig{URL: hook.url}
		a := start(t, config(t, "a"), nil)
		check(a.SetAlerts(limited(t), want))
		hook.expect(".*: Test: .*")

		drill := restoreAs(t, config(t, "drill"), a, true)
		wantError(t, drill.TestAlerts(limited(t)), "a drill sends no alerts")
		hook.expectSilence() // it has a warning

		var backup bytes.Buffer
		check(a.Backup(limited(t), &backup))
		closeAll(t, a, drill)
		cfg := config(t, "b")
		check(node.Restore(limited(t), cfg, &backup, node.RestoreOptions{Key: a.Identity().Secret(), NewKey: true}))
		b := start(t, cfg, nil)
		if got := must(b.Alerts(limited(t))); got != want {
			t.Errorf("got %+v after the restore, want %+v", got, want)
		}
		check(b.TestAlerts(limited(t)))
		hook.expect(".*: Test: .*")
	})
}

func TestTheReceiverOfAMachineBecomesThatOfTheClusterAndTheLastChangeWins(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		hook := newInbox(t, 0).url
		cfg := config(t, "a")
		cfg.Alert.URL = hook + "/first"
		a := start(t, cfg, nil)
		b := start(t, config(t, "b"), a)
		restartWith := func(url string) {
			check(a.Close(limited(t)))
			cfg.Alert.URL = url
			a = start(t, cfg, nil)
		}
		expect := func(after, want string) {
			t.Helper()
			time.Sleep(10 * time.Second)
			if got := strings.TrimPrefix(must(b.Alerts(limited(t))).URL, hook); got != want {
				t.Errorf("after %s: got %q, want %q", after, got, want)
			}
			for _, m := range must(b.Status(limited(t))).Machines {
				if (node.AlertReportOf(m) != nil) != (want != "") {
					t.Errorf("after %s: %s reports %+v, want the receiver %q", after, m.Name, node.AlertReportOf(m), want)
				}
			}
		}
		expect("the start", "/first")
		restartWith("")
		expect("the removal from the machine", "")
		restartWith(hook + "/second")
		expect("an edit", "/second")

		wantError(t, b.SetAlerts(limited(t), node.AlertConfig{URL: "http://127.0.0.1:1/typo"}), "nothing has changed")
		expect("a receiver that fails", "/second")
		check(b.SetAlerts(limited(t), node.AlertConfig{URL: hook + "/command"}))
		restartWith(hook + "/second")
		expect("a command and a restart", "/command")
		check(b.SetAlerts(limited(t), node.AlertConfig{}))
		expect("the removal by a command", "")
		restartWith(hook + "/third")
		expect("another edit", "/third")
		closeAll(t, a, b)
	})
}

func TestAClusterWithDataWarnsUntilItHasAReceiver(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		a := start(t, config(t, "a"), nil)
		expect := func(state string, want bool) {
			t.Helper()
			warnings := must(a.Status(limited(t))).Warnings
			if slices.ContainsFunc(warnings, func(p record.Finding) bool { return p.Code == code.AlertsOff }) != want {
				t.Errorf("%s: got %v, want the warning: %v", state, warnings, want)
			}
		}
		expect("an empty cluster", false)
		deployWeb(t, a, "Pin=first\n[Service]\nStateDirectory=rows\n")
		expect("a cluster with data", true)
		check(a.SetAlerts(limited(t), node.AlertConfig{URL: newInbox(t, 0).url}))
		expect("a cluster with a receiver", false)
		check(a.SetAlerts(limited(t), node.AlertConfig{}))
		expect("a cluster that has removed it", true)
	})
}
