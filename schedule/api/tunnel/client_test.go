package tunnel_test

import (
	"crypto/ed25519"
	"encoding/pem"
	"io"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/knownhosts"

	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/api/tunnel"
	"github.com/strakeproject/strake/schedule/registry"
)

func TestAnUnknownHostIsRefusedByDefault(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	m := startMachine()
	defer m.stop()
	_, err := tunnel.Dial(t.Context(), m.address, tunnel.Config{AgentSocket: m.agentSocket, KeyFiles: []string{m.keyFile}})
	if err == nil || !strings.Contains(err.Error(), "unauthorized host") {
		t.Errorf("got %v, want an unauthorized host", err)
	}
}

// machine is an SSH server for one connection. It forwards each channel to an API server.
type machine struct {
	address, endpoint   string
	keyFile, knownHosts string
	agentSocket         string // does not exist, so that the tests leave the user's agent alone
	stop                func()
}

func startMachine() machine {
	store := memory.New()
	web := httptest.NewServer(must(api.NewServer(api.ServerConfig{Registry: registry.New(store, registry.Config{})})))
	l, dir := must(net.Listen("tcp", "127.0.0.1:0")), must(os.MkdirTemp("", "tunnel"))
	m := machine{
		address: l.Addr().String(), endpoint: "http://fleetd.invalid",
		keyFile: filepath.Join(dir, "key"), knownHosts: filepath.Join(dir, "hosts"), agentSocket: filepath.Join(dir, "agent"),
		stop: func() { l.Close(); web.Close(); store.Close(); os.RemoveAll(dir) },
	}
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	signer := must(ssh.NewSignerFromKey(key))
	must(0, os.WriteFile(m.keyFile, pem.EncodeToMemory(must(ssh.MarshalPrivateKey(key, ""))), 0o600))
	must(0, os.WriteFile(m.knownHosts, []byte(knownhosts.Line([]string{m.address}, signer.PublicKey())), 0o600))
	config := &ssh.ServerConfig{PublicKeyCallback: func(ssh.ConnMetadata, ssh.PublicKey) (*ssh.Permissions, error) { return nil, nil }}
	config.AddHostKey(signer)
	go func() {
		_, channels, requests, err := ssh.NewServerConn(must(l.Accept()), config)
		if err != nil {
			return
		}
		go ssh.DiscardRequests(requests)
		for c := range channels {
			channel, requests, err := c.Accept()
			if err != nil {
				return
			}
			conn := must(net.Dial("tcp", web.Listener.Addr().String()))
			go ssh.DiscardRequests(requests)
			go func() { _, _ = io.Copy(conn, channel); conn.Close() }()
			go io.Copy(channel, conn)
		}
	}()
	return m
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
