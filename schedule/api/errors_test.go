package api_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
)

func TestOnlyASafeRetryMatchesErrUnavailable(t *testing.T) {
	serve := func(handler http.HandlerFunc) string {
		server := httptest.NewServer(handler)
		t.Cleanup(server.Close)
		return server.URL
	}
	respond := func(code int) string {
		return serve(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(code) })
	}
	for name, c := range map[string]struct {
		endpoint    string
		read, write bool
	}{
		"no socket":       {"unix://" + filepath.Join(t.TempDir(), "s"), true, true},
		"no quorum":       {respond(http.StatusServiceUnavailable), true, false},
		"lost connection": {serve(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }), true, false},
		"internal error":  {respond(http.StatusInternalServerError), false, false},
		"unknown route":   {respond(http.StatusNotFound), false, false},
	} {
		client, err := api.NewClient(api.ClientConfig{Endpoint: c.endpoint})
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		check := func(call string, err error, want bool) {
			if err == nil || errors.Is(err, api.ErrUnavailable) != want || errors.Is(err, api.ErrNotFound) {
				t.Errorf("%s, %s: got %v, want an error that is unavailable: %v", name, call, err, want)
			}
		}
		_, err = client.Units(t.Context())
		check("read", err, c.read)
		check("idempotent write", client.BackupNow(t.Context(), nil), c.read)
		check("write", client.DestroyUnit(t.Context(), "a.service"), c.write)
	}
}

func TestOnlyAProgramGetsTheFlagsOfAResponse(t *testing.T) {
	store := memory.New()
	defer store.Close()
	c := connect(t, recordstore.New(store, recordstore.Config{}), api.ServerConfig{})
	err := c.SetSecret(t.Context(), "key", []byte("1"))
	if got, want := err.Error(), "HTTP status 400: secrets are disabled: the server needs a registry.Config.SecretKey"; !strings.HasPrefix(got, want) {
		t.Errorf("for an importer: got %q, want %q", got, want)
	}
	if got, want := flagtext.Of(err), "googleapi: Error 400: secrets are disabled: fleetd needs a --secret-key-file"; !strings.HasPrefix(got, want) {
		t.Errorf("for a program: got %q, want %q", got, want)
	}
}

func TestAWaitNamesTheOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := memory.New()
		c, err := newServer(t, recordstore.New(store, recordstore.Config{}), api.ServerConfig{}).Client(api.ClientConfig{})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		store.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err = c.WaitForStatus(ctx, 0, func(api.Status) bool { return true })
		if !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, api.ErrUnavailable) || !strings.Contains(err.Error(), "last cause: HTTP status 503") {
			t.Errorf("got %v, want only a timeout that names the status 503", err)
		}
	})
}
