package registry

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/internal/level"
)

// This file keeps the data of a unit with Owner= off a machine on which that user has other IDs. Files keep their
// numeric owners in each copy and backup. On such a machine the unit could not read them, and another user might.
//
//  1. Each machine publishes the IDs of its users, see quadlet.OwnerIDsFact.
//  2. The engine records those of the machine with the data in Volume.OwnerIDs, where they outlast that machine.
//  3. The plan of each move, fail-over and restore compares the record with its target.

// ownerIDs returns "" if the machine does not tell the IDs of a user.
func (m Machine) ownerIDs(owner string) string {
	for entry := range strings.SplitSeq(m.Facts["owner-ids"], ",") {
		if ids, isOwner := strings.CutPrefix(entry, owner+"="); isOwner {
			return ids
		}
	}
	return ""
}

// RecordOwnerIDs updates Volume.OwnerIDs for the volumes that a unit of the layout writes on a machine. It writes
// nothing if the layout has these IDs, or below cluster level 7.
func (r *Registry) RecordOwnerIDs(ctx context.Context, l *Layout, name, machine string) error {
	m := l.members[name]
	if m == nil {
		return nil
	}
	isHere := func(v Volume) bool { return v.Machine == machine && !v.Forgotten }
	for _, mount := range m.Profile.Volumes {
		i := slices.IndexFunc(l.volumes[mount.Name], isHere)
		if i < 0 || mount.ReadOnly {
			continue
		}
		ids := l.ownerIDsOf(l.volumes[mount.Name][i])
		if maps.Equal(ids, l.volumes[mount.Name][i].OwnerIDs) {
			continue
		}
		if clusterLevel, err := r.Level(ctx); err != nil || clusterLevel < level.SafeDefaults {
			return err
		}
		_, err := r.updateVolume(ctx, mount.Name, func(copies []Volume) ([]Volume, error) {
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

// ownerIDsOf returns the IDs that the present writers of a volume have on its machine.
func (l *Layout) ownerIDsOf(v Volume) (all map[string]string) {
	for _, user := range v.Users {
		u := l.members[user.Unit]
		if u == nil || user.Left || u.Profile.Owner == "" {
			continue
		}
		owner := u.Profile.Owner
		if ids := cmp.Or(l.machines[v.Machine].ownerIDs(owner), v.OwnerIDs[owner]); ids != "" {
			if all == nil {
				all = map[string]string{}
			}
			all[owner] = ids
		}
	}
	return all
}

// checkOwnerIDs does step 3. A target without the user fails the check of its supplies instead.
func (l *Layout) checkOwnerIDs(m Move) error {
	for _, volume := range m.Volumes {
		for _, v := range l.volumes[volume.Name] {
			if v.Machine != m.From || m.From == m.To {
				continue
			}
			for _, owner := range slices.Sorted(maps.Keys(v.OwnerIDs)) {
				if ids := l.machines[m.To].ownerIDs(owner); ids != "" && ids != v.OwnerIDs[owner] {
					const text = "the user %s has other IDs on %s (%s) than the files of volume %s (%s): give the user those IDs there with usermod and groupmod"
					return invalidf(text, owner, l.MachineName(m.To), ids, v.Name, v.OwnerIDs[owner])
				}
			}
		}
	}
	return nil
}
