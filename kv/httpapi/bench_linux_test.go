package httpapi_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/httpapi"
)

// discard is an http.ResponseWriter that ignores the response.
type discard struct{ header http.Header }

func (d *discard) Header() http.Header         { return d.header }
func (d *discard) Write(b []byte) (int, error) { return len(b), nil }
func (d *discard) WriteHeader(int)             {}

// rewound is a request body that can be read again after a Seek.
type rewound struct{ *strings.Reader }

func (rewound) Close() error { return nil }

// BenchmarkHandler measures the handler of the API without net/http and without a real store.
func BenchmarkHandler(b *testing.B) {
	for _, c := range []struct {
		name, method, query, body string
		cfg                       httpapi.Config
	}{
		{name: "get", method: "GET"},
		{name: "get quorum", method: "GET", query: "quorum=true&recursive=false"},
		{name: "put", method: "PUT", body: "value=" + strings.Repeat("v", 256)},
		{name: "put escaped", method: "PUT", body: "value=" + strings.Repeat("v%20", 64) + "&ttl=60"},
		{name: "swap", method: "PUT", query: "prevIndex=12", body: "value=" + strings.Repeat("v", 256)},
	} {
		b.Run(c.name, func(b *testing.B) {
			c.cfg.Store = &still{}
			api := httpapi.New(c.cfg)
			r, err := http.NewRequestWithContext(b.Context(), c.method, "/v2/keys/some/key", nil)
			if err != nil {
				b.Fatal(err)
			}
			r.URL = &url.URL{Path: "/v2/keys/some/key", RawQuery: c.query}
			body := rewound{strings.NewReader(c.body)}
			if c.body != "" {
				r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
				r.Body, r.ContentLength = body, int64(len(c.body))
			}
			w := &discard{http.Header{}}
			b.ReportAllocs()
			for b.Loop() {
				_, _ = body.Seek(0, io.SeekStart)
				clear(w.header)
				api.ServeHTTP(w, r)
			}
		})
	}
}

// parked is a store whose watches never get an event.
type parked struct{ still }

func (*parked) Watch(ctx context.Context, _ string, _ kv.WatchOptions) (*kv.Watch, error) {
	return &kv.Watch{Events: func(func(kv.Event, error) bool) { <-ctx.Done() }}, nil
}

// serveTCP serves a store on loopback until the benchmark ends.
func serveTCP(b *testing.B, f serverKind) (api *httpapi.API, dial func() net.Conn) {
	b.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	api = f.api(httpapi.Config{Store: &parked{}})
	ctx, stop := context.WithCancel(b.Context())
	var served sync.WaitGroup
	served.Go(func() { _ = api.Serve(ctx, l) })
	b.Cleanup(func() { stop(); served.Wait() })
	return api, func() net.Conn {
		conn, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			b.Fatal(err)
		}
		return conn
	}
}

// BenchmarkServers measures requests over a TCP connection, including the client and the
// kernel.
func BenchmarkServers(b *testing.B) {
	form := "value=" + strings.Repeat("v", 256)
	for name, wire := range map[string]string{
		"get": "GET /v2/keys/some/key HTTP/1.1\r\nHost: a\r\n\r\n",
		"put": fmt.Sprintf("PUT /v2/keys/some/key HTTP/1.1\r\nHost: a\r\nContent-Type: application/x-www-form-urlencoded\r\n"+
			"Content-Length: %d\r\n\r\n%s", len(form), form),
	} {
		for _, f := range serverKinds {
			b.Run(name+"/"+f.name, func(b *testing.B) {
				_, dial := serveTCP(b, f)
				conn := dial()
				defer conn.Close()
				r := bufio.NewReader(conn)
				b.ReportAllocs()
				begun := cpuTime(b)
				for b.Loop() {
					if _, err := io.WriteString(conn, wire); err != nil {
						b.Fatal(err)
					}
					resp, err := http.ReadResponse(r, nil)
					if err != nil {
						b.Fatal(err)
					}
					_, _ = io.Copy(io.Discard, resp.Body)
				}
				b.ReportMetric(float64(cpuTime(b)-begun)/float64(b.N), "cpu-ns/op")
			})
		}
	}
}

// BenchmarkWaitingWatches measures the memory of a waiting watch and its connection.
func BenchmarkWaitingWatches(b *testing.B) {
	const n = 2000
	for _, f := range serverKinds {
		b.Run(f.name, func(b *testing.B) {
			api, dial := serveTCP(b, f)
			conns := make([]net.Conn, n)
			before := memoryInUse()
			for i := range conns {
				conns[i] = dial()
				defer conns[i].Close()
			}
			idle := memoryInUse() // open connections without a request
			for _, c := range conns {
				_, _ = io.WriteString(c, watchA)
			}
			for friend.Of(api).Counts().Watches < n {
				time.Sleep(time.Millisecond)
			}
			watching := memoryInUse()
			for b.Loop() { // nothing to repeat
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(float64(watching-before)/n, "B/watch")
			b.ReportMetric(float64(idle-before)/n, "B/idle")
		})
	}
}

// memoryInUse returns the size of the heap and the stacks.
func memoryInUse() uint64 {
	debug.FreeOSMemory()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapInuse + m.StackInuse
}

// cpuTime is the processor time that this process has used.
func cpuTime(tb testing.TB) time.Duration {
	tb.Helper()
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		tb.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
