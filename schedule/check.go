package schedule

import (
	"slices"
	"strings"
)

// Violation is a placement that breaks a rule.
type Violation struct {
	Unit, Machine string
	Reason
}

// String returns "web.service on m1: conflict: with db.service".
func (v Violation) String() string { return v.Unit + " on " + v.Machine + ": " + v.Reason.String() }

// Check returns the placements that break a rule, sorted by unit name. After all steps of
// a plan there are none.
//
//   - If two units must not share a machine, Check returns only the unit that has to
//     leave.
//   - If the requests on a machine exceed its capacity, Check returns each unit that
//     requests the resource.
//   - A unit on a draining machine breaks no rule. An uneven spread breaks no rule
//     either.
//
// If the cluster is malformed, Check returns only the error, as one Violation.
func Check(c Cluster) []Violation {
	s, err := loadState(c)
	if err != nil {
		return []Violation{{Reason: Reason{CodeUnknown, err.Error()}}}
	}
	s.placeGlobals()
	var found []Violation
	orphans := s.orphans()
	for _, u := range orphans {
		found = append(found, Violation{u.Name, u.bound, Reason{Code: u.orphanCode()}})
	}
	for _, nd := range s.byID {
		units := slices.SortedFunc(slices.Values(nd.units), compareStay)
		for _, u := range units {
			restore := s.setAside(u)
			found = append(found, violations(s, u, nd, false)...)
			restore()
		}
		for _, u := range units {
			s.leaveNode(u)
		}
		for _, u := range units { // which must be compatible with those before
			found = append(found, violations(s, u, nd, true)...)
			s.attach(u)
		}
	}
	slices.SortStableFunc(found, func(a, b Violation) int { return strings.Compare(a.Unit, b.Unit) })
	return found
}

// violations returns the rules that a unit breaks on a node. With clash=true it tests only the
// rules that forbid two units to share a machine. With clash=false it tests the other rules.
func violations(s *state, u *unit, nd *node, clash bool) []Violation {
	var found []Violation
	for i := range rules {
		if r := &rules[i]; r.clash == clash && r.code != CodeDraining && violates(s, u, nd, r) {
			found = append(found, Violation{u.Name, u.bound, Reason{r.code, r.detail(s, u, []*node{nd})}})
		}
	}
	return found
}
