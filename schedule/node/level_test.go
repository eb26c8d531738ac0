//go:build linux

package node_test

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/net/sockets"
	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/node"
)

// withLevel returns a list of machines with another cluster level.
func withLevel(list []byte, clusterLevel string) []byte {
	var fields map[string]json.RawMessage
	check(json.Unmarshal(list, &fields))
	fields["Level"] = json.RawMessage(clusterLevel)
	return must(json.Marshal(fields))
}

// lowerLevel stops all machines of a cluster, and leaves the list of machines as version 0.4.0 does. The first machine is
// the only member of the store.
func lowerLevel(t testing.TB, nodes []*node.Node, configs []node.Config) {
	const key = "/_cluster/machines"
	for _, spare := range nodes[1:] {
		check(spare.Close(limited(t)))
	}
	time.Sleep(wait.UntilBeat(time.Second) + 100*time.Millisecond) // the next check of the member would restore the level
	store := nodes[0].Store()
	list := must(store.Get(t.Context(), key, kv.GetOptions{})).Node.Value
	must(store.Set(t.Context(), key, string(withLevel([]byte(list), "6")), kv.SetOptions{}))
	check(nodes[0].Close(limited(t)))
	for _, cfg := range configs {
		file := filepath.Join(cfg.Dir, "machines.json")
		check(os.WriteFile(file, withLevel(must(os.ReadFile(file)), "6"), 0o600))
	}
}

func TestAnOldClusterRunsOnlyItsStoreUntilItsLevelRises(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		const way = "the cluster has level 6, and this version needs level 7: upgrade all machines to version 0.5.0 first"
		first, second := config(t, "a"), config(t, "b")
		first.Members = 1
		a := start(t, first, nil)
		b := start(t, second, a)
		deployWeb(t, a, "")
		lowerLevel(t, []*node.Node{a, b}, []node.Config{first, second})

		a = open(t, first) // like a machine of 0.4.0, b offers no higher level
		time.Sleep(time.Minute)
		wantError(t, a.Ready(limited(t)), way)
		err := a.Fleet().DestroyUnit(t.Context(), "web.service")
		if e, ok := errors.AsType[*api.Error](err); !ok || e.Code != http.StatusServiceUnavailable {
			t.Errorf("got %v from fleet's API, want status 503", err)
		}
		events := must(node.RegistryOf(a.Client).Events(t.Context(), time.Time{}))
		_, err = a.Upgrade(limited(t), []byte("program"), node.UpgradeOptions{})
		wantError(t, err, way)
		if after := must(node.RegistryOf(a.Client).Events(t.Context(), time.Time{})); len(after) != len(events) {
			t.Errorf("the refused upgrade has recorded %v", after[len(events):])
		}

		start(t, second, nil)
		check(a.Ready(limited(t)))
		check(a.Fleet().WaitForStatus(limited(t), 0, func(s api.Status) bool { return s.Units["web.service"].Verdict.OK }))
	})
}

func TestAJoinRefusesAClusterWithoutTheCheckOfTheNetwork(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		first, second := config(t, "a"), config(t, "b")
		a := start(t, first, nil)
		second.Join = must(a.Invite(t.Context(), time.Hour))
		check(a.Close(limited(t)))
		address := netip.AddrPortFrom(first.Self.Addr, first.Ports.API).String()
		old := &http.Server{Handler: http.NotFoundHandler()}
		go old.Serve(must(sockets.ListenTLS(t.Context(), address, a.Identity().Server(tls.NoClientCert))))
		defer old.Close()
		err := node.Init(t.Context(), second)
		wantError(t, err, "Upgrade all its machines to version 0.5.0 first")
		if !errors.Is(err, node.ErrTokenUnused) {
			t.Errorf("got %v, want ErrTokenUnused", err)
		}
	})
}
