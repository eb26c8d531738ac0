package server

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus/promhttp"
	"golang.org/x/sync/errgroup"

	"github.com/strakeproject/strake/kv/auth"
	"github.com/strakeproject/strake/kv/discovery"
	"github.com/strakeproject/strake/kv/httpapi"
	"github.com/strakeproject/strake/kv/httpapi/apimetrics"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/rpc"
	"github.com/strakeproject/strake/raftstore"
)

const (
	memberStopTimeout = 10 * time.Second
	// httpStopTimeout is how long a server for metrics or a proxy waits for running requests when
	// it stops.
	httpStopTimeout = 500 * time.Millisecond

	headerTimeout = 30 * time.Second
	idleTimeout   = 5 * time.Minute
)

// run runs a member or a proxy until ctx ends.
func (c *Config) run(ctx context.Context, log *slog.Logger, ready func(Info)) error {
	isProxy, err := c.isProxy()
	if err = errors.Join(c.checkParts(), err); err != nil {
		return err
	}
	if !isProxy {
		if c.Proxy {
			log.Warn("ignored --proxy: the data directory belongs to a member", "dataDir", c.Member.DataDir)
		}
		err = c.withNextStep(c.runMember(ctx, log, ready))
		if !errors.Is(err, discovery.ErrFull) || !c.Discovery.ProxyIfFull {
			return err
		}
		log.Warn("the discovered cluster is full: running as a proxy", "discovery", c.Discovery.URL)
	}
	return c.runProxy(ctx, log, ready)
}

// checkParts refuses the settings of the parts that the server would overwrite.
func (c *Config) checkParts() error {
	m, v3, p := c.Member, c.V3, c.ProxyConfig
	switch {
	case m.PeerListeners != nil:
		return errors.New("server: Member.PeerListeners has no effect: set ListenPeerURLs")
	case m.PeerTLS != nil, cmp.Or(m.PeerCertFile, m.PeerKeyFile, m.PeerCAFile) != "":
		return errors.New("server: the TLS of Member has no effect: set PeerTLS of the server")
	case v3.Member != nil, v3.V2Auth != nil, v3.ClientCertAuth:
		return errors.New("server: V3.Member, V2Auth and ClientCertAuth have no effect: the server sets them")
	case p.File != "", p.TLS != nil, p.PeerTLS != nil, p.Observer != nil:
		return errors.New("server: ProxyConfig.File, TLS, PeerTLS and Observer have no effect: the server sets them")
	}
	return nil
}

// withNextStep adds the remedy to the error of a member whose data is bad or gone.
func (c *Config) withNextStep(err error) error {
	const replace = `Run "etcdctl member remove" and "etcdctl member add" for this member, and start it with an empty data directory.`
	switch {
	case errors.Is(err, raftstore.ErrCorrupt):
		salvage := "etcdctl restore --salvage --backup-dir " + c.Member.DataDir + " --data-dir NEW"
		return fmt.Errorf("%w\n%s Keep the old one. If no other member has its data, run: %s", err, replace, salvage)
	case errors.Is(err, raftstore.ErrOtherStorage):
		return fmt.Errorf("%w\n%s", err, replace)
	}
	return err
}

// isProxy reports whether to run as a proxy. The content of the data directory takes
// precedence over --proxy.
func (c *Config) isProxy() (bool, error) {
	hasMember, hasProxy := hasFiles(filepath.Join(c.Member.DataDir, "member")), hasFiles(c.proxyDir())
	if hasMember && hasProxy {
		return false, fmt.Errorf("invalid datadir %s: both member and proxy directories exist", c.Member.DataDir)
	}
	return hasProxy || !hasMember && c.Proxy, nil
}

func hasFiles(dir string) bool {
	entries, err := os.ReadDir(dir)
	return err == nil && len(entries) > 0
}

// runMember runs the member and its client API until ctx ends or one of them fails.
func (c *Config) runMember(ctx context.Context, log *slog.Logger, ready func(Info)) error {
	c.Member.Logger = cmp.Or(c.Member.Logger, log)
	// Listen first, so that a wrong address is reported before the member registers with a
	// discovery service.
	ls, err := c.listen(ctx, log)
	if err != nil {
		return err
	}
	defer ls.close()
	if len(c.Member.AdvertiseClientURLs) == 0 {
		c.Member.AdvertiseClientURLs = ls.info.ClientURLs
	}
	if len(c.Member.AdvertisePeerURLs) == 0 {
		c.Member.AdvertisePeerURLs = ls.info.PeerURLs
	}
	if err := c.discoverCluster(ctx, log); err != nil {
		closeAll(c.Member.PeerListeners)
		return err
	}
	m, err := member.Open(ctx, c.Member)
	if err != nil {
		return err
	}
	err = c.serve(ctx, m, ls, log, ready)
	stopCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), memberStopTimeout)
	defer cancel()
	if stopErr := m.Close(stopCtx); err == nil {
		err = stopErr
	}
	return err
}

// listeners are the listeners for clients and for metrics.
type listeners struct {
	clients, metrics []net.Listener
	tls              map[net.Listener]*tls.Config // of the listeners for clients that accept both http and https
	info             Info                         // without Member
}

func (l listeners) close() {
	closeAll(l.clients)
	closeAll(l.metrics)
}

func closeAll(ls []net.Listener) {
	for _, l := range ls {
		_ = l.Close() // most are closed already
	}
}

// listen opens all listeners. It stores the ones for peers in c.Member.
func (c *Config) listen(ctx context.Context, log *slog.Logger) (l listeners, err error) {
	defer func() {
		if err != nil {
			l.close()
		}
	}()
	tlsConfig, err := c.clientTLS(log)
	if err != nil {
		return l, err
	}
	urls, both := mergeSchemes(c.ListenClientURLs)
	if l.clients, err = member.ListenTLS(ctx, urls, tlsConfig); err != nil {
		return l, err
	}
	l.tls = make(map[net.Listener]*tls.Config)
	for i, u := range urls {
		if both[u] {
			l.tls[l.clients[i]] = tlsConfig
		}
	}
	if l.metrics, err = member.ListenTLS(ctx, c.ListenMetricsURLs, tlsConfig); err != nil {
		return l, err
	}
	if c.Member.PeerTLS, err = c.peerTLS(log); err != nil {
		return l, err
	}
	if c.Member.PeerTLS == nil {
		c.Member.PeerListeners, err = member.Listen(ctx, c.ListenPeerURLs)
	} else {
		c.Member.PeerListeners, err = member.ListenTLS(ctx, c.ListenPeerURLs, c.Member.PeerTLS.Server())
	}
	l.info = Info{
		ClientURLs:  boundURLs(urls, l.clients),
		PeerURLs:    boundURLs(c.ListenPeerURLs, c.Member.PeerListeners),
		MetricsURLs: boundURLs(c.ListenMetricsURLs, l.metrics),
	}
	return l, err
}

// boundURLs returns the URL of each listener, with the port that it has got.
func boundURLs(urls []string, ls []net.Listener) (bound []string) {
	for i, l := range ls {
		addr := l.Addr().String()
		if l.Addr().Network() == "unix" {
			bound = append(bound, urls[i])
			continue
		}
		bound = append(bound, urls[i][:strings.LastIndex(urls[i], ":")]+addr[strings.LastIndex(addr, ":"):])
	}
	return bound
}

// mergeSchemes lets http://ADDR and https://ADDR share one listener. It drops the https URL of
// each such pair from the list, and adds the http URL to the returned set.
func mergeSchemes(urls []string) (rest []string, both map[string]bool) {
	both = make(map[string]bool)
	for _, u := range urls {
		if addr, ok := strings.CutPrefix(u, "https://"); ok && slices.Contains(urls, "http://"+addr) {
			both["http://"+addr] = true
			continue
		}
		rest = append(rest, u)
	}
	return rest, both
}

// serve serves clients. It returns when ctx ends, the member stops or a listener fails.
func (c *Config) serve(ctx context.Context, m *member.Member, ls listeners, log *slog.Logger, ready func(Info)) error {
	authority, err := auth.Open(ctx, auth.Config{Store: m, Logger: log})
	if err != nil {
		return err
	}
	defer authority.Close()
	registry := memberRegistry(m)
	metrics := promhttp.HandlerFor(registry, promhttp.HandlerOpts{})
	c.V3.Member = m
	c.V3.ElectionTimeout = cmp.Or(c.V3.ElectionTimeout, c.Member.ElectionTimeout)
	c.V3.TempDir = cmp.Or(c.V3.TempDir, c.Member.DataDir)
	c.V3.Logger = cmp.Or(c.V3.Logger, log)
	c.V3.V2Auth, c.V3.ClientCertAuth = authority, c.ClientTLS.ClientCertAuth
	c.V3.MaxRequestBytes = cmp.Or(c.V3.MaxRequestBytes, int(min(c.MaxRequestBytes, 1<<30)))
	v3 := rpc.New(c.V3)
	defer v3.Close()
	api := httpapi.New(httpapi.Config{
		Store: m, Auth: authority, ClientCertAuth: c.ClientTLS.ClientCertAuth, CORS: c.CORS, HostWhitelist: c.HostWhitelist,
		Version: version, Metrics: metrics, Profiler: c.Profiler, LogLevel: c.LogLevel, Logger: log,
		MaxBodyBytes: c.MaxRequestBytes, V3: v3, NoV2: c.NoV2, OpenV2: c.OpenV2,
	})
	registry.MustRegister(apimetrics.New(api), v3.Collector())
	g, ctx := errgroup.WithContext(ctx)
	for _, l := range ls.clients {
		log.Info("serving clients", "addr", l.Addr())
		g.Go(func() error { return api.ServeBoth(ctx, l, ls.tls[l]) })
	}
	mux := http.NewServeMux()
	mux.Handle("/metrics", metrics)
	for _, path := range []string{"/health", "/livez", "/livez/", "/readyz", "/readyz/"} {
		mux.Handle(path, api)
	}
	for _, l := range ls.metrics {
		log.Info("serving metrics", "addr", l.Addr())
		g.Go(func() error { return serveHTTP(ctx, l, mux, log) })
	}
	g.Go(func() error {
		select {
		case <-m.Ready():
			ls.info.Member = m
			log.Info("ready to serve client requests")
			ready(ls.info)
		case <-ctx.Done():
		}
		return nil
	})
	g.Go(func() error {
		select {
		case <-ctx.Done():
			return nil
		case <-m.Done():
			return m.Err()
		}
	})
	return g.Wait()
}

// serveHTTP serves a listener until ctx ends, and closes it.
func serveHTTP(ctx context.Context, l net.Listener, h http.Handler, log *slog.Logger) error {
	srv := &http.Server{
		Handler: h, ReadHeaderTimeout: headerTimeout, IdleTimeout: idleTimeout,
		ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelDebug), Protocols: new(http.Protocols),
	}
	srv.Protocols.SetHTTP1(true)
	srv.Protocols.SetHTTP2(true)
	srv.Protocols.SetUnencryptedHTTP2(true) // for gRPC clients, which get an error
	closed := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(closed)
		stopCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), httpStopTimeout)
		defer cancel()
		_ = srv.Shutdown(stopCtx) // Close ends the requests that are still running
		_ = srv.Close()
	})
	err := srv.Serve(l)
	if stop() {
		return err
	}
	<-closed
	return nil
}

// discoverCluster finds the initial members through --discovery or --discovery-srv, unless the
// member has data.
func (c *Config) discoverCluster(ctx context.Context, log *slog.Logger) error {
	f := &c.Discovery
	if f.URL == "" && f.Domain == "" {
		return nil
	}
	exists, err := member.Exists(c.Member.DataDir)
	if err != nil {
		return err
	}
	if exists {
		log.Warn("ignored discovery: the member already has data", "dataDir", c.Member.DataDir)
		return nil
	}
	var list string
	if f.URL != "" {
		list, err = c.joinByToken(ctx, log)
		c.Member.InitialClusterToken = f.URL
	} else {
		list, err = c.srv(log).Cluster(ctx, c.Member.Name, c.Member.AdvertisePeerURLs)
	}
	if err != nil {
		return err
	}
	log.Info("discovered the cluster", "members", list)
	c.Member.InitialCluster, err = member.ParseCluster(list)
	return err
}

func (c *Config) srv(log *slog.Logger) discovery.SRV {
	return discovery.SRV{
		Domain: c.Discovery.Domain, Service: c.Discovery.Service, Resolver: c.Discovery.Resolver, Logger: log,
	}
}

func (c *Config) openToken(log *slog.Logger) (*discovery.Token, error) {
	return discovery.New(discovery.Config{URL: c.Discovery.URL, Proxy: c.Discovery.HTTPProxy, Logger: log})
}

// joinByToken registers the member with --discovery and waits for the other members. Before it
// registers, it writes the token to a file in the data directory. If the process stops before
// the cluster is complete, the next start finds the file and resumes the registration.
func (c *Config) joinByToken(ctx context.Context, log *slog.Logger) (list string, err error) {
	token, err := c.openToken(log)
	if err != nil {
		return "", err
	}
	defer token.Close()
	file := filepath.Join(c.Member.DataDir, "discovery")
	saved, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", err
	}
	self := discovery.Self{
		ID:       member.InitialID(c.Member.AdvertisePeerURLs, c.Discovery.URL),
		Name:     c.Member.Name,
		PeerURLs: c.Member.AdvertisePeerURLs,
		Resume:   string(saved) == c.Discovery.URL,
	}
	if err := os.MkdirAll(c.Member.DataDir, 0o700); err != nil {
		return "", err
	}
	if err := os.WriteFile(file, []byte(c.Discovery.URL), 0o600); err != nil {
		return "", err
	}
	list, err = token.Join(ctx, self)
	for _, refused := range []error{
		discovery.ErrFull, discovery.ErrDuplicateID, discovery.ErrSizeNotFound, discovery.ErrBadSize, discovery.ErrBadEndpoint,
	} {
		if errors.Is(err, refused) && !self.Resume {
			_ = os.Remove(file) // the member never registered: there is nothing to resume
		}
	}
	return list, err
}
