package engine

import (
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/record"
)

// This file tells which of several rollouts answers for a site that fails.

// headStart lets the trial of the likeliest cause fail first, so that the release has its name and its log.
const headStart = 3 * time.Second

// blame tells what a failing site means for the rollout of a unit.
type blame int

const (
	// blameUnit fails the rollout after the warm-up.
	blameUnit blame = iota
	// blameOwner waits for the rollout of the site's own unit, which is the more likely cause.
	blameOwner
	// blameLater lets the rollout pass as a suspect. A relative waits for it, and may mend the site, as when
	// both change their port.
	blameLater
)

func blameFor(site record.Service, u record.Unit, relatives []record.Unit) blame {
	result := blameUnit
	for _, other := range relatives {
		switch {
		case site.Owner == record.SiteOwner(u.Name), !other.RollingOut(), record.SiteOwner(other.Name) == record.SiteOwner(u.Name):
		case other.Rollout.State == record.RolloutPending && !hasRolloutMove(other):
			return blameLater
		case record.SiteOwner(other.Name) == site.Owner && hasSite(u):
			result = blameOwner
		}
	}
	return result
}

// hasNearerChange reports whether another unit is on trial that a site reaches through fewer dependencies than u.
func (ob *observer) hasNearerChange(site record.Service, u record.Unit, relatives []record.Unit) bool {
	isOnTrial := func(other record.Unit) bool {
		return other.RollingOut() && other.Rollout.State == record.RolloutUpdating
	}
	isReached := func(other record.Unit) bool { return record.SiteOwner(other.Name) == site.Owner }
	for rest := relatives; ; {
		var ring, beyond []record.Unit
		for _, other := range rest {
			if isReached(other) {
				ring = append(ring, other)
			} else {
				beyond = append(beyond, other)
			}
		}
		if ring == nil || slices.Contains(namesOf(ring), u.Name) {
			return false
		}
		if slices.ContainsFunc(ring, isOnTrial) {
			return true
		}
		rest = beyond
		isReached = func(other record.Unit) bool {
			return slices.ContainsFunc(ring, func(near record.Unit) bool { return ob.awaitsNext(near, other.Name) || followsOnMachine(near, other) })
		}
	}
}
