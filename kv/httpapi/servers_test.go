package httpapi_test

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/auth"
	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/memory"
)

// streams is the number of streams that TestBothServersRespondTheSame sends.
const streams = 60

var requestSeed = flag.Uint64("httpapi.seed", 1, "seed of the random requests")

// TestBothServersRespondTheSame sends random streams of requests, many of them unusual or
// invalid, to a server with the fast path and to one without. Both get the same pieces of a
// stream at the same time. The responses must be equal byte for byte.
func TestBothServersRespondTheSame(t *testing.T) {
	seed := *requestSeed
	r := rand.New(rand.NewPCG(seed, 1))
	g := stream{badRequest{r}}
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		for i := range streams {
			pieces := g.cut(g.next())
			if err := p.compare(pieces); err != nil {
				t.Errorf("seed %d, stream %d: %v, for\n%q", seed, i, err, pieces)
				break
			}
		}
		p.close()
	})
}

// FuzzBothServers is TestBothServersRespondTheSame with arbitrary bytes.
func FuzzBothServers(f *testing.F) {
	g := stream{badRequest{rand.New(rand.NewPCG(1, 1))}}
	for range 20 {
		f.Add([]byte(g.next()), uint64(1))
	}
	f.Add([]byte("GET /v2/keys/a HTTP/1.1\r\nHost: a\r\n\r\n\r\nOPTION"), uint64(1))
	f.Fuzz(func(t *testing.T, wire []byte, seed uint64) {
		g := stream{badRequest{rand.New(rand.NewPCG(seed, 1))}}
		synctest.Test(t, func(t *testing.T) {
			p := newPair(t)
			defer p.close()
			if err := p.compare(g.cut(string(wire))); err != nil {
				t.Fatalf("%v, for %q", err, wire)
			}
		})
	})
}

// server serves a store until stop is called.
func server(t *testing.T, f serverKind, cfg httpapi.Config) (api *httpapi.API, l *pipeListener, stop func()) {
	t.Helper()
	l = newPipeListener()
	api = f.api(cfg)
	ctx, cancel := context.WithCancel(t.Context())
	var served sync.WaitGroup
	served.Go(func() {
		if err := api.Serve(ctx, l); err != nil {
			t.Errorf("serve: %v", err)
		}
	})
	return api, l, func() { cancel(); served.Wait() }
}

// dialPeer connects a client, sends wire and reads all responses.
func dialPeer(t *testing.T, l *pipeListener, wire string) *peer {
	t.Helper()
	conn, err := l.dial()
	if err != nil {
		t.Fatal(err)
	}
	p := &peer{conn: conn}
	go p.read()
	if _, err := io.WriteString(conn, wire); err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
	return p
}

const watchA = "GET /v2/keys/a?wait=true HTTP/1.1\r\nHost: a\r\n\r\n"

func TestAWatchEndsWhenItsPipeIsClosed(t *testing.T) {
	eachServer(t, func(t *testing.T, f serverKind) {
		store := memory.New()
		defer store.Close()
		api, l, stop := server(t, f, httpapi.Config{Store: store})
		defer stop()
		for _, then := range []string{"", "G"} { // the start of the next request
			p := dialPeer(t, l, watchA)
			if then != "" {
				_, _ = io.WriteString(p.conn, then)
				synctest.Wait()
			}
			if got := friend.Of(api).Counts().Watches; got != 1 {
				t.Fatalf("%d watches, want 1", got)
			}
			p.conn.Close()
			if then != "" {
				mustSet(t, store, "/a") // after early data the server notices the disconnect only when it writes
			}
			synctest.Wait()
			if got := friend.Of(api).Counts().Watches; got != 0 {
				t.Errorf("with %q sent before: %d watches after the client disconnected, want none", then, got)
			}
		}
	})
}

func TestARequestSentDuringAWatchIsServedAfterIt(t *testing.T) {
	eachServer(t, func(t *testing.T, f serverKind) {
		store := memory.New()
		defer store.Close()
		_, l, stop := server(t, f, httpapi.Config{Store: store})
		defer stop()
		const get = "GET /v2/keys/a HTTP/1.1\r\nHost: a\r\n\r\n"
		p := dialPeer(t, l, watchA+get)
		defer p.conn.Close()
		wrote := make(chan error, 1)
		go func() { // blocks, since the server reads only one byte of it during the watch
			_, err := io.WriteString(p.conn, get)
			wrote <- err
		}()
		synctest.Wait()
		mustSet(t, store, "/a")
		if err := <-wrote; err != nil {
			t.Error(err)
		}
		synctest.Wait()
		if got := strings.Count(p.state(), "HTTP/1.1 200 OK"); got != 3 || !strings.HasSuffix(p.state(), "ended: false") {
			t.Errorf("got %d answers, want 3: %s", got, p.state())
		}
	})
}

// The whitelist protects against DNS rebinding: the attacker's host name resolves to this
// server's address, so a script of the attacker's web page can send requests to the server.
// The Host header of these requests has the attacker's host name.
func TestHostsOutsideTheWhitelistAreRefused(t *testing.T) {
	eachServer(t, func(t *testing.T, f serverKind) {
		for _, tt := range []struct {
			allowed []string
			host    string
			want    string
		}{
			{nil, "evil.example", "200 OK"},
			{[]string{"*"}, "evil.example", "200 OK"},
			{[]string{"good.example"}, "good.example", "200 OK"},
			{[]string{"good.example"}, "good.example:2379", "200 OK"},
			{[]string{"a", "::1"}, "[::1]:2379", "200 OK"},
			{[]string{"good.example"}, "evil.example", "421 Misdirected Request"},
			{[]string{"good.example"}, "sub.good.example", "421 Misdirected Request"},
			{[]string{"good.example"}, "127.0.0.1", "421 Misdirected Request"},
			{[]string{"good.example"}, "localhost:2379", "421 Misdirected Request"},
		} {
			_, l, stop := server(t, f, httpapi.Config{Store: &echo{}, HostWhitelist: tt.allowed})
			for _, path := range []string{"/v2/keys/a", "/version"} {
				p := dialPeer(t, l, "GET "+path+" HTTP/1.1\r\nHost: "+tt.host+"\r\n\r\n")
				if got := p.state(); !strings.Contains(got, "HTTP/1.1 "+tt.want) {
					t.Errorf("GET %s of host %s with whitelist %q answers %s, want status %s", path, tt.host, tt.allowed, got, tt.want)
				}
				p.conn.Close()
			}
			stop()
		}
	})
}

// removable is a store that can end like a *member.Member.
type removable struct {
	*memory.Store
	done chan struct{}
}

func (m removable) Done() <-chan struct{} { return m.done }
func (m removable) Err() error            { return kv.ErrMemberRemoved }

func TestServeEnforcesStoredUsersAndEndsWithTheMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := removable{memory.New(), make(chan struct{})}
		defer m.Close()
		authority, err := auth.Open(t.Context(), auth.Config{Store: m, Cost: bcrypt.MinCost})
		if err != nil {
			t.Fatal(err)
		}
		lockUp(t, authority)
		authority.Close()

		listeners := []*pipeListener{newPipeListener(), newPipeListener()}
		served := make(chan error)
		go func() { served <- httpapi.Serve(t.Context(), httpapi.Config{Store: m}, listeners[0], listeners[1]) }()
		for i, l := range listeners {
			p := dialPeer(t, l, "GET /v2/keys/a HTTP/1.1\r\nHost: a\r\n\r\n")
			if got := p.state(); !strings.Contains(got, "HTTP/1.1 401 ") {
				t.Errorf("listener %d: a guest gets %s, want status 401", i, got)
			}
			p.conn.Close()
		}
		close(m.done)
		if err := <-served; !errors.Is(err, kv.ErrMemberRemoved) {
			t.Errorf("Serve returned %v, want the error of the member", err)
		}
	})
}

// slow is a store whose Set takes some time.
type slow struct {
	echo
	takes time.Duration
}

func (s *slow) Set(ctx context.Context, _, _ string, _ kv.SetOptions) (kv.Event, error) {
	select {
	case <-ctx.Done():
		return kv.Event{}, ctx.Err()
	case <-time.After(s.takes):
		return stillEvent, nil
	}
}

func TestRequestsMayContinueForTheGracePeriod(t *testing.T) {
	for _, c := range []struct {
		takes, ends time.Duration
		answer      string
	}{
		{2 * time.Second, 2 * time.Second, "Connection: close"},
		{time.Hour, 3 * time.Second, ""},
	} {
		eachServer(t, func(t *testing.T, f serverKind) {
			_, l, stop := server(t, f, httpapi.Config{Store: &slow{takes: c.takes}, Grace: 3 * time.Second})
			fresh := dialPeer(t, l, "")
			waits := dialPeer(t, l, "GET /v2/keys/a HTTP/1.1\r\nHost: a\r\n\r\n")
			put := dialPeer(t, l, "PUT /v2/keys/a HTTP/1.1\r\nHost: a\r\n\r\n")
			begun := time.Now()
			stop()
			// net/http polls for the end of its connections.
			if took := time.Since(begun); took < c.ends || took > c.ends+time.Second {
				t.Errorf("with a put of %v: ended after %v, want %v", c.takes, took, c.ends)
			}
			synctest.Wait()
			if got := put.state(); !strings.Contains(got, c.answer) || c.answer == "" && !strings.HasPrefix(got, `""`) {
				t.Errorf("put of %v: got %s, want %q", c.takes, got, c.answer)
			}
			for _, p := range []*peer{fresh, waits, put} {
				if got := p.state(); !strings.HasSuffix(got, "ended: true") {
					t.Errorf("a connection is open after Serve returned: %s", got)
				}
				p.conn.Close()
			}
		})
	}
}

// panics is a store whose Get panics.
type panics struct{ echo }

func (*panics) Get(context.Context, string, kv.GetOptions) (kv.Event, error) { panic("of the store") }

func TestAPanicClosesOnlyItsConnection(t *testing.T) {
	eachServer(t, func(t *testing.T, f serverKind) {
		_, l, stop := server(t, f, httpapi.Config{Store: &panics{}, MaxConns: 1})
		defer stop()
		for range 2 { // the second one needs the slot of the first
			p := dialPeer(t, l, "GET /v2/keys/a HTTP/1.1\r\nHost: a\r\n\r\n")
			if got := p.state(); got != `"", ended: true` {
				t.Errorf("got %s", got)
			}
			p.conn.Close()
		}
	})
}

// pair is a server with the fast path and one without.
type pair struct {
	listeners [2]*pipeListener
	close     func()
}

func newPair(t *testing.T) *pair {
	p := &pair{}
	ctx, stop := context.WithCancel(t.Context())
	var served sync.WaitGroup
	var stores []io.Closer
	for i, f := range serverKinds {
		store := memory.New()
		stores = append(stores, store)
		l := newPipeListener()
		p.listeners[i] = l
		api := f.api(httpapi.Config{
			Store: store, Cluster: newTrio(false), MaxHeaderBytes: 8 << 10, MaxBodyBytes: 20_000,
			ReadTimeout: time.Minute, // less than WriteTimeout, so that always the same timeout expires first
		})
		served.Go(func() { _ = api.Serve(ctx, l) })
	}
	p.close = func() {
		stop()
		served.Wait()
		for _, s := range stores {
			s.Close()
		}
	}
	return p
}

// compare sends pieces to both servers. It compares the responses and whether the connections
// are still open, at once and after some time.
func (p *pair) compare(pieces []string) error {
	var peers [2]*peer
	for i, l := range p.listeners {
		conn, err := l.dial()
		if err != nil {
			return err
		}
		defer conn.Close()
		peers[i] = &peer{conn: conn, pieces: make(chan string, len(pieces))}
		go peers[i].read()
		go peers[i].write()
		defer close(peers[i].pieces)
	}
	for _, s := range pieces {
		for _, p := range peers {
			p.pieces <- s
		}
		synctest.Wait()
	}
	for _, pause := range []time.Duration{0, time.Second, time.Hour} {
		time.Sleep(pause)
		synctest.Wait()
		if got, want := peers[0].state(), peers[1].state(); got != want {
			at := 0
			for at < min(len(got), len(want)) && got[at] == want[at] {
				at++
			}
			return fmt.Errorf("after %v, byte %d:\n got ...%s\nwant ...%s", pause, at, got[max(0, at-500):], want[max(0, at-500):])
		}
	}
	return nil
}

// peer is a client that stores everything it receives.
type peer struct {
	conn   net.Conn
	pieces chan string

	mu    sync.Mutex
	got   bytes.Buffer
	ended bool
}

func (p *peer) write() {
	for s := range p.pieces {
		_, _ = io.WriteString(p.conn, s) // the server may close the connection before it has read everything
	}
}

func (p *peer) read() {
	b := make([]byte, 4096)
	for {
		n, err := p.conn.Read(b)
		p.mu.Lock()
		p.got.Write(b[:n])
		p.ended = err != nil
		p.mu.Unlock()
		if err != nil {
			return
		}
	}
}

func (p *peer) state() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return fmt.Sprintf("%q, ended: %v", p.got.String(), p.ended)
}

// stream generates the input of a connection.
type stream struct{ badRequest }

// next returns some requests. The last one may be incomplete.
func (g stream) next() string {
	var b strings.Builder
	for range 1 + g.IntN(6) {
		switch g.IntN(10) {
		case 0:
			wire, _ := g.badRequest.next()
			b.WriteString(wire)
		case 1:
			b.WriteString(g.odd())
		default:
			b.WriteString(g.plain())
		}
	}
	all := b.String()
	if g.IntN(8) == 0 {
		all = all[:g.IntN(len(all))]
	}
	return all
}

// cut splits a stream into random pieces.
func (g stream) cut(s string) []string {
	var pieces []string
	most := max(pick(g.Rand, 20, 200, 100_000), len(s)/100)
	for s != "" {
		n := min(len(s), 1+g.IntN(most))
		pieces = append(pieces, s[:n])
		s = s[n:]
	}
	return pieces
}

// plain returns a request as clients send it.
func (g stream) plain() string {
	path := "/v2/keys" + pick(g.Rand, "", "/", "/a", "/b", "/d/a", "/d/b/c", "/d", "/é%2f%20x", "/a%2Fb", "/d/")
	extra := pick(g.Rand, "", "", "User-Agent: test/1.0\r\nAccept: */*\r\n", "Connection: keep-alive\r\n", "X:\t y \r\n")
	switch g.IntN(5) {
	case 0:
		return g.request("GET", path+pick(g.Rand, "", "?recursive=true&sorted=true", "?quorum=true&sorted=1", "?sorted=true"), extra)
	case 1:
		return g.request("DELETE", path+pick(g.Rand, "", "?recursive=true", "?dir=true", "?prevValue=1"), extra)
	case 2:
		wait := pick(g.Rand, "?wait=true&waitIndex=1", "?wait=true&waitIndex=1&recursive=true", "?wait=true&waitIndex=1&recursive=true&stream=true", "?wait=true")
		if strings.HasSuffix(wait, "e=1") || g.IntN(20) == 0 {
			return g.request("GET", path+wait, extra)
		}
		return g.request("GET", "/v2/keys/?wait=true&recursive=true&waitIndex=1", extra)
	}
	value := strings.Repeat(pick(g.Rand, "v", "%20+", "\xff<"), pick(g.Rand, 0, 1, 10, 100, 3000, 6000))
	form := "value=" + value + pick(g.Rand, "", "&ttl=60", "&prevExist=true", "&prevExist=false", "&noValueOnSuccess=true", "&dir=true")
	extra += pick(g.Rand, "Content-Type", "content-type") + ": application/x-www-form-urlencoded\r\n"
	return g.request(pick(g.Rand, "PUT", "PUT", "POST"), path+pick(g.Rand, "", "?prevIndex=5", "?ttl=5"), extra, form)
}

// odd returns a request that two HTTP servers may parse differently.
func (g stream) odd() string {
	const form = "Content-Type: application/x-www-form-urlencoded\r\n"
	line := pick(g.Rand, "PUT", "GET", "POST", "DELETE", "HEAD", "OPTIONS") + " " +
		pick(g.Rand, "/v2/keys/a", "/v2/keys//a", "/v2/keys/a/../b", "/v2/keysx", "http://h/v2/keys/a", "/v2/keys/a?", "/v2/keys/a??x", "/v2/keys/a#b",
			"/v2/keys/%zz", "/v2/keys/\xff", "/v2/keys/a b", "/v2/keys/%00", "//v2/keys/a", "*", "/version") +
		pick(g.Rand, " ", "  ", "\t") + pick(g.Rand, "HTTP/1.1", "HTTP/1.1", "HTTP/1.1", "HTTP/1.0", "HTTP/1.1 ", "HTTP/2.0", "http/1.1", "")
	head := pick(g.Rand, "Host: a\r\n", "host:a\r\n", "Host: a\r\nHost: a\r\n", "Host:\r\n", "", "Host: a/b\r\n", "Host : a\r\n")
	head += pick(g.Rand, "", "", "Connection: close\r\n", "Connection: Keep-Alive, x\r\n", "Connection: upgrade\r\nUpgrade: h2c\r\n", "Expect: 100-continue\r\n",
		"Expect: else\r\n", " folded: x\r\n", "X: y\r\n folded\r\n", "X\x00: y\r\n", "X: \x01\r\n", "X: \xff\r\n", ": x\r\n", "X y: z\r\n", "Authorization: Basic eDp5\r\n", "Origin: http://a\r\n")
	head += pick(g.Rand, form, "", "Content-Type: Application/x-www-form-urlencoded; charset=utf-8\r\n", form+form)
	body := "value=1"
	head += pick(g.Rand,
		"Content-Length: 7\r\n", "Content-Length: 7\r\nContent-Length: 7\r\n", "Content-Length: 7\r\nContent-Length: 5\r\n", "Content-Length: +7\r\n",
		"Content-Length: 07\r\n", "Content-Length: 7, 7\r\n", "Content-Length:\r\n", "Content-Length: 0\r\n", "Content-Length: 99999999999999999999\r\n",
		"Content-Length : 7\r\n", "Content-Length: 0x7\r\n",
		"Transfer-Encoding: chunked\r\n", "Transfer-Encoding: chunked\r\nContent-Length: 7\r\n", "transfer-encoding: identity\r\n", "Transfer-Encoding: x\r\n")
	if strings.Contains(head, "chunked") {
		body = "7\r\nvalue=1\r\n" + pick(g.Rand, "0\r\n\r\n", "0\r\nTrailer: x\r\n\r\n", "zz\r\n")
	}
	wire := line + "\r\n" + head + "\r\n" + body
	switch g.IntN(8) {
	case 0: // bare line feeds
		return strings.ReplaceAll(wire, "\r\n", "\n")
	case 1:
		return strings.Replace(wire, "\r\n", pick(g.Rand, "\n", "\r", "\r\r\n", "\n\r\n"), 1)
	case 2:
		return pick(g.Rand, "\r\n", "\n", "\r", "\r\n\r\n\r\n") + wire
	}
	return wire
}

// signaling is a store for tests of watches. A watch sends to the channel waits when it waits
// for an event, and to ended when its context has ended. The test sends to events to trigger
// an event.
type signaling struct {
	still
	waits, ended chan struct{}
	events       chan struct{}
}

func (s *signaling) Watch(ctx context.Context, key string, _ kv.WatchOptions) (*kv.Watch, error) {
	return &kv.Watch{Index: 1, Events: func(yield func(kv.Event, error) bool) {
		s.waits <- struct{}{}
		select {
		case <-s.events:
			yield(kv.Event{Action: kv.ActionSet, Node: kv.Node{Key: key, ModifiedIndex: 2, CreatedIndex: 2}, Index: 2}, nil)
		case <-ctx.Done():
			s.ended <- struct{}{}
		}
	}}, nil
}

// serveWatches serves a signaling store over TCP, since the poller needs sockets. The
// function watch opens a watch and returns when the watch waits for an event.
func serveWatches(t *testing.T, f serverKind) (s *signaling, watch func() net.Conn, stop func()) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s = &signaling{waits: make(chan struct{}, 100), ended: make(chan struct{}, 100), events: make(chan struct{})}
	api := f.api(httpapi.Config{Store: s})
	ctx, cancel := context.WithCancel(context.Background())
	var served sync.WaitGroup
	served.Go(func() { _ = api.Serve(ctx, l) })
	stop = func() { cancel(); served.Wait() }
	t.Cleanup(stop)
	return s, func() net.Conn {
		conn, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		_, _ = io.WriteString(conn, watchA)
		<-s.waits
		return conn
	}, stop
}

func TestAWatchEndsWhenItsClientDisconnects(t *testing.T) {
	for _, f := range serverKinds {
		t.Run(f.name, func(t *testing.T) {
			s, watch, _ := serveWatches(t, f)
			for _, conn := range []net.Conn{watch(), watch(), watch()} {
				conn.Close()
				<-s.ended
			}
		})
	}
}

func TestARequestMayArriveWhileAWatchWaits(t *testing.T) {
	for _, f := range serverKinds {
		t.Run(f.name, func(t *testing.T) {
			s, watch, _ := serveWatches(t, f)
			conn := watch()
			r := bufio.NewReader(conn)
			read := func() string {
				t.Helper()
				resp, err := http.ReadResponse(r, nil)
				if err != nil {
					t.Fatal(err)
				}
				b, err := io.ReadAll(resp.Body)
				if err != nil {
					t.Fatal(err)
				}
				return string(b)
			}
			_, _ = io.WriteString(conn, watchA)
			const want = `{"action":"set","node":{"key":"/a","value":"","modifiedIndex":2,"createdIndex":2}}` + "\n"
			for range 2 {
				s.events <- struct{}{}
				if got := read(); got != want {
					t.Errorf("answer is %q, want %q", got, want)
				}
			}
			// The client disconnects while the second of two watches waits.
			_, _ = io.WriteString(conn, watchA)
			<-s.waits
			<-s.waits
			conn.Close()
			<-s.ended
		})
	}
}

func TestWatchesEndWhenTheServerStops(t *testing.T) {
	for _, f := range serverKinds {
		t.Run(f.name, func(t *testing.T) {
			_, watch, stop := serveWatches(t, f)
			conns := []net.Conn{watch(), watch(), watch()}
			stop()
			for _, conn := range conns {
				_, _ = io.Copy(io.Discard, conn) // returns when the server has closed the connection
			}
		})
	}
}
