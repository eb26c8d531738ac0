package registry

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/internal/epoch"
)

// This file has the order of the recovery points of a group. It comes from two counters: the place of an epoch in
// VolumeGroup.PastEpochs, and the version of a snapshot in its epoch. The times decide only where a record of an
// earlier release, or data of unknown origin, lacks the counters.

// maxPastEpochs bounds VolumeGroup.PastEpochs.
const maxPastEpochs = 32

// endEpoch notes that the present epoch is older than the next one.
func (g *VolumeGroup) endEpoch() {
	all := append(slices.Clone(g.PastEpochs), g.Epoch)
	g.PastEpochs = all[max(0, len(all)-maxPastEpochs):]
}

// compareData returns a positive number if a has newer data than b, and 0 if both have the same.
func (g VolumeGroup) compareData(a, b RecoveryPoint) int {
	epochA, versionA := a.counters()
	epochB, versionB := b.counters()
	epochs := append(slices.Clone(g.PastEpochs), g.Epoch)
	rankA, rankB := slices.Index(epochs, epochA), slices.Index(epochs, epochB)
	switch {
	case epochA == "" || epochB == "":
	case epochA == epochB:
		return cmp.Compare(versionA, versionB)
	case rankA >= 0 && rankB >= 0:
		return cmp.Compare(rankA, rankB)
	}
	return a.Time.Compare(b.Time)
}

// counters returns an empty epoch if the point has none.
func (p RecoveryPoint) counters() (_ string, version uint64) {
	if p.Kind == PointKept && p.Snapshot == "" { // the last writes of the epoch that a fail-over has ended
		return p.Name, math.MaxUint64
	}
	version, ok := epoch.Version(p.Snapshot)
	if !ok {
		return "", 0
	}
	return epoch.Of(p.Snapshot), version
}

// sortPoints returns one list, newest first. The backups have that order already, and keep it.
func (g VolumeGroup) sortPoints(inPools, backups []RecoveryPoint) (all []RecoveryPoint) {
	kinds := []PointKind{PointCopy, PointUpdate, PointKept}
	slices.SortStableFunc(inPools, func(a, b RecoveryPoint) int {
		return cmp.Or(g.compareData(b, a), slices.Index(kinds, a.Kind)-slices.Index(kinds, b.Kind), b.Time.Compare(a.Time))
	})
	for _, p := range inPools {
		for len(backups) > 0 && g.compareData(backups[0], p) > 0 {
			all = append(all, backups[0])
			backups = backups[1:]
		}
		all = append(all, p)
	}
	return append(all, backups...)
}

// newerCopies counts the holders that have newer data than one of them.
func (g VolumeGroup) newerCopies(h Holder) (n int64) {
	for _, other := range g.Holders {
		if g.compareData(g.copyPoint(other), g.copyPoint(h)) > 0 {
			n++
		}
	}
	return n
}

// IsInFuture reports whether the time of the point is after now, so that one of the two clocks is wrong.
func (p RecoveryPoint) IsInFuture(now time.Time) bool { return isInFuture(p.Time, now) }

// futureNotices reports each group, and each volume outside the pool, with a recovery point whose time has not come yet.
func (l *Layout) futureNotices(now time.Time) (all []Notice) {
	check := func(volume string, points []RecoveryPoint, backups ...time.Time) {
		for _, t := range backups {
			points = append(points, RecoveryPoint{Kind: PointBackup, Time: t})
		}
		i := slices.IndexFunc(points, func(p RecoveryPoint) bool { return p.IsInFuture(now) })
		if i < 0 {
			return
		}
		all = append(all, Notice{
			Code:    code.PointInFuture,
			Subject: volume,
			Text:    "volume " + volume + " has a recovery point from the future: " + points[i].Describe(l.MachineName),
			Advice:  "A clock is wrong, or was. Choose a point by its place in the list, and not by its time: fleetctl volume points " + shellWord(volume),
		})
	}
	for _, g := range l.groups {
		if len(g.Volumes) > 0 {
			check(g.Volumes[0].Name, l.RecoveryPoints(g, nil), g.Backup.Ahead)
		}
	}
	for _, v := range l.Volumes() {
		if l.groups.Of(v.Name, v.Machine).ID == "" && !v.Forgotten {
			check(v.Name, nil, v.Backup.Time, v.Backup.Ahead)
		}
	}
	return all
}
