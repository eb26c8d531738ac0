package etcd

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"path/filepath"

	"github.com/coreos/go-systemd/v22/daemon"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/cmd/internal/service"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/proxy"
)

// runProxy forwards requests to the members until ctx ends.
func (c *config) runProxy(ctx context.Context, log *slog.Logger) error {
	tlsConfig, err := c.clientTLS(log)
	if err != nil {
		return err
	}
	clients, err := member.ListenTLS(ctx, c.clientListen, tlsConfig)
	if err != nil {
		return err
	}
	defer closeAll(clients)
	registry := newRegistry()
	cfg, err := c.proxyConfig(ctx, log)
	if err != nil {
		return err
	}
	cfg.Observer = newProxyMetrics(registry)
	p, err := proxy.New(cfg)
	if err != nil {
		return err
	}
	mux := http.NewServeMux()
	mux.Handle("/", httpapi.RefuseGRPC(p))
	mux.Handle("GET /metrics", promhttp.HandlerFor(registry, promhttp.HandlerOpts{}))
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		err := p.Run(ctx)
		if errors.Is(err, ctx.Err()) {
			return nil
		}
		return err
	})
	for _, l := range clients {
		log.Info("serving clients", "addr", l.Addr(), "proxy", c.Proxying.Proxy)
		g.Go(func() error { return serveHTTP(ctx, l, mux, log) })
	}
	service.Notify(log, daemon.SdNotifyReady)
	return g.Wait()
}

func (c *config) proxyConfig(ctx context.Context, log *slog.Logger) (cfg proxy.Config, err error) {
	p, f := &c.Proxying, &c.Security
	cfg = proxy.Config{
		File:            filepath.Join(c.proxyDir(), "cluster"),
		ReadOnly:        p.Proxy == "readonly",
		RefreshInterval: milliseconds(p.ProxyRefreshInterval),
		FailureWait:     milliseconds(p.ProxyFailureWait),
		DialTimeout:     milliseconds(p.ProxyDialTimeout),
		WriteTimeout:    milliseconds(p.ProxyWriteTimeout),
		ReadTimeout:     milliseconds(p.ProxyReadTimeout),
		Logger:          log,
	}
	cfg.TLS, err = dialTLS(client.TLSFiles{CertFile: f.CertFile, KeyFile: f.KeyFile, CAFile: f.TrustedCAFile}, "client-crl-file", f.ClientCRLFile)
	if err != nil {
		return cfg, err
	}
	cfg.PeerTLS, err = dialTLS(client.TLSFiles{CertFile: f.PeerCertFile, KeyFile: f.PeerKeyFile, CAFile: f.PeerTrustedCAFile}, "peer-crl-file", f.PeerCRLFile)
	if err != nil {
		return cfg, err
	}
	// Self-signed certificates cannot be verified.
	cfg.TLS.InsecureSkipVerify = f.AutoTLS
	cfg.PeerTLS.InsecureSkipVerify = f.PeerAutoTLS
	if !hasFiles(c.proxyDir()) { // else the proxy reads the members from cfg.File
		cfg.PeerURLs, err = c.initialPeers(ctx, log)
	}
	return cfg, err
}

// initialPeers returns the peer URLs of the members. It finds them through --discovery,
// --discovery-srv or --initial-cluster.
func (c *config) initialPeers(ctx context.Context, log *slog.Logger) ([]string, error) {
	f := &c.Clustering
	list := f.InitialCluster
	switch {
	case f.Discovery != "":
		token, err := c.openToken(log)
		if err != nil {
			return nil, err
		}
		defer token.Close()
		if list, err = token.Wait(ctx); err != nil {
			return nil, err
		}
	case f.DiscoverySRV != "":
		var err error
		if list, err = c.srv(log).Cluster(ctx, c.member.Name, nil); err != nil {
			return nil, err
		}
	case list == "":
		return member.ParseURLs(defaultPeerURLs)
	}
	members, err := member.ParseCluster(list)
	if err != nil {
		return nil, err
	}
	var urls []string
	for _, m := range members {
		urls = append(urls, m.URLs...)
	}
	return urls, nil
}
