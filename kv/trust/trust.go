//go:build unix

// Package trust lets the machines of a cluster authenticate each other with mutual TLS. The operator
// handles no certificates:
//
//	// On the first machine:
//	id, err := trust.Create(ctx, dir, store, self, rand.Text())
//	token, err := id.NewToken(ctx, store, time.Hour)
//	mux.Handle(trust.JoinPath, id.JoinHandler(store))
//	mux.Handle("/", id.Require(api))
//	go http.Serve(tls.NewListener(l, id.Server(tls.VerifyClientCertIfGiven)), mux)
//
//	// On another machine:
//	id, err = trust.Join(ctx, dir, address, token, self) // the host and port of l
//	client := &http.Client{Transport: &http.Transport{TLSClientConfig: id.Client()}}
//
// # Whom a machine trusts
//
// A peer needs a certificate of the cluster's certificate authority (CA), and its public key must be
// in the list of machines. The store has this list. Each machine keeps a copy on disk, which
// [Identity.Follow] updates.
//
// All machines have equal rights, and all have the key of the CA. So each machine renews its own
// certificate, also without a quorum or after a year without power. The key of the CA is of no use to
// the thief of a machine: after [Identity.Revoke], none of the thief's keys is in the list. A list of
// revoked certificates could not give this guarantee. A machine that is down during a revocation trusts
// the thief until it has read the new list.
//
// Machines ignore the expiry of each other's certificates, so a wrong clock locks no machine out.
//
// The store contains no private key and no secret.
package trust

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/config/jointoken"
	"github.com/strakeproject/strake/internal/friend"
	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/kv"
)

// A certificate is valid for lifetime, and is renewed when less than renewBefore remains.
const (
	lifetime    = 90 * 24 * time.Hour
	renewBefore = 30 * 24 * time.Hour
)

// caName begins the name of each CA.
const caName = "Strake cluster "

// The files in the directory of an Identity.
const (
	identityFile = "identity.json" // never changes
	certFile     = "certificate.json"
	machinesFile = "machines.json"
	joinKeyFile  = "joinkey.json" // only after AcceptJoinKey
)

// ErrUntrusted means that a peer is not in the list of machines. If the peer has just joined, a
// retry can succeed.
var ErrUntrusted = errors.New("peer is not a machine of this cluster")

// Identity has the keys of one machine, and its copy of the list of machines. It is safe for
// concurrent use.
type Identity struct {
	door
	dir        string
	stored     identity
	key, caKey *ecdsa.PrivateKey
	ca         *x509.Certificate

	mu      sync.Mutex
	leaf    *x509.Certificate // nil if it has to be issued; guarded by mu
	list    list              // guarded by mu
	changed chan struct{}     // closed and replaced when list changes; guarded by mu
}

// plumbing has the methods of an Identity that only our own packages call.
type plumbing struct{ *Identity }

type door = friend.Door[plumbing]

// identity is the content of identityFile. Keys and certificates are in DER.
type identity struct {
	Self   Machine
	Key    []byte
	Shared shared
}

// shared is equal on all machines.
type shared struct {
	CA, CAKey []byte
	Secret    string
}

// Create starts a cluster with a new CA and one machine. It replaces the list of machines in the
// store, and writes the identity to dir. For the secret, see [Identity.Secret].
func Create(ctx context.Context, dir string, store kv.Store, self Machine, secret string) (*Identity, error) {
	stored, err := newIdentity(self)
	if err != nil {
		return nil, err
	}
	key, keyDER, err := newKey()
	if err != nil {
		return nil, err
	}
	ca := &x509.Certificate{
		Subject: pkix.Name{CommonName: caName + rand.Text()[:8]}, KeyUsage: x509.KeyUsageCertSign,
		IsCA: true, BasicConstraintsValid: true, MaxPathLenZero: true,
		NotBefore: time.Unix(0, 0), NotAfter: time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC), // never, see RFC 5280
	}
	caDER, err := x509.CreateCertificate(rand.Reader, ca, ca, key.Public(), key)
	if err != nil {
		return nil, err
	}
	stored.Shared = shared{caDER, keyDER, secret}
	first := list{Machines: []Machine{stored.Self}}
	if _, err := store.Set(ctx, listKey, first.encode(), kv.SetOptions{}); err != nil {
		return nil, fmt.Errorf("write the list of machines: %w", err)
	}
	return save(dir, stored, first)
}

// Load reads the identity that Create or Join has written. If there is none, the error matches
// fs.ErrNotExist.
func Load(dir string) (*Identity, error) {
	id := &Identity{dir: dir, changed: make(chan struct{})}
	id.door = friend.NewDoor(plumbing{id})
	if err := readFile(dir, identityFile, &id.stored); err != nil {
		return nil, err
	}
	var errs [4]error
	id.key, errs[0] = x509.ParseECPrivateKey(id.stored.Key)
	id.caKey, errs[1] = x509.ParseECPrivateKey(id.stored.Shared.CAKey)
	id.ca, errs[2] = x509.ParseCertificate(id.stored.Shared.CA)
	errs[3] = readFile(dir, machinesFile, &id.list)
	if err := errors.Join(errs[:]...); err != nil {
		return nil, fmt.Errorf("identity in %s is damaged: %v", dir, err)
	}
	if der := []byte(nil); readFile(dir, certFile, &der) == nil {
		id.leaf, _ = x509.ParseCertificate(der) // Certificate replaces a damaged one
	}
	return id, nil
}

// Self returns this machine.
func (id *Identity) Self() Machine { return id.stored.Self }

// Secret returns the text that was passed to Create. All machines of the cluster have it, and the
// store does not. Use it to encrypt data.
func (id *Identity) Secret() string { return id.stored.Shared.Secret }

// Certificate returns the certificate of this machine. It renews the certificate if that is due.
func (id *Identity) Certificate() (*tls.Certificate, error) {
	id.mu.Lock()
	defer id.mu.Unlock()
	if id.leaf == nil || time.Until(id.leaf.NotAfter) < renewBefore {
		der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
			Subject:     pkix.Name{CommonName: id.Self().Name},
			IPAddresses: []net.IP{id.Self().Addr.AsSlice()},
			NotBefore:   time.Unix(0, 0), // a peer without a battery for its clock may boot in 1970
			NotAfter:    time.Now().Add(lifetime),
			KeyUsage:    x509.KeyUsageDigitalSignature,
			ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		}, id.ca, id.key.Public(), id.caKey)
		if err == nil {
			id.leaf, err = x509.ParseCertificate(der)
		}
		if err != nil {
			return nil, fmt.Errorf("renew the certificate: %w", err)
		}
		_ = writeFile(id.dir, certFile, der) // without the file, the next process issues another one
	}
	return &tls.Certificate{Certificate: [][]byte{id.leaf.Raw, id.ca.Raw}, Leaf: id.leaf, PrivateKey: id.key}, nil
}

// Roots returns a pool with the CA. A peer must also pass Verify.
func (id *Identity) Roots() *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AddCert(id.ca)
	return pool
}

// ValidAt returns a time at which all certificates of a cluster are valid, for tls.Config.Time. Their
// expiry is only for browsers: each machine can sign a new certificate.
func ValidAt() time.Time { return time.Unix(1, 0) }

// Verify returns ErrUntrusted unless the peer of a connection is in the list of machines. The
// certificate must have the name and the address of that machine, so it cannot pose as another one.
func (id *Identity) Verify(c tls.ConnectionState) error {
	if len(c.VerifiedChains) > 0 {
		cert := c.PeerCertificates[0]
		key := jointoken.KeyHash(cert.PublicKey)
		for _, m := range id.Machines() {
			if m.KeyHash == key && m.Name == cert.Subject.CommonName && len(cert.IPAddresses) == 1 && cert.IPAddresses[0].Equal(m.Addr.AsSlice()) {
				return nil
			}
		}
	}
	return ErrUntrusted
}

// Client returns the configuration for connections to other machines.
func (id *Identity) Client() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, RootCAs: id.Roots(), VerifyConnection: id.Verify, Time: ValidAt,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return id.Certificate() },
	}
}

// Server returns the configuration for a listener. With tls.RequireAndVerifyClientCert, only machines
// of the cluster can connect. With tls.VerifyClientCertIfGiven, browsers and new machines can connect,
// too: protect the other handlers with Require.
func (id *Identity) Server(auth tls.ClientAuthType) *tls.Config {
	c := &tls.Config{
		MinVersion: tls.VersionTLS13, ClientAuth: auth, ClientCAs: id.Roots(), SessionTicketsDisabled: true, Time: ValidAt,
		GetCertificate: id.serverCertificate,
	}
	if auth == tls.RequireAndVerifyClientCert {
		c.VerifyConnection = id.Verify
	}
	return c
}

// Require responds with status 403 to all clients except the machines of the cluster. It checks each
// request, so a revocation also applies to open connections. It cancels the running GET and v3 requests
// of a revoked machine, because a watch may never end.
func (id *Identity) Require(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		changed := id.Changed()
		if r.TLS == nil || id.Verify(*r.TLS) != nil {
			http.Error(w, ErrUntrusted.Error(), http.StatusForbidden)
			return
		}
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		if r.Method == http.MethodGet || strings.HasPrefix(r.URL.Path, "/v3") {
			go func() {
				defer cancel()
				for trusted := true; trusted; trusted = id.Verify(*r.TLS) == nil {
					select {
					case <-ctx.Done():
						return
					case <-changed:
						changed = id.Changed()
					}
				}
			}()
		}
		checked := r.WithContext(ctx)
		checked.Body = checkedBody{r.Body, id, r.TLS}
		next.ServeHTTP(w, checked)
	})
}

// checkedBody keeps a machine from starting a request before its revocation and completing it later.
type checkedBody struct {
	io.ReadCloser
	id   *Identity
	peer *tls.ConnectionState
}

func (b checkedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err := b.id.Verify(*b.peer); err != nil {
		return 0, err
	}
	return n, err
}

func newIdentity(self Machine) (identity, error) {
	key, der, err := newKey()
	if err != nil {
		return identity{}, err
	}
	self.KeyHash = jointoken.KeyHash(key.Public())
	return identity{Self: self, Key: der}, self.check()
}

func newKey() (key *ecdsa.PrivateKey, der []byte, err error) {
	if key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader); err == nil {
		der, err = x509.MarshalECPrivateKey(key)
	}
	return key, der, err
}

func save(dir string, stored identity, l list) (*Identity, error) {
	err := errors.Join(os.MkdirAll(dir, 0o700), os.RemoveAll(filepath.Join(dir, certFile)), writeFile(dir, machinesFile, l))
	if err == nil {
		err = writeFile(dir, identityFile, stored)
	}
	if err != nil {
		return nil, err
	}
	return Load(dir)
}

func writeFile(dir, name string, value any) error {
	text, err := json.MarshalIndent(value, "", "  ")
	if err != nil {
		return err
	}
	path, o := filepath.Join(dir, name), atomicfile.Options{Mode: 0o600, Sync: true}
	if old, err := os.Lstat(path); err == nil && old.Mode().IsRegular() {
		o.Mode = old.Mode().Perm()
	}
	return atomicfile.Write(path, bytes.NewReader(text), o)
}

func readFile(dir, name string, value any) error {
	path := filepath.Join(dir, name)
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(text, value); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}
