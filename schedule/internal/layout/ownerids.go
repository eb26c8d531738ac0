package layout

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/record"
)

// This file keeps the data of a unit with Owner= off a machine on which that user has other IDs. Files keep their
// numeric owners in each copy and backup. On such a machine the unit could not read them, and another user might.
//
//  1. Each machine publishes the IDs of its users, in the fact "owner-ids".
//  2. The engine records those of the machine with the data in Volume.OwnerIDs, where they outlast that machine.
//  3. The plan of each move, fail-over and restore compares the record with its target.

// ownerIDsOn returns "" if the machine does not tell the IDs of a user.
func ownerIDsOn(m record.Machine, owner string) string {
	for entry := range strings.SplitSeq(m.Facts["owner-ids"], ",") {
		if ids, isOwner := strings.CutPrefix(entry, owner+"="); isOwner {
			return ids
		}
	}
	return ""
}

// OwnerIDsOf returns the IDs that the present writers of a volume have on its machine.
func (l *Layout) OwnerIDsOf(v record.Volume) (all map[string]string) {
	for _, user := range v.Users {
		u := l.Members[user.Unit]
		if u == nil || user.Left || u.Profile.Owner == "" {
			continue
		}
		owner := u.Profile.Owner
		if ids := cmp.Or(ownerIDsOn(l.Machines[v.Machine], owner), v.OwnerIDs[owner]); ids != "" {
			if all == nil {
				all = map[string]string{}
			}
			all[owner] = ids
		}
	}
	return all
}

// checkOwnerIDs does step 3. A target without the user fails the check of its supplies instead.
func (l *Layout) checkOwnerIDs(m record.Move) error {
	for _, volume := range m.Volumes {
		for _, v := range l.VolumesByName[volume.Name] {
			if v.Machine != m.From || m.From == m.To {
				continue
			}
			for _, owner := range slices.Sorted(maps.Keys(v.OwnerIDs)) {
				if ids := ownerIDsOn(l.Machines[m.To], owner); ids != "" && ids != v.OwnerIDs[owner] {
					const text = "the user %s has other IDs on %s (%s) than the files of volume %s (%s): give the user those IDs there with usermod and groupmod"
					return invalid.Errorf(text, owner, l.MachineName(m.To), ids, v.Name, v.OwnerIDs[owner])
				}
			}
		}
	}
	return nil
}
