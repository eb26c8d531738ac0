package imagearchive_test

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/strakeproject/strake/internal/container/imagearchive"
)

var savedID = hash(config("linux", "amd64"))

// arranged returns the names and contents of the files of a backup.
func arranged(t testing.TB) (entries []string) {
	dir := t.TempDir()
	images, err := imagearchive.Unpack(strings.NewReader(saved()), dir, nil)
	if err != nil {
		t.Fatal(err)
	}
	images[0].IsOCI = true
	errArrange := images[0].Arrange(dir)
	files, err := os.ReadDir(dir)
	if err := errors.Join(errArrange, err); err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		text, err := os.ReadFile(filepath.Join(dir, f.Name()))
		if err != nil {
			t.Fatal(err)
		}
		entries = append(entries, f.Name(), string(text))
	}
	return entries
}

func TestTheFilesOfABackupAreAnArchiveOfTheSameImage(t *testing.T) {
	images, err := imagearchive.Unpack(strings.NewReader(pack(arranged(t)...)), t.TempDir(), nil)
	if err != nil || len(images) != 1 || images[0].ID != savedID || !images[0].IsOCI {
		t.Errorf("got %+v and %v, want the image %s in the format of OCI", images, err, savedID)
	}
}

func TestVerifyFindsEachDamagedOrMissingFile(t *testing.T) {
	for i, want := range []string{
		"config.json is missing", "configuration is damaged",
		"manifest.json is missing", "list of layers is damaged",
		"rootfs-000.tar is missing", "layer 2 is damaged",
		"rootfs-001.tar is missing", "layer 1 is damaged",
	} {
		entries := arranged(t)
		entries[i] += "x"
		err := imagearchive.Verify(strings.NewReader(pack(entries...)), savedID, map[string]bool{})
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("with %q: got %v, want %s", entries[i], err, want)
		}
	}
}

func TestVerifyDoesNotReadABaseThatItKnows(t *testing.T) {
	whole := pack(arranged(t)...)
	errCut := errors.New("the connection has ended")
	for _, knowsBase := range []bool{false, true} {
		top := io.MultiReader(strings.NewReader(whole[:strings.LastIndex(whole, "rootfs-001.tar")]), iotest.ErrReader(errCut))
		verified := map[string]bool{hash("base"): knowsBase}
		err := imagearchive.Verify(top, savedID, verified)
		if knowsBase && err != nil || !knowsBase && !errors.Is(err, errCut) || !verified[hash("top")] {
			t.Errorf("knowsBase %v: got %v, and the layers %v", knowsBase, err, verified)
		}
	}
}

func FuzzVerify(f *testing.F) {
	f.Add(pack(arranged(f)...))
	f.Fuzz(func(t *testing.T, archive string) {
		verified := map[string]bool{}
		if imagearchive.Verify(strings.NewReader(archive), savedID, verified) == nil && len(verified) != 2 {
			t.Errorf("got no error, and only the layers %v", verified)
		}
	})
}
