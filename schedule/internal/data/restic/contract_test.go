//go:build linux

package restic_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/strakeproject/strake/internal/systemtest/contract"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
)

func TestTheRepositoryIsAsInTheSimulation(t *testing.T) {
	needRestic(t)
	r := restic.Repository{Address: emptyRepository(t), Password: "hush"}
	list := func(tags ...string) []restic.Snapshot {
		all, err := r.Snapshots(t.Context(), tags...)
		ok(t, err)
		return all
	}
	contract.Repository(t, contract.Backups{
		Save: func(row int, tag string) string {
			dir := t.TempDir()
			ok(t, os.WriteFile(filepath.Join(dir, "row"), fmt.Append(nil, row), 0o600))
			s, err := r.Save(t.Context(), dir, restic.SaveOptions{Time: time.Unix(int64(1e9+row), 0), Tags: []string{tag}})
			ok(t, err)
			return s.ID
		},
		List: func(tags ...string) (ids []string) {
			for _, s := range list(tags...) {
				ids = append(ids, s.ID)
			}
			return ids
		},
		Restore: func(id string) int {
			all, dir := list(), t.TempDir()
			ok(t, r.Restore(t.Context(), all[slices.IndexFunc(all, func(s restic.Snapshot) bool { return s.ID == id })], dir, func(restic.Step) {}))
			text, errRead := os.ReadFile(filepath.Join(dir, "row"))
			row, err := strconv.Atoi(string(text))
			ok(t, errRead, err)
			return row
		},
		Forget: func(id string) { ok(t, r.Forget(t.Context(), id)) },
	})
}
