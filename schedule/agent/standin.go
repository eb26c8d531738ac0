package agent

import (
	"context"
	"errors"
	"maps"

	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file lets a unit continue the run of its stand-in, see package standin. The engine gives the unit the file of
// the stand-in only after the trial. The plan then has the usual unload, load and start.

// dropSpentStandIns forgets each stand-in whose unit has its file, unless it is loaded. It would only start a second run.
func (r *reconciler) dropSpentStandIns(actual map[string]unit.State) {
	maps.DeleteFunc(r.desired, func(name string, u desiredUnit) bool {
		return twin.IsStandIn(name) && actual[name].Name == "" && u.stored == r.desired[twin.Original(name)].stored
	})
}

// followsStandIn reports whether a stand-in runs the desired file of a unit.
func (r *reconciler) followsStandIn(name string, actual map[string]unit.State) bool {
	u := r.desired[name]
	standIn, isDesired := r.desired[twin.StandIn(name)]
	if !isDesired || u.DesiredState != record.Launched || u.paused {
		return false
	}
	s := actual[standIn.Name]
	_, isUnloading := r.unloading[standIn.Name]
	runsItsFile := s.Hash == standIn.Hash && s.IsActive() && !isUnloading
	return standIn.stored == u.stored && runsItsFile
}

// unload first leads the clients of each unit to its stand-in, so that its ports never pause.
func (r *reconciler) unload(ctx context.Context, names []string, actual map[string]unit.State) error {
	for _, name := range names {
		if r.host.Slots == nil || !r.followsStandIn(name, actual) {
			continue
		}
		err := r.host.Slots.Redirect(ctx, unit.Unit{Name: name, File: r.desired[name].File})
		if err != nil && !errors.Is(err, errors.ErrUnsupported) {
			r.log.Warn("the ports of a unit pause until its old run has ended", "unit", name, "err", err)
		}
	}
	return r.runner.Unload(ctx, names...)
}

// load lets the units adopt the runs of their stand-ins, and loads all others.
func (r *reconciler) load(ctx context.Context, units []unit.Unit, actual map[string]unit.State) (err error) {
	var others []unit.Unit
	for _, u := range units {
		failure := errors.ErrUnsupported
		if r.host.Slots != nil && r.followsStandIn(u.Name, actual) {
			failure = r.host.Slots.Adopt(ctx, u)
		}
		switch {
		case errors.Is(failure, errors.ErrUnsupported):
			others = append(others, u)
		case failure != nil:
			r.history(u.Name).prepared = false // the unit may be loaded in part
			err = errors.Join(err, failure)
		default:
			r.health.inherit(u.Name, twin.StandIn(u.Name))
			r.log.Info("unit continues the run of its stand-in", "unit", u.Name)
		}
	}
	if others == nil {
		return err
	}
	return errors.Join(err, r.runner.Load(ctx, others...))
}
