package httpapi

import (
	"cmp"
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/auth"
	"github.com/strakeproject/strake/kv/httpapi/internal/fastpath"
	"github.com/strakeproject/strake/kv/internal/nov3"
	"github.com/strakeproject/strake/kv/internal/stats"
)

// Config configures an API. Store is required.
type Config struct {
	Store kv.Store
	// Cluster describes the members of the cluster. If it is also a Changer, clients can
	// add, update and remove members. Default: Store if it implements Cluster, otherwise a
	// cluster without members.
	Cluster Cluster
	// Auth checks the users and roles of all requests. Default: no access control, and no
	// /v2/auth.
	Auth *auth.Authority
	// ClientCertAuth uses the common name of a verified client certificate as the user of
	// requests without credentials.
	ClientCertAuth bool
	// V3 serves the etcd v3 API. Default: clients of that API get an error.
	V3 V3
	// NoV2 answers all paths below /v2 with status 404. Default: they are served.
	NoV2 bool
	// OpenV2 admits each client to the v2 keys, leases and statistics while only V3 has authentication.
	// Default: the client must pass V3.CheckAdmin.
	OpenV2 bool
	// Version is the server version in /version, unless V3 has one. Default "3.4.0".
	Version string
	// Metrics serves GET /metrics. Default: status 404.
	Metrics http.Handler
	// Profiler serves the paths below /debug/pprof, like a mux with the handlers of
	// net/http/pprof. If it is nil, these paths return status 404.
	Profiler http.Handler
	// LogLevel is the log level that clients change with PUT /config/local/log. If it is
	// nil, this path returns status 404.
	LogLevel *slog.LevelVar
	// CORS lists the origins whose scripts may use the API; "*" allows all. Default: none.
	CORS []string
	// Logger receives errors of the store. Default: none.
	Logger *slog.Logger

	// RequestTimeout limits a write or a quorum read. After this time the client gets error
	// 300, but the write may still be applied. Default: the timeout of the store if it is a
	// *member.Member, else 7 s.
	RequestTimeout time.Duration
	// MaxBodyBytes limits the size of a form. A larger form gets error 210. Default 10 MiB.
	// The limit of JSON bodies is always 1 MiB.
	MaxBodyBytes int64
	// MaxWatches limits the number of open watches. Any further watch gets error 300.
	// Default 120,000. Each watch takes about 13 KiB, and 27 KiB with TLS.
	MaxWatches int

	// The following fields apply to Serve only, not to ServeHTTP.

	// HostWhitelist lists the host names that the Host header of a request without TLS may
	// have, without the port. Other requests get status 421. If the list is empty or
	// contains "*", all names are allowed. The whitelist protects against DNS rebinding.
	HostWhitelist []string
	// MaxConns limits the open connections of all listeners. More connections are accepted
	// only when others are closed. Default 130,000.
	MaxConns int
	// MaxHeaderBytes limits the request line and headers. A larger request gets status 431.
	// Default 1 MiB.
	MaxHeaderBytes int
	// HeaderTimeout limits the TLS handshake and reading the headers. Default 30 s.
	HeaderTimeout time.Duration
	// ReadTimeout limits reading a request, including the headers. Default 2 min.
	ReadTimeout time.Duration
	// WriteTimeout limits the time from the headers of a request to the end of the response.
	// For a watch it limits sending each event. Default 2 min. It must be larger than
	// RequestTimeout.
	WriteTimeout time.Duration
	// IdleTimeout closes a connection that has no request for this time. Default 5 min.
	IdleTimeout time.Duration
	// Grace is how long running requests may continue after the context of Serve has ended.
	// Default 5 s.
	Grace time.Duration
}

func (c Config) withDefaults() Config {
	if c.Cluster == nil {
		c.Cluster = noCluster{}
		if cl, ok := c.Store.(Cluster); ok {
			c.Cluster = cl
		}
	}
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	if m, ok := c.Store.(interface{ RequestTimeout() time.Duration }); ok {
		c.RequestTimeout = cmp.Or(c.RequestTimeout, m.RequestTimeout())
	}
	c.Version = cmp.Or(c.Version, "3.4.0")
	c.RequestTimeout = cmp.Or(c.RequestTimeout, 7*time.Second)
	c.MaxBodyBytes = cmp.Or(c.MaxBodyBytes, 10<<20)
	c.MaxWatches = cmp.Or(c.MaxWatches, 120_000)
	c.MaxConns = cmp.Or(c.MaxConns, 130_000)
	c.MaxHeaderBytes = cmp.Or(c.MaxHeaderBytes, 1<<20)
	c.HeaderTimeout = cmp.Or(c.HeaderTimeout, 30*time.Second)
	c.ReadTimeout = cmp.Or(c.ReadTimeout, 2*time.Minute)
	c.WriteTimeout = cmp.Or(c.WriteTimeout, 2*time.Minute)
	c.IdleTimeout = cmp.Or(c.IdleTimeout, 5*time.Minute)
	c.Grace = cmp.Or(c.Grace, 5*time.Second)
	return c
}

// API is the v2 HTTP API as an http.Handler. It is safe for concurrent use.
type API struct {
	door
	cfg       Config
	changer   Changer      // cfg.Cluster, if clients can change the members; else nil
	activity  stats.Source // cfg.Cluster, if it has statistics; else nil
	leaser    kv.Leaser    // cfg.Store, if it has leases; else nil
	clusterID []string     // value of the header X-Etcd-Cluster-Id; must not be modified
	counts    counts
	hasUsers  atomic.Bool // cfg.Auth is ready
	buffers   sync.Pool   // elements are *[]byte
	server    *fastpath.Server
}

// plumbing has the methods of an API that only our own packages call.
type plumbing struct{ *API }

type door = friend.Door[plumbing]

// New returns an API.
func New(cfg Config) *API {
	cfg = cfg.withDefaults()
	changer, _ := cfg.Cluster.(Changer)
	activity, _ := friend.Find[stats.Source](cfg.Cluster)
	leaser, _ := cfg.Store.(kv.Leaser)
	a := &API{
		leaser:    leaser,
		cfg:       cfg,
		changer:   changer,
		activity:  activity,
		clusterID: []string{strconv.FormatUint(cfg.Cluster.ClusterID(), 16)},
		buffers:   sync.Pool{New: func() any { return new([]byte) }},
	}
	a.door = friend.NewDoor(plumbing{a})
	a.server = a.newServer(len(cfg.CORS) > 0 || cfg.NoV2) // the fast path serves only v2, and without CORS headers
	return a
}

func (a *API) newServer(netHTTPOnly bool) *fastpath.Server {
	var serveHTTP2 func(net.Conn, *http.Server)
	if a.cfg.V3 != nil {
		serveHTTP2 = a.cfg.V3.ServeConn
	}
	return fastpath.New(fastpath.Config{
		ServeKey:   a.serveFast,
		ServeHTTP2: serveHTTP2,
		ServeHTTP: func(shutdown context.Context, w http.ResponseWriter, r *http.Request) {
			a.route(w, r, shutdown)
		},
		NetHTTPOnly:    netHTTPOnly,
		ClusterID:      a.clusterID[0],
		HostWhitelist:  a.cfg.HostWhitelist,
		Logger:         a.cfg.Logger,
		MaxConns:       a.cfg.MaxConns,
		MaxHeaderBytes: a.cfg.MaxHeaderBytes,
		MaxBodyBytes:   a.cfg.MaxBodyBytes,
		HeaderTimeout:  a.cfg.HeaderTimeout,
		ReadTimeout:    a.cfg.ReadTimeout,
		WriteTimeout:   a.cfg.WriteTimeout,
		IdleTimeout:    a.cfg.IdleTimeout,
		Grace:          a.cfg.Grace,
	})
}

// Serve serves cfg.Store on all listeners until ctx ends, and closes the listeners. For
// HTTPS pass a listener from tls.Listen or member.ListenTLS.
//
// If cfg.Auth is nil, Serve uses the users and roles in the store. If the store is a
// *member.Member, Serve also returns when the member stops. It then returns the member's
// error.
func Serve(ctx context.Context, cfg Config, listeners ...net.Listener) error {
	defer func() {
		for _, l := range listeners {
			_ = l.Close() // already closed, unless auth.Open has failed
		}
	}()
	if cfg.Auth == nil {
		authority, err := auth.Open(ctx, auth.Config{Store: cfg.Store, Logger: cfg.Logger})
		if err != nil {
			return err
		}
		defer authority.Close()
		cfg.Auth = authority
	}
	api := New(cfg)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	g, ctx := errgroup.WithContext(ctx)
	for _, l := range listeners {
		g.Go(func() error { return api.Serve(ctx, l) })
	}
	if m, ok := cfg.Store.(interface {
		Done() <-chan struct{}
		Err() error
	}); ok {
		g.Go(func() error {
			select {
			case <-m.Done():
				cancel()
				return m.Err()
			case <-ctx.Done():
				return nil
			}
		})
	}
	return g.Wait()
}

// Serve serves l until ctx ends, and closes l. At shutdown, watches end immediately, and other
// requests may continue for Config.Grace. It returns nil when ctx has ended, and otherwise the
// error of the listener. Serve may run for several listeners at the same time.
//
// Serve answers plain requests for keys without net/http, see internal/fastpath. All other requests
// go to net/http, for example those with TLS or credentials. The responses and the limits are the same.
func (a *API) Serve(ctx context.Context, l net.Listener) error { return a.ServeBoth(ctx, l, nil) }

// ServeBoth is like Serve, but clients may use HTTPS as well as HTTP on the same listener.
// The first byte of a connection shows which one the client uses. If tlsConfig is nil,
// ServeBoth serves HTTP only.
func (a *API) ServeBoth(ctx context.Context, l net.Listener, tlsConfig *tls.Config) error {
	if a.cfg.V3 != nil {
		defer context.AfterFunc(ctx, a.cfg.V3.Close)()
	}
	return a.server.Serve(ctx, l, tlsConfig)
}

// ServeHTTP implements http.Handler.
func (a *API) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	a.route(w, r, context.Background())
}

// route passes a request to its handler. It replaces http.ServeMux, whose redirect for a path
// like /a//b has a different status code than etcd's.
func (a *API) route(w http.ResponseWriter, r *http.Request, shutdown context.Context) {
	if len(a.cfg.CORS) > 0 {
		a.setCORSHeaders(w.Header(), r)
	}
	if r.Method == http.MethodOptions { // a CORS preflight request, which etcd accepts for any path
		w.WriteHeader(http.StatusOK)
		return
	}
	p := r.URL.Path
	if c := cleanPath(p); c != p {
		to := url.URL{Path: c, RawQuery: r.URL.RawQuery}
		http.Redirect(w, r, to.String(), http.StatusMovedPermanently)
		return
	}
	switch {
	case a.cfg.NoV2 && under(p, "/v2"):
		http.Error(w, "the v2 API is turned off on this member; use the v3 API, such as etcdctl with ETCDCTL_API=3", http.StatusNotFound)
	case under(p, keysPrefix):
		a.serveKeys(w, r, shutdown)
	case under(p, membersPath):
		a.serveMembers(w, r)
	case under(p, authPath) && a.cfg.Auth != nil:
		a.serveAuth(w, r)
	case under(p, leasesPath) && a.leaser != nil:
		a.serveLeases(w, r, a.leaser)
	case p == "/v2/machines":
		a.serveMachines(w, r)
	case p == "/v2/stats/store", (p == "/v2/stats/self" || p == "/v2/stats/leader") && a.activity != nil:
		a.serveStats(w, r, path.Base(p))
	case p == "/version":
		a.serveVersion(w, r)
	case p == "/health":
		a.serveHealth(w, r)
	case p == "/metrics" && a.cfg.Metrics != nil:
		a.cfg.Metrics.ServeHTTP(w, r)
	case p == varsPath:
		a.serveVars(w, r)
	case p == logPath && a.cfg.LogLevel != nil:
		a.serveLog(w, r)
	case under(p, profilePath) && a.cfg.Profiler != nil:
		a.cfg.Profiler.ServeHTTP(w, r)
	case a.cfg.V3 != nil && (isV3Path(p) || under(p, "/livez") || under(p, "/readyz")):
		a.serveV3(w, r, shutdown)
	case nov3.IsGRPC(r) || isV3Path(p):
		refuseV3(w, r)
	default:
		http.NotFound(w, r)
	}
}

// under reports whether p is the prefix or a path below it.
func under(p, prefix string) bool {
	return strings.HasPrefix(p, prefix) && (len(p) == len(prefix) || p[len(prefix)] == '/')
}

// cleanPath is like path.Clean, but returns an absolute path and keeps a slash at the end.
func cleanPath(p string) string {
	if !strings.HasPrefix(p, "/") {
		p = "/" + p
	}
	c := path.Clean(p)
	if c != "/" && strings.HasSuffix(p, "/") {
		c += "/"
	}
	return c
}

// setCORSHeaders tells a browser whether scripts of the request's origin may read the
// response.
func (a *API) setCORSHeaders(h http.Header, r *http.Request) {
	origin := "*"
	if !slices.Contains(a.cfg.CORS, "*") {
		origin = r.Header.Get("Origin")
		if !slices.Contains(a.cfg.CORS, origin) {
			return
		}
	}
	h.Set("Access-Control-Allow-Methods", "POST, GET, OPTIONS, PUT, DELETE")
	h.Set("Access-Control-Allow-Origin", origin)
	h.Set("Access-Control-Allow-Headers", "accept, content-type, authorization")
}

// freeBuffer returns a buffer to the pool, unless it is too large to keep.
func (a *API) freeBuffer(buf *[]byte) {
	if cap(*buf) <= 2*listChunkBytes {
		a.buffers.Put(buf)
	}
}

func (a *API) clusterHeader(h http.Header) { h["X-Etcd-Cluster-Id"] = a.clusterID }

func methodNotAllowed(w http.ResponseWriter, allow string) {
	w.Header().Set("Allow", allow)
	http.Error(w, "Method Not Allowed", http.StatusMethodNotAllowed)
}

// jsonType is shared by all responses, so it must not be modified.
var jsonType = []string{"application/json"}

// writeJSON sends a complete JSON response. It sets Content-Length, which net/http would omit
// for HEAD requests and large bodies.
func writeJSON(w http.ResponseWriter, status int, body []byte) {
	h := w.Header()
	h["Content-Type"] = jsonType
	h["Content-Length"] = []string{strconv.Itoa(len(body))}
	w.WriteHeader(status)
	_, _ = w.Write(body) // fails if the client has disconnected
}

// refuseV3 responds that the server does not implement the method, in gRPC or in JSON.
func refuseV3(w http.ResponseWriter, r *http.Request) {
	if nov3.IsGRPC(r) {
		nov3.WriteGRPC(w)
		return
	}
	b := append([]byte(`{"error":`), appendString(nil, nov3.Message)...)
	b = append(appendString(append(b, `,"message":`...), nov3.Message), `,"code":`+nov3.Code+`}`...)
	writeJSON(w, http.StatusNotImplemented, b)
}
