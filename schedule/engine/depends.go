package engine

import (
	"slices"

	"github.com/strakeproject/strake/schedule/internal/depends"
	"github.com/strakeproject/strake/schedule/internal/trial"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// awaited returns why the next file of a Compose service could not start now.
func (r *rollouts) awaited(next registry.Unit) depends.Obstacle {
	return depends.Check(next.Profile.Compose, func(d unit.Dependency) (registry.Unit, registry.Verdict) {
		var other registry.Unit // the cache may be ahead of the layout
		if i := slices.IndexFunc(r.units, func(u registry.Unit) bool { return u.Name == d.Unit }); i >= 0 {
			other = r.units[i]
		}
		verdicts := r.layout.Judge(d.Unit, r.cache.States(d.Unit))
		return other, verdicts[max(0, slices.IndexFunc(verdicts, trial.Works))]
	})
}

// awaitsNext reports whether a unit, or the file that its rollout brings, has another unit in DependsOn=.
func (r *rollouts) awaitsNext(u registry.Unit, other string) bool {
	if u.RollingOut() && r.files[fileOfUnit{u.Name, u.Rollout.New}].Profile.Compose.Awaits(other) {
		return true
	}
	return u.Profile.Compose.Awaits(other)
}
