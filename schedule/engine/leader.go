package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/layout/procedure"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/record"
)

// reloadInterval is how often a leader reads the whole registry again, in case it has missed
// a change.
const reloadInterval = 10 * time.Minute

// leader schedules the units while its engine leads. One goroutine uses it:
//
//  1. follow loads the registry into cache and sched.
//  2. schedule computes a plan and writes it to the registry.
//  3. follow waits for a change in cache, applies it to sched, and continues with step 2.
//
// If a write fails, for example because another engine has scheduled the unit, the leader
// copies the unit from cache to sched again. The next plan then starts from its actual
// machine.
type leader struct {
	engine    *Engine
	log       *slog.Logger
	reg       *recordstore.Registry
	cache     *recordstore.Cache
	sched     *schedule.Scheduler
	missing   missingMachines
	rollouts  *rollouts // has a goroutine of its own
	releases  *releases
	chronicle *chronicle
	upkeep    *upkeep // likewise
	history   *history
	// waiting has the units whose next placement is an event: they have lost their machine, or an
	// earlier leader has found none. It is nil before the first plan.
	waiting map[string]bool
	// machines are the registered machines at the time of the last plan.
	machines []record.Machine
	// problems are the problems that logProblems has already logged, by unit or
	// machine.
	problems map[string]string
	// layout is the input of the last plan, and arranged has the units that it affects. linked
	// is false if no unit has links.
	layout   *layout.Layout
	arranged map[string]record.Unit
	linked   bool
	// hasLooseState is true while bindState may have work.
	hasLooseState bool
}

func newLeader(e *Engine) *leader {
	h := newHistory(e)
	rollouts, upkeep := newRollouts(e, h), newUpkeep(e, h)
	return &leader{
		history:   h,
		engine:    e,
		log:       e.log,
		reg:       e.cfg.records(),
		missing:   missingMachines{until: map[string]time.Time{}, ttl: defaultMachineTTL},
		rollouts:  rollouts,
		releases:  newReleases(e, h),
		upkeep:    upkeep,
		chronicle: newChronicle(e, h, upkeep),
		problems:  map[string]string{},
	}
}

// run waits for the given delay and then schedules units until ctx ends.
func (l *leader) run(ctx context.Context, delay time.Duration) {
	for _ = wait.Sleep(ctx, delay); ctx.Err() == nil; {
		cache, err := l.reg.Follow(ctx, recordstore.Scope{})
		if err != nil {
			if ctx.Err() == nil {
				l.engine.store.recordFailure()
				l.engine.counters.registryFailed()
				l.log.Warn("engine cannot read the registry, retrying", "err", err)
			}
			_ = wait.Sleep(ctx, l.engine.interval())
			continue
		}
		l.cache = cache
		l.history.cache.Store(cache)
		l.history.noteMachines(recordstore.Changes{})
		l.follow(ctx)
		cache.Close()
	}
}

// resumeReleases waits a moment for the releases whose writes the last leader has not finished. Their hold may have
// expired, and a part of their units must not be placed or rolled out.
func (l *leader) resumeReleases(ctx context.Context) {
	if slices.ContainsFunc(l.cache.Histories(), isUnderWay) {
		wait.Notify(l.releases.wake)
	}
	isSending := func(h release.History) bool { return h.Present().State == record.ReleaseSending }
	for end := time.Now().Add(time.Minute); slices.ContainsFunc(l.cache.Histories(), isSending) && time.Now().Before(end); {
		if wait.Sleep(ctx, rolloutDelay) != nil {
			return
		}
	}
}

// follow schedules units after each change of the cache. It returns when ctx ends or when the
// registry must be read again.
func (l *leader) follow(ctx context.Context) {
	l.sched, l.linked = schedule.New(l.engine.cfg.Schedule), true
	l.hasLooseState = true
	l.cache.TakeChanges()
	l.resumeReleases(ctx)
	if slices.ContainsFunc(l.cache.Units(), needsRollouts) || len(l.cache.Moves()) > 0 {
		wait.Notify(l.rollouts.wake)
	}
	l.findMissing()
	if err := l.sched.Reset(l.cluster()); err != nil {
		l.engine.counters.registryFailed()
		l.log.Error("registry has invalid content, retrying", "err", err)
		_ = wait.Sleep(ctx, l.engine.interval())
		return
	}
	reload := time.NewTimer(reloadInterval)
	defer reload.Stop()
	for {
		var retry, machineLost <-chan time.Time
		if !l.schedule(ctx) || l.hasLooseState { // the cache does not report a new level
			retry = time.After(l.engine.interval())
		}
		wait.Notify(l.upkeep.wake)
		wait.Notify(l.chronicle.wake)
		// A round of a large cluster reads all units, so let changes gather: 100 ms for 1,000 machines.
		_ = wait.Sleep(ctx, time.Duration(len(l.machines)/100)*10*time.Millisecond)
		if at, ok := l.missing.next(); ok {
			machineLost = time.After(time.Until(at))
		}
		select {
		case <-l.cache.Changed():
			changes := l.takeChanges(ctx)
			if changes.Releases && slices.ContainsFunc(l.cache.Histories(), isUnderWay) {
				wait.Notify(l.releases.wake)
			}
			if changes.Moves {
				wait.Notify(l.rollouts.wake)
			}
			if len(changes.Machines) > 0 {
				l.history.noteMachines(changes)
				l.updateMachines(changes)
			}
			for _, name := range changes.Units {
				l.updateUnit(name)
				if u, ok := l.cache.Unit(name); ok && u.RollingOut() {
					wait.Notify(l.rollouts.wake)
				}
			}
		case <-machineLost:
			l.removeLost()
		case <-retry:
		case <-reload.C:
			return
		case <-ctx.Done():
			return
		}
	}
}

// schedule computes a plan and writes it to the registry. It reports whether all writes
// succeeded.
func (l *leader) schedule(ctx context.Context) bool {
	request, rebalance := l.cache.Rebalance()
	if err := l.bindState(ctx); err != nil {
		l.logPostponed(ctx, err)
		return false
	}
	if err := l.arrange(ctx); err != nil {
		l.logPostponed(ctx, err)
		return false
	}
	start := time.Now()
	var plan schedule.Plan
	if rebalance {
		plan = l.sched.Rebalance(request.Rebalance)
	} else {
		plan = l.sched.Plan()
	}
	duration := time.Since(start)
	l.machines = l.cache.Machines()
	l.engine.counters.planned(duration, clusterStats(plan, l.machines, len(l.missing.until)))
	if l.waiting == nil {
		l.waiting = map[string]bool{}
		for _, e := range plan.Unplaced {
			l.waiting[e.Unit] = true
		}
	}
	ok := l.carryOut(ctx, plan.Steps)
	if err := l.cache.PublishUnitLists(ctx); err != nil && ctx.Err() == nil {
		l.log.Warn("failed to notify agents, retrying", "err", err)
		ok = false
	}
	l.logProblems(plan)
	if !rebalance || ctx.Err() != nil {
		return ok
	}
	// A rebalance is not retried, even if some writes have failed.
	l.log.Info("rebalance finished", "goal", record.FormatGoal(request.Goal), "budget", request.Budget, "moved", plan.Stats.Moved)
	if err := l.reg.FinishRebalance(ctx, request); err != nil {
		l.log.Warn("rebalance request cannot be removed, it will expire", "err", err)
	}
	return ok
}

// cluster returns the content of the cache in the form that the scheduler uses.
func (l *leader) cluster() schedule.Cluster {
	c := schedule.Cluster{Placed: map[string]string{}}
	for _, m := range l.cache.Machines() {
		c.Machines = append(c.Machines, m.Schedulable())
	}
	for id := range l.missing.until {
		c.Machines = append(c.Machines, placeholder(id))
	}
	for _, u := range l.cache.Units() {
		c.Units = append(c.Units, l.schedulable(u, u.Schedulable()))
		if u.Machine != "" {
			c.Placed[u.Name] = u.Machine
		}
	}
	return c
}

func (l *leader) schedulable(u record.Unit, rules schedule.Unit) schedule.Unit {
	if _, missing := l.missing.until[procedure.Destination(u)]; missing {
		return pinned(u.Schedulable())
	}
	return rules
}

// findMissing gives unregistered machines that still have units time to return: it marks them
// as missing, which keeps their units in place. This grace period ends one machine TTL after
// the last failure of the store, or after the engine's start if there was no failure.
func (l *leader) findMissing() {
	machines := l.cache.Machines()
	l.missing.updateTTL(machines)
	for _, m := range machines {
		delete(l.missing.until, m.ID)
	}
	until := l.engine.store.reliableSince().Add(l.missing.ttl)
	if !time.Now().Before(until) {
		return
	}
	for _, u := range l.cache.Units() {
		if _, ok := l.cache.Machine(u.Machine); !ok && u.Machine != "" {
			l.setMissing(u.Machine, until)
		}
	}
}

func (l *leader) setMissing(id string, until time.Time) {
	if _, already := l.missing.until[id]; !already {
		l.missing.until[id] = until
		l.log.Info("machine is missing, its units stay for now", "machine", l.cache.MachineName(id), "for", time.Until(until).Round(time.Millisecond))
	}
}

// updateMachines copies changed machines from the cache to the scheduler.
func (l *leader) updateMachines(c recordstore.Changes) {
	machines := l.cache.Machines()
	l.missing.updateTTL(machines)
	var missingUntil time.Time
	if len(c.Expired) > 0 {
		missingUntil = l.missing.deadline(len(c.Expired), len(machines), l.engine.interval(), l.engine.store.lastFailure())
	}
	for _, id := range c.Machines {
		m, registered := l.cache.Machine(id)
		switch {
		case registered:
			l.logInvalid(l.sched.SetMachine(m.Schedulable()))
			l.clearMissing(id)
		case !missingUntil.IsZero() && slices.Contains(c.Expired, id):
			l.setMissing(id, missingUntil)
			l.logInvalid(l.sched.SetMachine(placeholder(id)))
			l.updateUnitsOn(id)
		default:
			l.sched.RemoveMachine(id)
			l.clearMissing(id)
		}
	}
}

// removeLost removes the machines that have been missing for too long.
func (l *leader) removeLost() {
	for _, id := range slices.Sorted(maps.Keys(l.missing.until)) {
		if !time.Now().Before(l.missing.until[id]) {
			l.log.Info("missing machine is lost", "machine", l.cache.MachineName(id))
			l.sched.RemoveMachine(id)
			l.clearMissing(id)
		}
	}
}

// clearMissing marks a machine as no longer missing: it has returned or it is lost.
func (l *leader) clearMissing(id string) {
	if _, missing := l.missing.until[id]; missing {
		delete(l.missing.until, id)
		l.updateUnitsOn(id)
	}
}

func (l *leader) updateUnitsOn(id string) {
	for _, u := range l.cache.Units() {
		if u.Machine == id {
			l.updateUnit(u.Name)
		}
	}
}

// updateUnit copies a unit and its placement from the cache to the scheduler.
func (l *leader) updateUnit(name string) {
	u, ok := l.cache.Unit(name)
	if !ok {
		delete(l.waiting, name)
		l.sched.RemoveUnit(name)
		l.sched.Unbind(name)
		return
	}
	l.linked = l.linked || hasLinks(u)
	l.hasLooseState = l.hasLooseState || u.Profile.State != nil
	l.setUnit(u, u.Schedulable())
}

func (l *leader) setUnit(u record.Unit, rules schedule.Unit) {
	rules = l.schedulable(u, rules)
	l.logInvalid(l.sched.SetUnit(rules))
	if u.Machine != "" {
		l.logInvalid(l.sched.Bind(u.Name, procedure.Destination(u)))
		if len(u.Ports) > 0 {
			// Bind clears the dynamic ports of a unit that was on another
			// machine. Set them again.
			l.logInvalid(l.sched.SetUnit(rules))
		}
	} else {
		l.sched.Unbind(u.Name)
	}
}

// logInvalid logs that the scheduler has refused a unit or machine.
func (l *leader) logInvalid(err error) {
	if err != nil {
		l.log.Error("scheduler ignores an invalid entry of the registry", "err", err)
	}
}

// maxWrites is the largest number of concurrent writes.
const maxWrites = 16

// writePlan writes the steps of a plan to the registry, one wave after the other. After a
// failed write it skips the later waves, because they can depend on the failed step. It
// reports whether all writes succeeded.
func (l *leader) writePlan(ctx context.Context, steps []schedule.Step) bool {
	// A move with StopFirst is two writes: unschedule the unit now, schedule it in its wave.
	var unschedule []schedule.Step
	for i, s := range steps {
		if s.StopFirst {
			first := s
			first.To = ""
			unschedule = append(unschedule, first)
			steps[i].From, steps[i].Cause = "", schedule.CodeNew
		}
	}
	ok := l.writeWave(ctx, unschedule)
	for len(steps) > 0 {
		n := 1
		for n < len(steps) && steps[n].Wave == steps[0].Wave {
			n++
		}
		if ok {
			ok = l.writeWave(ctx, steps[:n])
		} else {
			for _, s := range steps[:n] {
				l.updateUnit(s.Unit)
			}
		}
		steps = steps[n:]
	}
	return ok
}

// writeWave writes steps concurrently and then logs them in order. It reports whether all
// writes succeeded.
func (l *leader) writeWave(ctx context.Context, steps []schedule.Step) bool {
	errs := make([]error, len(steps))
	var running sync.WaitGroup
	limit := make(chan struct{}, maxWrites)
	for i, s := range steps {
		limit <- struct{}{}
		running.Go(func() {
			start := time.Now()
			errs[i] = l.writeStep(ctx, s)
			if errs[i] == nil || ctx.Err() == nil {
				l.engine.counters.wrote(s, time.Since(start), errs[i])
			}
			<-limit
		})
	}
	running.Wait()
	ok := true
	for i, s := range steps {
		if errs[i] == nil || ctx.Err() == nil {
			l.logStep(s, errs[i])
		}
		if errs[i] != nil {
			ok = false
			l.updateUnit(s.Unit)
		} else {
			l.recordStep(s)
		}
	}
	return ok
}

// writeStep schedules, moves or unschedules one unit. It fails if the unit is no longer where
// the plan expects it.
func (l *leader) writeStep(ctx context.Context, s schedule.Step) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	u, exists := l.cache.Unit(s.Unit)
	if exists && s.To != "" {
		// The agent reads the pin and the ports when it starts the unit, so write them first.
		if u.Options.PinFirst && u.Options.LocalVolume == "" && u.Pinned == "" {
			if err := l.reg.Pin(ctx, s.Unit, s.To); err != nil {
				return err
			}
		}
		if len(s.Ports) > 0 {
			if err := l.reg.SetPorts(ctx, s.Unit, s.To, s.Ports); err != nil {
				return err
			}
		}
	}
	if s.Cause == schedule.CodeMachineLost { // the next agent would wait until the key expires
		if err := l.reg.ClearLaunched(ctx, s.Unit, s.From); err != nil {
			return err
		}
	}
	var err error
	switch {
	case s.From == "":
		err = l.reg.Schedule(ctx, s.Unit, s.To)
	case s.To == "":
		err = l.reg.Unschedule(ctx, s.Unit, s.From)
	default:
		err = l.reg.Reschedule(ctx, s.Unit, s.From, s.To)
	}
	if err != nil || s.From == "" || !exists || u.Options.DynamicPorts == 0 {
		return err
	}
	if err := l.reg.RemovePorts(ctx, s.Unit, s.From); err != nil {
		l.log.Warn("cannot remove the ports on the previous machine", "unit", s.Unit, "machine", l.cache.MachineName(s.From), "err", err)
	}
	return nil
}

// isConflict reports whether a write failed because another engine, or a user, has scheduled
// or unscheduled the unit.
func isConflict(err error) bool {
	return errors.Is(err, recordstore.ErrScheduled) || errors.Is(err, recordstore.ErrNotScheduled)
}

func (l *leader) logStep(s schedule.Step, err error) {
	log := l.log.With("unit", s.Unit)
	if s.From != "" {
		log = log.With("from", l.cache.MachineName(s.From))
	}
	if s.To != "" {
		log = log.With("to", l.cache.MachineName(s.To))
	}
	log = log.With("reason", l.reason(s))
	switch {
	case isConflict(err):
		log.Info("conflict: another process has scheduled the unit")
	case err != nil:
		log.Warn("unit cannot be scheduled, retrying", "err", err)
	case s.To == "":
		log.Info("unit is unscheduled")
	case s.From == "":
		log.Info("unit is scheduled")
	default:
		log.Info("unit is moved")
	}
}

// reason returns the reason for a step. Where fleet 1.0 logs the same reason, the text is
// the same.
func (l *leader) reason(s schedule.Step) string {
	return l.reasonWith(s, fmt.Sprintf("target Machine(%s) unable to run unit: ", s.From))
}

// reasonWith begins with unable if the machine breaks a rule of the unit.
func (l *leader) reasonWith(s schedule.Step, unable string) string {
	u, _ := l.cache.Unit(s.Unit)
	switch s.Cause {
	case schedule.CodeNew:
		return fmt.Sprintf("target state %s and unit not scheduled", u.DesiredState)
	case schedule.CodeInactive:
		return "target state inactive"
	case schedule.CodeMachineLost:
		return fmt.Sprintf("target Machine(%s) went away", s.From)
	case schedule.CodeMachineID:
		if u.Options.MachineID == "" {
			return cmp.Or(l.layout.Home(s.Unit).Reason, "joins the units that it is tied to")
		}
		return unable + fmt.Sprintf("agent ID %q does not match required %q", s.From, u.Options.MachineID)
	case schedule.CodeMetadata:
		return unable + "local Machine metadata insufficient"
	case schedule.CodePeer:
		return unable + fmt.Sprintf("required peer Unit(%s) is not scheduled locally", s.By)
	case schedule.CodeConflict:
		return unable + fmt.Sprintf("found conflict with locally-scheduled Unit([%s])", s.By)
	case schedule.CodeReplaced:
		return fmt.Sprintf("replaced by Unit(%s)", s.By)
	case schedule.CodePreempted:
		return fmt.Sprintf("preempted by Unit(%s)", s.By)
	case schedule.CodeGlobal:
		return fmt.Sprintf("makes room for global Unit(%s)", s.By)
	case schedule.CodeDraining:
		return fmt.Sprintf("target Machine(%s) is draining", l.cache.MachineName(s.From))
	case schedule.CodeRequire, schedule.CodeDedicated, schedule.CodeMaxPerMachine, schedule.CodePort, schedule.CodeResource:
		if s.By != "" {
			return unable + fmt.Sprintf("%s, for Unit(%s)", s.Cause, s.By)
		}
		return unable + string(s.Cause)
	}
	return string(s.Cause)
}

// logProblems logs units without a machine, units that cannot leave a draining machine, and
// machines that have finished draining. It logs each problem once, not with every plan.
func (l *leader) logProblems(p schedule.Plan) {
	current := make(map[string]string)
	logOnce := func(name, problem string, log func()) {
		if current[name] = problem; l.problems[name] != problem {
			log()
		}
	}
	for _, e := range p.Unplaced {
		logOnce(e.Unit, "unplaced", func() {
			l.log.Info("unit cannot be placed", "unit", e.Unit, "machines", e.Considered, "rejected", rejections(e))
		})
	}
	blocked := make(map[string]int)
	for _, e := range p.Blocked {
		blocked[e.Placed]++
		logOnce(e.Unit, "blocked", func() {
			why := rejections(e)
			if e.Stays != nil {
				why = e.Stays.String()
			}
			l.log.Info("unit stays on a draining machine", "unit", e.Unit, "machine", l.cache.MachineName(e.Placed), "rejected", why)
		})
	}
	for _, m := range l.cache.Moves() {
		if !m.Finished() {
			blocked[m.From]++
		}
	}
	for _, m := range l.machines {
		if m.State == schedule.Draining && blocked[m.ID] == 0 {
			logOnce("machine "+m.ID, "drained", func() {
				l.log.Info("machine is drained", "machine", l.cache.MachineName(m.ID))
			})
		}
	}
	l.problems = current
}

// rejections returns the reasons why machines reject a unit, with the number of machines
// for each reason.
func rejections(e schedule.Explanation) string {
	var reasons []string
	for _, r := range e.Rejected {
		reasons = append(reasons, fmt.Sprintf("%d %s", r.Machines, r.Reason))
	}
	return strings.Join(reasons, "; ")
}
