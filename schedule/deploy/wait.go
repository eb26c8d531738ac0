package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/base/errkind"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit/bundle"
)

// WaitOptions control the wait for units. The zero value is valid.
type WaitOptions struct {
	// Timeout is the time in which a unit must begin to work, unless its HealthTimeout is shorter. It
	// starts again whenever another unit begins to work, and does not limit rollouts, or the start of a site.
	// Default: record.Unit.StartLimit, and no limit while systemd waits for a job or a start.
	Timeout time.Duration
	// Grace is the time for which a unit must then work without a restart. Default: its HealthGrace.
	Grace time.Duration
	// Report gets the progress. Default: no reports.
	Report func(Event)
}

// Event is a step of a deployment. One field is set.
type Event struct {
	Release *record.Release // is committed, or goes back after a failure
	Change  *Change         // is about to take effect
	Rollout *api.Rollout    // has a new state
	Waiting []*UnitError    // are the units that have not yet passed; sent after each look at the cluster
	Parted  *record.Tie     // is a tie of one of the units that does not hold, but is no error
	Warning *Warning        // is about a unit that works
	Build   *Build          // is about to begin
	Secret  *SecretChange   // is about to be stored
	// Finishing is a job whose present run keeps its previous file. The new file counts from the next run on.
	Finishing string
	// Deleting names the machines that are still deleting their part of a [RemovalPlan].
	Deleting []string
	// BuildOutput is a line that the last Build has written. It may contain control characters.
	BuildOutput string
	// Progress has each launched unit of a plan. [Plan.Apply] sends it after each change of one of them.
	Progress []Progress
	// Result is the last Progress, and tells what runs now. Apply sends it also if a unit has failed, after the rollback.
	Result []Progress
}

func (o WaitOptions) report(e Event) {
	if o.Report != nil {
		o.Report(e)
	}
}

func (o WaitOptions) graceOf(u record.Unit) time.Duration {
	return cmp.Or(o.Grace, trial.Grace(u))
}

// UnitError says why a unit does not work.
type UnitError struct {
	Unit    string
	Verdict record.Verdict
	// After is the time limit if the wait has timed out. The unit may then still come to work.
	After time.Duration
	// Journal has the last log lines of a new unit that has made a release fail. That unit is gone.
	Journal []string

	machine string // name of Verdict.Machine; set only in a result
}

// Error names the unit, the reason and the machine.
func (e *UnitError) Error() string { return e.On(cmp.Or(e.machine, e.Verdict.Machine)) }

func (e *UnitError) withMachineName(ctx context.Context, c *api.Client) *UnitError {
	machines, _ := c.Names(ctx) // without them, the error has a short ID
	e.machine = machines.Of(e.Verdict.Machine)
	return e
}

// On is like Error, with another name for the machine.
func (e *UnitError) On(machine string) string {
	if e.After > 0 {
		return fmt.Sprintf("timed out after %v: unit %s %s", e.After, e.Unit, e.Verdict.On(machine))
	}
	return "unit " + e.Unit + " " + e.Verdict.On(machine)
}

// RolloutError is a rollout that has failed. The unit keeps its old file, or gets it back.
type RolloutError struct {
	Rollout api.Rollout
}

// Error names the unit and the reason.
func (e *RolloutError) Error() string {
	return fmt.Sprintf("rollout of %s failed: %s", e.Rollout.Unit, e.Rollout.Message)
}

// Wait waits until the named units are as desired, a global unit on each of its machines. The error
// joins a [*UnitError] for each unit and machine that fails.
func Wait(ctx context.Context, c *api.Client, names []string, o WaitOptions) error {
	goals, err := forAll(names, true, func(name string) (g goal, _ error) {
		u, err := c.Unit(ctx, name)
		if err == nil {
			g.Unit, err = u.Stored()
		}
		if err != nil {
			return g, fmt.Errorf("unit %s: %w", name, err)
		}
		g.grace = o.graceOf(g.Unit)
		return g, nil
	})
	if err != nil {
		return err
	}
	return wait(ctx, c, goals, o, ignoreLook)
}

// goal is a unit as it should be.
type goal struct {
	record.Unit
	exact   bool // the unit must have this file
	grace   time.Duration
	sources []bundle.Source
	// isProven is true after the success of its release, which also answers for machines that the server cannot ask.
	isProven bool
}

// goals returns the units that a plan waits for. A release that has succeeded has tried the new files.
func (p *Plan) goals(o WaitOptions, isReleased bool) (all []goal) {
	isUntried := map[string]bool{}
	for _, c := range p.Changes {
		getsFile := c.step.IsNewFile || p.Rollback != nil
		hasHadTrial := isReleased && getsFile
		isUntried[c.Unit] = c.Verb == record.Start && !hasHadTrial
	}
	for _, name := range slices.Sorted(maps.Keys(p.units)) {
		u := p.units[name]
		if u.DesiredState == record.Inactive || slices.Contains(p.runByHand, name) {
			continue
		}
		g := goal{sources: u.Sources, isProven: isReleased, exact: !isReleased && p.scales == nil}
		g.Unit, _ = record.Unit{Name: name, DesiredState: u.DesiredState}.WithFile(u.File) // NewPlan has checked it
		if isUntried[name] {
			g.grace = o.graceOf(g.Unit)
		}
		all = append(all, g)
	}
	return all
}

// confirm waits until the units of a plan work, and gives none of them a trial.
func (p *Plan) confirm(ctx context.Context, c *api.Client, o WaitOptions, look lookFunc) error {
	goals := p.goals(o, false)
	for i := range goals {
		goals[i].grace = 0
		goals[i].exact = false
	}
	return wait(ctx, c, goals, o, look)
}

// lookFunc gets each status that a wait sees, with the units that have not passed their trial.
type lookFunc func(s api.Status, waiting map[string]bool)

func ignoreLook(api.Status, map[string]bool) {}

// wait returns when all units pass at the same time. After a failure, it waits a little for the others.
func wait(ctx context.Context, c *api.Client, goals []goal, o WaitOptions, look lookFunc) error {
	if len(goals) == 0 {
		return nil
	}
	start := &trial.Start{Timeout: o.Timeout}
	var status api.Status
	var firstFailure time.Time
	var obstacle string
	err := c.WaitForStatus(ctx, maxOutage, func(s api.Status) bool {
		status = s
		var waiting []*UnitError
		for _, g := range goals {
			if g.hasPassedRestart(s) {
				g.grace = 0
			}
			u := s.Units[g.Name]
			if g.isProven {
				u.Verdicts = slices.DeleteFunc(slices.Clone(u.Verdicts), isOutdatedVerdict)
			}
			waiting = append(waiting, g.observe(start, u)...)
		}
		names := map[string]bool{}
		for _, e := range waiting {
			names[e.Unit] = true
		}
		obstacle = describeAll(waiting)
		look(s, names)
		if waiting != nil {
			o.report(Event{Waiting: waiting})
		}
		if firstFailure.IsZero() && start.Failures() != nil {
			firstFailure = time.Now()
		}
		return waiting == nil || !firstFailure.IsZero() && time.Since(firstFailure) > trial.PlaceWait+time.Second
	})
	reportFinishing(goals, status, o)
	errs := []error{errkind.WithLastCause(ctx, err, obstacle)}
	var names record.Names
	if !firstFailure.IsZero() {
		names, _ = c.Names(ctx) // without them, the errors have short IDs
	}
	for _, f := range start.Failures() {
		errs = append(errs, &UnitError{Unit: f.Unit, Verdict: f.Verdict, After: f.After, machine: names.Of(f.Verdict.Machine)})
	}
	for _, g := range goals {
		if verdicts := status.Units[g.Name].Verdicts; g.isProven && slices.ContainsFunc(verdicts, isOutdatedVerdict) {
			o.report(Event{Warning: &Warning{File: g.Name, Text: "it has passed its trial, but this server does not reach its machine; see: strake status"}})
		}
		if why := status.Units[g.Name].NoStandby; why != "" {
			o.report(Event{Warning: &Warning{File: g.Name, Text: "no second machine can take it: " + why}})
		}
	}
	for _, t := range status.Parted {
		switch {
		case !slices.ContainsFunc(goals, func(g goal) bool { return g.Name == t.Unit || g.Name == t.Other }):
		case t.State == record.TieBroken:
			errs = append(errs, fmt.Errorf("%s; %s", t, t.Advice()))
		default:
			o.report(Event{Parted: &t})
		}
	}
	return errors.Join(errs...)
}

func describeAll(waiting []*UnitError) string {
	var texts []string
	for _, e := range waiting {
		texts = append(texts, e.Error())
	}
	return strings.Join(texts, "; ")
}

// hasPassedRestart reports whether the engine has already watched each present run of the unit for long enough.
func (g goal) hasPassedRestart(s api.Status) bool {
	isUntried := func(v record.Verdict) bool {
		return !slices.ContainsFunc(s.Moves, func(m record.Move) bool {
			isOfRun := !m.Passed.IsZero() && m.Passed.Equal(v.Since) && m.Units[0] == g.Name && m.To == v.Machine
			return isOfRun && trial.GraceIn(&m, g.Unit) >= g.grace
		})
	}
	verdicts := s.Units[g.Name].Verdicts
	return verdicts != nil && !slices.ContainsFunc(verdicts, isUntried)
}

// observe records the failures of a unit, and returns the verdicts whose result is open.
func (g goal) observe(start *trial.Start, s api.UnitStatus) (waiting []*UnitError) {
	verdicts := slices.Clone(s.Verdicts)
	isChanged := g.exact && s.Hash != g.Hash.String()
	switch isRunByHand := g.Profile.Job && g.DesiredState == record.Loaded && s.DesiredState == record.Launched; {
	case isRunByHand && !isChanged: // that run is no part of this change
		return nil
	case isChanged || s.DesiredState != g.DesiredState:
		verdicts = []record.Verdict{{Kind: record.Stopped, Reason: "was stopped, changed or destroyed in the meantime"}}
	}
	for i, v := range verdicts {
		verdicts[i].Detail = bundle.Entry{Sources: g.sources}.AddLine(v.Detail)
	}
	for _, open := range start.Observe(time.Now(), g.Unit, g.grace, verdicts) {
		waiting = append(waiting, &UnitError{Unit: open.Unit, Verdict: open.Verdict})
	}
	return waiting
}

// WaitForRollouts waits until the rollouts of the named units have ended. The error for a failed one is a
// [*RolloutError]. A Compose service that is not healthy in its time ends the wait with a [*UnitError], but not
// before o.Timeout. Its rollout goes on.
func WaitForRollouts(ctx context.Context, c *api.Client, names []string, o WaitOptions) error {
	return waitForRollouts(ctx, c, names, names, o, ignoreLook)
}

// waitForRollouts also watches other units, for which the rollouts may wait.
func waitForRollouts(ctx context.Context, c *api.Client, names, watched []string, o WaitOptions, look lookFunc) error {
	if len(names) == 0 {
		return nil
	}
	var slow *UnitError
	var obstacle string
	rollouts := rolloutReporter{report: o.report}
	begin := time.Now()
	err := c.WaitForStatus(ctx, maxOutage, func(s api.Status) bool {
		look(s, nil)
		// A unit has no rollout if it was destroyed, or replaced without one.
		obstacle = rollouts.look(s, slices.DeleteFunc(slices.Clone(s.Rollouts), func(r api.Rollout) bool { return !slices.Contains(names, r.Unit) }))
		if obstacle != "" && time.Since(begin) >= o.Timeout {
			slow = findSlowStart(s, watched)
		}
		return obstacle == "" || slow != nil
	})
	err = errkind.WithLastCause(ctx, err, obstacle)
	if slow != nil {
		err = errors.Join(err, slow.withMachineName(ctx, c))
	}
	return errors.Join(err, rollouts.failure)
}

// rolloutReporter reports each new state of some rollouts once.
type rolloutReporter struct {
	report   func(Event)
	reported map[string]string // by unit
	failure  error             // a *RolloutError, or nil
}

// look describes a rollout that has not ended, or returns "".
func (rr *rolloutReporter) look(s api.Status, rollouts []api.Rollout) (obstacle string) {
	if rr.reported == nil {
		rr.reported = map[string]string{}
	}
	for _, r := range rollouts {
		if r.Unfinished() {
			obstacle = fmt.Sprintf("the rollout of %s is %s: %s", r.Unit, r.State, cmp.Or(r.Message, describeUnit(s, r.Unit)))
		}
		state := fmt.Sprint(r.State, r.Message, len(r.Machines))
		if rr.reported[r.Unit] == state || strings.HasPrefix(rr.reported[r.Unit], string(record.RolloutFailed)) {
			continue
		}
		rr.reported[r.Unit] = state
		rr.report(Event{Rollout: &r})
		// One failed unit fails the rollouts of its whole group. Only its own rollout has a machine.
		if r.State == record.RolloutFailed && (rr.failure == nil || r.MachineID != "") {
			rr.failure = &RolloutError{r}
		}
	}
	return obstacle
}

// findSlowStart returns the first unit that has not become healthy with the file that it is meant to keep, or nil.
func findSlowStart(s api.Status, names []string) *UnitError {
	for _, name := range names {
		u := s.Units[name]
		isReplaced := slices.ContainsFunc(s.Rollouts, func(r api.Rollout) bool {
			if r.Unit != name || !r.Unfinished() {
				return false
			}
			hasNewFile := u.Global || r.Hash == u.Hash
			return r.State != record.RolloutUpdating || !hasNewFile
		})
		if u.Verdict.Code == code.UnitSlowStart && !isReplaced {
			return &UnitError{Unit: name, Verdict: u.Verdict}
		}
	}
	return nil
}

// The times for which a wait retries a server that does not answer.
const (
	maxOutage = time.Minute
	anyOutage = 0
)
