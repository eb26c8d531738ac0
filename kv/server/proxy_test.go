package server

import (
	"crypto/tls"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/testing/certtest"
)

func TestADirectoryBelongsToAMemberOrToAProxy(t *testing.T) {
	s := &Config{}
	s.Member.DataDir = t.TempDir()
	s.Proxy = false
	check := func(want bool) {
		t.Helper()
		if got, err := s.isProxy(); err != nil || got != want {
			t.Errorf("a proxy: %v, %v, want %v", got, err, want)
		}
	}
	check(false)
	s.Proxy = true
	check(true)
	fill := func(name string) {
		t.Helper()
		path := filepath.Join(s.Member.DataDir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	fill("member/identity.json")
	check(false)
	fill("proxy/cluster")
	if _, err := s.isProxy(); err == nil || !strings.Contains(err.Error(), "both member and proxy directories exist") {
		t.Errorf("with both: %v", err)
	}
	if err := os.RemoveAll(filepath.Join(s.Member.DataDir, "member")); err != nil {
		t.Fatal(err)
	}
	s.Proxy = false
	check(true)
}

func TestAProxyRefusesAMemberWhoseCertificateWasRevoked(t *testing.T) {
	ca := certtest.New(t)
	pair, err := tls.LoadX509KeyPair(ca.Issue(t, "member", "127.0.0.1"))
	if err != nil {
		t.Fatal(err)
	}
	lists := ca.Revoke(t)
	for name, proxied := range map[string]func(*Config) (dialled *tls.Config, err error){
		"client URL": func(s *Config) (*tls.Config, error) {
			s.ClientTLS = TLS{CAFile: ca.File(), CRLFile: lists}
			cfg, err := s.proxyConfig(t.Context(), slog.New(slog.DiscardHandler))
			return cfg.TLS, err
		},
		"peer URL": func(s *Config) (*tls.Config, error) {
			s.PeerTLS = TLS{CAFile: ca.File(), CRLFile: lists}
			cfg, err := s.proxyConfig(t.Context(), slog.New(slog.DiscardHandler))
			return cfg.PeerTLS, err
		},
	} {
		s := &Config{Proxy: true}
		s.Member.DataDir = t.TempDir()
		dialled, err := proxied(s)
		if err != nil {
			t.Fatal(err)
		}
		member := httptest.NewUnstartedServer(http.NotFoundHandler())
		member.TLS = &tls.Config{Certificates: []tls.Certificate{pair}}
		member.StartTLS()
		if err := certtest.Handshake(member.URL, dialled); err != nil {
			t.Errorf("%s, nothing is revoked: %v", name, err)
		}
		ca.Revoke(t, pair.Leaf)
		if err := certtest.Handshake(member.URL, dialled); err == nil || !strings.Contains(err.Error(), "was revoked") {
			t.Errorf("%s: got error %v, want that it was revoked", name, err)
		}
		ca.Revoke(t)
		member.Close()
	}
}
