package server_test

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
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

func TestAProxyWarnsThatItServesV2(t *testing.T) {
	info, err := start(t, server.Config{})
	if err != nil {
		t.Fatal(err)
	}
	var log strings.Builder
	t.Run("run", func(t *testing.T) {
		logger := slog.New(slog.NewTextHandler(&log, nil))
		if _, err := start(t, server.Config{Proxy: true, NoV2: true, Logger: logger, ProxyConfig: proxy.Config{PeerURLs: info.PeerURLs}}); err != nil {
			t.Error(err)
		}
	})
	if !strings.Contains(log.String(), "a proxy ignores enable-v2=false") {
		t.Errorf("got the log %q, want a warning", &log)
	}
}

func TestReadyReturnsTheErrorOfTheStart(t *testing.T) {
	_, err := start(t, server.Config{PeerTLS: server.TLS{CRLFile: filepath.Join(t.TempDir(), "missing")}})
	if !errors.Is(err, os.ErrNotExist) {
		t.Errorf("got %v, want a missing file", err)
	}
}
