package traffic

import (
	"cmp"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/layout/procedure"
	"github.com/strakeproject/strake/schedule/internal/releases/depends"
	"github.com/strakeproject/strake/schedule/internal/releases/planned"
	"github.com/strakeproject/strake/schedule/record"
)

// view answers the questions of one Holds.Update about the units of a cluster.
type view struct {
	Cluster
	now      time.Time
	hasStore bool

	launched map[string][]record.Unit // by record.SiteOwner; nil until the first use
	rollouts []record.Unit            // the units with the record of a rollout
}

// unitsOf returns a launched unit, or the launched instances of a template.
func (v *view) unitsOf(owner string) []record.Unit {
	if v.launched != nil {
		return v.launched[owner]
	}
	v.launched = map[string][]record.Unit{}
	for _, u := range v.Units() {
		if u.DesiredState == record.Launched {
			v.launched[record.SiteOwner(u.Name)] = append(v.launched[record.SiteOwner(u.Name)], u)
		}
		if u.Rollout != nil {
			v.rollouts = append(v.rollouts, u)
		}
	}
	return v.launched[owner]
}

func namesOf(units []record.Unit) (names []string) {
	for _, u := range units {
		names = append(names, u.Name)
	}
	return names
}

func (v *view) unitsBehind(s record.Service) []record.Unit { return depends.Behind(s.Owner, v.unitsOf) }

func (v *view) hasHealthyBackend(s record.Service) bool {
	return slices.ContainsFunc(s.Backends, func(b record.Backend) bool {
		return slices.ContainsFunc(v.States(b.Unit), func(state record.UnitState) bool {
			isHealthy := state.Run.Serving == stored.ServingReady || state.Run.Serving == stored.ServingTrial
			return isHealthy && state.Machine == b.Machine
		})
	})
}

// isAvailable reports whether a unit or another instance of it works, and is not about to stop.
func (v *view) isAvailable(u record.Unit) bool {
	return slices.ContainsFunc(v.unitsOf(record.SiteOwner(u.Name)), func(instance record.Unit) bool {
		if instance.Move != nil && procedure.KindOf(*instance.Move) == procedure.StartFirst { // one of its two copies works
			return true
		}
		return slices.ContainsFunc(v.States(instance.Name), func(s record.UnitState) bool {
			return record.Judge(instance, s, "").Kind == record.Working && !isAboutToStop(instance, s)
		})
	})
}

func isAboutToStop(u record.Unit, s record.UnitState) bool {
	isUpdating := u.Rollout != nil && u.Rollout.State == record.RolloutUpdating && !u.Global()
	hasOldFile := isUpdating && s.State.Hash != u.Rollout.New
	return hasOldFile || hasFailedFile(u, s)
}

func hasFailedFile(u record.Unit, s record.UnitState) bool {
	r := u.Rollout
	if r == nil || r.State != record.RolloutFailed {
		return false
	}
	return r.New != r.Old && s.State.Hash == r.New
}

// rolloutsAround returns the units whose last rollout concerns a unit: itself, and those that may take it down.
func (v *view) rolloutsAround(u record.Unit) []record.Unit {
	return slices.DeleteFunc(slices.Clone(v.rollouts), func(other record.Unit) bool {
		return other.Name != u.Name && !slices.Contains(other.Rollout.Stored.Keeps, u.Name)
	})
}

// isReplaced reports whether a rollout or a move that concerns a unit is under way.
func (v *view) isReplaced(u record.Unit) bool {
	byRollout := func(other record.Unit) bool { return planned.OfRollout(other).HoldsRequests(u.Name) }
	byMove := func(m record.Move) bool { return planned.OfMove(&m).HoldsRequests(u.Name) }
	return slices.ContainsFunc(v.rollouts, byRollout) || slices.ContainsFunc(v.Moves(), byMove)
}

// isRolledBack reports whether a unit is about to stop, and a rollout that concerned it has failed.
func (v *view) isRolledBack(u record.Unit) bool {
	isLeaving := func(s record.UnitState) bool {
		return s.Run.Serving == stored.ServingWithdrawn || hasFailedFile(u, s)
	}
	hasFailed := func(other record.Unit) bool { return other.Rollout.State == record.RolloutFailed }
	return slices.ContainsFunc(v.States(u.Name), isLeaving) && slices.ContainsFunc(v.rolloutsAround(u), hasFailed)
}

// mayReturn reports whether a unit is on its way. A server that has just started fails its first checks.
func (v *view) mayReturn(u record.Unit) bool {
	states := v.States(u.Name)
	if states == nil {
		return cmp.Or(u.Machine, u.Stored.Leaving) != "" || u.Global()
	}
	return slices.ContainsFunc(states, func(s record.UnitState) bool {
		kind := record.Judge(u, s, "").Kind
		return kind != record.Failing && kind != record.Stopped
	})
}
