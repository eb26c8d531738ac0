//go:build linux

package copies

import (
	"cmp"
	"context"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/record"
)

// EndHistory lets a parent end after all its backups in a list.
func EndHistory(h *record.BackupHistory, all []restic.Snapshot) {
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
func (k *Keeper) endOpenHistories(ctx context.Context, repository Repository, rec *record.Repository) error {
	if !slices.ContainsFunc(ancestorsOf(&rec.History), func(h *record.BackupHistory) bool { return h.IsOpen }) {
		return nil
	}
	all, err := repository.Snapshots(ctx)
	if err != nil {
		return k.explainUnreadable(err)
	}
	return k.Registry.UpdateRepository(ctx, func(r *record.Repository) {
		for _, h := range ancestorsOf(&r.History) {
			if h.IsOpen {
				EndHistory(h, all)
			}
		}
		*rec = *r
	})
}

func ancestorsOf(h *record.BackupHistory) (all []*record.BackupHistory) {
	for h = h.Parent; h != nil; h = h.Parent {
		all = append(all, h)
	}
	return all
}
