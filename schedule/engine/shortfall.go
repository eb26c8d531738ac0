package engine

import "github.com/strakeproject/strake/schedule/record"

// shortfall has the instances that count against MaxUnavailable. Its keys are the units of a group, or the
// machines of a global unit.
type shortfall map[string]availability

type availability int

const (
	available availability = iota
	// lastResort is an instance that fails its check, but still gets requests, because it may only be busy.
	lastResort
	down
)

// availabilityOf tells how bad it is that an instance does not work.
func availabilityOf(v record.Verdict, s record.UnitState) availability {
	if v.IsSlow(s) {
		return lastResort
	}
	return down
}

// mayReplace reports whether a rollout may take an instance down. Under load all instances can be busy, so these
// take turns, too. They go before the ones that work.
func (s shortfall) mayReplace(instance string, maxUnavailable int) bool {
	own := s[instance]
	worse := 0
	for _, other := range s {
		if other > own {
			worse++
		}
	}
	return worse < max(maxUnavailable, 1)
}
