package quadlet_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/quadlet"
)

func TestAMarkIsNoFileAndGoesWithItsFolder(t *testing.T) {
	ctx, dir, r := t.Context(), t.TempDir(), new(quadlet.Runner)
	at := func(name string) unit.Volume { return unit.Volume{Name: filepath.Join(dir, name)} }
	ok := func(err error) {
		t.Helper()
		if errors.Is(err, errors.ErrUnsupported) {
			t.Skip("the temporary folder has no extended attributes")
		} else if err != nil {
			t.Fatal(err)
		}
	}
	want := func(name, want string, wantErr error) {
		t.Helper()
		if got, err := r.VolumeMark(ctx, at(name)); got != want || !errors.Is(err, wantErr) {
			t.Errorf("%s: got %q, %v, want %q, %v", name, got, err, want, wantErr)
		}
	}
	ok(errors.Join(os.Mkdir(dir+"/rows", 0o700), os.Symlink("rows", dir+"/alias"), os.WriteFile(dir+"/file", nil, 0o600)))
	for _, name := range []string{"rows", "alias", "file"} {
		ok(r.MarkVolume(ctx, at(name), "mark of "+name))
	}
	if entries, err := os.ReadDir(dir + "/rows"); err != nil || len(entries) > 0 {
		t.Errorf("the folder has %v, %v", entries, err)
	}
	ok(errors.Join(os.WriteFile(dir+"/edited", nil, 0o600), os.Rename(dir+"/edited", dir+"/file")))
	for _, name := range []string{"rows", "alias", "file"} {
		want(name, "mark of "+name, nil)
	}
	ok(errors.Join(os.Remove(dir+"/rows"), os.Remove(dir+"/file")))
	want("rows", "", fs.ErrNotExist)
	want("file", "", fs.ErrNotExist)
	ok(os.Mkdir(dir+"/rows", 0o700))
	want("rows", "", nil)
}
