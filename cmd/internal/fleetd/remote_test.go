package fleetd

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net/netip"
	"testing"

	"github.com/strakeproject/strake/kv/member"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/registry"
)

func TestOtherMachinesNeedACertificate(t *testing.T) {
	cert, key, err := member.SelfSigned(t.TempDir(), "127.0.0.1")
	if err != nil {
		t.Fatal(err)
	}
	// A certificate that signs itself is also its own authority.
	s := settings{Listen: "0.0.0.0:0", TLSCertfile: cert, TLSKeyfile: key, TLSCafile: cert}
	r, err := s.remoteAPI(slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	l, url, err := r.listen(t.Context(), s.Listen, netip.MustParseAddr("127.0.0.1"))
	if err != nil {
		t.Fatal(err)
	}
	server, err := api.NewServer(api.ServerConfig{Registry: registry.New(memory.New(), registry.Config{})})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	go server.Serve(ctx, l)
	for name, cfg := range map[string]*tls.Config{"with": r.Client, "without": {RootCAs: r.Client.RootCAs, InsecureSkipVerify: true}} {
		c, err := api.NewClient(api.ClientConfig{Endpoint: url, TLS: cfg})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.Units(ctx); (err == nil) != (name == "with") {
			t.Errorf("request %s a certificate: got error %v", name, err)
		}
	}
}
