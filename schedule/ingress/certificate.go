package ingress

import (
	"bytes"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/internal/sites/hostcert"
)

// SecretName returns the name of the secret with the certificate of a host: "tls-" and the host in
// lower case, with "_" for the "*" of a wildcard. A secret's name has at most 128 characters, so a hash
// replaces the end of a longer one.
func SecretName(host string) string {
	name := hostcert.SecretPrefix + strings.Replace(strings.ToLower(host), hostcert.Wildcard, "_.", 1)
	if len(name) > 128 {
		sum := "_" + hash([]byte(name)) // no host name has an underscore
		return name[:128-len(sum)] + sum
	}
	return name
}

// Certificate is the state of the certificate of one host. It contains nothing secret.
type Certificate struct {
	Name string `json:"name"`
	// Issuer names the CA. Issuer and Expires are zero if the host has no usable certificate.
	Issuer  string    `json:"issuer,omitempty"`
	Expires time.Time `json:"expires,omitzero"`
	// Secret is set if the certificate is in another secret than the SecretName of the host.
	Secret string `json:"secret,omitempty"`
	// Own is true if the user has set the secret. A node never replaces it.
	Own bool `json:"own,omitempty"`
	// Renews is the time of the renewal, unless the CA asks for an earlier one. It is zero unless a node
	// has ordered the certificate.
	Renews time.Time `json:"renews,omitzero"`
	// Problem says why the certificate is unusable, or that it has expired.
	Problem string `json:"problem,omitempty"`
	// Failure is the reason why the last order has failed. It is empty after a success.
	Failure string `json:"failure,omitempty"`
	// NextTry is the earliest time of the next order. It is set during an order and after a failure.
	NextTry time.Time `json:"nextTry,omitzero"`
	// Order is opaque. It is for the renewal.
	Order hostcert.Order `json:"-"`
}

// Inspect describes the value of a host's secret. It does not set Failure and NextTry.
func Inspect(host string, secret []byte, now time.Time) Certificate {
	c := Certificate{Name: host, Own: true}
	if rest, ordered := bytes.CutPrefix(secret, []byte(hostcert.OrderedFrom)); ordered {
		directory, _, _ := bytes.Cut(rest, []byte("\n"))
		c.Own, c.Order.Directory = false, string(directory)
	}
	leaf, _, err := hostcert.ParseBundle(host, secret)
	if err != nil {
		c.Problem = err.Error()
		return c
	}
	c.Issuer, c.Expires = hostcert.OneLine(leaf.Issuer.String()), leaf.NotAfter
	if !c.Own {
		c.Renews = leaf.NotAfter.Add(-leaf.NotAfter.Sub(leaf.NotBefore) / 3)
		c.Order.ID, c.Order.Issued = hostcert.RenewalID(leaf), leaf.NotBefore
	}
	if now.After(leaf.NotAfter) {
		c.Problem = "the certificate has expired on " + leaf.NotAfter.UTC().Format(time.DateOnly)
	}
	return c
}

// selfSigned returns a certificate with its key. It names no host, so it tells a stranger nothing.
func selfSigned() ([]byte, error) {
	key, keyPEM, err := hostcert.NewKey()
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		Subject:   pkix.Name{CommonName: "Strake has no certificate for this name"},
		NotBefore: time.Unix(0, 0),
		NotAfter:  time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC), // RFC 5280: no expiry
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("create a self-signed certificate: %w", err)
	}
	return append(hostcert.EncodeCert(der), keyPEM...), nil
}
