package agent

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/testing/porttest"
	"github.com/strakeproject/strake/schedule/record"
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
	} {
		u := record.Unit{Name: "a.service", Ports: []uint16{8000, 8001}, Options: unit.Options{HealthCheck: c.check}}
		got := ""
		if err := checkHealth(t.Context(), u, checkTimeout); err != nil {
			got = err.Error()
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", strings.TrimPrefix(c.check, plain.URL), got, c.want)
		}
	}
}

func TestAHealthCheckThatHangsTimesOut(t *testing.T) {
	if checkTimeout != 5*time.Second {
		t.Errorf("got the timeout %v, want the 5s that units rely on", checkTimeout)
	}
	u := record.Unit{Options: unit.Options{HealthCheck: "sleep 1000 & sleep 1000"}}
	const want = "health check timed out after 300ms"
	if err := checkHealth(t.Context(), u, 300*time.Millisecond); err == nil || err.Error() != want {
		t.Errorf("got %v, want %q", err, want)
	}
}
