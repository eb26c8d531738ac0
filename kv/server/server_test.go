package server_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/strakeproject/strake/kv/proxy"
	"github.com/strakeproject/strake/kv/server"
)

// start runs a server on free ports until the test ends.
func start(t *testing.T, c server.Config) (server.Info, error) {
	c.Member.DataDir = t.TempDir()
	c.ListenClientURLs, c.ListenPeerURLs = []string{"http://127.0.0.1:0"}, []string{"http://127.0.0.1:0"}
	s := server.New(c)
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { _ = s.Run(t.Context()) }) // Ready returns the error
	return s.Ready(t.Context())
}

func TestAMemberAdvertisesItsActualPorts(t *testing.T) {
	info, err := start(t, server.Config{})
	if err != nil {
		t.Fatal(err)
	}
	m := info.Member.Members()[0]
	if !slices.Equal(m.ClientURLs, info.ClientURLs) || !slices.Equal(m.PeerURLs, info.PeerURLs) {
		t.Errorf("got %+v, want the URLs of %+v", m, info)
	}
	p, err := start(t, server.Config{Proxy: true, ProxyConfig: proxy.Config{PeerURLs: info.PeerURLs}})
	if err != nil || p.Member != nil || len(p.ClientURLs) != 1 {
		t.Errorf("proxy: got %+v, %v, want one URL and no member", p, err)
	}
}

func TestReadyReturnsTheErrorOfTheStart(t *testing.T) {
	_, err := start(t, server.Config{PeerTLS: server.TLS{CRLFile: filepath.Join(t.TempDir(), "missing")}})
	if !errors.Is(err, os.ErrNotExist) {
		t.Errorf("got %v, want a missing file", err)
	}
}
