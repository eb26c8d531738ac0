package httppeer_test

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestStopEndsTheTransport(t *testing.T) {
	transport := newHost(t, 1)
	transport.start(t)
	for _, want := range []int{http.StatusOK, http.StatusServiceUnavailable} {
		w := httptest.NewRecorder()
		transport.ServeHTTP(w, httptest.NewRequest("GET", "/raft/v1/cluster", nil))
		if w.Code != want {
			t.Errorf("got status %d, want %d", w.Code, want)
		}
		transport.Stop()
	}
}
