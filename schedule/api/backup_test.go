package api_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

func TestBackupNowNamesAnOldServer(t *testing.T) {
	old := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, `{"error":{"code":404,"message":""}}`, http.StatusNotFound)
	}))
	defer old.Close()
	c, err := api.NewClient(api.ClientConfig{Endpoint: old.URL})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := c.BackupNow(t.Context(), nil); !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("got %v, want ErrUnsupported", err)
	}
}

// The first round can take hours, and its snapshots lack the writes of that time.
func TestBackupNowDoesNotJoinTheFirstRound(t *testing.T) {
	reg := recordstore.New(openStore(t), recordstore.Config{})
	enable := func(r *record.Repository) { *r = record.Repository{Address: "there", Round: 1} }
	if err := reg.UpdateRepository(t.Context(), enable); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	err := connect(t, reg, api.ServerConfig{}).BackupNow(ctx, func(string) { cancel() })
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want the end of the context", err)
	}
	if r, err := reg.Repository(t.Context()); r.Round != 2 {
		t.Errorf("got round %d, %v, want 2", r.Round, err)
	}
}
