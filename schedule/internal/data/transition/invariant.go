package transition

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/schedule/internal/base/invalid"
	"github.com/strakeproject/strake/schedule/record"
)

const (
	// maxCovered bounds VolumeGroup.Covered. A machine that misses more epochs keeps its data.
	maxCovered = 64
	// endedTTL is the time for which machines can learn from an empty record that they may delete their data.
	endedTTL = 30 * 24 * time.Hour
)

// Check fails if a change breaks an invariant. An earlier version may have stored a record that breaks
// one already. That must not keep the group from going on, so only a new fault counts.
func Check(id string, before, after record.VolumeGroup) error {
	known := groupFaults(before, id)
	for _, fault := range slices.Concat(groupFaults(after, id), changeFaults(before, after)) {
		if !slices.Contains(known, fault) {
			return invalid.Errorf("volume group %s: %s", id, fault)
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

// Tidy follows each transition, and returns the TTL of the record. A group without volumes has ended.
func Tidy(g *record.VolumeGroup) (ttl time.Duration) {
	g.Covered = g.Covered[max(0, len(g.Covered)-maxCovered):]
	separateKept(g)
	if len(g.Volumes) > 0 {
		return 0
	}
	*g = record.VolumeGroup{ID: g.ID, Machine: g.Machine, Kept: g.Kept, Covered: g.Covered, LastUpdate: g.LastUpdate}
	if len(g.Kept) > 0 {
		return 0
	}
	return endedTTL
}

// separateKept gives each kept data a name of its own. One version of the data can be kept twice, for example on
// the former source and as a copy. A command for one of them must not reach the other.
func separateKept(g *record.VolumeGroup) {
	g.Kept = slices.Clone(g.Kept)
	for i, k := range g.Kept {
		isTaken := func(o record.KeptData) bool { return o.Name == g.Kept[i].Name }
		for n := 2; slices.ContainsFunc(g.Kept[:i], isTaken); n++ {
			g.Kept[i].Name = fmt.Sprint(k.Name, "-", n)
		}
	}
}
