package tunnel

import (
	"crypto/ed25519"
	"crypto/rand"
	"encoding/pem"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/crypto/ssh"
)

func TestKeyFilesAreReadAndUnlocked(t *testing.T) {
	dir := t.TempDir()
	write := func(name string, block *pem.Block, err error) string {
		if err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, pem.EncodeToMemory(block), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	_, open, _ := ed25519.GenerateKey(rand.Reader)
	_, locked, _ := ed25519.GenerateKey(rand.Reader)
	block, err := ssh.MarshalPrivateKey(open, "")
	first := write("open", block, err)
	block, err = ssh.MarshalPrivateKeyWithPassphrase(locked, "", []byte("secret"))
	second := write("locked", block, err)
	damaged := write("damaged", &pem.Block{Type: "OPENSSH PRIVATE KEY"}, nil)

	answer, asked := "wrong", 0
	cfg := Config{
		KeyFiles:      []string{filepath.Join(dir, "none"), damaged, first, first, second},
		AskPassphrase: func(string) ([]byte, error) { asked++; return []byte(answer), nil },
	}
	keys, err := (&Client{}).signers(cfg)
	if err != nil || len(keys) != 2 {
		t.Fatalf("got %d keys, %v, want 2", len(keys), err)
	}
	if asked > 0 {
		t.Error("asked for the passphrase before it was needed")
	}
	if _, err := keys[1].Sign(rand.Reader, []byte("data")); err == nil || !strings.Contains(err.Error(), second) {
		t.Errorf("wrong passphrase: got error %v, want one with the path", err)
	}
	answer = "secret"
	for i, k := range keys {
		signature, err := k.Sign(rand.Reader, []byte("data"))
		if err != nil {
			t.Fatalf("key %d: %v", i, err)
		}
		if err := k.PublicKey().Verify([]byte("data"), signature); err != nil {
			t.Errorf("key %d: %v", i, err)
		}
	}
	if _, err := (&Client{}).signers(Config{KeyFiles: []string{damaged}}); err == nil || !strings.Contains(err.Error(), damaged) {
		t.Errorf("no other key: got error %v, want one with the path", err)
	}
}
