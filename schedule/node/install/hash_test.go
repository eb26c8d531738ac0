//go:build linux

package install

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestTheHashOfAProgramIsKeptUntilItChanges(t *testing.T) {
	path, cache := filepath.Join(t.TempDir(), "strake"), filepath.Join(t.TempDir(), "hash")
	hashOf := func(text string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(text))) }
	replace := func(path, text string) {
		t.Helper()
		if err := writeProgram(path, strings.NewReader(text)); err != nil {
			t.Fatal(err)
		}
	}
	want := func(event, text string) {
		t.Helper()
		if got, err := cachedHash(path, cache); err != nil || got != hashOf(text) {
			t.Errorf("%s: got %s, %v, want the hash of %q", event, got, err, text)
		}
	}
	replace(path, "one")
	want("first start", "one")
	saved, err := os.ReadFile(cache)
	if err != nil {
		t.Fatal(err)
	}

	replace(cache, strings.Replace(string(saved), hashOf("one"), hashOf("cached"), 1))
	want("restart", "cached")
	replace(cache, string(saved[:len(saved)-1]))
	want("cut cache", "one")
	replace(path, "two")
	want("upgrade to a file of the same size", "two")
	cache = t.TempDir()
	want("cache that cannot be written", "two")
}
