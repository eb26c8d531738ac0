package api_test

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
)

func TestARequestRightAfterTheStartWaitsForTheRegistration(t *testing.T) {
	for after, want := range map[time.Duration]int{time.Second: http.StatusOK, time.Minute: http.StatusServiceUnavailable} {
		synctest.Test(t, func(t *testing.T) {
			ready, response := make(chan struct{}), httptest.NewRecorder()
			defer time.AfterFunc(after, func() { close(ready) }).Stop()
			s := newServer(t, recordstore.New(openStore(t), recordstore.Config{}), api.ServerConfig{Ready: ready})
			if s.ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/fleet/v1/machines", nil)); response.Code != want {
				t.Errorf("registered after %v: got status %d, want %d", after, response.Code, want)
			}
		})
	}
}
