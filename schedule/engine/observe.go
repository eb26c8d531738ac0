package engine

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/base/stored"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/layout/procedure"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file decides whether a unit may get its new file, and whether it works with it.

// update tracks a unit with a new file on one machine. It is kept only in the leader's memory.
type update struct {
	trial.Set
	sites  siteTrial
	hash   unit.Hash
	passed bool
	// restarts is the count of the unit at its last look in the trial.
	restarts int
}

// verdict judges a unit that is not global.
func (ob *observer) verdict(name string) record.Verdict {
	return ob.layout.Judge(name, ob.cache.States(name))[0]
}

// isGathered reports whether the units of a group are loaded on one machine, as far as they can be. A machine need
// not load a file that a rollout is about to replace: that file may get no recovery point any more.
func (r *rollouts) isGathered(u record.Unit) bool {
	group := r.layout.Group(u.Name)
	return !u.Stored.InBatch && !r.isGroupMoving(u) && (group == nil || !slices.ContainsFunc(append(group, u.Name), func(name string) bool {
		other, _ := r.cache.Unit(name)
		_, isLoaded := r.states(other)[other.Machine]
		mustMove := other.Machine != "" && !strings.HasPrefix(other.Machine, r.layout.Schedulable(name).MachineID)
		isOutdated := other.Machine != "" && other.RollingOut() && other.Rollout.State == record.RolloutPending
		return mustMove || !isLoaded && !isOutdated && r.verdict(name).Kind == record.Starting
	}))
}

func (r *rollouts) isGroupMoving(u record.Unit) bool {
	return slices.ContainsFunc(append(r.layout.Group(u.Name), u.Name), func(name string) bool {
		other, _ := r.cache.Unit(name)
		if other.Move != nil && name != u.Name { // the stand-in of another unit leaves the group where it is
			return procedure.KindOf(*other.Move) != procedure.StandIn
		}
		return other.Move != nil
	})
}

// isHomeless reports whether no machine can run a unit with its present file.
func (r *rollouts) isHomeless(u record.Unit) bool {
	return r.verdict(u.Name).Kind == record.Unplaced
}

// fetched reports whether a machine has looked for the secrets and images of a unit's next file, and
// what it lacks. A machine that does not have the unit yet has nothing to lose.
func (r *rollouts) fetched(u record.Unit, machine string) (done bool, missing string) {
	s, isLoaded := r.states(u)[machine]
	switch m, _ := r.cache.Machine(machine); {
	case u.Rollout.Stored.ID == "" || !m.Moves || !isLoaded || s.State.Hash == u.Rollout.New:
		return true, ""
	case s.Run.Fetched == u.Rollout.Stored.ID && s.Run.FetchError != "":
		return true, "unit cannot be loaded: " + s.Run.FetchError
	}
	return s.Run.Fetched == u.Rollout.Stored.ID, ""
}

// needsNoTrial reports whether a file that has worked returns to a machine that can run none. A failure would keep
// the later file.
func (r *rollouts) needsNoTrial(u record.Unit) bool {
	m, _ := r.cache.Machine(u.Machine)
	isHomeDown := r.isHomeless(u) && r.layout.IsHomeDown(u.Name)
	return u.Rollout.Stored.IsUndo && (isHomeDown || m.Conditions.BreaksUnits() && r.followsFailure(u))
}

// followsFailure reports whether the application of a unit is on its way back from a failed release.
func (r *rollouts) followsFailure(u record.Unit) bool {
	e := r.cache.History(u.Application).Present()
	return e.Cause == record.ByFailure && e.IsUnderWay()
}

// keeps returns stored.Rollout.Keeps for a rollout that begins. After a failed release there are none: the fault of
// another unit must not bring the failed file back.
func (r *rollouts) keeps(u record.Unit) []string {
	if r.followsFailure(u) {
		return nil
	}
	return slices.DeleteFunc(r.layout.Group(u.Name), func(name string) bool {
		other, _ := r.cache.Unit(name)
		v := r.verdict(name)
		isRetried := other.Stored.StartRequest != 0 && time.Since(v.Since) < trial.DefaultGrace // it was down a moment ago
		return (!v.OK || isRetried) && !slices.Contains(u.Rollout.Stored.Keeps, name)
	})
}

// isProven returns stored.Rollout.IsProven for a rollout that begins.
func (r *rollouts) isProven(u record.Unit, group []record.Unit) bool {
	return u.Hash != u.Rollout.New && slices.ContainsFunc(group, func(other record.Unit) bool {
		hasPassed := other.Rollout != nil && other.Rollout.State == record.RolloutComplete
		return hasPassed && hasNextVersion(other, u) && other.DesiredState == record.Launched && trial.Works(r.verdict(other.Name))
	})
}

// hasNextVersion reports whether a complete rollout has brought the other unit the version for which u waits. The files
// of Compose replicas differ in their numbers, but a release changes them all at once.
func hasNextVersion(other, u record.Unit) bool {
	return other.Hash == u.Rollout.New || isReplicaOf(other, u) && other.Rollout.Stored.Index > u.Rollout.Stored.Index
}

func isReplicaOf(other, u record.Unit) bool {
	a, b := u.Profile.Compose, other.Profile.Compose
	return a.IsSet() && a.Project == b.Project && a.Name == b.Name
}

// findRelapse returns the problem of an instance that has passed its trial with the version of u, and has crashed since.
// The trials of later instances overlap, and would end before their own crashes. A way back goes on all the same.
func (r *rollouts) findRelapse(u record.Unit, group []record.Unit) (problem string) {
	if u.Rollout.Stored.IsUndo || r.followsFailure(u) {
		return ""
	}
	for _, other := range group {
		up := r.updates[unitOnMachine{other.Name, other.Machine}]
		isComplete := other.Rollout != nil && other.Rollout.State == record.RolloutComplete
		if up == nil || !up.passed || up.hash != other.Hash || !isComplete || other.DesiredState != record.Launched {
			continue
		}
		v := r.verdict(other.Name)
		hasCrashed := v.Cause == record.CauseExit || v.Cause == record.CauseRestart || v.Restarts > up.restarts
		if hasCrashed && other.Move == nil && (other.Hash == u.Rollout.New || isReplicaOf(other, u)) {
			return other.Name + " has crashed after its trial"
		}
	}
	return ""
}

// isBack reports whether a unit with a proven file does its work again, although its trial goes on.
func (r *rollouts) isBack(u record.Unit) bool {
	serving := r.states(u)[u.Machine].Run.Serving
	isServing := serving == "" || serving == stored.ServingReady
	isDown := func(name string) bool { return !trial.Works(r.verdict(name)) }
	return u.Rollout.Stored.IsProven && u.Hash == u.Rollout.New && isServing && !isDown(u.Name) && !slices.ContainsFunc(u.Rollout.Stored.Keeps, isDown)
}

// obstacle returns why the new file of a unit would part it from its data or its group, or "". It
// assumes that all other rollouts succeed.
func (r *rollouts) obstacle(ctx context.Context, u record.Unit) (string, error) {
	next, err := r.file(ctx, u.Name, u.Rollout.New)
	if id := next.Options.MachineID; next.Options.PinFirst && u.Pinned != "" && id != u.Options.MachineID && !strings.HasPrefix(u.Pinned, id) {
		if home := r.layout.Home(u.Name); home.Machine == u.Pinned {
			return r.noMachine(home.Reason+", but it has MachineID="+id, next, home), nil
		}
	}
	if err != nil || u.Machine == "" || !r.layout.Affects(u.Name) && !hasLinks(next) ||
		reflect.DeepEqual(u.Profile.Links, next.Profile.Links) && reflect.DeepEqual(u.Options, next.Options) {
		return "", err
	}
	units := r.cache.Units()
	present := slices.Clone(units)
	for i, other := range units {
		if present[i].Rollout = nil; other.RollingOut() && other.Rollout.State != record.RolloutFailed {
			f, err := r.file(ctx, other.Name, other.Rollout.New)
			if err != nil {
				return "", err
			}
			units[i], _ = other.WithFile(f.File) // r.file has checked it
		}
	}
	before, after := r.cache.LayoutOf(present), r.cache.LayoutOf(units)
	for _, t := range after.Ties {
		wasApart := slices.ContainsFunc(before.Ties, func(old record.Tie) bool {
			return old.State != record.TieHolds && old.Unit == t.Unit && old.Other == t.Other
		})
		if t.State == record.TieBroken && (t.Unit == u.Name || t.Other == u.Name) && !wasApart {
			return t.String() + "; " + t.Advice(), nil
		}
	}
	// A group without data can still follow the unit to another machine.
	c := after.Cluster()
	for _, name := range after.Group(u.Name) {
		delete(c.Placed, name)
	}
	plan, err := schedule.Compute(c, schedule.Options{})
	if why := after.WhyUnplaced(u.Name); why != "" && slices.ContainsFunc(plan.Unplaced, func(e schedule.Explanation) bool { return e.Unit == u.Name }) {
		return r.noMachine(why, next, after.Home(u.Name)), nil
	}
	return "", err
}

// observe reports whether a unit with its new file and stored.Rollout.Keeps have passed their trial, or why not.
func (r *rollouts) observe(u, next record.Unit, v record.Verdict) (done bool, problem string) {
	key := unitOnMachine{u.Name, v.Machine}
	up := r.updates[key]
	if up == nil || up.hash != next.Hash {
		up = &update{hash: next.Hash}
		r.updates[key] = up
	}
	if u.Global() && up.passed { // the rollout has gone on to the next machine
		return true, ""
	}
	units := []trial.Unit{r.onTrial(next, v)}
	units[0].Changed = true
	for _, name := range u.Rollout.Stored.Keeps {
		if other, _ := r.cache.Unit(name); other.DesiredState == record.Launched {
			units = append(units, r.onTrial(other, r.verdict(name)))
		}
	}
	var f *trial.Failure
	up.restarts = v.Restarts
	up.passed, f = up.Observe(r.now, units, r.continueAt)
	if f != nil {
		return false, r.explainFailure(u, next, f)
	}
	up.passed, problem = r.observeSites(&up.sites, u, units, up.passed)
	return up.passed, problem
}

// explainFailure returns the message of a rollout whose trial has failed.
func (ob *observer) explainFailure(u, next record.Unit, f *trial.Failure) string {
	switch v := f.Verdict; {
	case !f.Changed:
		return fmt.Sprintf("%s worked before, but now %s", f.Name, v) + dataHint(v)
	case f.After == 0:
		return "unit " + v.String() + dataHint(v)
	case v.Machine == "":
		return ob.noMachine(ob.whyUnplaced(u.Name), next, ob.layout.Home(u.Name))
	case f.State.Run.Unchecked:
		return fmt.Sprintf("unit has not passed its health check after %v", f.After)
	case v.Kind == record.Unhealthy:
		return fmt.Sprintf("unit is not healthy after %v: %s", f.After, f.State.Health)
	}
	return fmt.Sprintf("unit is not active after %v", f.After)
}

// noMachine returns the message of a rollout whose file fits nowhere. If data binds the unit, it names the ways out.
func (ob *observer) noMachine(why string, u record.Unit, home layout.Home) string {
	message := "no machine can run the unit: " + why
	hasOnlyPin := home.Machine != "" && len(u.Profile.Volumes) == 0
	if home.Reason == "" || hasOnlyPin {
		return message
	}
	isOut := func(v record.Volume) bool {
		_, isUp := ob.cache.Machine(v.Machine)
		isOfGroup := v.UsedBy(u.Name) || slices.ContainsFunc(ob.layout.Group(u.Name), v.UsedBy)
		isWanted := slices.ContainsFunc(u.Profile.Volumes, func(w unit.Volume) bool { return w.Name == v.Name })
		return (isOfGroup || isWanted) && !v.Forgotten && !isUp
	}
	if slices.ContainsFunc(ob.cache.Volumes(), isOut) { // a fail-over may be on its way
		return message + "; strake status has the next step: apply again when the data is back"
	}
	return message + `; see: fleetctl volume list; "volume move" moves the data, and "volume forget" gives it up`
}

// dataHint returns the end of a message about a unit that waits for its data, or "".
func dataHint(v record.Verdict) string {
	if code.Of(v.Code).IsWrongData {
		return "; see: fleetctl volume accept --help"
	}
	return ""
}

// onTrial returns what a trial needs to know about a unit with a verdict.
func (ob *observer) onTrial(u record.Unit, v record.Verdict) trial.Unit {
	m, _ := ob.cache.Machine(v.Machine)
	passed, wasSecondRun := ob.passed[unitOnMachine{u.Name, v.Machine}]
	return trial.Unit{
		Unit:      u,
		Verdict:   v,
		State:     ob.states(u)[v.Machine],
		Tied:      ob.layout.Group(u.Name) != nil,
		Confirms:  m.Moves,
		HasPassed: wasSecondRun && passed.Equal(v.Since),
	}
}

func (ob *observer) whyUnplaced(name string) string {
	if ob.layout.Home(name).Reason != "" {
		return ob.layout.WhyUnplaced(name)
	}
	e, err := schedule.Explain(ob.layout.Cluster(), name)
	if err != nil {
		return err.Error()
	}
	return cmp.Or(rejections(e), "no machines")
}

// forget drops what an earlier rollout of a unit has observed.
func (r *rollouts) forget(name string) {
	maps.DeleteFunc(r.updates, func(key unitOnMachine, _ *update) bool { return key.unit == name })
}

// failDependents fails the rollouts of the units that need a failed one, or start after it. A new
// application must not run after the old version of its migration.
func (r *rollouts) failDependents(ctx context.Context, failed record.Unit, seen map[string]bool) error {
	seen[failed.Name] = true
	group := r.layout.Group(failed.Name)
	for _, other := range r.units {
		name := other.Name
		isAwaiting := r.awaitsNext(other, failed.Name)
		if seen[name] || !isAwaiting && !slices.Contains(group, name) {
			continue
		}
		u, _ := r.cache.Unit(name)
		if !isAwaiting && !followsOnMachine(u, failed) {
			continue
		}
		if err := r.failDependents(ctx, u, seen); err != nil {
			return err
		}
		if u.RollingOut() && u.Rollout.State != record.RolloutFailed {
			next := *u.Rollout
			outcome := "not replaced"
			if next.State == record.RolloutUpdating {
				outcome = "taken back"
			}
			next.State = record.RolloutFailed
			next.Message = outcome + ", because " + failed.Name + " has failed"
			if err := r.reg.SetRollout(ctx, next); err != nil {
				return err
			}
		}
	}
	return nil
}

// followsOnMachine reports whether a unit requires another one, or starts after it, if both are on one machine.
func followsOnMachine(u, other record.Unit) bool {
	isOther := func(name string) bool { return slices.Contains(other.Profile.Names, name) }
	requires := slices.ContainsFunc(u.Profile.Needs, func(l unit.Link) bool { return l.IsRequired() && isOther(l.Name) })
	return requires || slices.ContainsFunc(u.Profile.After, isOther)
}
