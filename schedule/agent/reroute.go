package agent

import (
	"context"
	"maps"

	"github.com/strakeproject/strake/schedule/internal/releases/planned"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// reroute gives the running units their new files, where these need no restart. The Runner still has their images and
// secrets. It reports whether a state has changed. After a failure, the unit is replaced like any other.
func (r *reconciler) reroute(ctx context.Context, actual map[string]unit.State) (hasChanged bool) {
	maps.DeleteFunc(r.given, func(name string, _ *unit.File) bool { return actual[name].Name == "" })
	for name, u := range r.desired {
		s := actual[name]
		if s.Hash == u.Hash {
			r.given[name] = u.File
			continue
		}
		_, isUnloading := r.unloading[name]
		staysUp := s.IsActive() && !isUnloading && !u.paused && u.DesiredState == record.Launched
		if !staysUp || !planned.OnlyReroutes(name, r.given[name], u.File) {
			continue
		}
		delete(r.given, name)
		if err := r.runner.Load(ctx, unit.Unit{Name: name, File: u.File}); err != nil {
			r.log.Warn("unit cannot be rerouted, so it restarts", "unit", name, "err", err)
			continue
		}
		r.health.inherit(name, name)
		r.keepLatePoint(ctx, u)
		r.log.Info("unit has its new routes", "unit", name)
		hasChanged = true
	}
	return hasChanged
}

// keepLatePoint gives the release that ends its recovery point. The new file changes no data, so nothing waits for that.
func (r *reconciler) keepLatePoint(ctx context.Context, u desiredUnit) {
	if !r.points.facts(u, r.pooling.groups).isMissing {
		return
	}
	r.chores.running.Go(func() {
		if err := r.points.keeper.KeepPoints(ctx, u.original()); err != nil && ctx.Err() == nil {
			r.log.Warn("data has no recovery point from before the new routes", "unit", u.Name, "err", err)
		}
	})
}
