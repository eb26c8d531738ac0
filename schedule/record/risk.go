package record

import (
	"slices"

	"github.com/strakeproject/strake/schedule/internal/base/epoch"
	"github.com/strakeproject/strake/unit"
)

// Risk is a harm that a fail-over or a restore may do. A person should accept it first.
type Risk struct {
	Kind RiskKind `json:"kind"`
	// Copies is the copy that a fail-over starts from, or the copies that a restore replaces.
	Copies []Holder `json:"copies,omitempty"`
	// Applications is set for RiskSharedData, and sorted. For RiskNewerData and RiskOtherData it has one name.
	Applications []string `json:"applications,omitempty"`
	// Volumes is set for RiskNoBackup.
	Volumes []string `json:"volumes,omitempty"`
	// Units is set for RiskDowngrade.
	Units []string `json:"units,omitempty"`
	// Secrets is for RiskOtherData. It has the secrets of the units whose values differ from those of the source.
	Secrets []string `json:"secrets,omitempty"`
	// Newer is set for RiskOlderPoint, newest first. It has at most one backup.
	Newer []RecoveryPoint `json:"newer,omitempty"`
	// Written is the release that has run on the data, and Running the one whose files run now. They are set for
	// RiskNewerData.
	Written int `json:"written,omitempty"`
	Running int `json:"running,omitempty"`
}

// RiskKind identifies a Risk. Later versions may add kinds, so do not accept an unknown one.
type RiskKind string

// The kinds of risks. The source is Move.From.
const (
	RiskLostWrites  RiskKind = "lost-writes"  // the writes after the copy stay behind on the source
	RiskSharedData  RiskKind = "shared-data"  // the group has the data of several applications
	RiskTwoWriters  RiskKind = "two-writers"  // the source may run behind a broken link, and no lease stops it
	RiskNewerCopies RiskKind = "newer-copies" // the restore replaces newer copies, from which a fail-over could start
	RiskOlderPoint  RiskKind = "older-point"  // a newer recovery point is within reach
	RiskNoBackup    RiskKind = "no-backup"    // some volumes of the units get no backups, and stay behind on the source
	RiskUndo        RiskKind = "undo"         // the writes since the update leave the live data, and the units of Undo.Changed change
	RiskNewerData   RiskKind = "newer-data"   // a later release has run on the data, so the program may not understand it
	RiskDowngrade   RiskKind = "downgrade"    // in an undo, some units get an older image on data that does not go back
	RiskOtherData   RiskKind = "other-data"   // the volumes get the data of another application
)

// RecoveryRisks returns the risks of a planned recovery. The result is never nil. The callback gets a machine ID.
func RecoveryRisks(m Move, groups VolumeGroups, volumes []Volume, isUp func(machine string) bool) []Risk {
	risks := []Risk{}
	if m.Group.Dir != "" { // no volume changes
		return risks
	}
	if source := m.Group.Source; source != nil {
		return append(risks, Risk{Kind: RiskOtherData, Applications: []string{string(source.Application)}})
	}
	g := groups.WithID(m.Group.ID)
	if m.Group.ID == "" {
		isSkipped := func(v unit.Volume) bool { return slices.Contains(m.Skipped, v.Name) }
		g = VolumeGroup{Machine: m.From, Volumes: slices.DeleteFunc(slices.Clone(m.Volumes), isSkipped)}
	}
	if emptied := m.Emptied(); emptied != nil {
		risks = append(risks, Risk{Kind: RiskNoBackup, Volumes: emptied})
	}
	if m.Cause == MoveFailover {
		risk := Risk{Kind: RiskLostWrites}
		if h := g.Holder(m.To); h != nil {
			risk.Copies = []Holder{*h}
		}
		risks = append(risks, risk)
	}
	if applications := g.applications(volumes); len(applications) > 1 {
		risks = append(risks, Risk{Kind: RiskSharedData, Applications: applications})
	}
	if !isUp(m.From) && g.Failover == 0 {
		risks = append(risks, Risk{Kind: RiskTwoWriters})
	}
	isLost := !isUp(m.From) || g.Fault != ""
	if m.Group.Undo != nil {
		risks = append(risks, Risk{Kind: RiskUndo})
	}
	points := g.RecoveryPoints(nil, isUp)
	taken := pointTaken(m, points)
	if kept, _, err := groups.Kept(m.Group.Kept); err == nil && g.isStranger(kept) { // each other point may be newer
		taken = RecoveryPoint{}
	}
	replaced := Risk{Kind: RiskNewerCopies}
	older := Risk{Kind: RiskOlderPoint}
	for _, p := range points {
		switch {
		case g.compareData(p, taken) <= 0:
		case p.Kind != PointCopy || m.Cause == MoveFailover:
			if p.IsAdvisable() {
				older.Newer = append(older.Newer, p)
			}
		case isLost && isUp(p.Machine): // beside intact data, a copy has only what the user wants to leave
			h := *g.Holder(p.Machine)
			if !h.Filling || epoch.Of(h.Snapshot) == g.Epoch {
				replaced.Copies = append(replaced.Copies, h)
			}
		}
	}
	if replaced.Copies != nil {
		risks = append(risks, replaced)
	}
	if older.Newer != nil {
		risks = append(risks, older)
	}
	return risks
}

// pointTaken returns the point that a recovery takes. For a restore with At, the result may have only that time.
func pointTaken(m Move, points []RecoveryPoint) (taken RecoveryPoint) {
	for _, p := range points {
		switch {
		case m.Cause == MoveFailover && p.Kind == PointCopy && p.Machine == m.To,
			m.Cause == MoveRestore && m.Group.Kept != "" && p.Name == m.Group.Kept,
			m.Cause == MoveRestore && m.Group.Kept == "" && p.Kind == PointBackup:
			taken = p
		}
	}
	if at := m.Group.At; !at.IsZero() && at.Before(taken.Time) {
		return RecoveryPoint{Time: at}
	}
	return taken
}

// applications returns the sorted names of the applications with data in the group.
func (g VolumeGroup) applications(volumes []Volume) (names []string) {
	for _, v := range volumes {
		isInGroup := !v.Forgotten && v.Machine == g.Machine && g.Has(v.Name)
		if isInGroup && v.Application != "" {
			names = append(names, string(v.Application))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
