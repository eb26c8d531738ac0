package ingress_test

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/schedule/ingress"
)

// headers returns lines of a total size, whose values compress badly.
func headers(lines, size int) http.Header {
	h := http.Header{}
	for i := range lines {
		name := fmt.Sprintf("X-%03d", i)
		length := size/lines - len(name+": \r\n")
		h.Set(name, strings.Repeat(rand.Text(), length)[:length])
	}
	return h
}

func TestHeadersPassUpToTheLimitAndLargerOnesLeaveAReason(t *testing.T) {
	t.Parallel()
	m := serve(t, shop(newBackend(t, func(w http.ResponseWriter, r *http.Request) {
		lines, _ := strconv.Atoi(r.FormValue("lines"))
		size, _ := strconv.Atoi(r.FormValue("size"))
		maps.Copy(w.Header(), headers(lines, size))
		if r.URL.Path == "/own" {
			w.WriteHeader(http.StatusBadGateway)
		}
	}).addr))
	const limit = `it may have over 30 KB or 250 lines of headers"`
	for _, http2 := range []bool{false, true} {
		for _, c := range []struct {
			name, path string
			request    http.Header
			status     string // empty if the request fails in any way
			logged     string
		}{
			{"a long cookie", "/", headers(1, 30000), "200", `end=-- error=""`},
			{"a request at both limits", "/", headers(250, 30000), "200", `end=-- error=""`},
			{"a response at both limits", "/?lines=250&size=30000", nil, "200", `end=-- error=""`},
			{"a large request", "/", headers(10, 40000), "", `end=PR error="no valid request: ` + limit},
			{"a request with many lines", "/", headers(600, 10000), "", `end=PR error="no valid request: ` + limit},
			{"a large response", "/?lines=10&size=40000", nil, "502", `end=PH error="no valid response: the connection has ended, or ` + limit},
			{"a response with many lines", "/?lines=300&size=10000", nil, "502", `end=PH error="no valid response: the connection has ended, or ` + limit},
			{"the unit's own 502", "/own", nil, "502", `end=-- error=""`},
		} {
			before := len(m.haproxy.output.String())
			req, err := http.NewRequest(http.MethodPost, "https://shop.test"+c.path, nil)
			check(t, err)
			maps.Copy(req.Header, c.request)
			got := answer(m.client(http2).Do(req))
			if !strings.HasPrefix(got, c.status) || c.status == "" && strings.HasPrefix(got, "200") {
				t.Errorf("%s, HTTP/2 %v: got %q, want the status %q", c.name, http2, got, c.status)
			}
			eventually(t, func() error {
				log := m.haproxy.output.String()[before:]
				return want(strings.Contains(log, c.logged+"\n"), "%s, HTTP/2 %v: got the log %q, want %q", c.name, http2, log, c.logged)
			})
		}
	}
}

// farConn is a connection whose incoming data is late by a round trip.
type farConn struct {
	net.Conn
	roundTrip time.Duration
	arrived   *bufio.Reader
}

func (c farConn) Read(p []byte) (int, error) {
	if c.arrived.Buffered() == 0 {
		_, _ = c.arrived.Peek(1) // Read repeats an error
		time.Sleep(c.roundTrip)
	}
	return c.arrived.Read(p)
}

func TestUploadWithHTTP2NeedsFewRoundTrips(t *testing.T) {
	t.Parallel()
	const roundTrip = 250 * time.Millisecond
	m := serve(t, shop(says(t, "stored").addr))
	client := m.client(true)
	client.Transport.(*http.Transport).DialContext = func(ctx context.Context, network, _ string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, m.addr(true))
		return farConn{conn, roundTrip, bufio.NewReaderSize(conn, 1<<16)}, err
	}
	begin := time.Now()
	resp, err := client.Post("https://shop.test/", "image/png", bytes.NewReader(make([]byte, 10<<20)))
	got := answer(resp, err)
	check(t, want(got == "200 stored" && resp.ProtoMajor == 2, "got %q, want an answer with HTTP/2", got))
	if trips := int(time.Since(begin) / roundTrip); trips > 80 {
		t.Errorf("10 MiB took %d round trips, want far fewer than the 160 of a window of 64 KiB", trips)
	}
}

func TestBalancerClosesIdleConnectionsFirst(t *testing.T) {
	t.Parallel()
	const cloudflare = 900 * time.Second
	routes := shop()
	routes.Behind = behind
	m := serve(t, routes)
	text, err := os.ReadFile(filepath.Join(m.cfg.Dir, "haproxy.cfg"))
	check(t, err)
	timeouts := regexp.MustCompile(`(?m)^  timeout (?:http-keep-alive|client|tunnel) (.*)`).FindAllStringSubmatch(string(text), -1)
	check(t, want(len(timeouts) == 3, "got the timeouts %q, want three", timeouts))
	for _, line := range timeouts {
		if limit, err := time.ParseDuration(line[1]); err != nil || limit <= cloudflare {
			t.Errorf("got %q, want more than %v", line[0], cloudflare)
		}
	}
}

func TestIdleConnectionReachesANewSite(t *testing.T) {
	t.Parallel()
	routes := shop(says(t, "shop").addr)
	m := serve(t, routes)
	want := map[string]string{"https://blog.test/": "200 blog", "https://other.test/": "404", "http://blog.test/": "404"}
	clients := map[string]*http.Client{}
	for url := range want {
		clients[url] = m.client(false)
		post(clients[url], url)
	}
	routes.Sites = append(routes.Sites, ingress.Site{Name: "blog.test", Backends: []netip.AddrPort{says(t, "blog").addr}})
	m.apply(routes)
	for url, client := range clients {
		if got := post(client, url); !strings.HasPrefix(got, want[url]) {
			t.Errorf("POST %s: got %q, want %q", url, got, want[url])
		}
	}
}
