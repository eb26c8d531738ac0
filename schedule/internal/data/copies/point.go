//go:build linux

package copies

import (
	"context"
	"fmt"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/data/datamark"
	"github.com/strakeproject/strake/schedule/internal/data/restic"
	"github.com/strakeproject/strake/schedule/internal/data/transfer"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// BackupPoints returns the result of Backups as recovery points. Of several backups of one snapshot, it returns the
// one that a restore takes.
func (k *Keeper) BackupPoints(ctx context.Context, g record.VolumeGroup) (points []record.RecoveryPoint, _ error) {
	all, err := k.Backups(ctx, g)
	for _, s := range slices.CompactFunc(all, func(a, b restic.Snapshot) bool { return a.Time.Equal(b.Time) }) {
		p := record.RecoveryPoint{Kind: record.PointBackup, Time: s.Time.UTC(), Snapshot: s.Origin(), Size: s.Size()}
		if mark, ok := datamark.FromTags(s.Tags); ok {
			p.Releases = mark.Releases
		}
		missing := slices.IndexFunc(g.Volumes, func(v unit.Volume) bool { return !s.HasTag(transfer.Folder(v.Name)) })
		switch {
		case missing >= 0:
			p.Obstacle = "it lacks volume " + g.Volumes[missing].Name
		case len(s.Lacks) > 0:
			p.Obstacle = fmt.Sprintf("it lacks unreadable files: %d", len(s.Lacks))
		}
		points = append(points, p)
	}
	return points, err
}
