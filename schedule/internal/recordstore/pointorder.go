package recordstore

import (
	"slices"

	"github.com/strakeproject/strake/schedule/record"
)

// This file has the order of the recovery points of a group. It comes from two counters: the place of an epoch in
// VolumeGroup.PastEpochs, and the version of a snapshot in its epoch. The times decide only where a record of an
// earlier release, or data of unknown origin, lacks the counters.

// maxPastEpochs bounds VolumeGroup.PastEpochs.
const maxPastEpochs = 32

// endEpoch notes that the present epoch is older than the next one.
func endEpoch(g *record.VolumeGroup) {
	all := append(slices.Clone(g.PastEpochs), g.Epoch)
	g.PastEpochs = all[max(0, len(all)-maxPastEpochs):]
}
