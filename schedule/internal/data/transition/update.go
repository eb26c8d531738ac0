package transition

import (
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file has the rules for the recovery points from before updates, see record.Update.

const (
	// PointLife is the time after which a point goes.
	PointLife = 7 * 24 * time.Hour
	// maxPoints bounds the points of a group, because each one holds on to old blocks. It is the number of kept releases.
	maxPoints = 10
	// goneLife is the time for which a destroyed unit stays in the version. An update destroys the units that are in
	// its way, and may then pull images for a long time.
	goneLife = 20 * time.Minute
)

// NeedsPoint reports whether a group needs a point before a unit is loaded with its file.
func NeedsPoint(g record.VolumeGroup, u record.Unit) bool {
	r := u.Rollout
	hasPreviousFile := r != nil && r.State != record.RolloutComplete && r.Old == u.Hash
	if len(g.Volumes) == 0 || hasPreviousFile {
		return false
	}
	return g.Affects(u) && !Has(g.Version, u.Name, u.Hash)
}

// Has reports whether a version has a unit with a file. A further instance of a template is nothing new, but another
// unit is new again after its destruction.
func Has(version []record.UnitVersion, name string, file unit.Hash) bool {
	if i := indexOf(version, name); i >= 0 && version[i].Gone.IsZero() {
		return version[i].Hash == file.String()
	}
	template := unit.Name(name).Template()
	return template != "" && slices.ContainsFunc(version, func(v record.UnitVersion) bool {
		return unit.Name(v.Unit).Template() == template && v.Hash == file.String()
	})
}

func indexOf(version []record.UnitVersion, name string) int {
	return slices.IndexFunc(version, func(v record.UnitVersion) bool { return v.Unit == name })
}

// with returns a sorted version that has an entry in place of the one for the same unit.
func with(version []record.UnitVersion, v record.UnitVersion) []record.UnitVersion {
	version = slices.DeleteFunc(slices.Clone(version), func(o record.UnitVersion) bool { return o.Unit == v.Unit })
	version = append(version, v)
	slices.SortFunc(version, func(a, b record.UnitVersion) int { return strings.Compare(a.Unit, b.Unit) })
	return version
}

func entryOf(u record.Unit, file unit.Hash) record.UnitVersion {
	return record.UnitVersion{Unit: u.Name, Hash: file.String(), State: u.DesiredState, Application: u.Application}
}

// PreviousFile returns the file that a unit has last worked with.
func PreviousFile(u record.Unit) unit.Hash {
	if u.RollingOut() {
		return u.Rollout.Old
	}
	return u.Hash
}

// NextFile returns the file that a unit has, or is about to get.
func NextFile(u record.Unit) unit.Hash {
	if u.RollingOut() && u.Rollout.State != record.RolloutFailed {
		return u.Rollout.New
	}
	return PreviousFile(u)
}

// UnitsSeen lets the version follow all changes of the units that are no update. A group without a version gets its
// first one.
func UnitsSeen(g *record.VolumeGroup, units []record.Unit, now time.Time) {
	isFirst := len(g.Version) == 0
	for range 2 { // the first round may bring in an application
		for _, u := range units {
			seeUnit(g, u, isFirst)
		}
	}
	// The version of a destroyed application stays, so that its next one counts as an update.
	isRunning := slices.ContainsFunc(units, func(u record.Unit) bool { return indexOf(g.Version, u.Name) >= 0 })
	var version []record.UnitVersion
	for _, v := range g.Version {
		i := slices.IndexFunc(units, func(u record.Unit) bool { return u.Name == v.Unit })
		if i < 0 && v.Gone.IsZero() {
			v.Gone = now
		}
		isLongGone := i < 0 && isRunning && now.Sub(v.Gone) > goneLife
		isUnrelated := i >= 0 && !isRelated(*g, units[i])
		if !isLongGone && !isUnrelated {
			version = append(version, v)
		}
	}
	g.Version = version
}

func seeUnit(g *record.VolumeGroup, u record.Unit, isFirst bool) {
	hasRun := u.ActualState == record.Launched || u.RollingOut()
	if i := indexOf(g.Version, u.Name); i >= 0 {
		entry := entryOf(u, PreviousFile(u))
		hasReturned := u.Rollout != nil && (u.Rollout.State == record.RolloutFailed || u.Rollout.Old == u.Rollout.New)
		// A job can get a file and lose it again during one run. Its machine then loads nothing.
		hasLastRun := u.Profile.Job && !u.RollingOut() && u.LastRun().Hash == u.Hash.String()
		if !hasReturned && !hasLastRun {
			entry.Hash = g.Version[i].Hash
		}
		if !hasRun && !Has(g.Version, u.Name, u.Hash) { // it still needs its point
			entry.Gone = g.Version[i].Gone
		}
		g.Version = with(g.Version, entry)
		return
	}
	isNothingNew := isFirst || hasRun || Has(g.Version, u.Name, u.Hash)
	if isNothingNew && g.Affects(u) && u.DesiredState != record.Inactive {
		g.Version = with(g.Version, entryOf(u, PreviousFile(u)))
	}
}

// isRelated is like Affects, but an application counts only while one of its units belongs beside the data.
func isRelated(g record.VolumeGroup, u record.Unit) bool {
	if len(g.Units) > 0 {
		g.Version = slices.DeleteFunc(slices.Clone(g.Version), func(v record.UnitVersion) bool { return !slices.Contains(g.Units, v.Unit) })
	}
	return g.Affects(u) || u.DesiredState == record.Inactive
}

// UpdateBegan puts the requested files of all units into the version. It records the snapshot of point as the data
// from before them, unless there is none.
func UpdateBegan(g *record.VolumeGroup, units []record.Unit, point record.KeptData, cause Cause) {
	UnitsSeen(g, units, point.Time)
	update := &record.Update{Before: g.Version, Expires: point.Time.Add(PointLife)}
	for _, u := range units {
		if !g.Affects(u) || u.DesiredState == record.Inactive {
			continue
		}
		if u.RollingOut() { // the version may have the file of an earlier try
			update.Before = with(update.Before, entryOf(u, u.Rollout.Old))
		}
		next := entryOf(u, NextFile(u))
		if !Has(update.Before, u.Name, NextFile(u)) {
			update.After = append(update.After, record.UnitVersion{Unit: u.Name, Hash: next.Hash})
		}
		g.Version = with(g.Version, next)
	}
	g.Version = slices.DeleteFunc(slices.Clone(g.Version), func(v record.UnitVersion) bool { return !v.Gone.IsZero() })
	if point.Snapshot == "" {
		continueUpdate(g, cause, update.After)
		return
	}
	cause.describe(update)
	point.Update = update
	g.Kept = append(g.Kept, point)
	g.LastUpdate = point.Time
	thin(g)
}

// continueUpdate adds the late files of a release to its point, if there is one.
func continueUpdate(g *record.VolumeGroup, cause Cause, after []record.UnitVersion) {
	for i, k := range g.Kept {
		if k.Update == nil || cause.By == 0 || k.Update.By != cause.By || k.Update.Application != cause.Application {
			continue
		}
		longer := *k.Update
		for _, v := range after {
			longer.After = with(longer.After, v)
		}
		g.Kept[i].Update = &longer
	}
}

// thin drops a surplus point. It never drops the newest one, nor the one that an undo takes. The order is:
//
//  1. A point from before a rollback.
//  2. A point whose data has been restored since.
//  3. A point that has closely followed its predecessor, so the first point of a hectic hour outlasts the others. The
//     points of the last ten releases come last.
func thin(g *record.VolumeGroup) {
	points := slices.DeleteFunc(slices.Clone(g.Kept), func(k record.KeptData) bool { return k.Update == nil })
	if len(points) <= maxPoints {
		return
	}
	advised, _ := g.UndoPoint()
	newest := points[len(points)-1].Update
	var least string
	var leastWorth time.Duration
	for i, k := range points[:len(points)-1] {
		worth := PointLife
		switch u := k.Update; {
		case k.Name == advised.Name:
			continue
		case u.IsBack:
			worth = -2
		case u.Closed:
			worth = -1
		case u.Application == newest.Application && newest.By != 0 && u.Release > newest.By-maxPoints:
			worth = 2 * PointLife
		case i > 0:
			worth = max(0, u.Expires.Sub(points[i-1].Update.Expires)) // these are agreed times
		}
		if least == "" || worth < leastWorth {
			least = k.Name
			leastWorth = worth
		}
	}
	dropPoints(g, func(k record.KeptData) bool { return k.Name == least })
}

// NeedsTime reports whether PointsAged would have work at a time.
func NeedsTime(g record.VolumeGroup, now time.Time) bool {
	return slices.ContainsFunc(g.Kept, func(k record.KeptData) bool {
		return k.Update != nil && (needsDate(*k.Update, now) || now.After(k.Update.Expires))
	})
}

// needsDate is also true if the clocks have gone back since they have dated a point.
func needsDate(u record.Update, now time.Time) bool {
	return !u.IsDated || u.Expires.Sub(now) > PointLife+2*stored.MaxClockOffset
}

// PointsAged begins the life of each new point, and drops the points whose life is over. The stamp of the source
// counts only if it fits the agreed time.
func PointsAged(g *record.VolumeGroup, now stored.AgreedTime) {
	g.Kept = slices.Clone(g.Kept)
	for i, k := range g.Kept {
		if k.Update == nil || !needsDate(*k.Update, now.Now) {
			continue
		}
		dated := *k.Update
		dated.IsDated = true
		if end := now.Now.Add(PointLife); end.Sub(dated.Expires).Abs() > stored.MaxClockOffset {
			dated.Expires = end
		}
		g.Kept[i].Update = &dated
	}
	dropPoints(g, func(k record.KeptData) bool { return now.Age(k.Update.Expires.Add(-PointLife)) > PointLife })
}

// PoolFilled drops the points on a machine, except the one that an undo takes. The live data needs their room.
func PoolFilled(g *record.VolumeGroup, machine string) {
	advised, _ := g.UndoPoint()
	dropPoints(g, func(k record.KeptData) bool { return k.Machine == machine && k.Name != advised.Name })
}

func dropPoints(g *record.VolumeGroup, goes func(record.KeptData) bool) {
	g.Kept = slices.DeleteFunc(slices.Clone(g.Kept), func(k record.KeptData) bool { return k.Update != nil && goes(k) })
}

// volumeNames returns the names of Volumes.
func volumeNames(g record.VolumeGroup) (names []string) {
	for _, v := range g.Volumes {
		names = append(names, v.Name)
	}
	return names
}
