package server

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"path/filepath"

	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/kv/internal/nov3"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/proxy"
	"github.com/strakeproject/strake/raftstore"
)

// runProxy forwards requests to the members until ctx ends.
func (c *Config) runProxy(ctx context.Context, log *slog.Logger, ready func(Info)) error {
	for setting, isSet := range map[string]bool{
		"enable-v2=false": c.NoV2, "enable-grpc-gateway=false": c.V3.NoGateway, "listen-metrics-urls": len(c.ListenMetricsURLs) > 0,
	} {
		if isSet {
			log.Warn("a proxy ignores " + setting + ": set it on the members")
		}
	}
	tlsConfig, err := c.clientTLS(log)
	if err != nil {
		return err
	}
	clients, err := member.ListenTLS(ctx, c.ListenClientURLs, tlsConfig)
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
	mux.Handle("/", nov3.RefuseGRPC(p))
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
		log.Info("serving clients", "addr", l.Addr(), "proxy", c.proxyMode())
		g.Go(func() error { return serveHTTP(ctx, l, mux, log) })
	}
	ready(Info{ClientURLs: boundURLs(c.ListenClientURLs, clients)})
	return g.Wait()
}

func (c *Config) proxyConfig(ctx context.Context, log *slog.Logger) (cfg proxy.Config, err error) {
	cfg = c.ProxyConfig
	cfg.File, cfg.Logger = filepath.Join(c.proxyDir(), "cluster"), cmp.Or(cfg.Logger, log)
	cfg.TLS, err = dialTLS(c.ClientTLS, clientCRLFile)
	if err != nil {
		return cfg, err
	}
	cfg.PeerTLS, err = dialTLS(c.PeerTLS, peerCRLFile)
	if err != nil {
		return cfg, err
	}
	// Self-signed certificates cannot be verified.
	cfg.TLS.InsecureSkipVerify = c.ClientTLS.Auto
	cfg.PeerTLS.InsecureSkipVerify = c.PeerTLS.Auto
	if !hasFiles(c.proxyDir()) { // else the proxy reads the members from cfg.File
		cfg.PeerURLs, err = c.initialPeers(ctx, log)
	}
	return cfg, err
}

// initialPeers returns the peer URLs of the members. It finds them through --discovery,
// --discovery-srv or --initial-cluster.
func (c *Config) initialPeers(ctx context.Context, log *slog.Logger) ([]string, error) {
	f := &c.Discovery
	var list string
	switch {
	case f.URL != "":
		token, err := c.openToken(log)
		if err != nil {
			return nil, err
		}
		defer token.Close()
		if list, err = token.Wait(ctx); err != nil {
			return nil, err
		}
	case f.Domain != "":
		var err error
		if list, err = c.srv(log).Cluster(ctx, c.Member.Name, nil); err != nil {
			return nil, err
		}
	case len(c.Member.InitialCluster) > 0:
		return peerURLs(c.Member.InitialCluster), nil
	default:
		return orDefault(c.ProxyConfig.PeerURLs, member.DefaultPeerURL), nil
	}
	members, err := member.ParseCluster(list)
	if err != nil {
		return nil, err
	}
	return peerURLs(members), nil
}

func peerURLs(members []raftstore.InitialMember) []string {
	var urls []string
	for _, m := range members {
		urls = append(urls, m.URLs...)
	}
	return urls
}

// proxyDir is the directory in which a proxy saves the member list.
func (c *Config) proxyDir() string { return filepath.Join(c.Member.DataDir, "proxy") }

// proxyMode returns the value of etcd's flag --proxy, for the log.
func (c *Config) proxyMode() string {
	switch {
	case !c.Proxy:
		return "off"
	case c.ProxyConfig.ReadOnly:
		return "readonly"
	}
	return "on"
}
