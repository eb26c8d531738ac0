package agent

import (
	"context"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// createFolders creates the new absolute paths of a unit whose volumes have their records, see unit.Containers.
func (r *reconciler) createFolders(ctx context.Context, u desiredUnit) error {
	if r.containers == nil {
		return nil
	}
	return r.containers.CreateFolders(unit.Unit{Name: u.Name, File: u.File}, func(path string) (bool, error) {
		return r.data.isNewFolder(ctx, path, r.pooling.groups)
	})
}

// isNewFolder reports whether a missing path has never had data. Otherwise a disk is missing:
//
//   - A record of this machine must be about the path, so that a reader creates only what a writer would.
//   - The records of the path and of its parts must still wait for their epochs.
//   - A folder above it that has a record must be the recorded one.
func (m *marks) isNewFolder(ctx context.Context, path string, groups record.VolumeGroups) (bool, error) {
	records, err := m.records(ctx)
	if err != nil {
		return false, err
	}
	records = slices.DeleteFunc(records, func(c record.Volume) bool { return c.Forgotten || !unit.Volume{Name: path}.Overlaps(c.Name) })
	for _, c := range records {
		recorded := c.Epoch
		g := groups.Of(c.Name, m.machine)
		if g.ID != "" {
			recorded = epoch.Live(g.ID, g.Epoch)
		}
		switch place := (unit.Volume{Name: c.Name, Source: c.Name}); {
		case epoch.MayBeEmpty(recorded):
		case strings.HasPrefix(path, c.Name+"/"):
			if m.compare(ctx, place, recorded).Volume != "" {
				return false, nil
			}
		default:
			return false, nil
		}
	}
	return len(records) > 0, nil
}
