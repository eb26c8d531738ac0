package kv_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
)

func TestARegisteredKeyStaysReturnsAndGoes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := memory.New()
		defer store.Close()
		want := func(value string) {
			t.Helper()
			time.Sleep(time.Minute)
			if ev, _ := store.Get(t.Context(), "/workers/a", kv.GetOptions{}); ev.Node.Value != value {
				t.Errorf("got %q, want %q", ev.Node.Value, value)
			}
		}
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- kv.Register(ctx, store, "/workers/a", "up", kv.RegisterOptions{}) }()
		want("up")
		if _, err := store.Delete(ctx, "/workers/a", kv.DeleteOptions{}); err != nil {
			t.Fatal(err)
		}
		want("up")
		if err := kv.Register(ctx, store, "/workers", "up", kv.RegisterOptions{}); !errors.Is(err, kv.ErrNotFile) {
			t.Errorf("got %v for a directory, want ErrNotFile", err)
		}
		stop()
		err := <-ended
		if _, errGet := store.Get(t.Context(), "/workers/a", kv.GetOptions{}); err != nil || !errors.Is(errGet, kv.ErrKeyNotFound) {
			t.Errorf("got %v and %v, want no error and no key", err, errGet)
		}
	})
}
