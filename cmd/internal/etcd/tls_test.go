package etcd

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/cmd/internal/proctest"
	"github.com/strakeproject/strake/internal/testing/certtest"
	"github.com/strakeproject/strake/internal/testing/porttest"
	"github.com/strakeproject/strake/kv"
)

// secureURLs replaces http by https.
func secureURLs(urls []string) []string {
	out := slices.Clone(urls)
	for i, u := range out {
		out[i] = strings.Replace(u, "http:", "https:", 1)
	}
	return out
}

// members returns members n0, n1 and so on in the format of --initial-cluster.
func members(urls []string) string {
	var list []string
	for i, u := range urls {
		list = append(list, name(i)+"="+u)
	}
	return strings.Join(list, ",")
}

func name(i int) string { return "n" + string(rune('0'+i)) }

func TestThreeMembersTalkOverTLSAndKnowTheirClients(t *testing.T) {
	t.Parallel()
	ca := certtest.New(t)
	cert, key := ca.Issue(t, "member", porttest.Host())
	clientCert, clientKey := ca.Issue(t, "clients", "127.0.0.1")
	peers := secureURLs(proctest.FreeURLs(t, 3))
	settings := ca.Client(t, "user")
	servers := startAll(t, 3, settings, func(i int) []string {
		return slices.Concat(anyPort("https"), quick(), []string{
			"--name", name(i), "--data-dir", t.TempDir(), "--initial-cluster", members(peers),
			"--listen-peer-urls", peers[i], "--initial-advertise-peer-urls", peers[i],
			"--peer-cert-file", cert, "--peer-key-file", key, "--peer-trusted-ca-file", ca.File(), "--peer-client-cert-auth",
			"--peer-cert-allowed-cn=member",
			"--cert-file", clientCert, "--key-file", clientKey, "--ca-file", ca.File(),
		})
	})
	for _, s := range servers {
		if _, err := s.Set(t.Context(), "/a", "1", kv.SetOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	if err := certtest.Handshake(servers[0].url, ca.Client(t, "")); err == nil {
		t.Error("a client without a certificate is served")
	}
	if err := certtest.Handshake(servers[0].url, certtest.New(t).Client(t, "user")); err == nil {
		t.Error("a client that trusts another CA is served")
	}
	if resp, err := http.Get(strings.Replace(servers[0].url, "https", "http", 1)); err == nil {
		resp.Body.Close()
		if resp.StatusCode == http.StatusOK {
			t.Error("plain HTTP is served")
		}
	}

	// New connections use a renewed certificate. Open connections continue.
	before := leaf(t, servers[0].url, settings)
	ca.Issue(t, "clients", "127.0.0.1")
	if after := leaf(t, servers[0].url, settings); after == before {
		t.Error("the certificate that was replaced is still shown")
	}
	if _, err := servers[0].Get(t.Context(), "/a", kv.GetOptions{Quorum: true}); err != nil {
		t.Errorf("a client from before: %v", err)
	}
	for _, s := range servers {
		s.terminate(t)
	}
}

// leaf returns the serial number of the server certificate at a URL.
func leaf(t *testing.T, url string, settings *tls.Config) string {
	t.Helper()
	conn, err := tls.Dial("tcp", strings.TrimPrefix(url, "https://"), settings)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	return conn.ConnectionState().PeerCertificates[0].SerialNumber.String()
}

func TestOnePortServesHTTPAndHTTPS(t *testing.T) {
	t.Parallel()
	ca := certtest.New(t)
	cert, key := ca.Issue(t, "member", porttest.Host())
	for name, flags := range map[string][]string{"plain": nil, "with CORS": {"--cors=*"}} {
		t.Run(name, func(t *testing.T) {
			plain := proctest.FreeURLs(t, 1)[0]
			both := plain + "," + secureURLs([]string{plain})[0]
			s := start(t, slices.Concat(quick(), flags, []string{
				"--data-dir", t.TempDir(), "--listen-peer-urls=http://127.0.0.1:0", "--cert-file", cert, "--key-file", key,
				"--listen-client-urls", both, "--advertise-client-urls", both,
			})...)
			defer s.terminate(t)
			if _, err := s.Set(t.Context(), "/a", "1", kv.SetOptions{}); err != nil {
				t.Errorf("over http: %v", err)
			}
			if err := certtest.Handshake(secureURLs([]string{plain})[0], ca.Client(t, "")); err != nil {
				t.Errorf("over https: %v", err)
			}
			if err := certtest.Handshake(secureURLs([]string{plain})[0], certtest.New(t).Client(t, "")); err == nil {
				t.Error("a client that trusts another authority accepts the certificate")
			}
		})
	}
}

func TestTheVersionOfTLSCanBeLimited(t *testing.T) {
	t.Parallel()
	ca := certtest.New(t)
	cert, key := ca.Issue(t, "member", "127.0.0.1")
	for flag, want := range map[string]uint16{"--tls-min-version=TLS1.3": tls.VersionTLS13, "--tls-max-version=TLS1.2": tls.VersionTLS12} {
		s := launch(t, nil, ca.Client(t, ""), slices.Concat(anyPort("https"), quick(), []string{
			"--data-dir", t.TempDir(), "--listen-peer-urls=http://127.0.0.1:0", "--cert-file", cert, "--key-file", key, flag,
		})...).await(t)
		for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
			settings := ca.Client(t, "")
			settings.MinVersion, settings.MaxVersion = version, version
			if err := certtest.Handshake(s.url, settings); (err == nil) != (version == want) {
				t.Errorf("%s with a client of %s: got %v", flag, tls.VersionName(version), err)
			}
		}
		s.terminate(t)
	}
}

// etcdctl 3.4 uses the v3 API by default.
func TestEtcdctlOfEtcdUsesTheV3API(t *testing.T) {
	t.Parallel()
	bin, err := exec.LookPath("etcdctl")
	if err != nil {
		t.Skip("etcdctl is not on PATH")
	}
	ca := certtest.New(t)
	cert, key := ca.Issue(t, "member", "127.0.0.1")
	for _, scheme := range []string{"http", "https"} {
		var settings *tls.Config
		if scheme == "https" {
			settings = ca.Client(t, "")
		}
		s := launch(t, nil, settings, slices.Concat(anyPort(scheme), quick(), []string{
			"--data-dir", t.TempDir(), "--listen-peer-urls=http://127.0.0.1:0", "--cert-file", cert, "--key-file", key,
		})...).await(t)
		for _, step := range [][]string{{"OK\n", "put", "a", "1"}, {"a\n1\n", "get", "a"}, {"1\n", "del", "a"}, {"", "alarm", "list"}} {
			want, args := step[0], step[1:]
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			cmd := exec.CommandContext(ctx, bin, append([]string{"--endpoints", s.url, "--cacert", ca.File(), "--dial-timeout=30s", "--command-timeout=30s"}, args...)...)
			cmd.Env = append(os.Environ(), "ETCDCTL_API=3")
			out, err := cmd.CombinedOutput()
			if err != nil || string(out) != want {
				t.Errorf("etcdctl %v over %s: %v, %q, want %q", args, scheme, err, out, want)
			}
			cancel()
		}
		s.terminate(t)
	}
}

func TestMembersMakeCertificatesOfTheirOwn(t *testing.T) {
	t.Parallel()
	peers := secureURLs(proctest.FreeURLs(t, 2))
	dirs := []string{t.TempDir(), t.TempDir()}
	servers := startAll(t, 2, &tls.Config{InsecureSkipVerify: true}, func(i int) []string {
		return slices.Concat(anyPort("https"), quick(), []string{
			"--name", name(i), "--data-dir", dirs[i], "--initial-cluster", members(peers),
			"--listen-peer-urls", peers[i], "--initial-advertise-peer-urls", peers[i], "--peer-auto-tls", "--auto-tls",
			"--cipher-suites", "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
		})
	})
	if _, err := servers[0].Set(t.Context(), "/a", "1", kv.SetOptions{}); err != nil {
		t.Fatal(err)
	}
	pair, err := tls.LoadX509KeyPair(filepath.Join(dirs[0], "fixtures", "client", "cert.pem"), filepath.Join(dirs[0], "fixtures", "client", "key.pem"))
	if err != nil {
		t.Fatal(err)
	}
	if got, want := leaf(t, servers[0].url, &tls.Config{InsecureSkipVerify: true}), pair.Leaf.SerialNumber.String(); got != want {
		t.Errorf("shown is certificate %s, want %s", got, want)
	}
	if !pair.Leaf.IPAddresses[0].Equal(net.IPv4(127, 0, 0, 1)) {
		t.Errorf("the certificate is for %v", pair.Leaf.IPAddresses)
	}
	old := &tls.Config{InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12}
	old.CipherSuites = []uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384}
	if err := certtest.Handshake(servers[0].url, old); err == nil {
		t.Error("a cipher suite that is not listed is taken")
	}
	old.CipherSuites = []uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256}
	if err := certtest.Handshake(servers[0].url, old); err != nil {
		t.Errorf("the listed cipher suite: %v", err)
	}
	for _, s := range servers {
		s.terminate(t)
	}
}

func TestACertificateThatWasRevokedIsRefused(t *testing.T) {
	t.Parallel()
	ca := certtest.New(t)
	cert, key := ca.Issue(t, "member", "127.0.0.1")
	good, bad := ca.Client(t, "good"), ca.Client(t, "bad")
	s := launch(t, nil, good, slices.Concat(anyPort("https"), quick(), []string{
		"--data-dir", t.TempDir(), "--listen-peer-urls=http://127.0.0.1:0",
		"--cert-file", cert, "--key-file", key, "--trusted-ca-file", ca.File(), "--client-cert-auth",
		"--client-crl-file", ca.Revoke(t),
	})...).await(t)
	defer s.terminate(t)
	for _, settings := range []*tls.Config{good, bad} {
		if err := certtest.Handshake(s.url, settings); err != nil {
			t.Errorf("before anything is revoked: %v", err)
		}
	}
	ca.Revoke(t, bad.Certificates[0].Leaf)
	if err := certtest.Handshake(s.url, bad); err == nil {
		t.Error("a certificate that was revoked is taken")
	}
	if err := certtest.Handshake(s.url, good); err != nil {
		t.Errorf("another one was revoked: %v", err)
	}
	ca.Revoke(t)
	if err := certtest.Handshake(s.url, bad); err != nil {
		t.Errorf("it is not revoked any more: %v", err)
	}
}
