package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/internal/data/transition"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
)

// ErrNoPoint means that a volume has no recovery point from before an update. A retry does not help.
var ErrNoPoint = errkind.NotFound(errors.New("no recovery point from before an update"))

// sameUpdate is the most time between the points that one update leaves in two groups.
const sameUpdate = time.Hour

// UndoUpdate brings back the units and the data from before an update, and waits until the units work. The present
// data becomes kept data. If the update has left points in several groups, they all go back.
//
// The units of one application go back in a release, as with [NewRollbackPlan]. So their
// secrets go back, too, and the error may be a [*ReleaseError].
//
// Of q, it uses Volume, From, Kept and DryRun. Default of Kept: [record.VolumeGroup.UndoPoint]. It asks o.Accept
// about each group before it changes any. The cluster goes on if ctx ends, and a retry with the same Kept is safe.
func UndoUpdate(ctx context.Context, c *api.Client, q record.Recovery, o RecoverOptions) ([]VolumeRecovery, error) {
	requests, err := undoRequests(ctx, c, q, o)
	if err != nil {
		return nil, err
	}
	results := make([]VolumeRecovery, len(requests))
	for i, dry := range requests {
		dry.DryRun = true
		if results[i], err = Recover(ctx, c, dry, o); err != nil {
			return nil, err
		}
	}
	rollback, err := planUndo(ctx, c, results)
	if err != nil {
		return nil, err
	}
	if rollback != nil && rollback.Rollback.Downgrades != nil {
		results[0].Move.Risks = append(results[0].Move.Risks, record.Risk{Kind: record.RiskDowngrade, Units: rollback.Rollback.Downgrades})
	}
	if q.DryRun {
		return results, nil
	}
	if rollback != nil {
		o.reportPlan(rollback.Rollback)
	}
	for _, plan := range results {
		if o.Accept == nil || !o.Accept(plan) {
			return results, ErrRisky
		}
	}
	if rollback == nil {
		return results, undoWithMoves(ctx, c, requests, results, o)
	}
	rollback.Rollback.AcceptDowngrades = rollback.Rollback.Downgrades != nil
	return results, undoWithRelease(ctx, c, rollback, results, o)
}

// planUndo returns the rollback for some planned restores, or nil unless all their units are of one application with
// releases.
func planUndo(ctx context.Context, c *api.Client, restores []VolumeRecovery) (*Plan, error) {
	var q record.Rollback
	applications := map[record.ApplicationName]bool{}
	for _, r := range restores {
		q.Points = append(q.Points, r.Move.Group.Kept)
		for _, v := range r.Move.Group.Undo.Units {
			applications[v.Application] = true
			q.Application = v.Application
		}
	}
	if len(applications) != 1 || q.Application == "" {
		return nil, nil
	}
	status, err := c.Status(ctx)
	if err != nil || status.Releases[q.Application].Number == 0 {
		return nil, err
	}
	return newRollbackPlan(ctx, c, q)
}

// reportPlan tells what a rollback adds to the risks of its restores.
func (o RecoverOptions) reportPlan(r *Rollback) {
	for _, name := range r.Secrets {
		o.report(fmt.Sprintf("The secret %s goes back to its earlier value, too", name))
	}
	for _, warning := range r.Warnings {
		o.report("Warning: " + warning)
	}
}

// undoWithRelease applies a rollback, and puts its moves into the results.
func undoWithRelease(ctx context.Context, c *api.Client, p *Plan, results []VolumeRecovery, o RecoverOptions) error {
	failure := p.Apply(ctx, c, WaitOptions{Report: func(e Event) {
		switch {
		case e.Release != nil:
			o.report(fmt.Sprintf("%s: %s", e.Release, e.Release.Describe()))
		case e.Change != nil:
			o.report(e.Change.String())
		}
	}})
	if failure != nil {
		return failure
	}
	moves, err := c.Moves(ctx)
	for i, r := range results {
		for _, m := range moves {
			if m.Phase == record.MoveComplete && m.Group.ID == r.Move.Group.ID && m.Group.Kept == r.Move.Group.Kept {
				results[i].Move = m
			}
		}
	}
	return err
}

// undoWithMoves requests the planned restores itself, and puts their moves into the results.
func undoWithMoves(ctx context.Context, c *api.Client, requests []record.Recovery, results []VolumeRecovery, o RecoverOptions) error {
	var names []string
	for _, plan := range results {
		for _, v := range plan.Move.Group.Undo.Units {
			names = append(names, v.Unit)
		}
	}
	// The groups go back side by side, because the units of one may need the data of another.
	var reporting sync.Mutex
	accepted := RecoverOptions{
		Accept: func(VolumeRecovery) bool { return true },
		Report: func(step string) {
			reporting.Lock()
			defer reporting.Unlock()
			o.report(step)
		},
	}
	failures := make([]error, len(requests))
	var running sync.WaitGroup
	for i, request := range requests {
		running.Go(func() { results[i], failures[i] = Recover(ctx, c, request, accepted) })
	}
	running.Wait()
	if err := errors.Join(failures...); err != nil {
		return err
	}
	return startAgain(ctx, c, names)
}

func (o RecoverOptions) report(step string) {
	if o.Report != nil {
		o.Report(step)
	}
}

// undoRequests returns a request for each group that has a point from before the same update. The group of q is first.
func undoRequests(ctx context.Context, c *api.Client, q record.Recovery, o RecoverOptions) ([]record.Recovery, error) {
	volumes, errVolumes := c.Volumes(ctx)
	groups, errGroups := c.VolumeGroups(ctx)
	if err := cmp.Or(errVolumes, errGroups); err != nil {
		return nil, err
	}
	first := groups.Of(q.Volume, cmp.Or(q.From, onlyMachineOf(q.Volume, volumes)))
	advised, _ := first.UndoPoint()
	point, _, err := record.VolumeGroups{first}.Kept(cmp.Or(q.Kept, advised.Name))
	switch {
	case first.ID == "":
		return nil, fmt.Errorf("volume %s has %w, because it is not in the pool", q.Volume, ErrNoPoint)
	case err != nil && q.Kept == "":
		return nil, fmt.Errorf("volume %s has %w since its last restore, see: fleetctl volume points %[1]s", q.Volume, ErrNoPoint)
	case err != nil || point.Update == nil:
		return nil, fmt.Errorf("%s is %w of volume %s, see: fleetctl volume points %[3]s", q.Kept, ErrNoPoint, q.Volume)
	}
	requests := []record.Recovery{undoRequest(first, q.Volume, point)}
	for _, g := range groups {
		isChanged := func(v record.UnitVersion) bool {
			return slices.ContainsFunc(point.Update.After, func(o record.UnitVersion) bool { return o.Unit == v.Unit })
		}
		other, ok := pointOfSameUpdate(g, point)
		switch {
		case g.ID == first.ID || len(g.Volumes) == 0:
		case ok:
			requests = append(requests, undoRequest(g, g.Volumes[0].Name, other))
		case slices.ContainsFunc(g.Version, isChanged):
			o.report(fmt.Sprintf("Volume %s keeps its data, because it has no point from before this update", g.Volumes[0].Name))
		}
	}
	return requests, nil
}

func undoRequest(g record.VolumeGroup, volume string, point record.KeptData) record.Recovery {
	q := record.Recovery{Cause: record.MoveRestore, Volume: volume, From: g.Machine, Undo: true}
	q.Kept = point.Name
	return q
}

// pointOfSameUpdate returns the point of a group from before the same release as one of another group. Without a release,
// it returns the point that is nearest in time, and has a new file in common with it.
func pointOfSameUpdate(g record.VolumeGroup, point record.KeptData) (nearest record.KeptData, ok bool) {
	if by := point.Update; by.By != 0 {
		for _, k := range g.Kept {
			if k.Update != nil && k.Update.Application == by.Application && k.Update.By == by.By {
				return k, true
			}
		}
		return nearest, false
	}
	least := sameUpdate
	for _, k := range g.Kept {
		isCommon := func(v record.UnitVersion) bool { return slices.Contains(point.Update.After, v) }
		distance := k.Time.Sub(point.Time).Abs()
		if k.Update != nil && distance < least && slices.ContainsFunc(k.Update.After, isCommon) {
			nearest = k
			least = distance
		}
	}
	return nearest, nearest.Update != nil
}

// startAgain starts the units that have given up on the damaged data, and waits for all.
func startAgain(ctx context.Context, c *api.Client, names []string) error {
	status, err := c.Status(ctx)
	if err != nil {
		return err
	}
	slices.Sort(names)
	names = slices.DeleteFunc(slices.Compact(names), func(name string) bool { return status.Units[name].DesiredState != record.Launched })
	for _, name := range names {
		if release.IsDown(status.Units[name].Verdicts) {
			err = errors.Join(err, c.RequestStart(ctx, name))
		}
	}
	if err != nil {
		return err
	}
	return Wait(ctx, c, names, WaitOptions{})
}

// UndoPointAfter returns the point that takes back the update behind an error of [Plan.Apply], [WaitForRollouts] or
// [Wait]. It reports false if no new file has reached data with Copies=, or if the machine with the point is down.
// A release that was overtaken has not failed, and has no such point.
func UndoPointAfter(ctx context.Context, c *api.Client, failure error) (_ record.RecoveryPoint, ok bool, _ error) {
	if _, isOvertaken := errors.AsType[*OvertakenError](failure); isOvertaken {
		return record.RecoveryPoint{}, false, nil
	}
	if failed, isRelease := errors.AsType[*ReleaseError](failure); isRelease && failed.Release.Base != 0 {
		return failed.Point(ctx, c)
	}
	rollout, hasRollout := errors.AsType[*RolloutError](failure)
	_, hasUnit := errors.AsType[*UnitError](failure)
	if !hasRollout && !hasUnit {
		return record.RecoveryPoint{}, false, nil
	}
	groups, err := c.VolumeGroups(ctx)
	if err != nil || len(groups) == 0 {
		return record.RecoveryPoint{}, false, err
	}
	machines, err := c.Names(ctx)
	if err != nil {
		return record.RecoveryPoint{}, false, err
	}
	isUp := func(machine string) bool { return !machines[machine].Down }
	if hasRollout {
		p, ok := groups.UndoPoint(rollout.Rollout.Unit, rollout.Rollout.Hash, isUp)
		return p, ok, nil
	}
	// A new unit has no rollout. It counts only for a while, because a later failure has other causes.
	status, err := c.Status(ctx)
	if err != nil {
		return record.RecoveryPoint{}, false, err
	}
	groups = slices.DeleteFunc(groups, func(g record.VolumeGroup) bool { return time.Since(g.LastUpdate) > sameUpdate })
	for _, name := range failedUnits(failure) {
		if p, ok := groups.UndoPoint(name, status.Units[name].Hash, isUp); ok {
			return p, true, nil
		}
	}
	return record.RecoveryPoint{}, false, nil
}

func failedUnits(err error) (names []string) {
	if failed, ok := err.(*ReleaseError); ok {
		return failedUnits(failed.Unwrap())
	}
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		for _, err := range joined.Unwrap() {
			names = append(names, failedUnits(err)...)
		}
	} else if e, ok := errors.AsType[*UnitError](err); ok {
		names = append(names, e.Unit)
	}
	return names
}

// warnAboutPoints names the groups that the changes may reach, but that can get no recovery point now.
func (p *Plan) warnAboutPoints(ctx context.Context, client *api.Client, changed []record.Unit, status api.Status) error {
	if len(changed) == 0 || len(p.before.volumes) == 0 {
		return nil
	}
	groups, err := client.VolumeGroups(ctx)
	for _, g := range groups {
		_, isUp := status.Machines[g.Machine]
		reason := g.WhyNoSnapshot("its machine", isUp)
		isNewFile := func(u record.Unit) bool {
			u.Application = cmp.Or(p.applications[u.Name], p.before.applicationOf(u.Name))
			return u.DesiredState != record.Inactive && transition.NeedsPoint(g, u)
		}
		if reason != "" && slices.ContainsFunc(changed, isNewFile) {
			p.Warnings = append(p.Warnings, Warning{Text: fmt.Sprintf("volume %s gets no recovery point from before this update: %s", g.Volumes[0].Name, reason)})
		}
	}
	return err
}
