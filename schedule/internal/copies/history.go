//go:build linux

package copies

import (
	"cmp"
	"context"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/restic"
	"github.com/strakeproject/strake/schedule/registry"
)

// EndHistory lets a parent end after all its backups in a list.
func EndHistory(h *registry.BackupHistory, all []restic.Snapshot) {
	h.IsOpen = false
	for _, s := range all {
		if s.History != cmp.Or(h.Name, restic.FirstHistory) {
			continue
		}
		h.EndNumber = max(h.EndNumber, s.Number()+1)
		if s.Time.After(h.End) { // the clock of the restore was behind those of the old machines
			h.End = s.Time.UTC()
		}
	}
}

// endOpenHistories completes a restore from a file, which has not read the repository.
func (k *Keeper) endOpenHistories(ctx context.Context, repository Repository, record *registry.Repository) error {
	if !slices.ContainsFunc(ancestorsOf(&record.History), func(h *registry.BackupHistory) bool { return h.IsOpen }) {
		return nil
	}
	all, err := repository.Snapshots(ctx)
	if err != nil {
		return k.explainUnreadable(err)
	}
	return k.Registry.UpdateRepository(ctx, func(r *registry.Repository) {
		for _, h := range ancestorsOf(&r.History) {
			if h.IsOpen {
				EndHistory(h, all)
			}
		}
		*record = *r
	})
}

func ancestorsOf(h *registry.BackupHistory) (all []*registry.BackupHistory) {
	for h = h.Parent; h != nil; h = h.Parent {
		all = append(all, h)
	}
	return all
}
