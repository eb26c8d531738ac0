package registry

import "slices"

// Risk is a harm that a fail-over or a restore may do. A person should accept it first.
type Risk struct {
	Kind RiskKind `json:"kind"`
	// Copies is the copy that a fail-over starts from, or the copies that a restore replaces.
	Copies []Holder `json:"copies,omitempty"`
	// Applications is set for RiskSharedData, and sorted.
	Applications []string `json:"applications,omitempty"`
}

// RiskKind identifies a Risk. Later versions may add kinds, so do not accept an unknown one.
type RiskKind string

// The kinds of risks. The source is Move.From.
const (
	RiskLostWrites  RiskKind = "lost-writes"  // the writes after the copy stay behind on the source
	RiskSharedData  RiskKind = "shared-data"  // the group has the data of several applications
	RiskTwoWriters  RiskKind = "two-writers"  // the source may run behind a broken link, and no lease stops it
	RiskNewerCopies RiskKind = "newer-copies" // the restore replaces copies from which a fail-over could start
)

// RecoveryRisks returns the risks of a planned recovery. The result is never nil. The callback gets a machine ID.
func RecoveryRisks(m Move, groups VolumeGroups, volumes []Volume, isUp func(machine string) bool) []Risk {
	risks := []Risk{}
	if m.Group.Dir != "" { // no volume changes
		return risks
	}
	g := groups.WithID(m.Group.ID)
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
	hasCopy := slices.ContainsFunc(g.Holders, func(h Holder) bool { return isUp(h.Machine) && !h.Filling })
	if m.Cause == MoveRestore && isLost && hasCopy {
		risks = append(risks, Risk{Kind: RiskNewerCopies, Copies: slices.Clone(g.Holders)})
	}
	return risks
}

// applications returns the sorted names of the applications with data in the group.
func (g VolumeGroup) applications(volumes []Volume) (names []string) {
	for _, v := range volumes {
		isInGroup := !v.Forgotten && v.Machine == g.Machine && g.Has(v.Name)
		if isInGroup && v.Application != "" {
			names = append(names, v.Application)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
