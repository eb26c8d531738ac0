package ingress

import (
	"bytes"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"
	"unicode"

	"golang.org/x/sync/errgroup"
)

// Secrets stores the certificates and the key of the ACME account for all machines.
type Secrets interface {
	// Get returns a secret. The error matches fs.ErrNotExist only if the secret does not exist. Get
	// should not return a stale value: the issuer relies on it to leave the user's certificates alone.
	Get(ctx context.Context, name string) ([]byte, error)
	// Set creates or replaces a secret.
	Set(ctx context.Context, name string, value []byte) error
}

// SecretName returns the name of the secret with the certificate of a host: "tls-" and the host in
// lower case, with "_" for the "*" of a wildcard. A secret's name has at most 128 characters, so a hash
// replaces the end of a longer one.
func SecretName(host string) string {
	name := SecretPrefix + strings.Replace(strings.ToLower(host), wildcard, "_.", 1)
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
	// Own is true if the user has set the secret. An [Issuer] never replaces it.
	Own bool `json:"own,omitempty"`
	// Renews is the time of the renewal, unless the CA asks for an earlier one. It is zero unless an Issuer
	// has ordered the certificate.
	Renews time.Time `json:"renews,omitzero"`
	// Problem says why the certificate is unusable, or that it has expired.
	Problem string `json:"problem,omitempty"`
	// Failure is the reason why the last order has failed. It is empty after a success.
	Failure string `json:"failure,omitempty"`
	// NextTry is the earliest time of the next order. It is set during an order and after a failure.
	NextTry time.Time `json:"nextTry,omitzero"`

	directory string    // of the CA from which an Issuer has ordered it
	id        string    // see renewalID; empty unless an Issuer has ordered it
	issued    time.Time // set with id
}

// orderedFrom begins the secret of an ordered certificate. The URL of the directory follows on the same
// line. Readers of PEM skip it. The mark is in the secret, so that one write changes both.
const orderedFrom = "Ordered by Strake from "

// Inspect describes the value of a host's secret. It does not set Failure and NextTry.
func Inspect(host string, secret []byte, now time.Time) Certificate {
	c := Certificate{Name: host, Own: true}
	if rest, ordered := bytes.CutPrefix(secret, []byte(orderedFrom)); ordered {
		directory, _, _ := bytes.Cut(rest, []byte("\n"))
		c.Own, c.directory = false, string(directory)
	}
	leaf, _, err := parseBundle(host, secret)
	if err != nil {
		c.Problem = err.Error()
		return c
	}
	c.Issuer, c.Expires = oneLine(leaf.Issuer.String()), leaf.NotAfter
	if !c.Own {
		c.Renews = leaf.NotAfter.Add(-leaf.NotAfter.Sub(leaf.NotBefore) / 3)
		c.id, c.issued = renewalID(leaf), leaf.NotBefore
	}
	if now.After(leaf.NotAfter) {
		c.Problem = "the certificate has expired on " + leaf.NotAfter.UTC().Format(time.DateOnly)
	}
	return c
}

// Certificates returns the state of each host, in the given order; see [SelectCertificates].
// It only reads, and works on any machine.
// It uses the fields Secrets, Store, Key and Now of cfg. A secret that is not readable is a Problem of its host.
func Certificates(ctx context.Context, cfg IssuerConfig, hosts []string) ([]Certificate, error) {
	i := NewIssuer(cfg)
	all := make([]Certificate, len(hosts))
	var attempts map[string]attempt
	var reads errgroup.Group
	reads.SetLimit(parallelReads)
	reads.Go(func() (err error) {
		attempts, err = i.attempts(ctx)
		return err
	})
	for n, host := range hosts {
		reads.Go(func() (err error) {
			if all[n], err = i.certificate(ctx, host); err != nil {
				all[n].Problem = err.Error()
			}
			return ctx.Err()
		})
	}
	if err := reads.Wait(); err != nil {
		return nil, err
	}
	shared := sharedCertificates{secrets: cfg.Secrets}
	for n, c := range all {
		if c.Expires.IsZero() || c.Problem != "" {
			other, found, err := shared.find(ctx, c.Name, i.cfg.Now())
			if err != nil {
				return nil, err
			}
			if found {
				c = other
			}
		}
		if a := attempts[strings.ToLower(c.Name)]; !c.Own || c.Secret != "" {
			c.Failure = a.Failure
			c.NextTry = a.NextTry
		}
		all[n] = c
	}
	return all, nil
}

// parallelReads keeps the time of Certificates short if the store is far away.
const parallelReads = 32

// certificate reads the secret of a host. A missing secret is no error.
func (i *Issuer) certificate(ctx context.Context, host string) (Certificate, error) {
	if err := checkSiteName(host); err != nil {
		return Certificate{Name: host}, err
	}
	secret, err := getSecret(ctx, i.cfg.Secrets, SecretName(host))
	if secret == nil {
		return Certificate{Name: host}, err
	}
	return Inspect(host, secret, i.cfg.Now()), nil
}

// getSecret returns nil if a secret does not exist.
func getSecret(ctx context.Context, secrets Secrets, name string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	value, err := secrets.Get(ctx, name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the secret %s: %w", name, err)
	}
	return value, nil
}

// parseBundle is like parsePEM, but also checks that the certificate is for the host.
func parseBundle(host string, text []byte) (leaf *x509.Certificate, bundle []byte, err error) {
	if leaf, bundle, err = parsePEM(text); err != nil {
		return nil, nil, err
	}
	if err := leaf.VerifyHostname(host); err != nil {
		return nil, nil, fmt.Errorf("bad certificate: %s", oneLine(err.Error()))
	}
	return leaf, bundle, nil
}

// parsePEM finds the certificate that belongs to the key. It also returns the PEM in the form that HAProxy
// needs: the leaf, its issuers in order, and the key.
func parsePEM(text []byte) (leaf *x509.Certificate, bundle []byte, err error) {
	var certs []*x509.Certificate
	var key []byte
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		switch {
		case block.Type == "CERTIFICATE":
			cert, err := x509.ParseCertificate(block.Bytes)
			if err != nil {
				return nil, nil, fmt.Errorf("bad certificate: %w", err)
			}
			certs = append(certs, cert)
		case block.Type == "ENCRYPTED PRIVATE KEY" || block.Headers["DEK-Info"] != "":
			return nil, nil, errors.New("bad certificate: the private key is encrypted")
		case strings.HasSuffix(block.Type, "PRIVATE KEY"):
			key = pem.EncodeToMemory(block)
		}
	}
	if len(certs) == 0 || key == nil {
		return nil, nil, errors.New("bad certificate: the secret needs both the certificate and its private key, as PEM")
	}
	var pair tls.Certificate
	next := slices.IndexFunc(certs, func(c *x509.Certificate) bool {
		pair, err = tls.X509KeyPair(encodeCert(c.Raw), key)
		return err == nil
	})
	if err == nil {
		leaf = certs[next]
		key, err = encodeKey(pair.PrivateKey)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("bad certificate: %s", oneLine(err.Error()))
	}
	for len(certs) > 0 {
		cert := certs[next]
		bundle = append(bundle, encodeCert(cert.Raw)...)
		certs = slices.DeleteFunc(certs, cert.Equal)
		next = max(0, slices.IndexFunc(certs, func(c *x509.Certificate) bool { return bytes.Equal(c.RawSubject, cert.RawIssuer) }))
	}
	return leaf, append(bundle, key...), nil
}

// selfSigned returns a certificate with its key. It names no host, so it tells a stranger nothing.
func selfSigned() ([]byte, error) {
	key, keyPEM, err := newKey()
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
	return append(encodeCert(der), keyPEM...), nil
}

// newKey returns a private key, also as PEM.
func newKey() (crypto.Signer, []byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, fmt.Errorf("create a key: %w", err)
	}
	text, err := encodeKey(key)
	return key, text, err
}

func encodeKey(key crypto.PrivateKey) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), nil
}

func encodeCert(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

// oneLine makes the text of another program fit for a status: one short line without control characters.
func oneLine(s string) string {
	s = strings.Join(strings.FieldsFunc(s, func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) }), " ")
	if len(s) > 600 {
		return strings.ToValidUTF8(s[:600], "") + "..."
	}
	return s
}
