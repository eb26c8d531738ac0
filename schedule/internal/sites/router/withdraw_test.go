//go:build linux

package router

import (
	"testing"

	"github.com/strakeproject/strake/schedule/internal/sites/traffic"
)

func TestAProxyConfirmsOnlyTheRoutesThatItHas(t *testing.T) {
	old := traffic.Copy{Unit: "web.container", Machine: "m1"}
	withdrawn := &httpsState{standbys: []traffic.Copy{old}}
	for _, c := range []struct {
		name           string
		wanted, served *httpsState
		mayUse         bool
	}{
		{"HTTPS is off", nil, nil, false},
		{"the proxy has no routes yet", withdrawn, nil, true},
		{"the proxy has the earlier routes", withdrawn, new(httpsState), true},
		{"the proxy has the routes", withdrawn, withdrawn, false},
	} {
		h := newHTTPS(Config{})
		h.wanted.Store(c.wanted)
		h.served.Store(c.served)
		if got := h.mayUse(old); got != c.mayUse {
			t.Errorf("%s: got %v, want %v", c.name, got, c.mayUse)
		}
	}
}
