package server

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"time"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/kv/discovery"
	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/member"
)

// TokenConfig configures [ServeTokens].
type TokenConfig struct {
	// Addr is the listen address. Default ":8087".
	Addr string
	// URL is the public URL of the service. Default: taken from each request.
	URL string
	// Endpoint is a client URL of the cluster that stores the tokens. Default "http://127.0.0.1:2379".
	Endpoint string
	// DataDir makes the service store the tokens in this directory instead. Default: none.
	DataDir string
	// Ready is called when the service accepts connections. Default: no call.
	Ready func(net.Addr)
	// Logger receives events and errors. Default: none.
	Logger *slog.Logger
}

const tokenHeaderTimeout = 10 * time.Second

// ServeTokens runs a discovery service, as the program discovery does. Its tokens are the values for
// [Discovery.URL]. It returns nil when ctx ends.
func ServeTokens(ctx context.Context, c TokenConfig) (err error) {
	log := cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	cfg := discovery.ServerConfig{URL: c.URL, Logger: log}
	if c.DataDir == "" {
		var store *client.Client
		if store, err = c.useCluster(&cfg); err == nil {
			defer store.Close()
		}
	} else {
		var m *member.Member
		if m, err = member.Open(ctx, member.Config{DataDir: c.DataDir, Logger: log}); err == nil {
			defer func() {
				grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), memberStopTimeout)
				defer cancel()
				err = cmp.Or(err, m.Close(grace))
			}()
			cfg.Store, cfg.Keys = m, httpapi.New(httpapi.Config{Store: m, Logger: log})
		}
	}
	if err != nil {
		return err
	}
	cfg.Metrics = promhttp.HandlerFor(newRegistry(), promhttp.HandlerOpts{})
	return c.listenAndServe(ctx, discovery.NewServer(cfg), log)
}

// useCluster stores the tokens in the cluster at c.Endpoint.
func (c *TokenConfig) useCluster(cfg *discovery.ServerConfig) (*client.Client, error) {
	etcd := cmp.Or(c.Endpoint, "http://127.0.0.1:2379")
	store, err := client.New(client.Config{Endpoints: []string{etcd}, Logger: cfg.Logger})
	if err != nil {
		return nil, err
	}
	u, err := url.Parse(etcd)
	if err != nil {
		return nil, err
	}
	cfg.Store = store
	cfg.Keys = &httputil.ReverseProxy{
		Rewrite:       func(r *httputil.ProxyRequest) { r.SetURL(u); r.SetXForwarded() },
		FlushInterval: -1, // send the headers of a watch at once
		ErrorLog:      slog.NewLogLogger(cfg.Logger.Handler(), slog.LevelWarn),
	}
	return store, nil
}

// listenAndServe serves until ctx ends, and then closes all connections, watches included.
func (c *TokenConfig) listenAndServe(ctx context.Context, h http.Handler, log *slog.Logger) error {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", cmp.Or(c.Addr, ":8087"))
	if err != nil {
		return err
	}
	srv := &http.Server{
		Handler:           h,
		ReadHeaderTimeout: tokenHeaderTimeout,
		IdleTimeout:       idleTimeout,
		BaseContext:       func(net.Listener) context.Context { return ctx },
		ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelDebug),
	}
	context.AfterFunc(ctx, func() { _ = srv.Close() })
	log.Info("serving", "addr", l.Addr())
	if c.Ready != nil {
		c.Ready(l.Addr())
	}
	if err := srv.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}
