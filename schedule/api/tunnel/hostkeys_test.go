package tunnel_test

import (
	"crypto/ed25519"
	"crypto/rand"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/knownhosts"

	"github.com/strakeproject/strake/schedule/api/tunnel"
)

func privateKey(n byte) ed25519.PrivateKey {
	return ed25519.NewKeyFromSeed(append(make([]byte, ed25519.SeedSize-1), n))
}

// serveHostKeys starts an SSH server that lets each client in, and returns its address.
func serveHostKeys(t *testing.T, keys ...ssh.Signer) string {
	config := &ssh.ServerConfig{NoClientAuth: true}
	for _, key := range keys {
		config.AddHostKey(key)
	}
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	var serving sync.WaitGroup
	t.Cleanup(func() { l.Close(); serving.Wait() })
	serving.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			if c, _, _, err := ssh.NewServerConn(conn, config); err == nil {
				_ = c.Wait()
			}
			conn.Close()
		}
	})
	return l.Addr().String()
}

func TestDialReadsTheKnownHostsOfOpenSSH(t *testing.T) {
	host, authority, other := must(ssh.NewSignerFromKey(privateKey(1))), must(ssh.NewSignerFromKey(privateKey(2))), must(ssh.NewSignerFromKey(privateKey(3)))
	cert := &ssh.Certificate{Key: host.PublicKey(), CertType: ssh.HostCert, ValidPrincipals: []string{"127.0.0.1"}, ValidBefore: ssh.CertTimeInfinity}
	must(0, cert.SignCert(rand.Reader, authority))
	plain, certified := serveHostKeys(t, host), serveHostKeys(t, host, must(ssh.NewCertSigner(cert, host)))
	text := func(key ssh.PublicKey) string { return strings.TrimSpace(string(ssh.MarshalAuthorizedKey(key))) }
	for _, c := range []struct {
		name, address, file string
		want                string // "asks" if the host is new, or a part of the error
	}{
		{"hashed name", plain, "HASH KEY\n", ""},
		{"hashed name with another key", plain, "HASH OTHER\n", "host key mismatch"},
		{"wildcard", plain, "[127.0.?.*]:PORT KEY\n", ""},
		{"wildcard with an exception", plain, "[127.*]:PORT,!HOST KEY\n", "asks"},
		{"any host", plain, "* KEY\n", ""},
		{"any host with another key", plain, "# all\n* OTHER\n", "host key mismatch"},
		{"any port", plain, "[127.0.0.1]:* KEY\n", ""},
		{"fleet's IPv6 address", plain, "[fe80::1],[::2] OTHER\nHOST KEY\n", ""},
		{"no last newline", plain, "elsewhere OTHER", "asks"},
		{"revoked key", plain, "HOST KEY\n@revoked * KEY\n", "FILE:2: the key of host HOST is revoked"},
		{"authority", certified, "@cert-authority * AUTHORITY\n", ""},
		{"another authority", certified, "@cert-authority * OTHER\n", "no authorities for hostname"},
		{"revoked authority", certified, "@cert-authority * AUTHORITY\n@revoked * AUTHORITY\n", "revoked"},
		{"revoked key with a certificate", certified, "@cert-authority * AUTHORITY\n@revoked * KEY\n", "FILE:2: the key of host HOST is revoked"},
		{"authority, but no certificate", plain, "@cert-authority * AUTHORITY\n", "asks"},
		{"certificate, but no authority", certified, "", "asks"},
		{"known key beside another authority", certified, "@cert-authority * OTHER\nHOST KEY\n", ""},
		{"stored certificate", certified, "HOST CERT\n", ""},
		{"bad line, which OpenSSH skips, too", plain, "HOST KEY\n\nelsewhere no key\n", ""},
		{"bad line before a revoked key", plain, "HOST KEY\nelsewhere no key\n@revoked * KEY\n", "FILE:3: the key of host HOST is revoked"},
		{"only bad lines", plain, "\n\nelsewhere no key\n", "FILE: no valid entries, line 3: "},
		{"only bad lines with fleet's IPv6 address", plain, "\n@unknown [::2] KEY\n", "FILE: no valid entries, line 2: "},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			path, keyFile, name := filepath.Join(dir, "known_hosts"), filepath.Join(dir, "key"), knownhosts.Normalize(c.address)
			_, port, _ := net.SplitHostPort(c.address)
			fill := strings.NewReplacer(
				"HOST", name, "HASH", knownhosts.HashHostname(name), "PORT", port, "FILE", path, "CERT", text(cert),
				"KEY", text(host.PublicKey()), "AUTHORITY", text(authority.PublicKey()), "OTHER", text(other.PublicKey()),
			).Replace
			must(0, os.WriteFile(path, []byte(fill(c.file)), 0o600))
			must(0, os.WriteFile(keyFile, pem.EncodeToMemory(must(ssh.MarshalPrivateKey(privateKey(4), ""))), 0o600))
			got := ""
			hosts := tunnel.KnownHosts{Path: path, Ask: func() bool { got += "asks"; return true }}
			for range 2 { // the second time, a new host is known
				client, err := tunnel.Dial(t.Context(), c.address, tunnel.Config{AgentSocket: filepath.Join(dir, "agent"), KeyFiles: []string{keyFile}, Hosts: hosts})
				if err != nil {
					got += err.Error()
					break
				}
				client.Close()
			}
			isError := c.want != "" && c.want != "asks"
			if want := fill(c.want); got != want && !(isError && strings.Contains(got, want) && !strings.HasPrefix(got, "asks")) {
				t.Errorf("file %q: got %q, want %q", c.file, got, want)
			}
		})
	}
}
