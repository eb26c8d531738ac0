//go:build linux

package node_test

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/testing/memnet"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/node"
	"github.com/strakeproject/strake/schedule/record"
)

func TestBackupsWaitForTheRecoveryKey(t *testing.T) {
	t.Parallel()
	memnet.Run(t, func(t testing.TB) {
		a := start(t, config(t, "a"), nil)
		address := filepath.Join(t.TempDir(), "restic")
		_, closed := io.Pipe()
		check(closed.Close())
		wantError(t, a.WriteRecoveryKey(limited(t), closed), "closed pipe")
		if err := a.EnableBackups(limited(t), node.Repository{Address: address}); !errors.Is(err, node.ErrKeyNotFetched) {
			t.Errorf("got %v, want %v", err, node.ErrKeyNotFetched)
		}
		if _, err := os.Stat(address); err == nil {
			t.Error("the refused call has made a repository")
		}

		wantWarning := func(n *node.Node, want bool, when string) {
			t.Helper()
			check(recordstore.New(n.Store(), recordstore.Config{}).UpdateRepository(limited(t), func(r *record.Repository) {
				r.Address = address // as an earlier release has turned them on
				r.Paused = false
			}))
			notices := must(n.Status(limited(t))).Fleet.Notices
			if got := slices.ContainsFunc(notices, func(n record.Finding) bool { return n.Code == code.BackupNoKey }); got != want {
				t.Errorf("%s: got %v, want the warning: %v", when, notices, want)
			}
		}
		wantWarning(a, true, "before the key is fetched")
		wantWarning(restoreAs(t, config(t, "b"), a, false), false, "after a restore with the key")

		var key, backup bytes.Buffer
		check(a.WriteRecoveryKey(limited(t), &key))
		if want := a.Identity().Secret() + "\n"; key.String() != want {
			t.Errorf("got the key %q, want %q", &key, want)
		}
		wantWarning(a, false, "after the key is fetched")

		check(a.Backup(limited(t), &backup))
		cfg := config(t, "c")
		check(node.Restore(limited(t), cfg, &backup, node.RestoreOptions{Key: a.Identity().Secret(), NewKey: true}))
		wantWarning(start(t, cfg, nil), true, "after a restore with a new key")
	})
}
