//go:build linux

package transfer

import (
	"context"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/strakeproject/strake/schedule/internal/data/pool"
	"github.com/strakeproject/strake/unit"
)

// folderRunner has all volumes below one folder.
type folderRunner string

func (r folderRunner) VolumePath(_ context.Context, v unit.Volume) (string, error) {
	if isPodmans(v) {
		return filepath.Join(string(r), v.Name, dataName), nil
	}
	return filepath.Join(string(r), v.Name), nil
}

func (folderRunner) ShipFolder(unit.Unit, unit.Volume) error         { return nil }
func (folderRunner) RemoveVolume(context.Context, unit.Volume) error { return nil }

func TestEraseTakesOnlyTheVolumeAndItsFormerFiles(t *testing.T) {
	dir := t.TempDir()
	shell := func(script string) string {
		out, err := exec.Command("sh", "-ec", "cd "+dir+"; "+script).CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return strings.Join(strings.Fields(string(out)), " ")
	}
	shell(`mkdir -p rows/_data/a rows/_data.kept-1 rows.kept-2 rows.kept-by-hand rows2/_data shop.compose/a/b shop.compose/a/b.kept-1 disk/a other
		ln -s ../../disk rows/_data/link; ln -s ../disk other/link`)
	p := Pooled{Pool: &pool.Pool{Dir: dir + "/pool"}, Runner: folderRunner(dir)}
	for _, v := range []unit.Volume{{Name: "rows"}, {Name: "missing"}, {Name: "shop.compose/a/b", Source: "./a/b"}, {Name: "other/link", Source: "./link"}} {
		if err := p.Erase(t.Context(), v); err != nil {
			t.Errorf("%s: %v", v.Name, err)
		}
	}
	for _, v := range []unit.Volume{{Name: ".."}, {Name: "."}, {Name: ""}, {Name: "$HOME"}, {Name: "a/../disk", Source: "./disk"}} {
		if p.Erase(t.Context(), v) == nil {
			t.Errorf("%q: got no error", v.Name)
		}
	}
	if got, want := shell("find * | LC_ALL=C sort"), "disk disk/a rows.kept-by-hand rows2 rows2/_data"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
