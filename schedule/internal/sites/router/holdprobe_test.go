//go:build linux

package router

import (
	"net/http"
	"net/http/httptest"
	"net/netip"
	"testing"

	"github.com/strakeproject/strake/unit"
)

func TestOnlyTheAnswerOfItsProgramEndsTheHoldOfASite(t *testing.T) {
	statuses := make(chan int, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case status := <-statuses:
			w.WriteHeader(status)
		case <-r.Context().Done():
		}
	}))
	defer server.Close()
	roots := []rootOfSite{{unit.Frontend{Host: "shop.test"}, netip.MustParseAddrPort(server.Listener.Addr().String())}}
	var probes holdProbes
	defer probes.ready(t.Context(), nil)
	// round returns when the open probe has ended.
	round := func() (ready []rootOfSite) {
		for ready = probes.ready(t.Context(), roots); len(probes.open) > 0; {
			ready = probes.ready(t.Context(), roots)
		}
		return ready
	}

	for range 3 {
		if got := probes.ready(t.Context(), roots); got != nil {
			t.Fatalf("while the web server is silent: got %v, want no ready site", got)
		}
	}
	statuses <- http.StatusBadGateway
	if got := round(); got != nil {
		t.Fatalf("after a late 502: got %v, want no ready site", got)
	}
	statuses <- http.StatusNotFound
	if got := round(); len(got) != 1 {
		t.Errorf("after a 404: got %v, want the site", got)
	}
}
