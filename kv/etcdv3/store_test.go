package etcdv3_test

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/kv/etcdv3"
	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/internal/storetest"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/kv/server"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// etcd is a server with both APIs.
type etcd struct {
	url    string
	member kv.Store
	v3     kv.Store
}

func startEtcd(t *testing.T) etcd {
	local := []string{"http://127.0.0.1:0"}
	s := server.New(server.Config{Member: member.Config{DataDir: t.TempDir()}, ListenClientURLs: local, ListenPeerURLs: local})
	var running sync.WaitGroup
	running.Go(func() { _ = s.Run(t.Context()) })
	t.Cleanup(running.Wait)
	info := must(s.Ready(t.Context()))
	c := must(clientv3.New(clientv3.Config{Endpoints: info.ClientURLs}))
	t.Cleanup(func() { c.Close() })
	return etcd{info.ClientURLs[0], info.Member, etcdv3.New(c)}
}

func inMemory(t *testing.T) kv.Store {
	s := memory.New()
	t.Cleanup(func() { s.Close() })
	return s
}

func v2Of(t *testing.T, url string) kv.Store {
	c := must(client.New(client.Config{Endpoints: []string{url}}))
	t.Cleanup(c.Close)
	return c
}

func TestAllStoresFollowTheModel(t *testing.T) {
	t.Parallel()
	for name, open := range map[string]func(*testing.T) kv.Store{
		"memory": inMemory,
		"member": func(t *testing.T) kv.Store { return startEtcd(t).member },
		"client": func(t *testing.T) kv.Store { return v2Of(t, startEtcd(t).url) },
		"etcdv3": func(t *testing.T) kv.Store { return startEtcd(t).v3 },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			storetest.Model(t, open(t), inMemory(t))
		})
	}
}

func TestTheClientReadsTheBytesThatAMemberHasWritten(t *testing.T) {
	t.Parallel()
	e := startEtcd(t)
	must(e.member.Set(t.Context(), "/d/\xff", "\x08\x96\x01", kv.SetOptions{}))
	if n := must(v2Of(t, e.url).Get(t.Context(), "/d", kv.GetOptions{})).Node.Nodes[0]; n.Key != "/d/\xff" || n.Value != "\x08\x96\x01" {
		t.Errorf("got %q=%q", n.Key, n.Value)
	}
}

func TestTheRootNeverListsTheKeysOfServers(t *testing.T) {
	t.Parallel()
	e := startEtcd(t)
	for _, s := range []kv.Store{inMemory(t), e.member, v2Of(t, e.url), e.v3} {
		must(s.Set(t.Context(), "/_own/a", "v", kv.SetOptions{}))
		must(s.Set(t.Context(), "/jobs/_b", "v", kv.SetOptions{}))
		all := must(s.Get(t.Context(), "/", kv.GetOptions{Recursive: true, Hidden: true})).Node.Nodes
		if len(all) != 1 || len(all[0].Nodes) != 1 || all[0].Nodes[0].Key != "/jobs/_b" {
			t.Errorf("%T lists %+v, want only /jobs/_b", s, all)
		}
	}
}

func TestAProgramTakesTheKeySpaceOfTheOthers(t *testing.T) {
	t.Parallel()
	e := startEtcd(t)
	const config, lease = "config", "config subnets/a"
	for i, c := range []struct {
		inV2, inV3, marker string
		api                etcdv3.API
		want               string
	}{
		{config, "", "subnets", "", "v2"},
		{"", config, "subnets", "", "v3"},
		{config, config, "subnets", "", "doubt"},
		{config, config, "subnets", etcdv3.V3, "v3"},
		{lease, config, "subnets", "", "v2"},
		{config, lease, "subnets", "", "v3"},
		{lease, lease, "subnets", "", "v2"},
		{lease, lease, "subnets", etcdv3.V3, "v3"},
		{lease, config, "subnets", etcdv3.V3, "doubt"},
		{config, lease, "subnets", etcdv3.V2, "doubt"},
		{"", "", "subnets", "", "no keys"},
		{"", "", "", "", "v2"},
		{"", "", "", etcdv3.V3, "v3"},
		{"", "semaphore", "", "", "v3"},
		{"semaphore", "", "", etcdv3.V3, "doubt"},
	} {
		dir := fmt.Sprint("/case", i)
		for s, names := range map[kv.Store]string{e.member: c.inV2, e.v3: c.inV3} {
			for name := range strings.FieldsSeq(names) {
				must(s.Set(t.Context(), dir+"/"+name, "v", kv.SetOptions{}))
			}
		}
		chooser := must(etcdv3.Choose(etcdv3.Config{Client: client.Config{Endpoints: []string{e.url}}, Dir: dir, Marker: c.marker, API: c.api}))
		defer chooser.Close()
		_, err := chooser.Set(t.Context(), dir+"/new", "v", kv.SetOptions{})
		got := fmt.Sprint(err)
		for name, s := range map[string]kv.Store{"v2": e.member, "v3": e.v3} {
			if _, err := s.Get(t.Context(), dir+"/new", kv.GetOptions{}); err == nil {
				got = name
			}
		}
		if errors.Is(err, etcdv3.ErrInDoubt) {
			got = "doubt"
		} else if errors.Is(err, kv.ErrKeyNotFound) {
			got = "no keys"
		}
		if got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

func TestAFollowerGetsTheFirstKeyInEitherKeySpace(t *testing.T) {
	t.Parallel()
	e := startEtcd(t)
	for dir, s := range map[string]kv.Store{"/two": e.member, "/three": e.v3} {
		chooser := must(etcdv3.Choose(etcdv3.Config{Client: client.Config{Endpoints: []string{e.url}}, Dir: dir, Marker: "subnets"}))
		defer chooser.Close()
		for n, err := range kv.Follow(t.Context(), chooser, dir+"/config") {
			if err != nil {
				t.Fatal(err)
			}
			if n.Value != "" {
				break
			}
			must(s.Set(t.Context(), dir+"/config", "v", kv.SetOptions{}))
		}
	}
}

func TestAServerWithOnlyV2IsUsedAsBefore(t *testing.T) {
	t.Parallel()
	old := httptest.NewServer(httpapi.New(httpapi.Config{Store: inMemory(t)}))
	defer old.Close()
	chooser := must(etcdv3.Choose(etcdv3.Config{Client: client.Config{Endpoints: []string{old.URL}}, Dir: "/lock"}))
	defer chooser.Close()
	must(chooser.Set(t.Context(), "/lock/a", "v", kv.SetOptions{}))
}

func TestAClientOfV2NamesTheMissingAPI(t *testing.T) {
	t.Parallel()
	today := httptest.NewServer(http.NotFoundHandler())
	defer today.Close()
	if _, err := v2Of(t, today.URL).Get(t.Context(), "/a", kv.GetOptions{}); !errors.Is(err, client.ErrNoV2) {
		t.Errorf("got %v, want ErrNoV2", err)
	}
}
