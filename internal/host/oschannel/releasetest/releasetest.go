// Package releasetest makes signed channels for tests.
package releasetest

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"golang.org/x/crypto/openpgp"        //nolint:staticcheck // signing with gpg would leave an agent running
	"golang.org/x/crypto/openpgp/packet" //nolint:staticcheck
)

// Key signs channels.
type Key struct {
	// Keyring is the file with the public key.
	Keyring string

	t      testing.TB
	entity *openpgp.Entity
}

// NewKey makes a key. It skips the test if gpgv is missing.
func NewKey(t testing.TB) *Key {
	t.Helper()
	return keyOf(t, newEntity)
}

// SharedKey is like NewKey, but faster: all calls return the same key, each with its own keyring.
func SharedKey(t testing.TB) *Key {
	t.Helper()
	return keyOf(t, sharedEntity)
}

var sharedEntity = sync.OnceValues(newEntity)

func newEntity() (*openpgp.Entity, error) {
	return openpgp.NewEntity("Owner", "", "owner@example.com", &packet.Config{RSABits: 1024}) // a longer key takes ten times as long
}

func keyOf(t testing.TB, getEntity func() (*openpgp.Entity, error)) *Key {
	t.Helper()
	if _, err := exec.LookPath("gpgv"); err != nil {
		t.Skip("needs gpgv")
	}
	entity, err := getEntity()
	k := &Key{Keyring: filepath.Join(t.TempDir(), "keyring.gpg"), t: t, entity: entity}
	k.check(err)
	var public bytes.Buffer
	k.check(entity.Serialize(&public))
	k.check(os.WriteFile(k.Keyring, public.Bytes(), 0o644))
	return k
}

// Publish creates the folder, and adds the files, given by name and content. It then lists and signs all files there.
func (k *Key) Publish(dir string, files map[string]string) {
	k.t.Helper()
	k.check(os.MkdirAll(dir, 0o755))
	for name, content := range files {
		k.check(os.WriteFile(filepath.Join(dir, name), []byte(content), 0o644))
	}
	entries, err := os.ReadDir(dir)
	k.check(err)
	var list, signature bytes.Buffer
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), "SHA256SUMS") {
			content, err := os.ReadFile(filepath.Join(dir, e.Name()))
			k.check(err)
			fmt.Fprintf(&list, "%x  %s\n", sha256.Sum256(content), e.Name())
		}
	}
	k.check(os.WriteFile(filepath.Join(dir, "SHA256SUMS"), list.Bytes(), 0o644))
	k.check(openpgp.DetachSign(&signature, k.entity, &list, nil))
	k.check(os.WriteFile(filepath.Join(dir, "SHA256SUMS.gpg"), signature.Bytes(), 0o644))
}

func (k *Key) check(err error) {
	k.t.Helper()
	if err != nil {
		k.t.Fatal(err)
	}
}
