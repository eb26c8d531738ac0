package deploy

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/releases/depends"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file starts and stops what a Resolver has selected. It changes no file, and skips templates and the unit of a Run.

// ControlOptions change [StartAll], [RestartAll], [StopAll] and [UnloadAll]. The zero value is valid.
type ControlOptions struct {
	// NoWait returns as soon as the cluster has the requests. A stop then has no order. RestartAll ignores it.
	NoWait bool
	// StartEmpty is that of [PlanOptions].
	StartEmpty bool
	// Wait controls the wait for the started units. Its Report also gets the warnings.
	Wait WaitOptions
	// Report gets each step, such as "stop shop-web.container". Default: no reports.
	Report func(step string)
}

func (o ControlOptions) reportEach(verb string, units unitList) {
	for _, u := range units {
		o.report(verb + " " + u.Name)
	}
}

func (o ControlOptions) report(step string) {
	if o.Report != nil {
		o.Report(step)
	}
}

// control is one call of StartAll or its siblings.
type control struct {
	ControlOptions
	client     *api.Client
	selections []Selection
	all        unitList // of the cluster, without templates
	isHidden   bool     // the caller does not see the whole files
}

func newControl(ctx context.Context, c *api.Client, selections []Selection, o ControlOptions) (*control, error) {
	units, err := c.Units(ctx)
	if err != nil {
		return nil, fmt.Errorf("list units: %w", err)
	}
	ct := &control{ControlOptions: o, client: c, selections: selections}
	ct.isHidden = slices.ContainsFunc(units, func(u api.Unit) bool { return u.HiddenHash != "" })
	ct.all = newUnitList(units).filter(func(u record.Unit) bool { return !unit.Name(u.Name).IsTemplate() && !u.Profile.Compose.OneOff })
	for _, s := range selections {
		if len(ct.unitsOf(s)) == 0 {
			return nil, fmt.Errorf("%s has no unit that can run", s.Name)
		}
	}
	return ct, nil
}

func (ct *control) unitsOf(selections ...Selection) unitList {
	isSelected := map[string]bool{}
	for _, s := range selections {
		for _, u := range s.Units {
			isSelected[u.Name] = true
		}
	}
	return ct.all.filter(func(u record.Unit) bool { return isSelected[u.Name] })
}

// StartAll starts the selected units together, and waits until they work. The cluster keeps the order of their dependencies.
//
//   - In an application or a pattern, each unit gets the state that [Read] gives it. So the job of a timer does not run.
//   - A service brings along the stopped services of its depends_on. A Compose service that has finished runs again.
//   - The job of a timer runs now if its name selects it, unless that name also starts its stopped timer.
func StartAll(ctx context.Context, c *api.Client, selections []Selection, o ControlOptions) error {
	ct, err := newControl(ctx, c, selections, o)
	if err != nil {
		return err
	}
	launch, load, err := ct.planStart()
	if err != nil {
		return err
	}
	if err := ct.checkOldJobs(ctx); err != nil {
		return err
	}
	return ct.start(ctx, launch, load)
}

// checkOldJobs refuses a name that means only a superseded job, because its start would do nothing.
func (ct *control) checkOldJobs(ctx context.Context) error {
	var jobs []string
	for _, s := range ct.selections {
		isOneService := s.Kind == KindUnit || s.Kind == KindService
		if units := ct.unitsOf(s); isOneService && units[0].Profile.Compose.MayEnd {
			jobs = append(jobs, units[0].Name)
		}
	}
	if jobs == nil {
		return nil
	}
	status, err := ct.client.Status(ctx)
	if err != nil {
		return fmt.Errorf("read the status: %w", err)
	}
	for _, name := range jobs {
		if status.Units[name].Verdict.Cause == record.CauseSuperseded {
			return fmt.Errorf("%[1]s is done, because a later release has run on its data. To run it anyway: fleetctl run %[1]s", name)
		}
	}
	return nil
}

// RestartAll starts the stopped ones among the units of [StartAll]. It then restarts the others one by one, each after
// its dependencies, and waits until they work. It leaves timers, sockets and paths alone, unless a name means only them.
func RestartAll(ctx context.Context, c *api.Client, selections []Selection, o ControlOptions) error {
	o.NoWait = false
	ct, err := newControl(ctx, c, selections, o)
	if err != nil {
		return err
	}
	launch, load, err := ct.planStart()
	if err != nil {
		return err
	}
	if err := ct.start(ctx, launch.filter(func(u record.Unit) bool { return !isLaunched(u) }), load); err != nil {
		return err
	}
	isMain := map[string]bool{}
	for _, s := range selections {
		for _, u := range ct.unitsOf(s).withoutTriggers() {
			isMain[u.Name] = true
		}
	}
	running := slices.Concat(inStartOrder(launch.filter(func(u record.Unit) bool { return isLaunched(u) && isMain[u.Name] }))...)
	if len(running) == 0 {
		return nil
	}
	ct.reportEach("restart", running)
	if err := Restart(ctx, c, running.names(), o.Report); err != nil {
		return err
	}
	if _, err := Launch(ctx, c, running.filter(needsLaunchAfterRestart).names()); err != nil {
		return err
	}
	return Wait(ctx, c, running.names(), o.Wait)
}

func isLaunched(u record.Unit) bool { return u.DesiredState == record.Launched }

// planStart returns the units to launch, and the inactive ones that must only be loaded.
func (ct *control) planStart() (launch, load unitList, _ error) {
	mustRun := map[string]bool{}
	isIdle := ct.findIdle()
	for _, s := range ct.selections {
		units := ct.unitsOf(s)
		hasStoppedTrigger := slices.ContainsFunc(units, func(u record.Unit) bool { return isTrigger(u.Name) && !isLaunched(u) })
		isOneService := s.Kind == KindUnit || s.Kind == KindService
		runsNow := isOneService && !hasStoppedTrigger
		for _, u := range units {
			mustRun[u.Name] = mustRun[u.Name] || runsNow || !isIdle[u.Name]
		}
		if s.Kind != KindService {
			continue
		}
		for _, u := range ct.stoppedDependencies(units) {
			mustRun[u.Name] = mustRun[u.Name] || !isIdle[u.Name]
		}
	}
	launch = ct.all.filter(func(u record.Unit) bool { return mustRun[u.Name] })
	load = ct.unitsOf(ct.selections...).filter(func(u record.Unit) bool { return !mustRun[u.Name] && u.DesiredState == record.Inactive })
	return launch, load, nil
}

// findIdle returns the units that a folder with their application would only load.
func (ct *control) findIdle() map[string]bool {
	profiles := map[record.ApplicationName]map[string]unit.Profile{}
	for _, u := range ct.all {
		if profiles[u.Application] == nil {
			profiles[u.Application] = map[string]unit.Profile{}
		}
		profiles[u.Application][u.Name] = u.Profile
	}
	isIdle := map[string]bool{}
	for application, members := range profiles {
		r := relationsOf(members)
		for name, p := range members {
			isUnwanted := application != "" && r.isUnwanted(name, p) // the other units come from no common folder
			isIdle[name] = isUnwanted || r.isTriggered(p)
		}
	}
	return isIdle
}

// stoppedDependencies returns the stopped services that some services need, directly or not.
func (ct *control) stoppedDependencies(services unitList) (stopped unitList) {
	byName := release.ByName(ct.all)
	needed := slices.Clone(services)
	for i := 0; i < len(needed); i++ {
		for _, d := range needed[i].Profile.Compose.DependsOn {
			if other, exists := byName[d.Unit]; exists && !d.Optional {
				needed = append(needed, other)
				delete(byName, d.Unit)
			}
		}
	}
	return needed[len(services):].filter(func(u record.Unit) bool { return !isLaunched(u) })
}

func (ct *control) start(ctx context.Context, launch, load unitList) error {
	all := slices.Concat(load, launch)
	if err := ct.findData(ctx, all); err != nil {
		return err
	}
	ct.reportEach("load", load)
	ct.reportEach("start", slices.Concat(inStartOrder(launch)...))
	var before []api.Unit
	err := ct.client.Together(ctx, all.names(), func() (err error) {
		if _, err = SetDesiredState(ctx, ct.client, load.names(), record.Loaded); err == nil {
			before, err = SetDesiredState(ctx, ct.client, launch.names(), record.Launched)
		}
		return err
	})
	if err != nil || ct.NoWait {
		return err
	}
	failed := Wait(ctx, ct.client, all.names(), ct.Wait)
	if ctx.Err() != nil {
		return failed
	}
	return errors.Join(failed, ReturnToTimers(ctx, ct.client, before))
}

// findData looks for the data of the inactive units, as Upload does.
func (ct *control) findData(ctx context.Context, units unitList) error {
	if ct.isHidden { // only an admin may ask the machines
		return nil
	}
	search := uploader{api: ct.client, startEmpty: ct.StartEmpty}
	search.siblings = sync.OnceValues(func() (cluster, error) { return readCluster(ctx, ct.client) })
	for _, u := range units.filter(func(u record.Unit) bool { return u.DesiredState == record.Inactive }) {
		if err := search.findData(ctx, u.Name, localFile{File: u.File}); err != nil {
			return err
		}
	}
	for _, w := range search.Warnings {
		ct.Wait.report(Event{Warning: &w})
	}
	return nil
}

// StopAll stops the selected units, which stay on their machines. A retry is safe.
//
//  1. The timers stop.
//  2. The jobs that they have started finish, while all else still runs.
//  3. The other units stop, each before the units that it depends on.
//
// A unit that another one keeps running does not hold up the rest. The error then matches [ErrStillRuns].
func StopAll(ctx context.Context, c *api.Client, selections []Selection, o ControlOptions) error {
	ct, err := newControl(ctx, c, selections, o)
	if err != nil {
		return err
	}
	units := ct.unitsOf(selections...).filter(func(u record.Unit) bool { return u.DesiredState != record.Inactive })
	isTimer := func(u record.Unit) bool { return unit.Name(u.Name).Suffix() == ".timer" }
	if err := ct.stop(ctx, units.filter(isTimer)); err != nil {
		return err
	}
	if err := ct.awaitJobs(ctx, units); err != nil {
		return err
	}
	var stillRunning error
	for _, wave := range slices.Backward(inStartOrder(units.filter(func(u record.Unit) bool { return !isTimer(u) }))) {
		err := ct.stop(ctx, wave)
		if err != nil && !errors.Is(err, ErrStillRuns) {
			return err
		}
		stillRunning = errors.Join(stillRunning, err)
	}
	return stillRunning
}

// stop stops some units at the same time.
func (ct *control) stop(ctx context.Context, units unitList) (stillRunning error) {
	if len(units) == 0 {
		return nil
	}
	ct.reportEach("stop", units.filter(isLaunched))
	stopping, err := Stop(ctx, ct.client, units.names())
	if err != nil {
		return err
	}
	confirm := stopping.Wait
	if ct.NoWait {
		confirm = stopping.Check
	}
	for _, u := range units {
		err := confirm(ctx, ct.client, u.Name)
		if err != nil && !errors.Is(err, ErrStillRuns) {
			return fmt.Errorf("stop %s: %w", u.Name, err)
		}
		stillRunning = errors.Join(stillRunning, err)
	}
	return stillRunning
}

// awaitJobs waits while a job runs that no agent has started, and that no agent can stop.
func (ct *control) awaitJobs(ctx context.Context, units unitList) error {
	jobs := units.filter(func(u record.Unit) bool { return u.DesiredState == record.Loaded && depends.IsJob(u, ct.all) })
	if ct.NoWait || len(jobs) == 0 {
		return nil
	}
	var reported string
	return ct.client.WaitForStatus(ctx, maxOutage, func(s api.Status) bool {
		for _, job := range jobs {
			for _, v := range s.Units[job.Name].Verdicts {
				if !depends.IsRunningJob(job, v, ct.all) {
					continue
				}
				if reported != job.Name {
					reported = job.Name
					ct.report("the stop " + depends.DescribeWait(job, ct.client.MachineName(ctx, v.Machine)))
				}
				return false
			}
		}
		return true
	})
}

// UnloadAll removes the selected units from their machines, each before the units that it depends on. It ends a running
// job. A retry is safe.
func UnloadAll(ctx context.Context, c *api.Client, selections []Selection, o ControlOptions) error {
	ct, err := newControl(ctx, c, selections, o)
	if err != nil {
		return err
	}
	for _, wave := range slices.Backward(inStartOrder(ct.unitsOf(selections...))) {
		ct.reportEach("unload", wave.filter(func(u record.Unit) bool { return u.DesiredState != record.Inactive }))
		if _, err := SetDesiredState(ctx, c, wave.names(), record.Inactive); err != nil {
			return err
		}
		if o.NoWait {
			continue
		}
		for _, u := range wave {
			if err := WaitForRemoval(ctx, c, u.Name); err != nil {
				return fmt.Errorf("unload %s: %w", u.Name, err)
			}
		}
	}
	return nil
}

// inStartOrder splits units into waves. A unit depends only on units of earlier waves, unless they form a circle.
func inStartOrder(units unitList) (waves []unitList) {
	for len(units) > 0 {
		owners := map[string]string{} // of the names of the units that are left
		for _, u := range units {
			for _, name := range append([]string{u.Name}, u.Profile.Names...) {
				owners[name] = u.Name
			}
		}
		waits := func(u record.Unit) bool {
			return slices.ContainsFunc(awaitedBy(u), func(name string) bool { return owners[name] != "" && owners[name] != u.Name })
		}
		wave := units.filter(func(u record.Unit) bool { return !waits(u) })
		if len(wave) == 0 {
			return append(waves, units)
		}
		waves = append(waves, wave)
		units = units.filter(waits)
	}
	return waves
}

// awaitedBy returns the names that a unit depends on. A trigger depends on the unit that it starts.
func awaitedBy(u record.Unit) []string {
	names := slices.Concat(u.Profile.After, u.Profile.Wants)
	for _, d := range u.Profile.Compose.DependsOn {
		names = append(names, d.Unit)
	}
	for _, l := range u.Profile.Needs {
		if l.IsRequired() || l.Key == "Network" {
			names = append(names, l.Name)
		}
	}
	return names
}
