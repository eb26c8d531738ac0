package client_test

import (
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/auth"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/kv/httpapi"
)

func TestALeaseIsRenewedAtAnyEndpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var net network
		store, ctx := newLocal(t), t.Context()
		stop := net.serve(t, "a", api(store))
		net.serve(t, "b", api(store))
		c := net.client(t, client.Config{}, "a", "b")
		l, err := c.Grant(ctx, 2500*time.Millisecond)
		if err != nil || l.TTL != 3*time.Second {
			t.Fatalf("got %+v, %v, want a lease of 3 s", l, err)
		}
		for _, key := range []string{"/kept", "/deleted"} {
			if ev, err := c.Set(ctx, key, "", kv.SetOptions{Lease: l.ID}); err != nil || time.Until(ev.Node.Expiration) != l.TTL {
				t.Fatalf("got %+v, %v, want a key with the TTL of the lease", ev, err)
			}
		}
		if _, err := c.Delete(ctx, "/deleted", kv.DeleteOptions{}); err != nil {
			t.Fatal(err)
		}
		stop()
		for l.Detached = 1; time.Since(time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)) < time.Minute; time.Sleep(2 * time.Second) {
			if got, err := c.KeepAlive(ctx, l.ID); got != l || err != nil {
				t.Fatalf("got %+v, %v, want %+v", got, err, l)
			}
		}
		if err := c.Revoke(ctx, l.ID); err != nil {
			t.Fatal(err)
		}
		_, getErr := c.Get(ctx, "/kept", kv.GetOptions{})
		if _, err := c.KeepAlive(ctx, l.ID); !errors.Is(err, kv.ErrLeaseNotFound) || !errors.Is(getErr, kv.ErrKeyNotFound) {
			t.Errorf("after Revoke: got %v and %v, want that the lease and its key are gone", err, getErr)
		}
	})
}

func TestOnlyRootHasLeasesOnAServerThatKnowsThem(t *testing.T) {
	var net network
	store, ctx := newLocal(t), t.Context()
	authority, err := auth.Open(ctx, auth.Config{Store: store})
	if err != nil {
		t.Fatal(err)
	}
	defer authority.Close()
	net.serve(t, "etcd", api(struct{ kv.Store }{store}))
	net.serve(t, "strake", httpapi.New(httpapi.Config{Store: store, Auth: authority}))
	guest, root := net.client(t, client.Config{}, "strake"), net.client(t, client.Config{Username: "root", Password: "secret"}, "strake")
	if err := errors.Join(guest.PutUser(ctx, "root", "secret"), guest.EnableAuth(ctx)); err != nil {
		t.Fatal(err)
	}
	l, err := root.Grant(ctx, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]*client.Client{"a guest": guest, "a server without leases": net.client(t, client.Config{}, "etcd")} {
		if _, err := c.Grant(ctx, time.Minute); !errors.Is(err, errors.ErrUnsupported) || c.Revoke(ctx, l.ID) == nil {
			t.Errorf("%s: got %v, want ErrUnsupported, and no revocation", name, err)
		}
	}
}

func TestAQuietStreamOutlivesTheHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var net network
		var polls atomic.Int64
		store := newLocal(t)
		store.HistoryEvents = 10
		inner := api(store)
		stop := net.serve(t, "a", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if strings.Contains(r.URL.RawQuery, "wait=true") {
				polls.Add(1)
			}
			inner.ServeHTTP(w, r)
		}))
		net.serve(t, "b", inner)
		got := collect(watch(t, t.Context(), net.client(t, client.Config{}, "a", "b"), "/a", kv.WatchOptions{}))
		set(t, store, "/a", "/a")
		got.expect(t, "/a=1", "/a=2")
		for range 100 {
			set(t, store, "/other")
		}
		time.Sleep(time.Minute)
		stop()
		set(t, store, "/a")
		time.Sleep(time.Second)
		if got.expect(t, "/a=103"); polls.Load() != 1 {
			t.Errorf("got %d requests, want 1", polls.Load())
		}
	})
}
