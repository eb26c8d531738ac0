package ingress_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/schedule/ingress"
)

func held(routes ingress.Routes) ingress.Routes {
	routes.Sites = []ingress.Site{routes.Sites[0]}
	routes.Sites[0].Hold = true
	return routes
}

func (m *machine) awaitHeld(open int) {
	m.t.Helper()
	eventually(m.t, func() error {
		s := m.Status()
		got, isHeld := s.Held["shop.test"]
		return want(isHeld && got == open, "status %+v, want the site held with %d open requests", s, open)
	})
}

// orderBook is a server that counts the requests with each body.
type orderBook struct {
	mu     sync.Mutex
	counts map[string]int
}

func (l *orderBook) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.counts[strings.TrimRight(string(body), " ")]++
	fmt.Fprint(w, "booked", r.Header.Get("X-Strake-Deadline"))
}

func (l *orderBook) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return fmt.Sprint(l.counts)
}

func TestHeldRequestsOutlastReloadsAndReachTheNewServerOnce(t *testing.T) {
	t.Parallel()
	old := says(t, "old")
	m := serve(t, shop(old.addr))
	early := m.client(false) // its connection stays with the first worker
	post(early, "https://shop.test/")
	m.apply(held(shop(old.addr)))
	m.awaitHeld(0)
	old.Close()

	var clients sync.WaitGroup
	send := func(client *http.Client, order string, padding int) {
		clients.Go(func() {
			body := strings.NewReader(order + strings.Repeat(" ", padding))
			if got := answer(client.Post("https://shop.test/", "text/plain", body)); got != "200 booked" {
				t.Errorf("order %s: got %q, want the answer of the new server", order, got)
			}
		})
	}
	send(m.client(false), "a", 0)
	send(m.client(true), "b", 3e6)
	send(m.client(false), "c", 3e6)
	routes := held(shop())
	routes.Sites = append(routes.Sites, ingress.Site{Name: "other.test", Backends: []netip.AddrPort{says(t, "other").addr}})
	m.apply(routes)
	m.expect("https://other.test/", "200 other")
	send(early, "d", 0)
	send(m.client(true), "e", 0)
	time.Sleep(200 * time.Millisecond) // the orders arrive
	m.awaitHeld(0)

	orders := &orderBook{counts: map[string]int{}}
	m.apply(shop(newBackend(t, orders.ServeHTTP).addr))
	clients.Wait()
	got := orders.String()
	check(t, want(got == "map[a:1 b:1 c:1 d:1 e:1]", "got the orders %s, want each once", got))
}

func TestHoldNeedsNoReloadAndLosesNoRequest(t *testing.T) {
	t.Parallel()
	server := says(t, "0")
	routes := shop(server.addr)
	m := serve(t, routes)
	stop := m.load()
	for range 3 {
		m.apply(held(routes))
		m.awaitHeld(0)
		server.Close()
		time.Sleep(1200 * time.Millisecond) // HAProxy misses two checks
		l, err := net.Listen("tcp", server.addr.String())
		check(t, err)
		server.Server = &httptest.Server{Listener: l, Config: &http.Server{Handler: server.Config.Handler}}
		server.Start()
		t.Cleanup(server.Close)
		m.apply(routes)
	}
	stop()
	count, err := m.Reloads(t.Context())
	check(t, err)
	check(t, want(count == "0", "got %s reloads, want none", count))
}

func TestHoldBeginsAndEndsInThePauseBetweenReloads(t *testing.T) {
	t.Parallel()
	routes := shop(says(t, "0").addr)
	m := serve(t, routes)
	check(t, m.ProlongPause(t.Context()))
	m.apply(held(routes))
	m.awaitHeld(0)
	m.apply(routes)
	check(t, want(len(m.Status().Held) == 0, "status %+v, want no held site", m.Status()))
}

func TestHeldSiteCountsOpenRequestsButNoStreams(t *testing.T) {
	t.Parallel()
	finish := make(chan struct{})
	var begun atomic.Int64
	routes := shop(newBackend(t, func(w http.ResponseWriter, r *http.Request) {
		begun.Add(1)
		if r.URL.Path == "/events" {
			<-r.Context().Done()
			return
		}
		<-finish
		fmt.Fprint(w, "done")
	}).addr)
	m := serve(t, routes)
	ctx, endStream := context.WithCancel(t.Context())
	defer endStream()
	stream, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://shop.test/events", nil)
	check(t, err)
	stream.Header.Set("Accept", "text/event-stream")
	answers := make(chan string, 3)
	go func() { answers <- answer(m.client(false).Do(stream)) }()
	go func() { answers <- post(m.client(true), "https://shop.test/") }()
	eventually(t, func() error { return want(begun.Load() == 2, "the requests have not begun") })
	routes.Thumbprint = "new" // the first two requests stay in the old worker
	m.apply(routes)
	go func() { answers <- answer(m.client(false).Get("https://shop.test/")) }()
	eventually(t, func() error { return want(begun.Load() == 3, "the third request has not begun") })

	m.apply(held(routes))
	m.awaitHeld(2)
	close(finish)
	m.awaitHeld(0)
	for range 2 {
		got := <-answers
		check(t, want(got == "200 done", "got %q, want the end of an open request", got))
	}
}

func TestHoldHasLimitsInTimeAndNumber(t *testing.T) {
	t.Parallel()
	const limit = 3 * time.Second
	orders := &orderBook{counts: map[string]int{}}
	routes := shop(newBackend(t, orders.ServeHTTP).addr)
	m := newMachine(t, func(c *ingress.ProxyConfig) { c.HoldTime, c.HoldRequests = limit, 2 })
	m.Set(held(routes))
	m.startHAProxy()

	waits := make(chan time.Duration, 3)
	for range cap(waits) {
		go func() {
			begin := time.Now()
			if got := post(m.client(false), "https://shop.test/"); got != "503 the site is being updated\n" {
				t.Errorf("got %q, want a refusal", got)
			}
			waits <- time.Since(begin)
		}()
	}
	first, second := <-waits, <-waits
	<-waits
	check(t, want(first < limit && second >= limit-10*time.Millisecond, "got the waits %v and %v, want only the first below %v", first, second, limit))
	m.apply(routes)
	m.expect("https://shop.test/", "200 booked")
	got := orders.String()
	check(t, want(got == "map[:1]", "got the requests %s, want none of the refused ones", got))
}

func TestHeldRequestsLeaveAtThePaceOfTheServer(t *testing.T) {
	t.Parallel()
	var open, excess atomic.Int64
	routes := shop(newBackend(t, func(w http.ResponseWriter, _ *http.Request) {
		if open.Add(1) > 32 {
			excess.Add(1)
		}
		time.Sleep(200 * time.Millisecond)
		open.Add(-1)
		fmt.Fprint(w, "done")
	}).addr)
	m := serve(t, held(routes))
	client := m.client(true)
	var sent atomic.Int64
	ctx := httptrace.WithClientTrace(t.Context(), &httptrace.ClientTrace{WroteRequest: func(httptrace.WroteRequestInfo) { sent.Add(1) }})
	var clients sync.WaitGroup
	for i := range int64(80) {
		request, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://shop.test/", nil)
		check(t, err)
		clients.Go(func() {
			if got := answer(client.Do(request)); got != "200 done" {
				t.Errorf("got %q, want an answer", got)
			}
		})
		eventually(t, func() error { return want(sent.Load() > i, "request %d is not sent", i) })
	}
	m.apply(routes)
	clients.Wait()
	check(t, want(excess.Load() == 0, "got %d requests beside 32 open ones, want none", excess.Load()))
}

func TestRequestOfABrowserThatHasGivenUpIsNotSent(t *testing.T) {
	t.Parallel()
	orders := &orderBook{counts: map[string]int{}}
	routes := shop(newBackend(t, orders.ServeHTTP).addr)
	m := serve(t, held(routes))
	client := m.client(true)
	client.Timeout = time.Second
	got := post(client, "https://shop.test/")
	check(t, want(strings.Contains(got, "Client.Timeout"), "got %q, want a timeout", got))
	time.Sleep(200 * time.Millisecond) // HAProxy learns of the end
	m.apply(routes)
	time.Sleep(200 * time.Millisecond) // it would send them now
	m.expect("https://shop.test/", "200 booked")
	got = orders.String()
	check(t, want(got == "map[:1]", "got the requests %s, want only the last one", got))
}

func TestNextProcessEndsTheHoldsOfTheLast(t *testing.T) {
	t.Parallel()
	routes := shop(says(t, "shop").addr)
	m := serve(t, held(routes))
	m.stopProxy()
	m.runProxy()
	m.apply(routes)
	client := m.client(false)
	client.Timeout = 10 * time.Second // less than is left of the lease
	got := post(client, "https://shop.test/")
	check(t, want(got == "200 shop", "got %q, want an answer", got))
}

func TestHAProxyWithoutLuaServesAndSaysThatItCannotHold(t *testing.T) {
	real := ingress.Command(ingress.ProxyConfig{})[0]
	program := script(t, "haproxy", `[ $1 = -vv ] && exec echo "Feature list : -LUA +OPENSSL"; exec `+real+` "$@"`)
	m := newMachine(t, func(c *ingress.ProxyConfig) { c.Program = program })
	routes := shop(says(t, "shop").addr)
	m.Set(routes)
	m.startHAProxy()
	m.apply(held(routes))
	m.awaitProblem("built without Lua")
	m.expect("https://shop.test/", "200 shop")
	check(t, want(m.Status().Held == nil, "got %+v, want no held site", m.Status()))
}

func TestOnlyACutEndsDownloadsAndStreams(t *testing.T) {
	t.Parallel()
	t.Run("in the current worker", func(t *testing.T) { cutRequests(t, false) })
	t.Run("in an old worker", func(t *testing.T) { cutRequests(t, true) })
}

func cutRequests(t *testing.T, reloads bool) {
	finish := make(chan struct{})
	var open atomic.Int64
	routes := shop(newBackend(t, func(w http.ResponseWriter, r *http.Request) {
		open.Add(1)
		defer open.Add(-1)
		if r.Method == http.MethodPost {
			<-finish
			fmt.Fprint(w, "done")
			return
		}
		for r.Context().Err() == nil {
			fmt.Fprintln(w, "more")
			w.(http.Flusher).Flush()
			time.Sleep(20 * time.Millisecond)
		}
	}).addr)
	m := serve(t, routes)
	wantLong := func(count int) {
		t.Helper()
		got, err := friend.Of(m.Proxy).LongRequests(t.Context(), []string{"shop.test"})
		check(t, want(err == nil && got == count, "got %d long requests and %v, want %d", got, err, count))
	}
	wantLong(0)
	stream, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://shop.test/", nil)
	check(t, err)
	stream.Header.Set("Accept", "text/event-stream")
	var clients sync.WaitGroup
	clients.Go(func() { answer(m.client(false).Do(stream)) })
	clients.Go(func() { answer(m.client(true).Get("https://shop.test/")) })
	order := make(chan string, 1)
	go func() { order <- post(m.client(false), "https://shop.test/") }()
	eventually(t, func() error { return want(open.Load() == 3, "the requests have not begun") })
	wantLong(2)
	if reloads {
		routes.Sites = append(routes.Sites, routes.Sites[0])
		routes.Sites[1].Name = "www.shop.test"
		m.apply(routes)
	}

	m.apply(held(routes))
	m.awaitHeld(1)
	cut := held(routes)
	cut.Sites[0].Cut = true
	m.apply(cut)
	m.awaitHeld(1)
	check(t, want(open.Load() == 3, "a request has ended while the order was open"))
	close(finish)
	got := <-order
	check(t, want(got == "200 done", "got %q, want the answer to the order", got))
	clients.Wait()
	m.awaitHeld(0)
}
