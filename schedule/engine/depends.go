package engine

import (
	"slices"

	"github.com/strakeproject/strake/schedule/internal/releases/depends"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// awaited returns why the next file of a Compose service could not start now.
func (r *rollouts) awaited(next record.Unit) depends.Obstacle {
	return depends.Check(next.Profile.Compose, func(d unit.Dependency) (record.Unit, record.Verdict) {
		var other record.Unit // the cache may be ahead of the layout
		if i := slices.IndexFunc(r.units, func(u record.Unit) bool { return u.Name == d.Unit }); i >= 0 {
			other = r.units[i]
		}
		verdicts := r.layout.Judge(d.Unit, r.cache.States(d.Unit))
		return other, verdicts[max(0, slices.IndexFunc(verdicts, trial.Works))]
	})
}

// mayFollowNow reports whether a unit may stop already, because all that its next file awaits is about to start. Its
// stop and its load then take no extra time. The agent still keeps the order of the starts.
func (r *rollouts) mayFollowNow(u, next record.Unit) bool {
	next.Profile.Compose.DependsOn = slices.DeleteFunc(slices.Clone(next.Profile.Compose.DependsOn), func(d unit.Dependency) bool {
		return !d.Ready && r.isAboutToStart(d.Unit, u, next)
	})
	return !r.awaited(next).IsSet()
}

// isAboutToStart reports whether the rollout of a unit beside a follower has left only a short start. A stop may
// take minutes, so the old copy must be gone.
func (r *rollouts) isAboutToStart(name string, follower, next record.Unit) bool {
	u, _ := r.cache.Unit(name)
	isReplaced := u.RollingOut() && u.Rollout.State == record.RolloutUpdating && u.Hash == u.Rollout.New
	if !isReplaced || u.Machine != follower.Machine {
		return false
	}
	state := r.states(u)[u.Machine].State
	hasStopped := state.Hash == u.Hash || state.Hash.IsZero() || state.IsDown()
	startsAtOnce := slices.Contains(next.Profile.After, u.Profile.Service) // Compose omits After= for a slow start
	return hasStopped && startsAtOnce && r.verdict(name).Kind == record.Starting
}

// awaitsNext reports whether a unit, or the file that its rollout brings, has another unit in DependsOn=.
func (ob *observer) awaitsNext(u record.Unit, other string) bool {
	if u.RollingOut() && ob.files[fileOfUnit{u.Name, u.Rollout.New}].Profile.Compose.Awaits(other) {
		return true
	}
	return u.Profile.Compose.Awaits(other)
}

// describeFault blames the machine of an awaited unit if that is lost.
func (r *rollouts) describeFault(o depends.Obstacle) string {
	other, _ := r.cache.Unit(o.Unit)
	switch {
	case other.Machine != "" && !r.isUp(other.Machine):
		return o.Unit + " is on " + r.layout.MachineName(other.Machine) + ", which is down"
	case r.layout.IsHomeDown(o.Unit):
		return o.Unit + " has no machine: " + r.whyUnplaced(o.Unit)
	}
	return o.Unit + " " + string(o.Reason)
}
