package etcd

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/proxy"
	"github.com/strakeproject/strake/kv/server"
)

// check validates the flags and returns the configuration that they describe.
func (f *flags) check() (*server.Config, error) {
	if err := cmp.Or(f.Refused.check(), f.applyDeprecated()); err != nil {
		return nil, err
	}
	m, c, s, p := &f.Member, &f.Clustering, &f.Security, &f.Proxying
	canBeProxy := f.Proxying.Proxy != "off" || c.Discovery != "" && c.DiscoveryFallback == "proxy"
	if m.ListenClientURLs != "" && c.AdvertiseClientURLs == "" && !canBeProxy {
		return nil, errors.New("--advertise-client-urls is required when --listen-client-urls is set explicitly")
	}
	if len(nonEmpty(c.InitialCluster, c.Discovery, c.DiscoverySRV)) > 1 {
		return nil, errors.New("multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery\" or \"discovery-srv\"")
	}
	var errs []error
	parse := func(flag, value string) []string {
		if value == "" {
			return nil
		}
		urls, err := member.ParseURLs(value)
		if err != nil {
			errs = append(errs, fmt.Errorf("--%s: %w", flag, err))
		}
		return urls
	}
	cfg := &server.Config{
		ListenPeerURLs:    parse("listen-peer-urls", m.ListenPeerURLs),
		ListenClientURLs:  parse("listen-client-urls", cmp.Or(m.ListenClientURLs, defaultClientURLs)),
		ListenMetricsURLs: parse("listen-metrics-urls", f.Logging.ListenMetricsURLs),
		Member: member.Config{
			Name:                m.Name,
			DataDir:             cmp.Or(m.DataDir, m.Name+".etcd"),
			LogDir:              m.WALDir,
			AdvertisePeerURLs:   parse("initial-advertise-peer-urls", cmp.Or(c.InitialAdvertisePeerURLs, defaultPeerURLs)),
			AdvertiseClientURLs: parse("advertise-client-urls", cmp.Or(c.AdvertiseClientURLs, defaultClientURLs)),
			InitialClusterToken: c.InitialClusterToken,
			Existing:            c.InitialClusterState == "existing",
			HeartbeatInterval:   milliseconds(m.HeartbeatInterval),
			ElectionTimeout:     milliseconds(m.ElectionTimeout),
			LogRetainBytes:      int64(m.SnapshotCount) << 10, // a number of log entries in etcd 3.4; assume 1 KiB for each
			CacheBytes:          int64(m.CacheMegabytes) << 20,
			ForceNewCluster:     f.Unsafe.ForceNewCluster,
			RollbackWindow:      f.Clustering.RollbackWindow,
			VerifyInterval:      time.Duration(f.Clustering.CorruptCheckTime),
			Version:             version,
		},
		ClientTLS: server.TLS{
			CertFile: s.CertFile, KeyFile: s.KeyFile, CAFile: s.TrustedCAFile, CRLFile: s.ClientCRLFile, Auto: s.AutoTLS,
			ClientCertAuth: s.ClientCertAuth, AllowAnonymous: s.ClientCertOptional,
			AllowedCNs: splitList(s.ClientCertAllowedCN), AllowedHostnames: splitList(s.ClientCertAllowedHostname),
			ClientCertFile: s.ClientCertFile, ClientKeyFile: s.ClientKeyFile,
		},
		PeerTLS: server.TLS{
			CertFile: s.PeerCertFile, KeyFile: s.PeerKeyFile, CAFile: s.PeerTrustedCAFile, CRLFile: s.PeerCRLFile, Auto: s.PeerAutoTLS,
			ClientCertAuth: s.PeerClientCertAuth, AllowAnonymous: s.PeerClientCertOptional, AnyHost: s.PeerAnyHost || s.OldPeerAnyHost,
			AllowedCNs: splitList(s.PeerCertAllowedCN), AllowedHostnames: splitList(s.PeerCertAllowedHostname),
			ClientCertFile: s.PeerClientCertFile, ClientKeyFile: s.PeerClientKeyFile,
		},
		Discovery: server.Discovery{
			URL: c.Discovery, HTTPProxy: c.DiscoveryProxy, ProxyIfFull: c.DiscoveryFallback == "proxy",
			Domain: c.DiscoverySRV, Service: c.DiscoverySRVName,
		},
		Proxy: p.Proxy != "off",
		ProxyConfig: proxy.Config{
			PeerURLs:        splitList(defaultPeerURLs),
			ReadOnly:        p.Proxy == "readonly",
			RefreshInterval: milliseconds(p.ProxyRefreshInterval),
			FailureWait:     milliseconds(p.ProxyFailureWait),
			DialTimeout:     milliseconds(p.ProxyDialTimeout),
			WriteTimeout:    milliseconds(p.ProxyWriteTimeout),
			ReadTimeout:     milliseconds(p.ProxyReadTimeout),
		},
		CipherSuites:    splitList(s.CipherSuites),
		CORS:            splitList(m.CORS),
		HostWhitelist:   splitList(s.HostWhitelist),
		MaxRequestBytes: m.MaxRequestBytes,
		NoV2:            !m.EnableV2,
		Profiler:        f.Logging.profiler(),
	}
	cfg.ListenClientURLs = append(cfg.ListenClientURLs, parse("listen-client-http-urls", m.ListenClientHTTP)...)
	errs = append(errs, f.V3.apply(cfg), s.applyVersions(cfg))
	if c.InitialCluster != "" && cmp.Or(errs...) == nil {
		var err error
		cfg.Member.InitialCluster, err = member.ParseCluster(c.InitialCluster)
		errs = append(errs, err)
	}
	return cfg, cmp.Or(errs...) // return only the first error, so that the message is one line
}

// applyVersions copies the limits for the version of TLS to a configuration.
func (s *securityFlags) applyVersions(cfg *server.Config) error {
	versions := map[string]uint16{"TLS1.2": tls.VersionTLS12, "TLS1.3": tls.VersionTLS13}
	low, high := cmp.Or(s.TLSMinVersion, "TLS1.2"), cmp.Or(s.TLSMaxVersion, "TLS1.3")
	if cfg.MinTLS, cfg.MaxTLS = versions[low], versions[high]; cfg.MinTLS == 0 || cfg.MaxTLS < cfg.MinTLS {
		return fmt.Errorf("--tls-min-version %q and --tls-max-version %q: want TLS1.2 or TLS1.3, with the lower one first", low, high)
	}
	return nil
}

// applyDeprecated copies the values of deprecated flags to the flags that replaced them.
func (f *flags) applyDeprecated() error {
	old, s := &f.Deprecated, &f.Security
	if old.CAFile != "" {
		s.TrustedCAFile, s.ClientCertAuth = cmp.Or(s.TrustedCAFile, old.CAFile), true
	}
	if old.PeerCAFile != "" {
		s.PeerTrustedCAFile, s.PeerClientCertAuth = cmp.Or(s.PeerTrustedCAFile, old.PeerCAFile), true
	}
	if old.LogOutput != "" && f.Logging.LogOutputs == "default" {
		f.Logging.LogOutputs = old.LogOutput
	}

	scheme := func(cert string) string {
		if cert != "" {
			return "https"
		}
		return "http"
	}
	clients, peers := scheme(s.CertFile), scheme(s.PeerCertFile)
	listenPeers := f.Member.ListenPeerURLs
	if listenPeers == defaultPeerURLs {
		listenPeers = ""
	}
	for _, a := range []struct {
		old, flag, addr, scheme string
		urls                    *string
	}{
		{"addr", "advertise-client-urls", old.Addr, clients, &f.Clustering.AdvertiseClientURLs},
		{"bind-addr", "listen-client-urls", old.BindAddr, clients, &f.Member.ListenClientURLs},
		{"peer-addr", "initial-advertise-peer-urls", old.PeerAddr, peers, &f.Clustering.InitialAdvertisePeerURLs},
		{"peer-bind-addr", "listen-peer-urls", old.PeerBindAddr, peers, &listenPeers},
	} {
		if a.addr == "" {
			continue
		}
		if *a.urls != "" {
			return fmt.Errorf("--%s is the old name of --%s: set only one of them", a.old, a.flag)
		}
		if _, _, err := net.SplitHostPort(a.addr); err != nil {
			return fmt.Errorf("--%s: %q is not host:port", a.old, a.addr)
		}
		*a.urls = a.scheme + "://" + a.addr
	}
	// Without a bind address, etcd 0.4 listened on the advertised address.
	if old.Addr != "" {
		f.Member.ListenClientURLs = cmp.Or(f.Member.ListenClientURLs, f.Clustering.AdvertiseClientURLs)
	}
	if old.PeerAddr != "" {
		listenPeers = cmp.Or(listenPeers, f.Clustering.InitialAdvertisePeerURLs)
	}
	f.Member.ListenPeerURLs = cmp.Or(listenPeers, defaultPeerURLs)
	return nil
}

func milliseconds(n uint) time.Duration { return time.Duration(n) * time.Millisecond }

// splitList splits a list at its commas and drops empty items and the spaces around items.
func splitList(s string) []string {
	items := strings.Split(s, ",")
	for i := range items {
		items[i] = strings.TrimSpace(items[i])
	}
	return nonEmpty(items...)
}

func nonEmpty(all ...string) []string {
	return slices.DeleteFunc(all, func(s string) bool { return s == "" })
}
