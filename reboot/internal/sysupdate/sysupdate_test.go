//go:build linux

package sysupdate_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/host/oschannel/releasetest"
	"github.com/strakeproject/strake/reboot/internal/sysupdate"
	"github.com/strakeproject/strake/reboot/rollout"
)

// machine runs version 9 with the given kernels. Scripts stand in for the programs of systemd; the tests in
// internal/systemtest/vm run the real ones.
func machine(t *testing.T, kernels, update string) sysupdate.Image {
	root, err := os.MkdirTemp("", "os") // short enough for the path of a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(root) })
	script := "#!/bin/sh\ncd " + root + "\n"
	files := map[string]string{
		"usr/lib/os-release": "IMAGE_ID=strake\nIMAGE_VERSION=9\nBUILD_ID=2026-01-02\n", "usr/lib/strake-os/x": "", "run/x": "",
		"usr/lib/systemd/systemd-sysupdate": script + update,
		"bin/bootctl":                       script + "pwd",
		"bin/sfdisk": script + `[ $1 = --json ] || echo $5 $6 >>freed
			echo '{"partitiontable": {"partitions": [{"node": "x0n1p3", "name": "strake_9"}, {"node": "x0n1p4", "name": "strake_10_verity"}, {"node": "x0n1p5", "name": "strake_10"}]}}'`,
	}
	for k := range strings.FieldsSeq(kernels) {
		files["EFI/Linux/strake_"+k+".efi"] = ""
	}
	for name, text := range files {
		path := filepath.Join(root, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o755)); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("PATH", root+"/bin:"+os.Getenv("PATH"))
	return sysupdate.Image{Root: root}
}

// result lists the kernels, the freed partitions and an error.
func result(im sysupdate.Image, err error) string {
	names, _ := filepath.Glob(im.Root + "/EFI/Linux/*")
	freed, _ := os.ReadFile(im.Root + "/freed")
	text := strings.Join(append(names, strings.Fields(string(freed))...), " ")
	return strings.TrimSuffix(strings.NewReplacer(im.Root+"/EFI/Linux/strake_", "", ".efi", "").Replace(fmt.Sprint(text, ": ", err)), ": <nil>")
}

func TestTheNamesOfTheKernelsAreTheState(t *testing.T) {
	for kernels, want := range map[string]rollout.Versions{
		"9":         {},
		"8 9":       {Previous: "8"},
		"9 10+1-0":  {Next: "10"},
		"8 9+0-1":   {Previous: "8", Trial: true},
		"8 9+0-1 9": {Previous: "8"},
		"9 10+0-1":  {Failed: "10"},
		"9 10":      {Failed: "10"},
		"8 9+0-0":   {Previous: "8", Next: "8"},
		"8+0-1 9":   {},
	} {
		im := machine(t, kernels, "")
		want.Running, want.Built = "9", time.Date(2026, 1, 2, 0, 0, 0, 0, time.UTC)
		if got, err := im.Versions(t.Context()); got != want || err != nil {
			t.Errorf("%s: got %+v and %v, want %+v", kernels, got, err, want)
		}
		if err := im.CheckBlessed(t.Context()); (err != nil) != want.Trial {
			t.Errorf("%s: CheckBlessed returns %v", kernels, err)
		}
	}
}

func TestEachChangeLeavesAVersionThatBoots(t *testing.T) {
	for _, c := range []struct {
		kernels string
		change  func(sysupdate.Image, context.Context) error
		want    string
	}{
		{"8 9+0-1", sysupdate.Image.Bless, "8 9"},
		{"8 9", sysupdate.Image.Reject, "8 9+0-0"},
		{"9", sysupdate.Image.Reject, "9: the disk has no earlier version"},
		{"8 9+0-0", sysupdate.Image.Disarm, "8 9"},
		{"8 9+0-1", sysupdate.Image.Disarm, "8 9+0-1"},
		{"9 10+1-0", sysupdate.Image.Disarm, "9"},
		{"9 10+0-1", sysupdate.Image.Disarm, "9 4 _empty 5 _empty"},
	} {
		im := machine(t, c.kernels, "")
		if got := result(im, c.change(im, t.Context())); got != c.want {
			t.Errorf("%s: got %q, want %q", c.kernels, got, c.want)
		}
	}
}

func TestOnlyANewerSignedVersionIsStaged(t *testing.T) {
	dir, key := t.TempDir(), releasetest.NewKey(t)
	key.Publish(dir+"/a b", map[string]string{"strake_8.efi": "x", "strake_10.efi": "12", "strake_10_u.usr": "345", "strake_10.iso": "large"})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodHead && r.URL.Path == "/a b/huge/strake_10.efi" {
			w.Header().Set("Content-Length", "1000000000000000000")
			return
		}
		http.ServeFile(w, r, dir+strings.Replace(r.URL.Path, "/huge", "", 1))
	}))
	defer server.Close()
	url := server.URL + "/a%20b"
	if version, size, err := (sysupdate.Image{Keyring: key.Keyring}).Available(t.Context(), url); version != "10" || size != 5 || err != nil {
		t.Errorf("got version %q with %d bytes, and %v", version, size, err)
	}
	const works = `grep -q 'a%%20b/$' ${1#*=}/2.transfer && touch EFI/Linux/strake_$3+1-0.efi`
	for _, c := range []struct{ kernels, url, version, update, want string }{
		{"8 9", url, "10", works, `^10\+1-0 9$`},
		{"8 9", url, "10", "echo gpg: Good signature; echo Failed; false", "^9: .*status 1: Failed$"},
		{"8 9", url + "/huge", "10", works, "^9: .*no space left on device: the kernel needs"},
		{"8 9", url, "10", "true", "^9: .*not armed"},
		{"8 9+0-1", url, "10", works, `^8 9\+0-1: .*on trial`},
		{"8 9", url, "8", works, "^8 9: .*not newer"},
		{"8 9", url, "11", works, "^8 9: .*no longer has"},
		{"8 9", server.URL, "10", works, "^8 9: .*SHA256SUMS"},
		{"8 9", url + "\nVerify=no", "10", works, "^8 9: want the http"},
	} {
		im := machine(t, c.kernels, c.update)
		im.Keyring = key.Keyring
		if got := result(im, im.Stage(t.Context(), c.url, c.version, func(float64) {})); !regexp.MustCompile(c.want).MatchString(got) {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
