//go:build linux

package node_test

import (
	"bytes"
	"io"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/node"
)

// The gateway asks the kernel for the user of a connection, so this test needs real sockets.
func TestUsersAndAlarmsOfV3ShowInTheStatusAndStopNoMachine(t *testing.T) {
	t.Parallel()
	ctx := limited(t)
	machine := func(name string, gateway bool) node.Config {
		cfg := config(t, name)
		if cfg.Ports.Client = 13389; gateway { // all gateways listen on 127.0.0.1
			cfg.Gateway = &node.GatewayConfig{Users: []uint32{uint32(os.Geteuid())}}
		}
		return cfg
	}
	var token string
	call := func(path, body string) string {
		t.Helper()
		r := must(http.NewRequestWithContext(ctx, http.MethodPost, "http://127.0.0.1:13389/v3/"+path, strings.NewReader(body)))
		r.Header.Set("Authorization", token)
		resp := must(http.DefaultClient.Do(r))
		defer resp.Body.Close()
		text := string(must(io.ReadAll(resp.Body)))
		if resp.StatusCode != http.StatusOK {
			t.Fatalf("%s: %s: %s", path, resp.Status, text)
		}
		return text
	}
	a := start(t, machine("a", true), nil)
	check(wait.Until(ctx, func() error {
		if must(a.Status(ctx)).Level.Current < kv.V3Level {
			return os.ErrNotExist
		}
		return nil
	}))
	call("kv/put", `{"key":"YQ==","value":"cmVk"}`)
	call("auth/user/add", `{"name":"root","password":"secret"}`)
	call("auth/user/grant", `{"user":"root","role":"root"}`)
	call("auth/enable", "")
	token = regexp.MustCompile(`"token":"(.*?)"`).FindStringSubmatch(call("auth/authenticate", `{"name":"root","password":"secret"}`))[1]
	call("maintenance/alarm", `{"action":"ACTIVATE","alarm":"NOSPACE"}`)

	start(t, machine("b", false), a)
	deployWeb(t, a, "")
	awaitStatus(t, a, "a up; b up; web.service is working on .; the v3 API refuses puts: it has the alarm NOSPACE.*")
	if members := must(a.Status(ctx)).Store.Members; len(members) != 2 {
		t.Errorf("got the members %+v, want two", members)
	}
	call("maintenance/alarm", `{"action":"DEACTIVATE","alarm":"NOSPACE"}`)
	awaitStatus(t, a, "a up; b up; web.service is working on .")

	var backup bytes.Buffer
	check(a.Backup(ctx, &backup))
	key, restored := node.RestoreOptions{Key: a.Identity().Secret()}, machine("c", true)
	check(a.Close(ctx))
	check(node.Restore(ctx, restored, &backup, key))
	start(t, restored, nil)
	if got := call("kv/range", `{"key":"YQ=="}`); !strings.Contains(got, `"value":"cmVk"`) {
		t.Errorf("after a restore: got %s, want the value", got)
	}
}
