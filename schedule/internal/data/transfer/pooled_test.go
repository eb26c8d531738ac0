//go:build linux

package transfer_test

import (
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"

	"github.com/strakeproject/strake/schedule/internal/data/pool"
	"github.com/strakeproject/strake/schedule/internal/data/transfer"
)

func TestALostManifestCostsAnExtractNoFile(t *testing.T) {
	p := transfer.Pooled{Pool: &pool.Pool{Dir: t.TempDir()}}
	restored := fstest.MapFS{
		"rows/_data/table":         {Data: []byte("one")},
		"rows/volume.json.damaged": {},
	}
	if err := os.CopyFS(p.Path("group/next-epoch"), restored); err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := p.Extract(t.Context(), "group/next-epoch", dir, func(int64) {}); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(filepath.Join(dir, "rows/table")); string(got) != "one" {
		t.Errorf("got %q and %v, want the file of the volume", got, err)
	}
}
