// Package transition has each change to a record.VolumeGroup, and the invariants of that record. A change is a pure
// function, which the caller passes to Registry.UpdateVolumeGroup. That calls Tidy and Check before it writes.
//
//	group.go      the volumes, their copies, and kept data
//	move.go       moves, fail-overs and restores
//	backup.go     the backups
//	update.go     the recovery points from before updates
//	invariant.go  what holds after each change
package transition

import (
	"cmp"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// Found gives a record to data that the store does not know.
func Found(g *record.VolumeGroup, id string) { g.ID = id }

// RulesChanged records what the units on a machine ask for, if that machine is the source.
func RulesChanged(g *record.VolumeGroup, machine string, rules record.GroupRules) {
	if g.Machine == machine {
		g.GroupRules = rules
	}
}

// VolumeJoined adds a volume to the live data, and begins the group if it is new. No copy and no backup has it yet.
func VolumeJoined(g *record.VolumeGroup, want record.VolumeGroup, source record.Machine, v unit.Volume) {
	g.ID = want.ID
	g.Epoch = want.Epoch
	g.GroupRules = want.GroupRules
	g.Machine = source.ID
	g.Endpoint = source.Endpoint
	g.Volumes = append(g.Volumes, v)
	g.Latest = ""
	g.Backup = record.Backup{}
	for i := range g.Holders {
		g.Holders[i].Filling = true
	}
}

// VolumeLeft takes a volume out of the group. The source then keeps its files.
func VolumeLeft(g *record.VolumeGroup, v unit.Volume) {
	g.Volumes = slices.DeleteFunc(g.Volumes, func(o unit.Volume) bool { return o == v })
}

// SourceFailed records why the source has no new snapshot. With isFault, no unit can write the live data, either.
func SourceFailed(g *record.VolumeGroup, endpoint, reason string, isFault bool) {
	g.Endpoint = endpoint
	g.Fault = ""
	g.Stuck = ""
	if isFault {
		g.Fault = reason
	} else {
		g.Stuck = reason
	}
}

// OutageLasted records for how long the source of an epoch has been of no use.
func OutageLasted(g *record.VolumeGroup, epoch string, lasted time.Duration) {
	if g.Epoch == epoch {
		g.Outage = lasted
	}
}

// SnapshotTaken records the snapshot that has all writes. If it is new, the copies and the backup lack the writes
// since a time.
func SnapshotTaken(g *record.VolumeGroup, endpoint, snapshot string, since time.Time) {
	g.Endpoint = endpoint
	g.Fault = ""
	g.Stuck = ""
	if g.Latest == snapshot {
		return
	}
	g.Latest = snapshot
	g.Backup.Lacks = cmp.Or(g.Backup.Lacks, since)
	for i, h := range g.Holders {
		g.Holders[i].Lacks = cmp.Or(h.Lacks, since)
	}
}

// HoldersJudged records which copies are behind, and whether the source has stopped looking for writes.
func HoldersJudged(g *record.VolumeGroup, isBehind func(record.Holder) bool, isStuck bool) {
	if g.Fault != "" { // no unit writes, so no copy falls behind
		return
	}
	for i, h := range g.Holders {
		g.Holders[i].Behind = isBehind(h)
	}
	if isStuck {
		g.Stuck = cmp.Or(g.Stuck, "the pool is busy, or does not answer")
	}
}

// HoldersChosen drops and adds holders. It changes nothing if the choice was made for other ones.
func HoldersChosen(g *record.VolumeGroup, seen record.VolumeGroup, isSurplus func(record.Holder) bool, added []string) {
	if g.Epoch != seen.Epoch || len(g.Holders) != len(seen.Holders) {
		return
	}
	g.Holders = slices.DeleteFunc(g.Holders, isSurplus)
	for _, id := range added {
		if g.Holder(id) == nil {
			g.Holders = append(g.Holders, record.Holder{Machine: id, Filling: true})
		}
	}
}

// Copied records the snapshot that a machine has, and makes that machine a holder. Only the source ends Behind.
func Copied(g *record.VolumeGroup, next record.Holder) {
	if next.Snapshot != g.Latest {
		next.Lacks = next.Time
	}
	if h := g.Holder(next.Machine); h != nil {
		next.Behind = h.Behind
		*h = next
		return
	}
	next.Behind = next.Snapshot != g.Latest
	g.Holders = append(g.Holders, next)
}

// CopyFailed records the error of a holder. A pool that takes no writes is of no use for a fail-over.
func CopyFailed(g *record.VolumeGroup, machine, reason string, isReadOnly bool, now time.Time) {
	if h := g.Holder(machine); h != nil {
		h.Error = reason
		h.Lacks = cmp.Or(h.Lacks, now)
		h.Filling = h.Filling || isReadOnly
	}
}

// CopyLost records that a holder no longer has its snapshot.
func CopyLost(g *record.VolumeGroup, machine, reason string) {
	if h := g.Holder(machine); h != nil {
		*h = record.Holder{Machine: machine, Filling: true, Behind: true, Error: reason}
	}
}

// Kept records kept data of an epoch. It completes the record of a fail-over, if there is one.
func Kept(g *record.VolumeGroup, epoch string, kept record.KeptData) {
	for i, k := range g.Kept {
		if IsAwaitedLoss(k, epoch) && k.Machine == kept.Machine {
			g.Kept[i].Snapshot = kept.Snapshot
			g.Kept[i].Releases = kept.Releases
			return
		}
	}
	if HasKept(*g, kept.Snapshot) {
		return
	}
	if g.Ended != nil && g.Ended.Name == epoch && g.Ended.Machine == kept.Machine {
		kept.End = g.Ended.End
		kept.ReplacedBy = g.Ended.ReplacedBy
		g.Ended = nil
	}
	g.Kept = append(g.Kept, kept)
}

// KeptSought records which kept data a machine has. The record of missing data stays, because its disk may return.
func KeptSought(g *record.VolumeGroup, machine string, has func(snapshot string) bool) {
	g.Kept = slices.Clone(g.Kept)
	for i, k := range g.Kept {
		if k.Machine == machine && k.Snapshot != "" {
			g.Kept[i].IsMissing = !has(k.Snapshot)
		}
	}
}

// NothingLost ends the record of a fail-over whose copy had all writes of an epoch.
func NothingLost(g *record.VolumeGroup, epoch string) {
	g.Kept = slices.DeleteFunc(g.Kept, func(k record.KeptData) bool { return IsAwaitedLoss(k, epoch) })
}

// IsAwaitedLoss reports whether an entry is about a fail-over from an epoch whose source has not reported yet.
func IsAwaitedLoss(k record.KeptData, epoch string) bool {
	return k.Name == epoch && k.Snapshot == ""
}

// HasKept reports whether the record names a snapshot as kept data.
func HasKept(g record.VolumeGroup, snapshot string) bool {
	return slices.ContainsFunc(g.Kept, func(k record.KeptData) bool { return k.Snapshot == snapshot })
}

// KeptForgotten gives up kept data. Its machine then deletes it.
func KeptForgotten(g *record.VolumeGroup, name string) {
	for _, k := range g.Kept {
		if k.Name == name && k.Snapshot != "" && k.Update == nil {
			g.Covered = append(g.Covered, k.Snapshot)
		}
	}
	g.Kept = slices.DeleteFunc(g.Kept, func(k record.KeptData) bool { return k.Name == name })
}
