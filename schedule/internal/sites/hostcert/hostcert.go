// Package hostcert has the form of the secret with the certificate of a host, which the issuer writes and the proxy reads.
package hostcert

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"
)

// Order describes a certificate that an issuer has ordered. It is zero for all others.
type Order struct {
	Directory string    // of the CA
	ID        string    // see RenewalID; empty if the certificate is unusable
	Issued    time.Time // set with ID
}

// OrderedFrom begins the secret of an ordered certificate. The URL of the directory follows on the same
// line. Readers of PEM skip it. The mark is in the secret, so that one write changes both.
const OrderedFrom = "Ordered by Strake from "

// ParseBundle is like ParsePEM, but also checks that the certificate is for the host.
func ParseBundle(host string, text []byte) (leaf *x509.Certificate, bundle []byte, err error) {
	if leaf, bundle, err = ParsePEM(text); err != nil {
		return nil, nil, err
	}
	if err := leaf.VerifyHostname(host); err != nil {
		return nil, nil, fmt.Errorf("bad certificate: %s", OneLine(err.Error()))
	}
	return leaf, bundle, nil
}

// ParsePEM finds the certificate that belongs to the key. It also returns the PEM in the form that HAProxy
// needs: the leaf, its issuers in order, and the key.
func ParsePEM(text []byte) (leaf *x509.Certificate, bundle []byte, err error) {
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
		pair, err = tls.X509KeyPair(EncodeCert(c.Raw), key)
		return err == nil
	})
	if err == nil {
		leaf = certs[next]
		key, err = encodeKey(pair.PrivateKey)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("bad certificate: %s", OneLine(err.Error()))
	}
	for len(certs) > 0 {
		cert := certs[next]
		bundle = append(bundle, EncodeCert(cert.Raw)...)
		certs = slices.DeleteFunc(certs, cert.Equal)
		next = max(0, slices.IndexFunc(certs, func(c *x509.Certificate) bool { return bytes.Equal(c.RawSubject, cert.RawIssuer) }))
	}
	return leaf, append(bundle, key...), nil
}

// NewKey returns a private key, also as PEM.
func NewKey() (crypto.Signer, []byte, error) {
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

func EncodeCert(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

// OneLine makes the text of another program fit for a status: one short line without control characters.
func OneLine(s string) string {
	s = strings.Join(strings.FieldsFunc(s, func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) }), " ")
	if len(s) > 600 {
		return strings.ToValidUTF8(s[:600], "") + "..."
	}
	return s
}

// RenewalID returns the name of a certificate in a request for advice.
func RenewalID(leaf *x509.Certificate) string {
	serial := leaf.SerialNumber.FillBytes(make([]byte, leaf.SerialNumber.BitLen()/8+1)) // DER needs a bit for the sign
	return base64.RawURLEncoding.EncodeToString(leaf.AuthorityKeyId) + "." + base64.RawURLEncoding.EncodeToString(serial)
}

// Wildcard begins a name that stands for all names with any one label in its place.
const Wildcard = "*."

// SecretPrefix begins the name of each secret that has a certificate.
const SecretPrefix = "tls-"
