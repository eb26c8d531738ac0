package agent

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/strakeproject/strake/internal/porttest"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

func TestHealthChecksSucceedOrSayWhyNot(t *testing.T) {
	unhealthy := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/moved":
			http.Redirect(w, r, "/", http.StatusFound)
		case "/broken":
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})
	plain, secure, closed := httptest.NewServer(unhealthy), httptest.NewTLSServer(unhealthy), porttest.Addr(t)
	defer plain.Close()
	defer secure.Close()
	for _, c := range []struct{ check, want string }{
		{plain.URL, ""},
		{secure.URL, ""},
		{plain.URL + "/moved", "health check failed: status 302 Found"},
		{plain.URL + "/broken", "health check failed: status 503 Service Unavailable"},
		{"http://" + closed, "health check failed: connection refused"},
		{"true", ""},
		{`test "$PORT0 $PORT1" = "8000 8001"`, ""},
		{"exit 3", "health check failed: exit status 3"},
		{"echo one; echo two >&2; false", "health check failed: exit status 1: two"},
		{"yes | head -c 1000000; echo; echo end; false", "health check failed: exit status 1: end"},
		{"sleep 1000 & sleep 1000", "health check timed out after 5s"},
	} {
		u := registry.Unit{Name: "a.service", Ports: []uint16{8000, 8001}, Options: unit.Options{HealthCheck: c.check}}
		got := ""
		if err := checkHealth(t.Context(), u); err != nil {
			got = err.Error()
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", strings.TrimPrefix(c.check, plain.URL), got, c.want)
		}
	}
}
