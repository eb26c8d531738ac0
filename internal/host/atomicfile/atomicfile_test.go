package atomicfile

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// checkOnly checks the content of a file, and that its directory has no other file.
func checkOnly(t *testing.T, path, want string) {
	t.Helper()
	if got, err := os.ReadFile(path); string(got) != want {
		t.Errorf("%s: got %q, %v, want %q", path, got, err, want)
	}
	if files, err := os.ReadDir(filepath.Dir(path)); len(files) != 1 {
		t.Errorf("got files %v, %v, want only %s", files, err, path)
	}
}

func TestAFailedWriteKeepsTheOldFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	must(t, Write(path, strings.NewReader("old"), Options{Mode: 0o777, Sync: true}))
	broken := io.MultiReader(strings.NewReader("half"), iotest.ErrReader(io.ErrUnexpectedEOF))
	if err := Write(path, broken, Options{Mode: 0o600}); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("got %v, want the error of the reader", err)
	}
	checkOnly(t, path, "old")
	if info, err := os.Stat(path); err != nil || info.Mode() != 0o777 {
		t.Errorf("got %v, %v, want mode 0777 regardless of the umask", info, err)
	}
}

func TestLinksDoNotLeadOutOfARoot(t *testing.T) {
	outside := filepath.Join(t.TempDir(), "file")
	must(t, os.WriteFile(outside, []byte("old"), 0o600))
	root, err := os.OpenRoot(t.TempDir())
	must(t, err)
	defer root.Close()
	must(t, root.Symlink(filepath.Dir(outside), "link"))
	must(t, root.Symlink(outside, ".new"))
	o := Options{Mode: 0o600, Temp: ".new"}
	if WriteIn(root, "link/file", strings.NewReader("new"), o) == nil {
		t.Error("got no error for a path through a link")
	}
	must(t, WriteIn(root, "link", strings.NewReader("new"), o))
	checkOnly(t, outside, "old")
	checkOnly(t, filepath.Join(root.Name(), "link"), "new")
}

func TestDirMode(t *testing.T) {
	path := filepath.Join(t.TempDir(), "a", "b", "file")
	if err := Write(path, strings.NewReader("text"), Options{Mode: 0o600}); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("without DirMode: got %v, want a missing directory", err)
	}
	must(t, Write(path, strings.NewReader("text"), Options{Mode: 0o600, DirMode: 0o700}))
	checkOnly(t, path, "text")
}
