package client

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"
)

// Config configures a Client. The zero Config connects to a server on this machine.
type Config struct {
	// Endpoints are the client URLs of members. Default: DefaultEndpoints.
	Endpoints []string
	// Username and Password are sent with each request. Set them if the cluster uses
	// authentication.
	Username, Password string
	// TLS configures connections to https endpoints. Default: the root certificates of
	// the system, and no client certificate.
	TLS *tls.Config
	// Timeout limits a request to one endpoint. For a watch it limits only the time until
	// the response headers arrive. Default: 10 s.
	Timeout time.Duration
	// Quorum makes every Get linearizable, like GetOptions.Quorum.
	Quorum bool
	// RepeatWrites allows the client to retry a write although the failed endpoint may have
	// carried it out. Set it only if repeated writes do no harm: a repeated Create can fail
	// with ErrKeyExists, and a repeated CreateInOrder can create two keys.
	RepeatWrites bool
	// WatchRenewal is how long a watch waits for a sign of life before it sends a new request. If
	// the member has lost its leader, the watch then moves to another member. Default: 30 s.
	WatchRenewal time.Duration
	// Transport replaces the HTTP transport. If it is set, the client ignores TLS.
	Transport http.RoundTripper
	// Logger receives the errors of failed endpoints. Default: no logging.
	Logger *slog.Logger
	// Trace is called before each request, with the request body.
	Trace func(r *http.Request, body string)
}

// DefaultEndpoints returns the URLs of an etcd server on this machine, with port 2379 and with
// the old port 4001.
func DefaultEndpoints() []string {
	return []string{"http://127.0.0.1:2379", "http://127.0.0.1:4001"}
}

// TLSFiles loads Config.TLS from PEM files. All fields are optional, but CertFile and
// KeyFile must be set together.
type TLSFiles struct {
	CertFile, KeyFile string // client certificate and its key
	CAFile            string // CA certificates for checking the servers; default: those of the system
}

// Config loads the files. Each new connection reads the client certificate again, so you can
// replace these files while the program runs. CAFile is read only once.
func (f TLSFiles) Config() (*tls.Config, error) {
	cfg := &tls.Config{}
	if f.CAFile != "" {
		pem, err := os.ReadFile(f.CAFile)
		if err != nil {
			return nil, err
		}
		cfg.RootCAs = x509.NewCertPool()
		if !cfg.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("%s: no PEM certificate in it", f.CAFile)
		}
	}
	if f.CertFile == "" && f.KeyFile == "" {
		return cfg, nil
	}
	if f.CertFile == "" || f.KeyFile == "" {
		return nil, fmt.Errorf("KeyFile and CertFile must both be present[key: %s, cert: %s]", f.KeyFile, f.CertFile)
	}
	if _, err := f.certificate(nil); err != nil {
		return nil, err
	}
	cfg.GetClientCertificate = f.certificate
	return cfg, nil
}

func (f TLSFiles) certificate(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
	pair, err := tls.LoadX509KeyPair(f.CertFile, f.KeyFile)
	if err != nil {
		return nil, fmt.Errorf("client certificate %s: %w", f.CertFile, err)
	}
	return &pair, nil
}

// SRV looks up the endpoints of a cluster in DNS. The SRV records are
// _etcd-client-ssl._tcp.DOMAIN for https and _etcd-client._tcp.DOMAIN for http.
type SRV struct {
	Domain string
	// Service distinguishes several clusters of one domain. With "x" the records are
	// _etcd-client-ssl-x._tcp and _etcd-client-x._tcp.
	Service string
	// Lookup looks up SRV records. Default: net.DefaultResolver.LookupSRV.
	Lookup func(ctx context.Context, service, proto, name string) (cname string, addrs []*net.SRV, err error)
}

// Endpoints returns the URLs of all endpoints, https before http. It fails only if both the
// https and the http lookup fail.
func (s SRV) Endpoints(ctx context.Context) ([]string, error) {
	secure, sslErr := s.lookup(ctx, "etcd-client-ssl", "https")
	plain, err := s.lookup(ctx, "etcd-client", "http")
	if err != nil && sslErr != nil {
		return nil, fmt.Errorf("dns lookup errors: %w and %w", sslErr, err)
	}
	return append(secure, plain...), nil
}

func (s SRV) lookup(ctx context.Context, service, scheme string) ([]string, error) {
	if s.Service != "" {
		service += "-" + s.Service
	}
	lookup := s.Lookup
	if lookup == nil {
		lookup = net.DefaultResolver.LookupSRV
	}
	_, records, err := lookup(ctx, service, "tcp", s.Domain)
	if err != nil {
		return nil, err
	}
	var urls []string
	for _, r := range records {
		if host := strings.TrimSuffix(r.Target, "."); host != "" { // the target "." means: no such service
			urls = append(urls, scheme+"://"+net.JoinHostPort(host, strconv.Itoa(int(r.Port))))
		}
	}
	return urls, nil
}
