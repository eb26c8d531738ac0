package httpapi_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/memory"
)

// failing is a store whose Set returns err. If err is context.DeadlineExceeded, Set first
// waits for the end of the context.
type failing struct {
	echo
	err error
}

func (f *failing) Set(ctx context.Context, _, _ string, _ kv.SetOptions) (kv.Event, error) {
	if errors.Is(f.err, context.DeadlineExceeded) {
		<-ctx.Done()
		return kv.Event{}, ctx.Err()
	}
	return kv.Event{}, f.err
}

func TestEachErrorHasItsStatus(t *testing.T) {
	for _, c := range []struct {
		err    error
		status int
		body   string
	}{
		{&kv.Error{Code: 100, Cause: "/a", Index: 7}, 404, `{"errorCode":100,"message":"Key not found","cause":"/a","index":7}`},
		{&kv.Error{Code: 101}, 412, `{"errorCode":101,"message":"Compare failed","index":0}`},
		{&kv.Error{Code: 102}, 403, `{"errorCode":102,"message":"Not a file","index":0}`},
		{&kv.Error{Code: 104}, 400, `{"errorCode":104,"message":"Not a directory","index":0}`},
		{&kv.Error{Code: 105}, 412, `{"errorCode":105,"message":"Key already exists","index":0}`},
		{&kv.Error{Code: 107}, 400, `{"errorCode":107,"message":"Root is read only","index":0}`},
		{&kv.Error{Code: 108}, 403, `{"errorCode":108,"message":"Directory not empty","index":0}`},
		{&kv.Error{Code: 110}, 401, `{"errorCode":110,"message":"The request requires user authentication","index":0}`},
		{&kv.Error{Code: 300, Err: errors.New("inner")}, 500, `{"errorCode":300,"message":"Raft Internal Error","index":0}`},
		{&kv.Error{Code: 301}, 500, `{"errorCode":301,"message":"During Leader Election","index":0}`},
		{&kv.Error{Code: 400}, 400, `{"errorCode":400,"message":"watcher is cleared due to etcd recovery","index":0}`},
		{fmt.Errorf("wrapped: %w", kv.ErrKeyNotFound), 404, `{"errorCode":100,"message":"Key not found","index":0}`},
		{errors.New("disk on fire"), 500, `{"errorCode":300,"message":"Raft Internal Error","cause":"disk on fire","index":0}`},
		{context.DeadlineExceeded, 500, `{"errorCode":300,"message":"Raft Internal Error","cause":"etcdserver: request timed out","index":0}`},
	} {
		synctest.Test(t, func(t *testing.T) {
			var log bytes.Buffer
			api := httpapi.New(httpapi.Config{
				Store:  &failing{err: c.err},
				Logger: slog.New(slog.NewTextHandler(&log, nil)),
			})
			start := time.Now()
			w := httptest.NewRecorder()
			api.ServeHTTP(w, form("PUT", "/v2/keys/a", "value=1"))
			if got := strings.TrimSpace(w.Body.String()); w.Code != c.status || got != c.body {
				t.Errorf("error %v:\n got %d %s\nwant %d %s", c.err, w.Code, got, c.status, c.body)
			}
			if took := time.Since(start); took > 7*time.Second {
				t.Errorf("error %v came after %v, want at most 7s", c.err, took)
			}
			if logged := log.Len() > 0; logged != (c.status == 500) {
				t.Errorf("error %v: logged %q", c.err, log.String())
			}
		})
	}
}

func TestAWatchFromLostHistoryIsRefused(t *testing.T) {
	store := memory.New()
	store.HistoryEvents = 10
	defer func() { _ = store.Close() }()
	for range 5000 { // the store deletes history in large batches
		mustSet(t, store, "/a")
	}
	w := httptest.NewRecorder()
	httpapi.New(httpapi.Config{Store: store}).ServeHTTP(w, form("GET", "/v2/keys/b?wait=true&waitIndex=1", ""))
	want := `{"errorCode":401,"message":"The event in requested index is outdated and cleared","cause":"the requested history has been cleared [`
	if got := w.Body.String(); w.Code != http.StatusBadRequest || !strings.HasPrefix(got, want) || w.Header().Get("X-Etcd-Index") != "5000" {
		t.Errorf("got %d %s, index %s; want 400 %s.../1], index 5000", w.Code, got, w.Header().Get("X-Etcd-Index"), want)
	}
	// With the header, clients need not parse the text.
	oldest, _, _ := strings.Cut(strings.TrimPrefix(w.Body.String(), want), "/")
	if got := w.Header().Get("X-Etcd-Oldest-Index"); got != oldest || got == "" {
		t.Errorf("oldest index is %q, want %q", got, oldest)
	}
}

func TestMetricsAreServedIfConfigured(t *testing.T) {
	api := httpapi.New(httpapi.Config{Store: &echo{}, Metrics: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintln(w, "up 1")
	})})
	w := httptest.NewRecorder()
	api.ServeHTTP(w, httptest.NewRequest("GET", "/metrics", nil))
	if w.Code != 200 || w.Body.String() != "up 1\n" {
		t.Errorf("got %d %q, want 200 %q", w.Code, w.Body, "up 1\n")
	}
}

func TestAStoreWithoutAClusterIsHealthyAndHasNoMembers(t *testing.T) {
	api := httpapi.New(httpapi.Config{Store: &echo{}})
	for target, want := range map[string]string{
		"/health":             `200 {"health":"true"}`,
		"/v2/members":         `200 {"members":[]}`,
		"/v2/members/leader":  `503 {"message":"During election"}`,
		"/v2/machines":        `200 `,
		"/version":            `200 {"etcdserver":"3.4.0","etcdcluster":"2.3.0"}`,
		"/v2/keys/a?wait=yes": `400 {"errorCode":209,"message":"Invalid field","cause":"invalid value for \"wait\"","index":0}`,
	} {
		w := httptest.NewRecorder()
		api.ServeHTTP(w, httptest.NewRequest("GET", target, nil))
		if got := fmt.Sprint(w.Code, " ", strings.TrimSpace(w.Body.String())); got != want {
			t.Errorf("GET %s: got %s, want %s", target, got, want)
		}
	}
}

// A gRPC client uses HTTP/2 from the first byte. Without an error it would retry until a
// timeout.
func TestClientsOfTheV3APIGetAnErrorAtOnce(t *testing.T) {
	eachServer(t, func(t *testing.T, f serverKind) {
		_, l, stop := server(t, f, httpapi.Config{Store: &echo{}, MaxConns: 1})
		defer stop()
		for _, path := range []string{"/etcdserverpb.KV/Put", "/etcdserverpb.Watch/Watch"} {
			resp, body := post(t, l, true, path, "application/grpc")
			if resp.StatusCode != http.StatusOK || resp.Header.Get("Grpc-Status") != "12" || !strings.Contains(resp.Header.Get("Grpc-Message"), "v2 API only") {
				t.Errorf("gRPC call of %s gets %s, %v, %q, want gRPC status 12 and why", path, resp.Status, resp.Header, body)
			}
		}
		for _, path := range []string{"/v3/kv/put", "/v3beta/kv/range", "/v3alpha/watch"} {
			resp, body := post(t, l, false, path, "application/json")
			if resp.StatusCode != http.StatusNotImplemented || !strings.Contains(body, `"message":"this server speaks the etcd v2 API only`) {
				t.Errorf("POST %s gets %s, %s, want status 501 and why", path, resp.Status, body)
			}
		}
	})
}

// post sends an empty request on a new connection, over HTTP/2 or HTTP/1.1.
func post(t *testing.T, l *pipeListener, http2 bool, path, contentType string) (resp *http.Response, body string) {
	t.Helper()
	transport := &http.Transport{
		Protocols:   new(http.Protocols),
		DialContext: func(context.Context, string, string) (net.Conn, error) { return l.dial() },
	}
	transport.Protocols.SetHTTP1(!http2)
	transport.Protocols.SetUnencryptedHTTP2(http2)
	defer transport.CloseIdleConnections()
	resp, err := (&http.Client{Transport: transport}).Post("http://a"+path, contentType, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp, string(b)
}

func TestVarsShowTheProcess(t *testing.T) {
	w := ask(httpapi.New(httpapi.Config{Store: &echo{}, Cluster: newTrio(false)}), "GET", "/debug/vars")
	if got := w.Header().Get("Content-Type"); w.Code != 200 || got != "application/json; charset=utf-8" {
		t.Fatalf("got %d, type %q", w.Code, got)
	}
	var vars struct {
		Cmdline  []string
		Memstats struct{ HeapAlloc uint64 }
		Raft     struct {
			Term, Commit uint64
			Lead         string
		} `json:"raft.status"`
	}
	if err := json.Unmarshal(w.Body.Bytes(), &vars); err != nil {
		t.Fatal(err)
	}
	if len(vars.Cmdline) == 0 || vars.Memstats.HeapAlloc == 0 || vars.Raft.Term != 7 || vars.Raft.Commit != 42 || vars.Raft.Lead != "1a" {
		t.Errorf("got %+v", vars)
	}
	if !strings.Contains(w.Body.String(), `"file_descriptor_limit":`) {
		t.Error("the limit of file descriptors is missing")
	}
}

func TestTheProfilerServesAllPathsBelowDebugPprof(t *testing.T) {
	api := httpapi.New(httpapi.Config{Store: &echo{}, Profiler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, "profile of "+r.URL.Path)
	})})
	for path, want := range map[string]string{
		"/debug/pprof/heap": "profile of /debug/pprof/heap",
		"/debug/pprof/":     "profile of /debug/pprof/",
		"/debug/pprofs":     "404 page not found\n",
	} {
		if got := ask(api, "POST", path).Body.String(); got != want {
			t.Errorf("%s: got %q, want %q", path, got, want)
		}
	}
}

func TestLogLevelsHaveTheNamesOfEtcd(t *testing.T) {
	level := new(slog.LevelVar)
	api := httpapi.New(httpapi.Config{Store: &echo{}, LogLevel: level})
	for name, want := range map[string]slog.Level{
		"debug": slog.LevelDebug, "T": slog.LevelDebug, "4": slog.LevelDebug, "Info": slog.LevelInfo, "NOTICE": slog.LevelInfo,
		"w": slog.LevelWarn, "1": slog.LevelWarn, "CRITICAL": slog.LevelError, "0": slog.LevelError,
	} {
		w := httptest.NewRecorder()
		api.ServeHTTP(w, httptest.NewRequest("PUT", "/config/local/log", strings.NewReader(`{"Level":"`+name+`"}`)))
		if w.Code != http.StatusNoContent || level.Level() != want {
			t.Errorf("%s: got %d, level %v, want %v", name, w.Code, level.Level(), want)
		}
	}
}
