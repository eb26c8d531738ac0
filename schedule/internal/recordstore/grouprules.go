package recordstore

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/internal/epoch"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file has the rules for the record of a VolumeGroup: its invariants, and the transitions that the methods of
// the Registry make. Those of the machines are in package transition. All are pure.

const (
	// maxCovered bounds VolumeGroup.Covered. A machine that misses more epochs keeps its data.
	maxCovered = 64
	// endedTTL is the time for which machines can learn from an empty record that they may delete their data.
	endedTTL = 30 * 24 * time.Hour
)

// checkTransition fails if a change breaks an invariant. An earlier version may have stored a record that breaks
// one already. That must not keep the group from going on, so only a new fault counts.
func checkTransition(id string, before, after record.VolumeGroup) error {
	known := groupFaults(before, id)
	for _, fault := range slices.Concat(groupFaults(after, id), changeFaults(before, after)) {
		if !slices.Contains(known, fault) {
			return record.Invalidf("volume group %s: %s", id, fault)
		}
	}
	return nil
}

// groupFaults returns the invariants that a record breaks.
func groupFaults(g record.VolumeGroup, id string) (all []string) {
	require := func(holds bool, format, name string) {
		if !holds {
			all = append(all, fmt.Sprintf(format, name))
		}
	}
	isOwn := func(snapshot string) bool { return snapshot == "" || strings.HasPrefix(snapshot, id+"/") }

	isEmpty := g.ID == "" && len(g.Volumes)+len(g.Kept) == 0
	require(isEmpty || g.ID == id, "the record has the ID %q", g.ID)
	for i, v := range g.Volumes {
		require(g.Machine != "", "volume %s has no source", v.Name)
		require(g.Epoch != "", "volume %s has no epoch", v.Name)
		require(!slices.Contains(g.Volumes[:i], v), "volume %s is listed twice", v.Name)
	}
	require(isOwn(g.Latest), "the latest snapshot %s is of another group", g.Latest)
	require(g.Latest == "" || epoch.Of(g.Latest) == g.Epoch, "the latest snapshot %s is of another epoch", g.Latest)
	for i, h := range g.Holders {
		require(h.Machine != g.Machine, "the source %s is a holder", h.Machine)
		require(g.Holder(h.Machine) == &g.Holders[i], "the holder %s is listed twice", h.Machine)
		require(h.Snapshot != "" || h.Filling, "the holder %s counts without a snapshot", h.Machine)
		require(!h.Damaged || h.Filling, "the holder %s counts with a damaged copy", h.Machine)
		require(isOwn(h.Snapshot), "the copy %s is of another group", h.Snapshot)
	}
	for _, k := range g.Kept {
		require(k.Machine != "", "the kept data %s has no machine", k.Name)
		require(isOwn(k.Snapshot), "the kept data %s is of another group", k.Name)
	}
	return all
}

// changeFaults returns the invariants that only a change can break.
func changeFaults(before, after record.VolumeGroup) (all []string) {
	hasSameData := before.Epoch != "" && before.Epoch == after.Epoch
	if hasSameData && before.Machine != after.Machine {
		all = append(all, "the source changes without a new epoch")
	}
	for _, k := range before.Kept {
		isListed := slices.ContainsFunc(after.Kept, func(o record.KeptData) bool { return o.Snapshot == k.Snapshot })
		mayGo := k.Snapshot == "" || k.Update != nil || slices.Contains(after.Covered, k.Snapshot)
		if !isListed && !mayGo {
			all = append(all, "the kept data "+k.Name+" loses its record without a command")
		}
	}
	return all
}

// tidyGroup follows each transition, and returns the TTL of the record. A group without volumes has ended.
func tidyGroup(g *record.VolumeGroup) (ttl time.Duration) {
	g.Covered = g.Covered[max(0, len(g.Covered)-maxCovered):]
	if len(g.Volumes) > 0 {
		return 0
	}
	*g = record.VolumeGroup{ID: g.ID, Machine: g.Machine, Kept: g.Kept, Covered: g.Covered, LastUpdate: g.LastUpdate}
	if len(g.Kept) > 0 {
		return 0
	}
	return endedTTL
}

// forgetKept gives up kept data. Its machine then deletes it.
func forgetKept(g *record.VolumeGroup, name string) {
	for _, k := range g.Kept {
		if k.Name == name && k.Snapshot != "" && k.Update == nil {
			g.Covered = append(g.Covered, k.Snapshot)
		}
	}
	g.Kept = slices.DeleteFunc(g.Kept, func(k record.KeptData) bool { return k.Name == name })
}

// leaveGroup takes the volumes of a move out of a group of its source. Their files become kept data.
func leaveGroup(g *record.VolumeGroup, m record.Move) {
	if g.Machine == m.From {
		g.Volumes = slices.DeleteFunc(g.Volumes, func(v unit.Volume) bool { return m.Takes(v.Name) })
	}
}

// switchTo begins the epoch that the target of a move has made.
func switchTo(g *record.VolumeGroup, m record.Move, endpoint string, now time.Time) {
	g.Covered = append(g.Covered, epoch.Live(g.ID, m.Group.Epoch))
	switch m.Cause {
	case record.MoveRestore:
		goBack(g, m.Group)
	case record.MoveFailover:
		noteLoss(g, m, now)
		continueFrom(g, m)
	default:
		continueFrom(g, m)
	}
	g.Holders = slices.DeleteFunc(g.Holders, func(h record.Holder) bool { return h.Machine == m.To })
	for i, h := range g.Holders {
		g.Holders[i].Lacks = cmp.Or(h.Lacks, now)
	}
	g.Machine = m.To
	g.Endpoint = endpoint
	endEpoch(g)
	g.Epoch = m.Group.Epoch
	g.Fault = ""
	g.Latest = ""
	g.Stuck = ""
}

// continueFrom records that the next epoch has grown from a snapshot of this one. The old source becomes a holder.
// After a fail-over, it must first show that it has the snapshot.
func continueFrom(g *record.VolumeGroup, m record.Move) {
	g.Covered = append(g.Covered, m.Group.Snapshot)
	g.Holders = append(g.Holders, record.Holder{
		Machine:  m.From,
		Snapshot: m.Group.Snapshot,
		Time:     m.Group.Time,
		Filling:  m.IsRecovery(),
	})
}

// noteLoss reports the writes that a fail-over leaves on the old source.
func noteLoss(g *record.VolumeGroup, m record.Move, now time.Time) {
	g.Kept = append(g.Kept, record.KeptData{
		Name:      g.Epoch,
		Machine:   m.From,
		Volumes:   g.VolumeNames(),
		Time:      now,
		LostAfter: m.Group.Time,
	})
}

// goBack records a restore. The copies no longer lead to the live data.
func goBack(g *record.VolumeGroup, restore record.GroupMove) {
	if ended := epoch.Live(g.ID, g.Epoch); !slices.Contains(g.Covered, ended) {
		g.Covered = append(g.Covered, ended)
	}
	if restore.Undo != nil {
		g.Version = slices.DeleteFunc(slices.Clone(restore.Undo.Units), func(v record.UnitVersion) bool { return v.Hash == "" })
	}
	for i, k := range g.Kept {
		if k.Update != nil {
			closed := *k.Update
			closed.Closed = true
			g.Kept[i].Update = &closed
		}
		if k.Name == restore.Kept { // the lost writes are back
			g.Kept[i].LostAfter = time.Time{}
		}
	}
	for i := range g.Holders {
		g.Holders[i].Filling = true
	}
}

// maxPastEpochs bounds VolumeGroup.PastEpochs.
const maxPastEpochs = 32

// endEpoch notes that the present epoch is older than the next one.
func endEpoch(g *record.VolumeGroup) {
	all := append(slices.Clone(g.PastEpochs), g.Epoch)
	g.PastEpochs = all[max(0, len(all)-maxPastEpochs):]
}
