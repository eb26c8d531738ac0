package ingress_test

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
)

func TestOnlyGETsWithoutABodyShareConnections(t *testing.T) {
	t.Parallel()
	m := serve(t, shop(newBackend(t, func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.RemoteAddr) }).addr))
	const requests = 40
	for _, c := range []struct {
		method, body string
		shares       bool
	}{
		{"GET", "", true},
		{"GET", "body", false},
		{"POST", "", false},
	} {
		client := m.client(false)
		connections := map[string]bool{}
		for range requests {
			request, err := http.NewRequestWithContext(t.Context(), c.method, "https://shop.test/", strings.NewReader(c.body))
			check(t, err)
			connections[answer(client.Do(request))] = true
		}
		if shares := len(connections) < requests*3/4; shares != c.shares {
			t.Errorf("%+v: got %d connections for %d requests", c, len(connections), requests)
		}
	}
}

func TestGETsTakeTheBackendsInTurn(t *testing.T) {
	t.Parallel()
	m := serve(t, shop(says(t, "a").addr, says(t, "b").addr, says(t, "c").addr))
	client := m.client(false)
	got := map[string]int{}
	for range 30 {
		got[answer(client.Get("https://shop.test/"))]++
	}
	check(t, want(fmt.Sprint(got) == "map[200 a:10 200 b:10 200 c:10]", "got %v, want ten answers of each", got))
}

func TestARequestWithoutAnAnswerIsRepeatedOnceAndOnlyAGET(t *testing.T) {
	t.Parallel()
	var arrivals, drops atomic.Int64
	drop := func(w http.ResponseWriter, r *http.Request) {
		arrivals.Add(1)
		if drops.Add(-1) >= 0 {
			panic(http.ErrAbortHandler)
		}
		fmt.Fprint(w, r.Header.Get("X-Forwarded-For"))
	}
	m := serve(t, shop(newBackend(t, drop).addr, newBackend(t, drop).addr))
	for _, c := range []struct {
		method          string
		drops, arrivals int64
		want            string
	}{
		{"GET", 1, 2, "200 127.0.0.1"},
		{"GET", 9, 2, "502 "},
		{"POST", 1, 1, "502 "},
	} {
		arrivals.Store(0)
		drops.Store(c.drops)
		request, err := http.NewRequestWithContext(t.Context(), c.method, "https://shop.test/", nil)
		check(t, err)
		if got := answer(m.client(false).Do(request)); !strings.HasPrefix(got, c.want) || arrivals.Load() != c.arrivals {
			t.Errorf("%+v: got %q after %d arrivals", c, got, arrivals.Load())
		}
	}
}
