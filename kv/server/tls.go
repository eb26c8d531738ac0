package server

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net/url"
	"path/filepath"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/net/unixurl"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/raftstore/httppeer"
)

// clientTLS returns the TLS configuration of the listeners for clients and metrics, or nil if
// none of their URLs uses https. The server reloads the files of the configuration when they
// change.
func (c *Config) clientTLS(log *slog.Logger) (*tls.Config, error) {
	f := &c.ClientTLS
	revoked, err := loadRevocations(clientCRLFile, f.CRLFile)
	if err != nil {
		return nil, err
	}
	listen := slices.Concat(c.ListenClientURLs, c.ListenMetricsURLs)
	if !slices.ContainsFunc(listen, isHTTPS) {
		if f.CertFile != "" || f.Auto {
			log.Warn("ignored the client certificate: no client URL uses https", "listen", listen)
		}
		return nil, nil
	}
	cert, key := f.CertFile, f.KeyFile
	if f.Auto && cert == "" {
		if cert, key, err = member.SelfSigned(filepath.Join(c.Member.DataDir, "fixtures", "client"), hosts(listen)...); err != nil {
			return nil, flagtext.Errorf("{ClientTLS.Auto|--auto-tls}: %w", err)
		}
	}
	isOpen := f.isOpen("", log)
	if !isOpen && f.CAFile == "" {
		return nil, flagtext.Errorf("{ClientTLS.ClientCertAuth|--client-cert-auth} needs {ClientTLS.CAFile|--trusted-ca-file}")
	}
	if len(f.names()) > 0 && isOpen {
		return nil, flagtext.Errorf("{ClientTLS.AllowedHostnames|--client-cert-allowed-hostname} needs {ClientTLS.ClientCertAuth|--client-cert-auth}")
	}
	loaded, err := httppeer.LoadTLS(httppeer.TLSConfig{
		CertFile: cert, KeyFile: key, CAFile: f.CAFile, AllowAnonymous: isOpen,
		Revoked: revoked, AllowedNames: f.names(), Verify: f.checkName(log), ForClients: true, Logger: log,
	})
	if err != nil {
		return nil, fmt.Errorf("TLS for clients: %w", err)
	}
	suites, err := cipherSuites(c.CipherSuites)
	if err != nil {
		return nil, err
	}
	server := loaded.Server()
	reload, low, high := server.GetConfigForClient, c.MinTLS, c.MaxTLS
	server.GetConfigForClient = func(h *tls.ClientHelloInfo) (*tls.Config, error) {
		c, err := reload(h)
		if err == nil {
			c.CipherSuites, c.MinVersion, c.MaxVersion = suites, max(c.MinVersion, low), high
			// HTTP/2 comes last, because HTTP/1.1 is faster. Clients of gRPC offer nothing else.
			c.NextProtos = append(c.NextProtos, "h2")
		}
		return c, err
	}
	return server, nil
}

// isOpen reports whether a listener accepts connections without a certificate. prefix begins its flags.
func (f *TLS) isOpen(prefix string, log *slog.Logger) bool {
	if !f.ClientCertAuth && f.CAFile != "" && f.AllowAnonymous {
		log.Warn("--" + prefix + "client-cert-optional lets hosts without a certificate connect")
	}
	return !f.ClientCertAuth && (f.CAFile == "" || f.AllowAnonymous)
}

// names returns all allowed names. httppeer demands a certificate with one of them in any field.
func (f *TLS) names() []string {
	return slices.Concat(f.AllowedCNs, f.AllowedHostnames)
}

// checkName returns the check that follows: the name must be in the right field.
func (f *TLS) checkName(log *slog.Logger) func(tls.ConnectionState) error {
	if len(f.AllowedCNs)+len(f.AllowedHostnames) == 0 {
		return nil
	}
	return func(c tls.ConnectionState) error {
		leaf := c.PeerCertificates[0]
		isValidFor := func(host string) bool { return leaf.VerifyHostname(host) == nil }
		if slices.Contains(f.AllowedCNs, leaf.Subject.CommonName) || slices.ContainsFunc(f.AllowedHostnames, isValidFor) {
			return nil
		}
		log.Warn("certificate has an allowed name only in the wrong field", "cn", leaf.Subject.CommonName, "dns", leaf.DNSNames, "ip", leaf.IPAddresses)
		return fmt.Errorf("certificate of %q has no allowed name", leaf.Subject.CommonName)
	}
}

// cipherSuites returns the ids of a list of cipher suites, or nil for an empty list.
func cipherSuites(names []string) ([]uint16, error) {
	var ids []uint16
	for _, name := range names {
		all := slices.Concat(tls.CipherSuites(), tls.InsecureCipherSuites())
		i := slices.IndexFunc(all, func(s *tls.CipherSuite) bool {
			return s.Name == name || strings.HasSuffix(name, "POLY1305") && s.Name == name+"_SHA256"
		})
		if i < 0 {
			return nil, flagtext.Errorf("{CipherSuites|--cipher-suites}: unexpected TLS cipher suite %q", name)
		}
		ids = append(ids, all[i].ID)
	}
	return ids, nil
}

// peerTLS returns the TLS configuration for connections between members, or nil if the peer URLs
// use http.
func (c *Config) peerTLS(log *slog.Logger) (*httppeer.TLS, error) {
	f := &c.PeerTLS
	revoked, err := loadRevocations(peerCRLFile, f.CRLFile)
	if err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(c.ListenPeerURLs, isHTTPS) {
		if f.CertFile != "" || f.Auto {
			log.Warn("ignored the peer certificate: no peer URL uses https", "listen", c.ListenPeerURLs)
		}
		return nil, nil
	}
	if slices.ContainsFunc(c.ListenPeerURLs, func(u string) bool { return !isHTTPS(u) }) {
		return nil, flagtext.Errorf("{ListenPeerURLs|--listen-peer-urls}: use either http or https for all URLs")
	}
	cfg := httppeer.TLSConfig{
		CertFile: f.CertFile, KeyFile: f.KeyFile, CAFile: f.CAFile, Revoked: revoked,
		AllowAnonymous: f.isOpen("peer-", log), AllowedNames: f.names(), Verify: f.checkName(log), Logger: log,
		ClientCertFile: f.ClientCertFile, ClientKeyFile: f.ClientKeyFile, AnyHost: f.AnyHost,
	}
	if len(cfg.AllowedNames) > 0 && cfg.AllowAnonymous {
		return nil, flagtext.Errorf("{PeerTLS.AllowedCNs|--peer-cert-allowed-cn} and {PeerTLS.AllowedHostnames|--peer-cert-allowed-hostname} need {PeerTLS.ClientCertAuth|--peer-client-cert-auth}")
	}
	if f.Auto && cfg.CertFile == "" {
		if !cfg.AllowAnonymous {
			log.Warn("--peer-auto-tls verifies no certificate: any host can act as a member")
		}
		dir := filepath.Join(c.Member.DataDir, "fixtures", "peer")
		if cfg.CertFile, cfg.KeyFile, err = member.SelfSigned(dir, hosts(c.ListenPeerURLs)...); err != nil {
			return nil, flagtext.Errorf("{PeerTLS.Auto|--peer-auto-tls}: %w", err)
		}
		cfg.CAFile, cfg.AllowAnonymous, cfg.Unverified = "", true, true
	}
	if !cfg.AllowAnonymous && cfg.CAFile == "" {
		return nil, flagtext.Errorf("{PeerTLS.ClientCertAuth|--peer-client-cert-auth} needs {PeerTLS.CAFile|--peer-trusted-ca-file}")
	}
	loaded, err := httppeer.LoadTLS(cfg)
	if err != nil {
		return nil, fmt.Errorf("TLS for peers: %w", err)
	}
	return loaded, nil
}

// dialTLS returns the TLS configuration with which a proxy connects to members. The proxy rejects
// certificates that are revoked in f.CRLFile.
func dialTLS(f TLS, crlFlag string) (*tls.Config, error) {
	revoked, err := loadRevocations(crlFlag, f.CRLFile)
	if err != nil {
		return nil, err
	}
	c, err := client.TLSFiles{CertFile: cmp.Or(f.ClientCertFile, f.CertFile), KeyFile: cmp.Or(f.ClientKeyFile, f.KeyFile), CAFile: f.CAFile}.Config()
	if err == nil && revoked != nil {
		c.VerifyConnection = revoked.Check
	}
	return c, err
}

// loadRevocations loads the revocation lists in the file at path, the value of the given flag. It
// returns nil if path is empty.
func loadRevocations(setting, path string) (*httppeer.Revocations, error) {
	if path == "" {
		return nil, nil
	}
	r, err := httppeer.LoadRevocations(path)
	if err != nil {
		return nil, flagtext.Errorf(setting+": %w", err)
	}
	return r, nil
}

func isHTTPS(url string) bool {
	scheme, _, _ := strings.Cut(url, "://")
	return unixurl.HTTPScheme(scheme) == "https"
}

// hosts returns the host names and addresses in the URLs, each one once. It skips invalid URLs.
func hosts(urls []string) []string {
	var all []string
	for _, s := range urls {
		if u, err := url.Parse(s); err == nil && u.Hostname() != "" && !slices.Contains(all, u.Hostname()) {
			all = append(all, u.Hostname())
		}
	}
	return all
}

// The names of two settings, for flagtext.
const (
	clientCRLFile = "{ClientTLS.CRLFile|--client-crl-file}"
	peerCRLFile   = "{PeerTLS.CRLFile|--peer-crl-file}"
)
