package server

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"sync/atomic"

	"github.com/strakeproject/strake/kv/discovery"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/proxy"
	"github.com/strakeproject/strake/kv/rpc"
)

// version is the etcd release whose v2 API this server implements.
const version = "3.4.0"

// Config configures a Server. The zero value is a cluster of one member on localhost.
type Config struct {
	// Member has the name, the data directory and the initial cluster, with the defaults of
	// [member.Config]. The advertised URLs default to the listen URLs, so set them if the server listens
	// on 0.0.0.0. Run refuses PeerListeners and the settings for TLS: use ListenPeerURLs and PeerTLS below.
	Member member.Config
	// Discovery finds the initial cluster. Default: Member.InitialCluster lists it.
	Discovery Discovery

	// ListenClientURLs are the URLs to serve clients on. Each has an IP address or localhost, or is a
	// socket such as unix:///run/etcd.sock. Port 0 is any free port. Default [member.DefaultClientURL].
	ListenClientURLs []string
	// ListenPeerURLs are the URLs to serve peers on. Default [member.DefaultPeerURL].
	ListenPeerURLs []string
	// ListenMetricsURLs are additional URLs for /metrics and /health of a member. Default: none.
	ListenMetricsURLs []string

	// ClientTLS applies to https URLs for clients and metrics, and PeerTLS to those for peers.
	// Default: no certificate, so that only http works.
	ClientTLS, PeerTLS TLS
	// CipherSuites are the names of the cipher suites for TLS 1.2 clients. Default: Go's.
	CipherSuites []string
	// MinTLS and MaxTLS limit the versions for clients, as in [crypto/tls.Config]. Default: TLS 1.2
	// and 1.3. Peers always use TLS 1.3.
	MinTLS, MaxTLS uint16
	// CORS lists the origins whose scripts may use the API; "*" allows all. Default: none.
	CORS []string
	// HostWhitelist lists the allowed Host headers of requests without TLS. Default: all.
	HostWhitelist []string
	// MaxRequestBytes limits the body of a request. Default 10 MiB.
	MaxRequestBytes int64

	// V3 has the settings of the v3 API, with the defaults of [rpc.Config]. Its MaxRequestBytes defaults to
	// the one above, if that is set. Run refuses Member, V2Auth and ClientCertAuth, which it sets itself.
	// Member.V3 has the settings of the key space.
	V3 rpc.Config
	// NoV2 turns the v2 API of a member off. Its keys stay in the store. A proxy only logs a warning.
	// Default: both APIs are served.
	NoV2 bool
	// OpenV2 admits each client to the v2 keys while only v3 has authentication. Default: the client needs a
	// v3 user with the role root.
	OpenV2 bool

	// Proxy makes the server forward requests to the initial cluster. A data directory that is in use
	// keeps its role, regardless of this field. Default: the server is a member.
	Proxy bool
	// ProxyConfig has the settings of a proxy, with the defaults of [proxy.Config]. Its PeerURLs apply
	// only without an initial cluster, and default to [member.DefaultPeerURL]. Run refuses
	// File, TLS, PeerTLS and Observer, which it sets itself.
	ProxyConfig proxy.Config

	// Profiler serves /debug/pprof/ on the client URLs. Default: status 404.
	Profiler http.Handler
	// LogLevel is the level that clients change with PUT /config/local/log. Default: status 404.
	LogLevel *slog.LevelVar
	// Logger receives the events that an operator should know about, unless a part above has its own. Default: none.
	Logger *slog.Logger
}

// TLS names the files for https URLs. The listeners reload them when they change.
type TLS struct {
	// CertFile and KeyFile are the certificate and its private key. Default: none.
	CertFile, KeyFile string
	// Auto creates a self-signed certificate in the data directory if CertFile is empty. Connections
	// are then encrypted, but not authenticated. Default: off.
	Auto bool
	// CAFile has the authorities that sign the certificates of the other side. Default: the system's.
	CAFile string
	// CRLFile lists revoked certificates. Default: none.
	CRLFile string
	// ClientCertAuth requires a certificate for each incoming connection, and makes its common name the
	// user. CAFile alone also requires one. Default: any host may connect.
	ClientCertAuth bool
	// AllowAnonymous lets any host connect although CAFile is set, unless ClientCertAuth is true. The server logs
	// a warning. Default: off.
	AllowAnonymous bool
	// AllowedCNs and AllowedHostnames restrict the required certificates, as in etcd. A certificate must have
	// one of these common names, or be valid for one of these hosts. Default: no restriction.
	AllowedCNs, AllowedHostnames []string
	// ClientCertFile and ClientKeyFile are for outgoing connections. Default: CertFile and KeyFile.
	ClientCertFile, ClientKeyFile string
	// AnyHost accepts a peer whose certificate is not for the host of its URL. Default: off.
	AnyHost bool
}

// Discovery finds the members of a new cluster by URL, or else by Domain. A server with data ignores it.
type Discovery struct {
	// URL is the token of a discovery service, see [ServeTokens]. Default: none.
	URL string
	// HTTPProxy is the URL of a proxy for that service. Default: as in [discovery.Config].
	HTTPProxy string
	// ProxyIfFull makes the server a proxy if the cluster has all its members. Default: Run returns
	// [discovery.ErrFull].
	ProxyIfFull bool

	// Domain has SRV records for the members, see [discovery.SRV]. Default: none.
	Domain string
	// Service is a suffix in the names of the records. Default: none.
	Service string
	// Resolver looks up the records. Default: the system's.
	Resolver discovery.Resolver
}

// Info describes a server that is ready.
type Info struct {
	// The URLs of the listeners, with their actual ports. A port that serves both http and https is
	// listed as http. A proxy has only ClientURLs.
	ClientURLs, PeerURLs, MetricsURLs []string
	// Member is the store for use in this process, or nil for a proxy. Run closes it.
	Member *member.Member
}

// Server is a member or a proxy. It is safe for concurrent use.
type Server struct {
	cfg     Config // owned by Run
	started atomic.Bool
	ready   chan struct{} // closed when info is set
	info    Info
	done    chan struct{} // closed when err is set
	err     error
}

// New returns a server. It does no I/O.
func New(c Config) *Server {
	c.Member.Name = cmp.Or(c.Member.Name, "default")
	c.Member.DataDir = cmp.Or(c.Member.DataDir, c.Member.Name+".etcd")
	c.ListenClientURLs = orDefault(c.ListenClientURLs, member.DefaultClientURL)
	c.ListenPeerURLs = orDefault(c.ListenPeerURLs, member.DefaultPeerURL)
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	return &Server{cfg: c, ready: make(chan struct{}), done: make(chan struct{})}
}

// Run serves until ctx ends, and then returns nil. If ctx ends during the start, it may return the error
// of ctx. After the member was removed from its cluster, the error matches kv.ErrMemberRemoved.
// A Server runs only once.
func (s *Server) Run(ctx context.Context) error {
	if s.started.Swap(true) {
		return errors.New("server: Run was already called")
	}
	defer close(s.done)
	s.err = s.cfg.run(ctx, s.cfg.Logger, func(info Info) {
		s.info = info
		close(s.ready)
	})
	return s.err
}

// Ready waits until a member has joined its cluster, which needs a majority, or until a proxy listens.
// If Run has ended, Ready returns its error, or else [net.ErrClosed].
func (s *Server) Ready(ctx context.Context) (Info, error) {
	select {
	case <-ctx.Done():
		return Info{}, ctx.Err()
	case <-s.ready:
	case <-s.done:
	}
	select {
	case <-s.done:
		return Info{}, cmp.Or(s.err, net.ErrClosed)
	default:
		return s.info, nil
	}
}

func orDefault(urls []string, url string) []string {
	if len(urls) == 0 {
		return []string{url}
	}
	return urls
}
