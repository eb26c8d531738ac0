package deploy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/record"
)

// Progress tells how far [Plan.Apply] has come with one launched unit.
type Progress struct {
	Unit    string
	Stage   Stage
	Verdict record.Verdict
	// Message is that of the unit's rollout, if the plan has requested one.
	Message string
}

// Stage tells which file a unit has, and whether that is final. The Verdict tells whether the unit works with it.
type Stage string

// The stages.
const (
	Unchanged   Stage = "unchanged"        // the plan has no change for the unit
	Pending     Stage = "pending"          // the unit has its previous file, and waits for its turn
	OnTrial     Stage = "on trial"         // the unit has its new file, and has not passed yet
	Started     Stage = "started"          // the unit is new or was down, and its trial has ended
	Replaced    Stage = "new version"      // the unit keeps its new file
	RollingBack Stage = "rolling back"     // the previous file is on its way
	RolledBack  Stage = "previous version" // the unit has got its previous file back, or has never lost it
)

func (p *Plan) launched() []string {
	isResting := func(name string) bool { return p.units[name].DesiredState != record.Launched }
	return slices.DeleteFunc(slices.Sorted(maps.Keys(p.units)), isResting)
}

// tracker follows the units of a plan from the moment when the cluster has their changes.
type tracker struct {
	units   []string // launched by the plan
	changes map[string]Change
	report  func(Event)

	status   api.Status // of the last look
	rollouts map[string]api.Rollout
	replaced map[string]bool // the units that were seen with their new file
	waiting  map[string]bool // the units that have not passed their trial; nil before that trial
	last     []Progress

	// isGoingBack is true after a release has failed, and back is the release that has taken it back.
	isGoingBack bool
	back        record.Release
}

func (p *Plan) newTracker(o WaitOptions) *tracker {
	return &tracker{units: p.launched(), changes: map[string]Change{}, report: o.report, replaced: map[string]bool{}}
}

// look records a status, and reports the progress if that has changed.
func (t *tracker) look(s api.Status, waiting map[string]bool) {
	t.status = s
	t.waiting = waiting
	t.rollouts = map[string]api.Rollout{}
	for _, r := range s.Rollouts {
		if t.changes[r.Unit].Verb == record.Replace {
			t.rollouts[r.Unit] = r
			t.replaced[r.Unit] = t.replaced[r.Unit] || t.hasNewFile(r)
		}
	}
	var all []Progress
	for _, name := range t.units {
		all = append(all, Progress{Unit: name, Stage: t.stageOf(name), Verdict: s.Units[name].Verdict, Message: t.rollouts[name].Message})
	}
	if !slices.Equal(all, t.last) {
		t.last = all
		t.report(Event{Progress: all})
	}
}

func (t *tracker) hasNewFile(r api.Rollout) bool {
	isSwapped := t.status.Units[r.Unit].Hash == r.Hash && r.Hash != r.PreviousHash
	return isSwapped || len(r.Machines) > 0
}

func (t *tracker) stageOf(name string) Stage {
	r := t.rollouts[name]
	isGoingBack := t.hasNewFile(r) || t.waiting[name]
	hasResult := t.waiting != nil && !t.waiting[name]
	switch {
	case t.changes[name].Verb == "":
		return Unchanged
	case t.back.Number != 0 && slices.Contains(t.back.Kept, name):
		return Replaced
	case t.isGoingBack && (t.back.Number == 0 || t.waiting[name]):
		return RollingBack
	case t.isGoingBack:
		return RolledBack
	case r.State == record.RolloutPending:
		return Pending
	case r.State == record.RolloutUpdating:
		return OnTrial
	case r.State == record.RolloutFailed && isGoingBack:
		return RollingBack
	case r.State == record.RolloutFailed:
		return RolledBack
	case r.State == "" && !hasResult:
		return OnTrial
	case t.changes[name].Verb == record.Start:
		return Started
	}
	return Replaced
}

// awaitRollback waits until each unit whose rollout has failed works with its previous file, or has failed with that
// file, too. It also waits for the other units that are starting. It fails only if it cannot see the end.
func (t *tracker) awaitRollback(ctx context.Context, c *api.Client, p *Plan, o WaitOptions) error {
	var goals []goal
	limit := o.Timeout
	for _, name := range t.units {
		g := goal{Unit: p.before.stored(name)}
		g.Name = name
		g.DesiredState = record.Launched
		if t.rollouts[name].State == record.RolloutFailed && t.replaced[name] {
			g.grace = o.graceOf(g.Unit)
		}
		goals = append(goals, g)
		limit = max(limit, g.StartLimit())
	}
	if err := t.awaitPreviousFiles(ctx, c, limit); err != nil {
		return err
	}
	start := &trial.Start{Timeout: limit}
	return c.WaitForStatus(ctx, maxOutage, func(s api.Status) bool {
		waiting := map[string]bool{}
		for _, g := range goals {
			isOnItsWay := g.grace > 0 || s.Units[g.Name].Verdict.Kind == record.Starting
			if isOnItsWay && g.observe(start, s.Units[g.Name]) != nil {
				waiting[g.Name] = true
			}
		}
		t.look(s, waiting)
		return len(waiting) == 0
	})
}

// awaitPreviousFiles waits until the engine has taken the new files back. A global unit goes back machine by machine,
// and has the time limit for each of them.
func (t *tracker) awaitPreviousFiles(ctx context.Context, c *api.Client, limit time.Duration) error {
	var left []string
	steps := 0
	begin := time.Now()
	err := c.WaitForStatus(ctx, maxOutage, func(s api.Status) bool {
		t.look(s, nil)
		left = nil
		stepsNow := 0
		for _, name := range t.units {
			if r := t.rollouts[name]; r.State == record.RolloutFailed && t.hasNewFile(r) {
				left = append(left, name)
				stepsNow += 1 + len(r.Machines)
			}
		}
		if stepsNow != steps {
			steps = stepsNow
			begin = time.Now()
		}
		return left == nil || time.Since(begin) > limit
	})
	if err == nil && left != nil {
		return fmt.Errorf("timed out after %v: the rollback of %s has not ended", limit, strings.Join(left, ", "))
	}
	return err
}

// finish ends the work of Apply on the units. It returns the error of that work.
func (t *tracker) finish(ctx context.Context, c *api.Client, p *Plan, o WaitOptions, err error) error {
	_, hasRolloutError := errors.AsType[*RolloutError](err)
	_, hasUnitError := errors.AsType[*UnitError](err)
	isLookCurrent := err == nil || isVerdict(err)
	if ctx.Err() != nil || !isLookCurrent {
		return err
	}
	if hasRolloutError && !hasUnitError { // else a rollout with a slow start goes on, without a limit
		if unseen := t.awaitRollback(ctx, c, p, o); unseen != nil {
			return errors.Join(err, unseen)
		}
	}
	t.reportResult()
	return err
}

func (t *tracker) reportResult() {
	if t.last != nil {
		t.report(Event{Result: t.last})
	}
}

// goneBack ends the way back of a release. The units that only the failed release had are gone.
func (t *tracker) goneBack(back record.Release) {
	t.back = back
	t.units = slices.DeleteFunc(t.units, func(name string) bool { return t.status.Units[name].DesiredState != record.Launched })
}
