// Package certtest makes certificates and revocation lists for tests.
package certtest

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/host/atomicfile"
)

// Authority is a CA that signs certificates for tests.
type Authority struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	dir  string // contains ca.crt
}

func serial() *big.Int { return new(big.Int).SetBytes([]byte(rand.Text()[:16])) }

// New returns an authority with a new key.
func New(t testing.TB) *Authority {
	t.Helper()
	a := &Authority{dir: t.TempDir()}
	var der []byte
	a.key, der = sign(t, nil, &x509.Certificate{
		Subject: pkix.Name{CommonName: "ca"}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	})
	var err error
	if a.cert, err = x509.ParseCertificate(der); err != nil {
		t.Fatal(err)
	}
	writePEM(t, a.File(), "CERTIFICATE", der)
	return a
}

// File returns the path of the authority's certificate.
func (a *Authority) File() string { return filepath.Join(a.dir, "ca.crt") }

// Issue writes a certificate for an IP address or a DNS name, and its private key. It returns the paths
// of both files.
func (a *Authority) Issue(t testing.TB, name, host string) (cert, key string) {
	t.Helper()
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, DNSNames: []string{host},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	if ip := net.ParseIP(host); ip != nil {
		template.DNSNames, template.IPAddresses = nil, []net.IP{ip}
	}
	k, der := sign(t, a, template)
	keyDER, err := x509.MarshalPKCS8PrivateKey(k)
	if err != nil {
		t.Fatal(err)
	}
	cert, key = filepath.Join(a.dir, name+".crt"), filepath.Join(a.dir, name+".key")
	writePEM(t, key, "PRIVATE KEY", keyDER)
	writePEM(t, cert, "CERTIFICATE", der)
	return cert, key
}

// Revoke writes a revocation list with the given certificates and returns its path. It replaces
// the previous list.
func (a *Authority) Revoke(t testing.TB, certs ...*x509.Certificate) string {
	t.Helper()
	list := &x509.RevocationList{Number: serial(), NextUpdate: time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC)}
	for _, c := range certs {
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries, x509.RevocationListEntry{SerialNumber: c.SerialNumber, RevocationTime: time.Unix(1, 0)})
	}
	der, err := x509.CreateRevocationList(rand.Reader, list, a.cert, a.key)
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(a.dir, "revoked.pem")
	writePEM(t, file, "X509 CRL", der)
	return file
}

// Client returns the TLS settings of a client that trusts the authority. If name is not empty,
// the client has a certificate.
func (a *Authority) Client(t testing.TB, name string) *tls.Config {
	t.Helper()
	c := &tls.Config{RootCAs: x509.NewCertPool()}
	c.RootCAs.AddCert(a.cert)
	if name != "" {
		pair, err := tls.LoadX509KeyPair(a.Issue(t, name, "127.0.0.1"))
		if err != nil {
			t.Fatal(err)
		}
		c.Certificates = []tls.Certificate{pair}
	}
	return c
}

// sign creates a key and a certificate signed by an authority. If by is nil, the certificate is
// self-signed.
func sign(t testing.TB, by *Authority, template *x509.Certificate) (*ecdsa.PrivateKey, []byte) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template.SerialNumber = serial()
	template.NotBefore, template.NotAfter = time.Unix(0, 0), time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC)
	parent, parentKey := template, key
	if by != nil {
		parent, parentKey = by.cert, by.key
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, &key.PublicKey, parentKey)
	if err != nil {
		t.Fatal(err)
	}
	return key, der
}

// writePEM replaces a file atomically.
func writePEM(t testing.TB, path, kind string, der []byte) {
	t.Helper()
	text := pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
	if err := atomicfile.Write(path, bytes.NewReader(text), atomicfile.Options{Mode: 0o600}); err != nil {
		t.Fatal(err)
	}
}

// Handshake connects to a URL and sends a request. The request is necessary: with TLS 1.3 a
// client connects successfully before it learns that the server rejects its certificate.
func Handshake(url string, settings *tls.Config) error {
	c := &http.Client{Transport: &http.Transport{TLSClientConfig: settings}}
	defer c.CloseIdleConnections()
	resp, err := c.Get(url + "/version")
	if err == nil {
		defer resp.Body.Close()
	}
	return err
}
