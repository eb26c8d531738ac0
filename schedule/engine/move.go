package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/planned"
	"github.com/strakeproject/strake/schedule/internal/procedure"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/trial"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file advances moves, see record.Move. It runs on the goroutine of rollouts, so that a move
// and a rollout of one group wait for each other.

// taskLimit ends a move whose agent does not complete its task.
const taskLimit = 20 * time.Minute

// silentMachine is what planned work waits for while isMissing reports true.
const silentMachine = "a silent machine, which may return after the outage of the store"

// phaseWatch has the timers of a move in one phase. A new leader starts them again.
type phaseWatch struct {
	batch string
	phase record.MovePhase
	begin time.Time
	trial trial.Set
	sites siteTrial

	progress     record.MoveProgress // at begin
	switched     bool                // the records of the volumes name Move.To
	hasAskedJobs bool                // see startOnOtherData
}

// advanceMoves takes the next step of each move. It reports whether there are unfinished ones.
func (r *rollouts) advanceMoves(ctx context.Context) (unfinished bool) {
	r.moves = r.cache.Moves()
	unfinished = r.removeGuests(ctx)
	for i, m := range r.moves {
		if m.Finished() {
			delete(r.watches, procedure.MoveKey(m))
			continue
		}
		unfinished = true
		w := r.watches[procedure.MoveKey(m)]
		if w == nil || w.batch != m.Batch || w.phase != m.Phase {
			w = &phaseWatch{batch: m.Batch, phase: m.Phase, begin: r.now}
			r.watches[procedure.MoveKey(m)] = w
		}
		if w.progress != m.Progress { // a copy may take any time while it makes progress
			w.progress, w.begin = m.Progress, r.now
		}
		next, err := r.nextPhase(ctx, m, w)
		if err == nil {
			err = r.failRollout(ctx, m, next)
		}
		if err == nil && next.Phase == m.Phase && next.Progress != m.Progress {
			err = r.reg.SetMove(ctx, next)
		}
		if err == nil && next.Phase != m.Phase {
			next.Done = false
			next.Progress.Step = ""
			if err = r.reg.SetMove(ctx, next); err == nil {
				r.log.Info(next.Describe(r.layout.MachineName))
				r.history.recordMove(next)
			}
			if r.moves[i] = next; next.Phase == record.MovePending { // it takes room on its machine
				r.layout = r.cache.Layout()
			}
		}
		if err != nil && ctx.Err() == nil {
			r.log.Warn("move cannot continue, retrying", "move", procedure.MoveKey(m), "err", err)
			r.continueAt(time.Now().Add(r.interval))
		}
	}
	return unfinished
}

// enter returns a move in another phase. It keeps the first reason for a failure.
func enter(m record.Move, phase record.MovePhase, reason string) record.Move {
	m.Phase, m.Message = phase, cmp.Or(m.Message, reason)
	if m.Finished() && procedure.KindOf(m) == procedure.WayBack {
		m = endWayBack(m)
	}
	if m.Phase == record.MoveFailed && !slices.Contains(m.Tried, m.To) {
		m.Tried = append(slices.Clip(m.Tried), m.To)
	}
	return m
}

// succeed and fail return a move in the phase that follows by its procedure.
func succeed(m record.Move) record.Move { return enter(m, procedure.StepOf(m).Next, "") }

func fail(m record.Move, reason string) record.Move {
	return enter(m, procedure.StepOf(m).Failed, reason)
}

// nextPhase returns the move in its next phase, or unchanged if it must wait.
func (r *rollouts) nextPhase(ctx context.Context, m record.Move, w *phaseWatch) (record.Move, error) {
	if r.isMissing(m.From) || m.To != "" && r.isMissing(m.To) {
		w.begin, w.trial = r.now, trial.Set{}
		if m.Phase == record.MoveRequested { // later, the progress belongs to an agent
			m = waitFor(m, silentMachine)
		}
		return m, nil
	}
	if m.Cause == record.MoveRestart && m.Phase == record.MoveRequested {
		if u, _ := r.cache.Unit(m.Units[0]); u.Machine != "" {
			m.From, m.To = u.Machine, u.Machine // another move may have come first
		}
	}
	switch m.Phase {
	case record.MoveCopying:
		if m.Group.Undo != nil && m.Done && m.Message == "" {
			return r.awaitUndo(ctx, m, w)
		}
		return r.awaitCopy(m, w), nil
	case record.MoveStarting:
		if m.IsRecovery() {
			return r.startOnOtherData(ctx, m, w)
		}
		if m.Volumes != nil {
			return r.startOnCopy(ctx, m, w)
		}
		return r.confirm(ctx, m, w)
	case record.MoveRestoring:
		return r.confirm(ctx, m, w)
	case record.MoveOverlapping:
		return r.overlap(ctx, m, w)
	case record.MoveReturning:
		if !r.isUp(m.To) || r.hasStopped(m) {
			return succeed(m), nil
		}
		return r.awaitTask(m, w), nil
	}
	guestsHaveClients := m.Phase == record.MoveStopping && m.StartFirst && r.isUp(m.To)
	if !guestsHaveClients {
		if reason := r.whyCancel(m); reason != "" {
			if !r.reg.CanMove(r.cache.Machines()) {
				m.Rounds++
			}
			return enter(m, record.MoveCancelled, reason), nil
		}
	}
	switch m.Phase {
	case record.MoveRequested:
		return r.admit(m), nil
	case record.MovePending:
		if r.mayBegin(m) {
			return enter(m, record.MovePreparing, ""), nil
		}
		return waitFor(m, "a rollout or a move of its units"), nil
	case record.MovePreparing:
		return r.awaitPreparation(m, w), nil
	case record.MoveStopping:
		if r.hasStopped(m) || !r.isUp(m.From) { // whyCancel has ended the moves that need their source
			return succeed(m), nil
		}
		return r.awaitTask(m, w), nil
	}
	return m, nil
}

// awaitPreparation ends the phase "preparing".
func (r *rollouts) awaitPreparation(m record.Move, w *phaseWatch) record.Move {
	switch {
	case !m.Done && procedure.StepOf(m).Task == procedure.ReadPoint: // restic has its own limit
		return m
	case !m.Done:
		return r.awaitTask(m, w)
	case m.Message != "":
		return fail(m, "")
	case procedure.KindOf(m) == procedure.Extract:
		return succeed(m)
	case r.hasRunningJob(m) && m.Cause == record.MoveDrain && r.layout.Machines[m.From].Metadata[planned.MaintenanceKey] != "":
		return m
	case r.hasRunningJob(m) && !r.isPast(w.begin.Add(planned.JobPatience)):
		return waitFor(m, fmt.Sprintf("a running job, for at most %v", planned.JobPatience))
	}
	startsFirst := m.StartFirst || r.startsFirst(m)
	if !startsFirst && m.Cause != record.MoveHeal && !m.IsRecovery() && r.awaitsLongRequests(r.unitsOf(m)...) {
		return m
	}
	m.Keeps = r.working(m)
	m.StartFirst = startsFirst
	m.IsBrief = r.isBrief(m)
	return succeed(m)
}

// isBrief is false for a restart that shields further instances, and for one that brings the secrets of a release.
func (r *rollouts) isBrief(m record.Move) bool {
	if m.Cause != record.MoveRestart {
		return false
	}
	u, _ := r.cache.Unit(m.Units[0])
	isFirst, hasFollower := true, false
	for _, o := range r.moves {
		if other, _ := r.cache.Unit(cmp.Or(o.Units...)); o.Batch == m.Batch && groupOf(other) == groupOf(u) {
			isFirst = isFirst && o.Wave >= m.Wave
			hasFollower = hasFollower || o.Wave > m.Wave
		}
	}
	shields := isFirst && hasFollower
	return !shields && !r.cache.History(u.Application).Present().IsUnderWay()
}

// waitFor tells the user of a recovery why it stands still.
func waitFor(m record.Move, what string) record.Move {
	if m.IsRecovery() {
		m.Progress = record.MoveProgress{Step: "waiting for " + what}
	}
	return m
}

// awaitTask fails a move after taskLimit.
func (r *rollouts) awaitTask(m record.Move, w *phaseWatch) record.Move {
	if r.isPast(w.begin.Add(taskLimit)) {
		return fail(m, fmt.Sprintf("%s is still %s after %v", r.layout.MachineName(procedure.Actor(m)), m.Phase, taskLimit))
	}
	return m
}

// isPast reports whether a time has come. If not, it requests an iteration at that time.
func (r *rollouts) isPast(t time.Time) bool {
	r.continueAt(t)
	return !r.now.Before(t)
}

// unitsOf returns the units of a move that a user has not unloaded or destroyed since.
func (r *rollouts) unitsOf(m record.Move) (all []record.Unit) {
	for _, name := range m.Units {
		if u, ok := r.cache.Unit(name); ok && u.DesiredState != record.Inactive && (u.Machine != "" || u.Global() || m.IsRecovery()) {
			all = append(all, u)
		}
	}
	return all
}

// whyCancel returns why the units must stay where they are, or "". The leader then treats them as usual.
func (r *rollouts) whyCancel(m record.Move) string {
	from, isFromUp := r.cache.Machine(m.From)
	to, isToUp := r.cache.Machine(cmp.Or(m.To, m.From))
	units := r.unitsOf(m)
	switch {
	case !isFromUp && !m.IsRecovery():
		return "the old machine is out of reach"
	case !isToUp && m.To == m.From:
		return "the machine is out of reach, repeat the command"
	case !isToUp:
		return "the new machine is out of reach"
	case !r.reg.CanMove(r.cache.Machines()):
		return recordstore.ErrNoMoves.Error()
	case !m.IsRecovery() && r.holdsUpFailover(m):
		return "the data must fail over first"
	case m.Cause == record.MoveDrain && from.State != schedule.Draining && procedure.KindOf(m) != procedure.WayBack:
		return "the drain has ended"
	case m.Volumes != nil:
		return r.whyKeepVolumes(m)
	case len(units) == 0:
		return "the unit is no longer loaded"
	case m.Cause == record.MoveRollout && !awaitsMove(units[0], m):
		return "the rollout has ended"
	case m.Cause == record.MoveHeal && r.verdictOn(m.Units[0], m.From).OK:
		return "it has worked again for a moment"
	case to.ID != from.ID && to.State != schedule.Open:
		return r.layout.MachineName(m.To) + " takes no units"
	}
	for _, u := range units {
		if u.Machine != m.From && !u.Global() {
			return u.Name + " has changed its machine"
		}
		if home := r.layout.Home(u.Name); home.Reason != "" && to.ID != from.ID {
			return home.Reason
		}
	}
	for _, other := range r.moves {
		if other.Batch == m.Batch && other.Wave < m.Wave && other.Phase == record.MoveFailed {
			return fmt.Sprintf("the %s of %s has failed", other.Cause, other.Units[0])
		}
	}
	return ""
}

// holdsUpFailover reports whether a requested fail-over waits for the units of a move.
func (r *rollouts) holdsUpFailover(m record.Move) bool {
	return slices.ContainsFunc(r.moves, func(o record.Move) bool {
		sharesUnits := slices.ContainsFunc(o.Units, func(name string) bool { return slices.Contains(m.Units, name) })
		return o.Cause == record.MoveFailover && o.Phase == record.MoveRequested && sharesUnits
	})
}

// awaitsWave reports whether an earlier move of the same batch is unfinished.
func (r *rollouts) awaitsWave(m record.Move) bool {
	return slices.ContainsFunc(r.moves, func(o record.Move) bool { return o.Batch == m.Batch && o.Wave < m.Wave && !o.Finished() })
}

// mayBegin keeps a move from taking down more instances than MaxUnavailable allows, together with other
// moves and rollouts. It does not wait for broken instances, which may never work.
func (r *rollouts) mayBegin(m record.Move) bool {
	if m.IsRecovery() && (m.Cause == record.MoveFailover || !r.isUp(m.From)) { // the units are down already
		return true
	}
	if m.Group.Undo != nil { // it ends the rollouts, whose migration may hang
		return true
	}
	for _, u := range r.unitsOf(m) {
		if r.busy[groupOf(u)] >= max(u.Options.MaxUnavailable, 1) || r.isGroupBusy(u) {
			return false
		}
	}
	if r.awaitsWave(m) {
		return false
	}
	for _, u := range r.unitsOf(m) {
		r.busy[groupOf(u)]++
	}
	return true
}

func (r *rollouts) isGroupBusy(u record.Unit) bool {
	return slices.ContainsFunc(append(r.layout.Group(u.Name), u.Name), func(name string) bool {
		other, _ := r.cache.Unit(name)
		return other.Stored.Held || planned.Any(other, planned.Work.Occupies)
	})
}

// verdictOn judges a unit on one machine.
func (r *rollouts) verdictOn(name, machine string) record.Verdict {
	if u, _ := r.cache.Unit(name); u.Machine != machine && u.RunsOn(machine) {
		return r.judgeGuest(u)
	}
	for _, v := range r.layout.Judge(name, r.cache.States(name)) {
		if v.Machine == machine {
			return v
		}
	}
	return record.Verdict{Kind: record.Starting, Reason: "is not loaded yet", Machine: machine}
}

// hasRunningJob reports whether a move would interrupt a job. A restart and an undo are meant to.
func (r *rollouts) hasRunningJob(m record.Move) bool {
	return m.Cause != record.MoveRestart && m.Group.Undo == nil &&
		slices.ContainsFunc(m.Units, func(name string) bool { return r.verdictOn(name, m.From).Cause == record.CauseJob })
}

// working returns Move.Keeps. A unit that is still starting counts, unless it moves because it fails.
func (r *rollouts) working(m record.Move) (keeps []string) {
	if len(m.Units) == 0 || m.IsRecovery() { // the goal is that all units work
		return m.Units
	}
	affected := append(r.layout.Group(m.Units[0]), m.Units...)
	first, _ := r.cache.Unit(m.Units[0])
	for _, u := range r.units { // a global unit has no group
		_, isThere := r.states(u)[m.From]
		if first.Global() && isThere && slices.ContainsFunc(u.Profile.Needs, func(l unit.Link) bool { return slices.Contains(first.Profile.Names, l.Name) }) {
			affected = append(affected, u.Name)
		}
	}
	for _, name := range slices.Compact(slices.Sorted(slices.Values(affected))) {
		v := r.verdictOn(name, m.From)
		if isHeal := m.Cause == record.MoveHeal; v.OK && (!isHeal || name != m.Units[0]) || v.Kind == record.Starting && !isHeal {
			keeps = append(keeps, name)
		}
	}
	return keeps
}

// hasStopped also waits for the end of the published states, so that confirm sees only new ones.
func (r *rollouts) hasStopped(m record.Move) bool {
	return m.Done && !slices.ContainsFunc(r.unitsOf(m), func(u record.Unit) bool {
		_, has := r.states(u)[procedure.Actor(m)]
		return has
	})
}

func (r *rollouts) isUp(machine string) bool {
	_, up := r.cache.Machine(machine)
	return up
}

// isMissing reports whether an outage of the store can explain why a machine is not registered.
func (r *rollouts) isMissing(machine string) bool {
	if r.isUp(machine) {
		return false
	}
	missing := missingMachines{ttl: defaultMachineTTL}
	missing.updateTTL(r.cache.Machines())
	return !r.isPast(r.store.reliableSince().Add(missing.ttl))
}

// confirm schedules the units to the site of the move, and waits until they work there.
func (r *rollouts) confirm(ctx context.Context, m record.Move, w *phaseWatch) (record.Move, error) {
	bad := procedure.StepOf(m).Failed
	hasWayBack := r.isUp(m.From)
	for _, u := range r.unitsOf(m) { // a new unit of the group may have got data meanwhile
		hasWayBack = hasWayBack && (r.layout.Home(u.Name).Reason == "" || m.Volumes != nil)
	}
	switch {
	case m.Phase == record.MoveRestoring && !hasWayBack:
		return enter(m, record.MoveFailed, ""), nil
	case !hasWayBack || m.From == m.To:
		bad = record.MoveFailed
	}
	if m.Phase == record.MoveStarting && !r.isUp(m.To) {
		if bad == record.MoveReturning { // no agent is left to stop the units
			bad = record.MoveRestoring
		}
		return enter(m, bad, r.layout.MachineName(m.To)+" is out of reach"), nil
	}
	if wrote, err := r.place(ctx, m); wrote || err != nil {
		return m, err
	}
	switch passed, problem := r.observeMove(m, m.Site(), w); {
	case problem != "":
		return enter(m, bad, problem), nil
	case passed && m.Cause == record.MoveRestart && slices.Contains(m.Keeps, m.Units[0]):
		m.Passed = r.verdictOn(m.Units[0], m.To).Since
		return succeed(m), nil
	case passed:
		return succeed(m), nil
	}
	return m, nil
}

// place writes the placements that are missing, and reports whether there were any.
func (r *rollouts) place(ctx context.Context, m record.Move) (wrote bool, err error) {
	away := slices.DeleteFunc(r.unitsOf(m), func(u record.Unit) bool { return u.Global() || u.Machine == m.Site() })
	if len(away) > 1 {
		if err := r.reg.Hold(ctx, m.Units); err != nil {
			return false, err
		}
		defer func() { err = errors.Join(err, r.reg.Release(context.WithoutCancel(ctx), m.Units)) }()
	}
	cause := schedule.Code(m.Cause)
	if m.Cause == record.MoveDrain {
		cause = schedule.CodeDraining
	}
	for _, u := range away {
		if g := u.Stored.Guest; err == nil && g != nil && g.Machine == m.Site() && m.Cause == record.MoveRollout && u.Name == m.Units[0] {
			err = r.reg.SwapFile(ctx, u.Name, u.Hash, g.Hash)
		}
		if ports := m.Ports[u.Name]; err == nil && ports != nil && m.Site() == m.To { // From keeps its ports for the way back
			err = r.reg.SetPorts(ctx, u.Name, m.To, ports)
		}
		if err == nil {
			start := time.Now()
			if u.Machine == "" {
				err = r.reg.Schedule(ctx, u.Name, m.Site())
			} else {
				err = r.reg.Reschedule(ctx, u.Name, u.Machine, m.Site())
			}
			r.counters.wrote(schedule.Step{Unit: u.Name, From: u.Machine, To: m.Site(), Cause: cause}, time.Since(start), err)
		}
	}
	return len(away) > 0, err
}

// observeMove reports whether all of Move.Keeps have passed their trial on a machine, or why one has failed.
func (r *rollouts) observeMove(m record.Move, machine string, w *phaseWatch) (passed bool, problem string) {
	var units []trial.Unit
	for _, u := range r.unitsOf(record.Move{Units: m.Keeps}) {
		isGuest := u.Stored.Guest.IsOn(machine) && u.Machine != machine
		if isGuest {
			u = r.asGuest(u)
		}
		t := r.onTrial(u, r.verdictOn(u.Name, machine))
		t.Options.HealthGrace = trial.GraceIn(&m, u)
		if t.Changed = isGuest && m.Cause == record.MoveRollout && u.Name == m.Units[0] && u.Profile.Compose.IsSet(); t.Changed {
			units = slices.Insert(units, 0, t) // its first start may take long
		} else {
			units = append(units, t)
		}
	}
	passed, f := w.trial.Observe(r.now, units, r.continueAt)
	if f != nil {
		return false, f.Name + " " + f.Verdict.On(r.layout.MachineName(machine)) + dataHint(f.Verdict)
	}
	if isReturning := machine != m.To; m.Cause == record.MoveRollout && !isReturning {
		changed, _ := r.cache.Unit(m.Units[0])
		return r.observeSites(&w.sites, changed, units, passed)
	}
	return passed, ""
}
