//go:build linux

package restic_test

import (
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"testing"
	"testing/fstest"
	"time"

	"github.com/strakeproject/strake/schedule/internal/data/restic"
)

func TestABackupInPlaceHasItsPartsAndCanBeWithdrawn(t *testing.T) {
	needRestic(t)
	if err := exec.Command("unshare", "--mount", "true").Run(); err != nil {
		t.Skip("needs root for a mount namespace:", err)
	}
	ctx, view, live := t.Context(), t.TempDir(), t.TempDir()
	r := restic.Repository{Address: emptyRepository(t), Password: "hush"}
	ok(t,
		os.CopyFS(view, fstest.MapFS{"rows/_data": {Mode: fs.ModeDir}, "conf/_data": {}}),
		os.CopyFS(live, fstest.MapFS{"my rows;$x/table": {Data: []byte("one")}, "app.conf": {Data: []byte("two")}}),
	)
	o := rowsAt(time.Now())
	o.Mounts = map[string]string{"rows/_data": live + "/my rows;$x", "conf/_data": live + "/app.conf"}
	whole, err := r.Save(ctx, view, o)
	ok(t, err, r.Dump(ctx, io.Discard, whole.ID, ""))
	if entries, _ := os.ReadDir(view + "/rows/_data"); len(entries) > 0 {
		t.Errorf("the mount has stayed: %v", entries)
	}

	torn, err := r.Save(ctx, view, o)
	ok(t, err, r.Withdraw(ctx, torn, false))
	all := list(t, r)
	if len(all) != 1 || all[0].ID[:8] != whole.ID[:8] {
		t.Fatalf("got %v, want only the whole backup %s", all, whole.ID)
	}
	for want, s := range map[string]restic.Snapshot{"one two": all[0], "one ": all[0].Part("rows")} {
		dir := t.TempDir()
		ok(t, r.Restore(ctx, s, dir, func(restic.Step) {}))
		table, _ := os.ReadFile(dir + "/rows/_data/table")
		conf, _ := os.ReadFile(dir + "/conf/_data")
		if got := fmt.Sprintf("%s %s", table, conf); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
