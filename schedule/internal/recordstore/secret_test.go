package recordstore_test

import (
	"encoding/base64"
	"strings"
	"testing"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/memory"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
)

func TestASecretNeedsItsKeyAndItsName(t *testing.T) {
	ctx, store := t.Context(), memory.New()
	defer store.Close()
	with := func(key string) *recordstore.Registry {
		return recordstore.New(store, recordstore.Config{Prefix: "/", SecretKey: strings.Repeat(key, 26)})
	}
	if err := with("A").SetSecret(ctx, "db", []byte("hunter2\x00\xff")); err != nil {
		t.Fatal(err)
	}
	stored, err := store.Get(ctx, "/secrets/db", kv.GetOptions{})
	if raw, _ := base64.StdEncoding.DecodeString(stored.Node.Value); err != nil || strings.Contains(stored.Node.Value+string(raw), "hunter2") {
		t.Fatalf("the store has %q, error %v", stored.Node.Value, err)
	}
	if _, err := store.Set(ctx, "/secrets/copy", stored.Node.Value, kv.SetOptions{}); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ key, name, want string }{
		{"A", "db", "hunter2\x00\xff"},
		{"B", "db", "encrypted with another key"},
		{"A", "copy", "is damaged"},
		{"A", "other", "does not exist"},
		{"A", "../secrets/db", "is not a name"},
		{"", "db", "secrets are disabled"},
	} {
		got, err := with(c.key).Secret(ctx, c.name)
		if err != nil {
			got = []byte(err.Error())
		}
		if !strings.Contains(string(got), c.want) {
			t.Errorf("secret %s with key %q: got %q, want %q", c.name, c.key, got, c.want)
		}
	}
}
