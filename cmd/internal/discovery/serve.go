package discovery

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/strakeproject/strake/cmd/internal/service"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/kv/discovery"
	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/member"
)

// serve runs the service until ctx ends.
func (f *flags) serve(ctx context.Context, log *slog.Logger) (err error) {
	cfg := discovery.ServerConfig{URL: f.Host, Logger: log}
	if f.DataDir == "" {
		err = f.useCluster(&cfg)
	} else {
		var m *member.Member
		if m, err = member.Open(ctx, member.Config{DataDir: f.DataDir, Logger: log}); err == nil {
			defer func() {
				grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
				defer cancel()
				err = cmp.Or(err, m.Close(grace))
			}()
			cfg.Store, cfg.Keys = m, httpapi.New(httpapi.Config{Store: m, Logger: log})
		}
	}
	if err != nil {
		return err
	}
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	cfg.Metrics = promhttp.HandlerFor(registry, promhttp.HandlerOpts{})
	return listenAndServe(ctx, f.Addr, discovery.NewServer(cfg), log)
}

// useCluster stores the tokens in the cluster at --etcd.
func (f *flags) useCluster(cfg *discovery.ServerConfig) error {
	etcd := cmp.Or(f.Etcd, defaultEtcd)
	store, err := client.New(client.Config{Endpoints: []string{etcd}, Logger: cfg.Logger})
	if err != nil {
		return err
	}
	u, err := url.Parse(etcd)
	if err != nil {
		return err
	}
	cfg.Store = store
	cfg.Keys = &httputil.ReverseProxy{
		Rewrite:       func(r *httputil.ProxyRequest) { r.SetURL(u); r.SetXForwarded() },
		FlushInterval: -1, // send the headers of a watch at once
		ErrorLog:      slog.NewLogLogger(cfg.Logger.Handler(), slog.LevelWarn),
	}
	return nil
}

// listenAndServe serves until ctx ends, and then closes all connections, watches included.
func listenAndServe(ctx context.Context, addr string, h http.Handler, log *slog.Logger) error {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", addr)
	if err != nil {
		return err
	}
	srv := &http.Server{
		Handler:           h,
		ReadHeaderTimeout: headerTimeout,
		IdleTimeout:       idleTimeout,
		BaseContext:       func(net.Listener) context.Context { return ctx },
		ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelDebug),
	}
	context.AfterFunc(ctx, func() { _ = srv.Close() })
	log.Info("serving", "addr", l.Addr())
	service.Notify(log, daemon.SdNotifyReady)
	if err := srv.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}
