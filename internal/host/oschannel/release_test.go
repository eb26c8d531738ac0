package oschannel

import (
	"encoding/base64"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/strakeproject/strake/internal/host/oschannel/releasetest"
)

func TestListSurvivesPublishing(t *testing.T) {
	key, before, after := releasetest.NewKey(t), t.TempDir(), t.TempDir()
	key.Publish(before, map[string]string{"strake_9.efi": ""})
	key.Publish(after, map[string]string{"strake_9.efi": "", "strake_10.efi": "", "strake_11.1_0a-1b.usr": ""})
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		dir := after
		if requests.Add(1) == 1 {
			dir = before
		}
		http.ServeFile(w, r, dir+r.URL.Path)
	}))
	defer server.Close()
	list, err := Channel{URL: server.URL, Keyring: key.Keyring}.List(t.Context())
	for suffix, want := range map[string]string{".efi": "10", ".usr": "11.1", ".iso": ""} {
		if got := list.Newest(suffix); got != want || err != nil {
			t.Errorf("Newest(%s) = %q, %v; want %q", suffix, got, err, want)
		}
	}
}

func TestOnlyTheSignedListIsAccepted(t *testing.T) {
	key := releasetest.NewKey(t)
	own, _ := os.ReadFile(key.Keyring)
	other, _ := os.ReadFile(releasetest.NewKey(t).Keyring)
	armored := "-----BEGIN PGP PUBLIC KEY BLOCK-----\r\nComment: x\r\n\r\n" + base64.StdEncoding.EncodeToString(own) + "\r\n=AAAA\r\n"
	for _, c := range []struct{ file, content, want string }{
		{"keys", armored, "<nil>"},
		{"keys", string(other) + string(own), "<nil>"},
		{"keys", string(other), "unknown key"},
		{ListFile, "changed", "does not match"},
		{ListFile, strings.Repeat("x", maxList+1), "larger than 1 MiB"},
		{SignatureFile, "<html>", "not a signature"},
		{SignatureFile, "", "signature"},
	} {
		dir := t.TempDir()
		key.Publish(dir, map[string]string{"keys": string(own)})
		if err := os.WriteFile(filepath.Join(dir, c.file), []byte(c.content), 0o644); err != nil {
			t.Fatal(err)
		}
		if _, err := (Channel{URL: dir, Keyring: dir + "/keys"}).List(t.Context()); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s = %.20q: got %v, want %s", c.file, c.content, err, c.want)
		}
	}
}

func TestVersionsCompareAsNumbers(t *testing.T) {
	order := []string{"", "0", "1", "1.0", "1.02", "1.10", "9", "10", "99999999999999999999999"}
	for i, a := range order {
		for j, b := range order {
			if got, want := Compare(a, b), max(-1, min(1, i-j)); got != want {
				t.Errorf("Compare(%q, %q) = %d, want %d", a, b, got, want)
			}
		}
	}
}

func FuzzList(f *testing.F) {
	f.Add(strings.Repeat("A", 64) + " *strake_1.efi\n")
	f.Add(strings.Repeat("0", 64) + "  ../x\n")
	f.Fuzz(func(t *testing.T, text string) {
		list, _ := parseList(text)
		var printed strings.Builder
		for name, sum := range list {
			if name == ".." || strings.Contains(name, "/") {
				t.Errorf("%q leaves the folder", name)
			}
			fmt.Fprintf(&printed, "%s  %s\n", sum, name)
		}
		if again, err := parseList(printed.String()); err != nil || !maps.Equal(list, again) {
			t.Errorf("read again: %v, %v; want %v", again, err, list)
		}
	})
}
