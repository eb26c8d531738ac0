package member

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"math/big"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

const (
	membersPath = "/members"
	versionPath = "/version"
)

// peerMember is a kv.Member in the JSON that members exchange. Clients get another
// form, in which the ID is a hexadecimal string.
type peerMember struct {
	ID         uint64   `json:"id"`
	PeerURLs   []string `json:"peerURLs"`
	Learner    bool     `json:"isLearner,omitempty"`
	Name       string   `json:"name"`
	ClientURLs []string `json:"clientURLs"`
}

// servePeers starts the HTTP server for peers.
func (m *Member) servePeers() {
	m.peers = &http.Server{
		Handler:           http.HandlerFunc(m.servePeer),
		ReadHeaderTimeout: 10 * time.Second,
		IdleTimeout:       2 * time.Minute,
		ErrorLog:          slog.NewLogLogger(m.cfg.Logger.Handler(), slog.LevelDebug),
	}
	m.acceptPeers()
}

func (m *Member) acceptPeers() {
	for _, l := range m.cfg.PeerListeners {
		m.tasks.Go(func() {
			if err := m.peers.Serve(l); !errors.Is(err, http.ErrServerClosed) {
				m.cfg.Logger.Error("peer listener failed", "addr", l.Addr(), "err", err)
			}
		})
	}
}

// servePeer handles a request of a peer: a raft message, or GET /members or /version
// from a member that is starting.
func (m *Member) servePeer(w http.ResponseWriter, r *http.Request) {
	isRaft := strings.HasPrefix(r.URL.Path, "/raft/")
	select {
	case <-m.opened:
		w.Header().Set("X-Etcd-Cluster-Id", strconv.FormatUint(m.ClusterID(), 16))
	default:
		// Serve raft messages before the member is open: the member may need a quorum
		// to open.
		if !isRaft {
			http.Error(w, "member is starting", http.StatusServiceUnavailable)
			return
		}
	}
	switch {
	case isRaft:
		m.transport.ServeHTTP(w, r)
	case r.URL.Path != membersPath && r.URL.Path != versionPath:
		http.NotFound(w, r)
	case r.Method != http.MethodGet:
		w.Header().Set("Allow", http.MethodGet)
		http.Error(w, "Method Not Allowed", http.StatusMethodNotAllowed)
	case r.URL.Path == membersPath:
		var all []peerMember
		for _, k := range m.Members() {
			all = append(all, peerMember{k.ID, k.PeerURLs, k.Learner, k.Name, k.ClientURLs})
		}
		b, err := json.Marshal(all)
		writeJSON(w, b, err)
	default:
		b, err := json.Marshal(versions{m.cfg.Version, clusterVersion(m.cfg.Version)})
		writeJSON(w, b, err)
	}
}

// versions is the response to GET /version.
type versions struct {
	Server  string `json:"etcdserver"`
	Cluster string `json:"etcdcluster"`
}

// clusterVersion returns the version with the patch number set to 0, as etcd reports
// it for the cluster.
func clusterVersion(v string) string {
	if parts := strings.SplitN(v, ".", 3); len(parts) == 3 {
		return parts[0] + "." + parts[1] + ".0"
	}
	return v
}

func writeJSON(w http.ResponseWriter, b []byte, err error) {
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	_, _ = w.Write(append(b, '\n')) // ignore a peer that has disconnected
}

const (
	selfSignedValidity = 365 * 24 * time.Hour
	// SelfSigned replaces a certificate that expires within renewBefore.
	renewBefore = 30 * 24 * time.Hour
)

// SelfSigned returns the files of a self-signed certificate and its key in dir. It
// creates them if they are missing or expire within 30 days. The certificate is valid
// for a year, for the given host names and addresses, and for servers and clients.
// etcd 3.4 does the same for --auto-tls.
func SelfSigned(dir string, hosts ...string) (certFile, keyFile string, err error) {
	certFile, keyFile = filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")
	if pair, err := tls.LoadX509KeyPair(certFile, keyFile); err == nil && time.Until(pair.Leaf.NotAfter) > renewBefore {
		return certFile, keyFile, nil
	}
	cert, key, err := selfSign(hosts)
	if err != nil {
		return "", "", fmt.Errorf("make a certificate in %s: %w", dir, err)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", "", err
	}
	if err := os.WriteFile(keyFile, key, 0o600); err != nil {
		return "", "", err
	}
	return certFile, keyFile, os.WriteFile(certFile, cert, 0o600)
}

// selfSign creates a certificate and its key in PEM format.
func selfSign(hosts []string) (cert, key []byte, err error) {
	k, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
	if err != nil {
		return nil, nil, err
	}
	now := time.Now()
	template := &x509.Certificate{
		SerialNumber: serial,
		Subject:      pkix.Name{Organization: []string{"etcd"}},
		NotBefore:    now.Add(-time.Hour), // allow for clocks that differ
		NotAfter:     now.Add(selfSignedValidity),
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	for _, h := range hosts {
		if ip := net.ParseIP(h); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, h)
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &k.PublicKey, k)
	if err != nil {
		return nil, nil, err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(k)
	if err != nil {
		return nil, nil, err
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}), nil
}
