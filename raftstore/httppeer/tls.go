package httppeer

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"slices"
	"sync"
	"time"
)

// TLSConfig configures how members authenticate each other. Each member is both client
// and server, so its certificate must be valid for both uses.
type TLSConfig struct {
	// CertFile contains this member's certificate, followed by any intermediate ones.
	// KeyFile contains its private key. Both are PEM.
	CertFile, KeyFile string
	// ClientCertFile and ClientKeyFile replace them when this member dials. The member then also accepts
	// peers whose certificate names no host. Default: none.
	ClientCertFile, ClientKeyFile string
	// CAFile contains the certificates of the authorities that sign for peers, in PEM.
	// It may be empty only with AllowAnonymous; the system's authorities are then
	// trusted.
	CAFile string

	// Certificate and Roots replace the files if your program gets certificates from
	// elsewhere. They are called for every handshake. If one fails, the previous
	// result stays in use.
	Certificate func() (*tls.Certificate, error)
	Roots       func() (*x509.CertPool, error)

	// Revoked lists revoked certificates. A peer is refused if its certificate, or an
	// intermediate one, is revoked. This applies to both clients and servers. Default:
	// none.
	Revoked *Revocations
	// Verify is one more check of each client and server. An error refuses the peer. Default: none.
	Verify func(tls.ConnectionState) error
	// Now returns the time at which the certificate of a peer must be valid. Default: time.Now.
	Now func() time.Time

	// AllowedNames, if not empty, lists the names of allowed peers. A peer's
	// certificate must have one of them as common name, DNS name, IP address or
	// URI. A wildcard certificate matches, too.
	AllowedNames []string
	// AnyHost accepts a client whose certificate is not valid for the host of its peer URL.
	AnyHost bool
	// AllowAnonymous accepts clients without a certificate, as etcd does without
	// --peer-client-cert-auth. Connections are then encrypted and the server is
	// verified, but any host can pose as a member that dials.
	AllowAnonymous bool
	// Unverified accepts any certificate, also from the server. This protects against
	// eavesdropping but not against an attacker who intercepts connections. It is
	// meant for self-signed certificates and requires AllowAnonymous.
	Unverified bool
	// ForClients makes this the configuration of an API for clients instead of peers.
	// TLS 1.2 is then accepted, and the certificate need not be valid for client use.
	ForClients bool

	// Logger receives a line when changed files are loaded or cannot be used, and when
	// a peer is refused because of AllowedNames or Revoked. Default: no logging.
	Logger *slog.Logger
}

// TLS holds a member's certificates and verifies those of its peers. Use one TLS for
// the listener, the Transport and all other clients of peers. It is safe for
// concurrent use.
//
// Each handshake checks whether the files have changed, and reads them again if so.
// Open connections are not affected. If changed files cannot be used, for example
// because a new certificate is there before its key, the previous ones stay in use.
//
// Peers use TLS 1.3. A changed revocation list, too, applies only to new connections.
type TLS struct {
	cfg    TLSConfig
	log    *slog.Logger
	dialer *TLS // has ClientCertFile, or is nil

	mu       sync.Mutex
	versions fileVersions // of the files when last read, usable or not
	cert     *tls.Certificate
	roots    *x509.CertPool
}

// LoadTLS reads the certificates and the key. It returns an error if they cannot be
// used.
func LoadTLS(cfg TLSConfig) (*TLS, error) {
	s := &TLS{cfg: cfg, log: cfg.Logger}
	if s.log == nil {
		s.log = slog.New(slog.DiscardHandler)
	}
	if err := cfg.check(); err != nil {
		return nil, fmt.Errorf("httppeer: %w", err)
	}
	s.versions = s.fileVersions()
	if err := s.load(); err != nil {
		return nil, fmt.Errorf("httppeer: %w", err)
	}
	if cfg.ClientCertFile != "" || cfg.ClientKeyFile != "" {
		cfg.CertFile, cfg.KeyFile, cfg.ClientCertFile, cfg.ClientKeyFile, cfg.Certificate = cfg.ClientCertFile, cfg.ClientKeyFile, "", "", nil
		var err error
		if s.dialer, err = LoadTLS(cfg); err != nil {
			return nil, err
		}
	}
	return s, nil
}

func (c *TLSConfig) check() error {
	switch {
	case c.Certificate == nil && (c.CertFile == "" || c.KeyFile == ""):
		return errors.New("TLS needs a certificate file and a key file")
	case c.Unverified && !c.AllowAnonymous:
		return errors.New("TLS that does not verify certificates cannot demand them")
	case c.Roots == nil && c.CAFile == "" && !c.AllowAnonymous:
		return errors.New("TLS needs a CA file to verify peers with")
	case c.AllowAnonymous && len(c.AllowedNames) > 0:
		return errors.New("TLS with allowed names cannot let anonymous peers in")
	case slices.Contains(c.AllowedNames, ""):
		return errors.New("an allowed name is empty")
	}
	return nil
}

// Server returns the configuration for a listener that peers dial. It follows changes
// of the files.
//
// Session resumption is disabled: otherwise a peer could still connect by an earlier
// handshake after its CA was removed from the file.
func (s *TLS) Server() *tls.Config {
	return &tls.Config{
		MinVersion: s.minVersion(),
		NextProtos: []string{"http/1.1"},
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			cert, roots := s.current()
			c := s.common()
			c.Certificates = []tls.Certificate{*cert}
			c.SessionTicketsDisabled = true
			if !s.cfg.AllowAnonymous {
				c.ClientAuth, c.ClientCAs = tls.RequireAndVerifyClientCert, roots
			}
			return c, nil
		},
	}
}

func (s *TLS) minVersion() uint16 {
	if s.cfg.ForClients {
		return tls.VersionTLS12
	}
	return tls.VersionTLS13
}

// Client returns the configuration for dialling peers, with the current files. It does
// not follow later changes: call Client again for each connection, as the Transport
// does.
func (s *TLS) Client() *tls.Config {
	if s.dialer != nil {
		return s.dialer.Client()
	}
	cert, roots := s.current()
	c := s.common()
	c.RootCAs, c.InsecureSkipVerify = roots, s.cfg.Unverified
	// Send the certificate even if the server does not accept its authority: both
	// sides then get a clear error.
	c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return cert, nil }
	return c
}

// common returns the settings that clients and servers share.
func (s *TLS) common() *tls.Config {
	return &tls.Config{
		MinVersion:       s.minVersion(),
		NextProtos:       []string{"http/1.1"},
		VerifyConnection: s.checkPeer,
		Time:             s.cfg.Now,
	}
}

// checkPeer checks a peer's certificate against AllowedNames, Verify and Revoked.
func (s *TLS) checkPeer(c tls.ConnectionState) error {
	if err := s.checkName(c); err != nil {
		return err
	}
	if s.cfg.Verify != nil {
		if err := s.cfg.Verify(c); err != nil {
			return err
		}
	}
	if s.cfg.Revoked == nil {
		return nil
	}
	err := s.cfg.Revoked.Check(c)
	if err != nil {
		s.log.Warn("httppeer: peer refused", "err", err)
		err = fmt.Errorf("httppeer: %w", err)
	}
	return err
}

// checkName checks that a peer's certificate has an allowed name.
func (s *TLS) checkName(c tls.ConnectionState) error {
	if len(s.cfg.AllowedNames) == 0 {
		return nil
	}
	if len(c.PeerCertificates) == 0 {
		return errors.New("httppeer: peer sent no certificate")
	}
	leaf := c.PeerCertificates[0]
	for _, name := range s.cfg.AllowedNames {
		if hasName(leaf, name) {
			return nil
		}
	}
	s.log.Warn("httppeer: certificate has no allowed name", "cn", leaf.Subject.CommonName, "dns", leaf.DNSNames, "ip", leaf.IPAddresses)
	return fmt.Errorf("httppeer: certificate of %q has no allowed name", leaf.Subject.CommonName)
}

// skipsHost reports whether a client may have any peer URL.
func (s *TLS) skipsHost(leaf *x509.Certificate) bool {
	return s.cfg.AnyHost || s.dialer != nil && len(leaf.DNSNames)+len(leaf.IPAddresses) == 0
}

// hasName reports whether a certificate is valid for name.
func hasName(leaf *x509.Certificate, name string) bool {
	return leaf.Subject.CommonName == name || leaf.VerifyHostname(name) == nil ||
		slices.ContainsFunc(leaf.URIs, func(u *url.URL) bool { return u.String() == name })
}

// checkRequest checks a request's certificate again, because the listener belongs to
// the caller and may be configured differently.
func (s *TLS) checkRequest(c *tls.ConnectionState) error {
	switch {
	case c == nil:
		return errors.New("this member talks to its peers over TLS only")
	case s.cfg.AllowAnonymous:
		return nil
	case len(c.VerifiedChains) == 0:
		return errors.New("this member accepts only peers with a verified certificate")
	}
	return s.checkPeer(*c)
}

// current returns the certificate and the roots for a new handshake.
func (s *TLS) current() (*tls.Certificate, *x509.CertPool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.fileVersions()
	changed := !now.equal(s.versions)
	if changed || s.cfg.Certificate != nil || s.cfg.Roots != nil {
		s.versions = now
		err := s.load()
		switch {
		case err != nil:
			s.log.Warn("httppeer: certificates cannot be used, keeping the previous ones", "err", err)
		case changed:
			s.log.Info("httppeer: new certificates loaded", "cert", s.cfg.CertFile, "ca", s.cfg.CAFile)
		}
	}
	return s.cert, s.roots
}

// load reads certificate and roots. If one of them cannot be used, it changes neither.
// Call it with mu held.
func (s *TLS) load() error {
	cert, err := s.loadCertificate()
	if err != nil {
		return err
	}
	roots, err := s.loadRoots()
	if err != nil {
		return err
	}
	s.warnIfRefused(cert, roots)
	s.cert, s.roots = cert, roots
	return nil
}

func (s *TLS) loadCertificate() (*tls.Certificate, error) {
	if s.cfg.Certificate != nil {
		return s.cfg.Certificate()
	}
	cert, err := tls.LoadX509KeyPair(s.cfg.CertFile, s.cfg.KeyFile)
	if err != nil {
		return nil, fmt.Errorf("certificate %s with key %s: %w", s.cfg.CertFile, s.cfg.KeyFile, err)
	}
	return &cert, nil
}

func (s *TLS) loadRoots() (*x509.CertPool, error) {
	if s.cfg.Roots != nil {
		return s.cfg.Roots()
	}
	if s.cfg.CAFile == "" {
		return nil, nil // crypto/tls then uses the system's roots
	}
	b, err := os.ReadFile(s.cfg.CAFile)
	if err != nil {
		return nil, fmt.Errorf("CA file: %w", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(b) {
		return nil, fmt.Errorf("CA file %s: no certificate in it", s.cfg.CAFile)
	}
	return roots, nil
}

// warnIfRefused logs a warning if this member's certificate does not verify against its own
// CAs, because peers will probably refuse it. It only warns, since the cause may be temporary:
// a clock that is not set yet, or a CA rotation in progress.
func (s *TLS) warnIfRefused(cert *tls.Certificate, roots *x509.CertPool) {
	if s.cfg.AllowAnonymous || s.cfg.ForClients || cert.Leaf == nil || s.cfg.Certificate != nil || s.cfg.ClientCertFile != "" {
		return
	}
	intermediates := x509.NewCertPool()
	for _, der := range cert.Certificate[1:] {
		if c, err := x509.ParseCertificate(der); err == nil {
			intermediates.AddCert(c)
		}
	}
	_, err := cert.Leaf.Verify(x509.VerifyOptions{
		Roots: roots, Intermediates: intermediates, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	})
	if err != nil {
		s.log.Warn("httppeer: peers that trust the same CAs will refuse this member", "cert", s.cfg.CertFile, "ca", s.cfg.CAFile, "err", err)
	}
}

func (s *TLS) fileVersions() fileVersions {
	return fileVersionsOf(s.cfg.CertFile, s.cfg.KeyFile, s.cfg.CAFile)
}

// Revocations checks certificates against the revocation lists in a file. Each list
// applies to the certificates of its issuer. Lists do not expire. Each check looks
// whether the file has changed, and reads it again if so. A Revocations is safe for
// concurrent use, and several TLS may share it.
type Revocations struct {
	path string

	mu      sync.Mutex
	version fileVersions           // of the file when last read; guarded by mu
	lists   []*x509.RevocationList // nil if the file could not be used; guarded by mu
}

// LoadRevocations reads a file with revocation lists in PEM or with one list in DER.
// It returns an error if the file cannot be used or contains no list.
func LoadRevocations(path string) (*Revocations, error) {
	r := &Revocations{path: path}
	if _, err := r.current(); err != nil {
		return nil, err
	}
	return r, nil
}

// current returns the lists that the file contains now. If the file could not be used,
// the next call reads it again.
func (r *Revocations) current() ([]*x509.RevocationList, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := fileVersionsOf(r.path)
	if r.lists != nil && now.equal(r.version) {
		return r.lists, nil
	}
	lists, err := readRevocations(r.path)
	r.version, r.lists = now, lists
	return lists, err
}

// readRevocations returns at least one list or an error.
func readRevocations(path string) ([]*x509.RevocationList, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	ders := [][]byte{b}
	if bytes.Contains(b, []byte("-----BEGIN")) {
		ders = nil
		for block, rest := pem.Decode(b); block != nil; block, rest = pem.Decode(rest) {
			if block.Type == "X509 CRL" {
				ders = append(ders, block.Bytes)
			}
		}
		// pem.Decode skips damaged blocks.
		if n := bytes.Count(b, []byte("-----BEGIN X509 CRL-----")); n > len(ders) {
			return nil, fmt.Errorf("%s: %d of %d revocation lists are damaged", path, n-len(ders), n)
		}
	}
	var lists []*x509.RevocationList
	for _, der := range ders {
		list, err := x509.ParseRevocationList(der)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		lists = append(lists, list)
	}
	if lists == nil {
		return nil, fmt.Errorf("%s: no revocation list in it", path)
	}
	return lists, nil
}

// Check returns an error if one of the peer's certificates was revoked. While the file
// cannot be used, Check refuses all peers, because any of them might be revoked. Use
// it as [tls.Config].VerifyConnection.
func (r *Revocations) Check(c tls.ConnectionState) error {
	lists, err := r.current()
	if err != nil {
		return fmt.Errorf("revoked certificates are not known: %w", err)
	}
	for _, cert := range c.PeerCertificates {
		for _, list := range lists {
			if revokes(list, cert) {
				return fmt.Errorf("certificate of %s, serial number %x, was revoked", cert.Subject, cert.SerialNumber)
			}
		}
	}
	return nil
}

func revokes(list *x509.RevocationList, cert *x509.Certificate) bool {
	if !bytes.Equal(list.RawIssuer, cert.RawIssuer) {
		return false
	}
	for i := range list.RevokedCertificateEntries {
		if list.RevokedCertificateEntries[i].SerialNumber.Cmp(cert.SerialNumber) == 0 {
			return true
		}
	}
	return false
}

// fileVersions are the versions of several files.
type fileVersions []fileVersion

// fileVersion identifies the content of a file without reading it.
type fileVersion struct {
	info    os.FileInfo // nil if the file does not exist
	modTime time.Time
	size    int64
}

// fileVersionsOf returns the versions of files and skips empty paths. Call it before
// reading the files, so that a write in between counts as a change.
func fileVersionsOf(paths ...string) fileVersions {
	var all fileVersions
	for _, path := range paths {
		if path == "" {
			continue
		}
		info, err := os.Stat(path)
		if err != nil {
			all = append(all, fileVersion{})
			continue
		}
		all = append(all, fileVersion{info, info.ModTime(), info.Size()})
	}
	return all
}

func (s fileVersions) equal(other fileVersions) bool {
	return slices.EqualFunc(s, other, fileVersion.equal)
}

func (a fileVersion) equal(b fileVersion) bool {
	if a.info == nil || b.info == nil {
		return a.info == nil && b.info == nil
	}
	// A renamed file may have the same time and size as the one it replaces.
	return os.SameFile(a.info, b.info) && a.modTime.Equal(b.modTime) && a.size == b.size
}
