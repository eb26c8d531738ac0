package recordstore

import (
	"context"
	"maps"
	"slices"

	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/record"
)

// RecordOwnerIDs updates Volume.OwnerIDs for the volumes that a unit of the layout writes on a machine. It writes
// nothing if the layout has these IDs.
func (r *Registry) RecordOwnerIDs(ctx context.Context, l *layout.Layout, name, machine string) error {
	m := l.Members[name]
	if m == nil {
		return nil
	}
	isHere := func(v record.Volume) bool { return v.Machine == machine && !v.Forgotten }
	for _, mount := range m.Profile.Volumes {
		i := slices.IndexFunc(l.VolumesByName[mount.Name], isHere)
		if i < 0 || mount.ReadOnly {
			continue
		}
		ids := l.OwnerIDsOf(l.VolumesByName[mount.Name][i])
		if maps.Equal(ids, l.VolumesByName[mount.Name][i].OwnerIDs) {
			continue
		}
		_, err := r.updateVolume(ctx, mount.Name, func(copies []record.Volume) ([]record.Volume, error) {
			if i := slices.IndexFunc(copies, isHere); i >= 0 {
				copies[i].OwnerIDs = ids
			}
			return copies, nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
