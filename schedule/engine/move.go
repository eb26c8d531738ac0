package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule"
	"github.com/strakeproject/strake/schedule/internal/layout/procedure"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/releases/planned"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// mover advances moves, see record.Move. It runs on the goroutine of rollouts, so that a move
// and a rollout of one group wait for each other.
type mover struct {
	*observer
	strategy schedule.Strategy
	counters *counters
	// failRollout is called before a move enters its next phase.
	failRollout func(ctx context.Context, m, next record.Move) error

	moves   []record.Move          // of this iteration
	watches map[string]*phaseWatch // by procedure.MoveKey
}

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

// advance takes the next step of each move. It reports whether there are unfinished ones.
func (mv *mover) advance(ctx context.Context) (unfinished bool) {
	mv.moves = mv.cache.Moves()
	unfinished = mv.removeSecondRuns(ctx)
	for i, m := range mv.moves {
		if m.Finished() {
			delete(mv.watches, procedure.MoveKey(m))
			continue
		}
		unfinished = true
		w := mv.watches[procedure.MoveKey(m)]
		if w == nil || w.batch != m.Batch || w.phase != m.Phase {
			w = &phaseWatch{batch: m.Batch, phase: m.Phase, begin: mv.now}
			mv.watches[procedure.MoveKey(m)] = w
		}
		if w.progress != m.Progress { // a copy may take any time while it makes progress
			w.progress, w.begin = m.Progress, mv.now
		}
		next, err := mv.nextPhase(ctx, m, w)
		if err == nil {
			err = mv.failRollout(ctx, m, next)
		}
		if err == nil && next.Phase == m.Phase && next.Progress != m.Progress {
			err = mv.reg.SetMove(ctx, next)
		}
		if err == nil && next.Phase != m.Phase {
			next.Done = false
			next.Progress.Step = ""
			if err = mv.reg.SetMove(ctx, next); err == nil {
				mv.log.Info(next.Describe(mv.layout.MachineName))
				mv.history.recordMove(next)
			}
			if mv.moves[i] = next; next.Phase == record.MovePending { // it takes room on its machine
				mv.layout = mv.cache.Layout()
			}
		}
		if err != nil && ctx.Err() == nil {
			mv.log.Warn("move cannot continue, retrying", "move", procedure.MoveKey(m), "err", err)
			mv.continueAt(time.Now().Add(mv.interval))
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
func (mv *mover) nextPhase(ctx context.Context, m record.Move, w *phaseWatch) (record.Move, error) {
	if mv.isMissing(m.From) || m.To != "" && mv.isMissing(m.To) {
		w.begin, w.trial = mv.now, trial.Set{}
		if m.Phase == record.MoveRequested { // later, the progress belongs to an agent
			m = waitFor(m, silentMachine)
		}
		return m, nil
	}
	if m.Cause == record.MoveRestart && m.Phase == record.MoveRequested {
		if u, _ := mv.cache.Unit(m.Units[0]); u.Machine != "" {
			m.From, m.To = u.Machine, u.Machine // another move may have come first
		}
	}
	switch m.Phase {
	case record.MoveCopying:
		if m.Group.Undo != nil && m.Done && m.Message == "" {
			return mv.awaitUndo(ctx, m, w)
		}
		return mv.awaitCopy(m, w), nil
	case record.MoveStarting:
		if m.IsRecovery() {
			return mv.startOnOtherData(ctx, m, w)
		}
		if m.Volumes != nil {
			return mv.startOnCopy(ctx, m, w)
		}
		return mv.confirm(ctx, m, w)
	case record.MoveRestoring:
		return mv.confirm(ctx, m, w)
	case record.MoveOverlapping:
		return mv.overlap(ctx, m, w)
	case record.MoveReturning:
		if !mv.isUp(m.To) || mv.hasStopped(m) {
			return succeed(m), nil
		}
		return mv.awaitTask(m, w), nil
	}
	secondRunsHaveClients := m.Phase == record.MoveStopping && m.StartFirst && mv.isUp(m.To)
	if !secondRunsHaveClients {
		if reason := mv.whyCancel(m); reason != "" {
			if !mv.reg.CanMove(mv.cache.Machines()) {
				m.Rounds++
			}
			return enter(m, record.MoveCancelled, reason), nil
		}
	}
	switch m.Phase {
	case record.MoveRequested:
		return mv.admit(m), nil
	case record.MovePending:
		if mv.mayBegin(m) {
			return enter(m, record.MovePreparing, ""), nil
		}
		return waitFor(m, "a rollout or a move of its units"), nil
	case record.MovePreparing:
		return mv.awaitPreparation(m, w), nil
	case record.MoveStopping:
		if mv.hasStopped(m) || !mv.isUp(m.From) { // whyCancel has ended the moves that need their source
			return succeed(m), nil
		}
		return mv.awaitTask(m, w), nil
	}
	return m, nil
}

// awaitPreparation ends the phase "preparing".
func (mv *mover) awaitPreparation(m record.Move, w *phaseWatch) record.Move {
	switch {
	case !m.Done && procedure.StepOf(m).Task == procedure.ReadPoint: // restic has its own limit
		return m
	case !m.Done:
		return mv.awaitTask(m, w)
	case m.Message != "":
		return fail(m, "")
	case procedure.KindOf(m) == procedure.Extract:
		return succeed(m)
	case mv.hasRunningJob(m) && m.Cause == record.MoveDrain && mv.layout.Machines[m.From].Metadata[planned.MaintenanceKey] != "":
		return m
	case mv.hasRunningJob(m) && !mv.isPast(w.begin.Add(planned.JobPatience)):
		return waitFor(m, fmt.Sprintf("a running job, for at most %v", planned.JobPatience))
	}
	startsFirst := m.StartFirst || mv.startsFirst(m)
	if !startsFirst && m.Cause != record.MoveHeal && !m.IsRecovery() && mv.awaitsLongRequests(mv.unitsOf(m)...) {
		return m
	}
	m.Keeps = mv.working(m)
	m.StartFirst = startsFirst
	m.IsBrief = mv.isBrief(m)
	return succeed(m)
}

// isBrief is false for a restart that shields further instances, and for one that brings the secrets of a release.
func (mv *mover) isBrief(m record.Move) bool {
	if m.Cause != record.MoveRestart {
		return false
	}
	u, _ := mv.cache.Unit(m.Units[0])
	isFirst, hasFollower := true, false
	for _, o := range mv.moves {
		if other, _ := mv.cache.Unit(cmp.Or(o.Units...)); o.Batch == m.Batch && groupOf(other) == groupOf(u) {
			isFirst = isFirst && o.Wave >= m.Wave
			hasFollower = hasFollower || o.Wave > m.Wave
		}
	}
	shields := isFirst && hasFollower
	return !shields && !mv.cache.History(u.Application).Present().IsUnderWay()
}

// waitFor tells the user of a recovery why it stands still.
func waitFor(m record.Move, what string) record.Move {
	if m.IsRecovery() {
		m.Progress = record.MoveProgress{Step: "waiting for " + what}
	}
	return m
}

// awaitTask fails a move after taskLimit.
func (mv *mover) awaitTask(m record.Move, w *phaseWatch) record.Move {
	if mv.isPast(w.begin.Add(taskLimit)) {
		return fail(m, fmt.Sprintf("%s is still %s after %v", mv.layout.MachineName(procedure.Actor(m)), m.Phase, taskLimit))
	}
	return m
}

// whyCancel returns why the units must stay where they are, or "". The leader then treats them as usual.
func (mv *mover) whyCancel(m record.Move) string {
	from, isFromUp := mv.cache.Machine(m.From)
	to, isToUp := mv.cache.Machine(cmp.Or(m.To, m.From))
	units := mv.unitsOf(m)
	switch {
	case !isFromUp && !m.IsRecovery():
		return "the old machine is out of reach"
	case !isToUp && m.To == m.From:
		return "the machine is out of reach, repeat the command"
	case !isToUp:
		return "the new machine is out of reach"
	case !mv.reg.CanMove(mv.cache.Machines()):
		return recordstore.ErrNoMoves.Error()
	case !m.IsRecovery() && mv.holdsUpFailover(m):
		return "the data must fail over first"
	case m.Cause == record.MoveDrain && from.State != schedule.Draining && procedure.KindOf(m) != procedure.WayBack:
		return "the drain has ended"
	case m.Volumes != nil:
		return mv.whyKeepVolumes(m)
	case len(units) == 0:
		return "the unit is no longer loaded"
	case m.Cause == record.MoveRollout && !awaitsMove(units[0], m):
		return "the rollout has ended"
	case m.Cause == record.MoveHeal && mv.verdictOn(m.Units[0], m.From).OK:
		return "it has worked again for a moment"
	case to.ID != from.ID && to.State != schedule.Open:
		return mv.layout.MachineName(m.To) + " takes no units"
	}
	for _, u := range units {
		if u.Machine != m.From && !u.Global() {
			return u.Name + " has changed its machine"
		}
		if home := mv.layout.Home(u.Name); home.Reason != "" && to.ID != from.ID {
			return home.Reason
		}
	}
	for _, other := range mv.moves {
		if other.Batch == m.Batch && other.Wave < m.Wave && other.Phase == record.MoveFailed {
			return fmt.Sprintf("the %s of %s has failed", other.Cause, other.Units[0])
		}
	}
	return ""
}

// holdsUpFailover reports whether a requested fail-over waits for the units of a move.
func (mv *mover) holdsUpFailover(m record.Move) bool {
	return slices.ContainsFunc(mv.moves, func(o record.Move) bool {
		sharesUnits := slices.ContainsFunc(o.Units, func(name string) bool { return slices.Contains(m.Units, name) })
		return o.Cause == record.MoveFailover && o.Phase == record.MoveRequested && sharesUnits
	})
}

// awaitsWave reports whether an earlier move of the same batch is unfinished.
func (mv *mover) awaitsWave(m record.Move) bool {
	return slices.ContainsFunc(mv.moves, func(o record.Move) bool { return o.Batch == m.Batch && o.Wave < m.Wave && !o.Finished() })
}

// mayBegin keeps a move from taking down more instances than MaxUnavailable allows, together with other
// moves and rollouts. It does not wait for broken instances, which may never work.
func (mv *mover) mayBegin(m record.Move) bool {
	if m.IsRecovery() && (m.Cause == record.MoveFailover || !mv.isUp(m.From)) { // the units are down already
		return true
	}
	if m.Group.Undo != nil { // it ends the rollouts, whose migration may hang
		return true
	}
	for _, u := range mv.unitsOf(m) {
		if mv.busy[groupOf(u)] >= max(u.Options.MaxUnavailable, 1) || mv.isGroupBusy(u) {
			return false
		}
	}
	if mv.awaitsWave(m) {
		return false
	}
	for _, u := range mv.unitsOf(m) {
		mv.busy[groupOf(u)]++
	}
	return true
}

func (mv *mover) isGroupBusy(u record.Unit) bool {
	return slices.ContainsFunc(append(mv.layout.Group(u.Name), u.Name), func(name string) bool {
		other, _ := mv.cache.Unit(name)
		return other.Stored.InBatch || planned.Any(other, planned.Work.Occupies)
	})
}

// hasRunningJob reports whether a move would interrupt a job. A restart and an undo are meant to.
func (mv *mover) hasRunningJob(m record.Move) bool {
	return m.Cause != record.MoveRestart && m.Group.Undo == nil &&
		slices.ContainsFunc(m.Units, func(name string) bool { return mv.verdictOn(name, m.From).Cause == record.CauseJob })
}

// working returns Move.Keeps. A unit that is still starting counts, unless it moves because it fails.
func (mv *mover) working(m record.Move) (keeps []string) {
	if len(m.Units) == 0 || m.IsRecovery() { // the goal is that all units work
		return m.Units
	}
	affected := append(mv.layout.Group(m.Units[0]), m.Units...)
	first, _ := mv.cache.Unit(m.Units[0])
	for _, u := range mv.units { // a global unit has no group
		_, isThere := mv.states(u)[m.From]
		if first.Global() && isThere && slices.ContainsFunc(u.Profile.Needs, func(l unit.Link) bool { return slices.Contains(first.Profile.Names, l.Name) }) {
			affected = append(affected, u.Name)
		}
	}
	for _, name := range slices.Compact(slices.Sorted(slices.Values(affected))) {
		v := mv.verdictOn(name, m.From)
		if isHeal := m.Cause == record.MoveHeal; v.OK && (!isHeal || name != m.Units[0]) || v.Kind == record.Starting && !isHeal {
			keeps = append(keeps, name)
		}
	}
	return keeps
}

// hasStopped also waits for the end of the published states, so that confirm sees only new ones.
func (mv *mover) hasStopped(m record.Move) bool {
	return m.Done && !slices.ContainsFunc(mv.unitsOf(m), func(u record.Unit) bool {
		_, has := mv.states(u)[procedure.Actor(m)]
		return has
	})
}

// confirm schedules the units to the site of the move, and waits until they work there.
func (mv *mover) confirm(ctx context.Context, m record.Move, w *phaseWatch) (record.Move, error) {
	bad := procedure.StepOf(m).Failed
	hasWayBack := mv.isUp(m.From)
	for _, u := range mv.unitsOf(m) { // a new unit of the group may have got data meanwhile
		hasWayBack = hasWayBack && (mv.layout.Home(u.Name).Reason == "" || m.Volumes != nil)
	}
	switch {
	case m.Phase == record.MoveRestoring && !hasWayBack:
		return enter(m, record.MoveFailed, ""), nil
	case !hasWayBack || m.From == m.To:
		bad = record.MoveFailed
	}
	if m.Phase == record.MoveStarting && !mv.isUp(m.To) {
		if bad == record.MoveReturning { // no agent is left to stop the units
			bad = record.MoveRestoring
		}
		return enter(m, bad, mv.layout.MachineName(m.To)+" is out of reach"), nil
	}
	if wrote, err := mv.place(ctx, m); wrote || err != nil {
		return m, err
	}
	switch passed, problem := mv.observeMove(m, m.Site(), w); {
	case problem != "":
		return enter(m, bad, problem), nil
	case passed && m.Cause == record.MoveRestart && slices.Contains(m.Keeps, m.Units[0]):
		m.Passed = mv.verdictOn(m.Units[0], m.To).Since
		return succeed(m), nil
	case passed:
		return succeed(m), nil
	}
	return m, nil
}

// place writes the placements that are missing, and reports whether there were any.
func (mv *mover) place(ctx context.Context, m record.Move) (wrote bool, err error) {
	away := slices.DeleteFunc(mv.unitsOf(m), func(u record.Unit) bool { return u.Global() || u.Machine == m.Site() })
	if len(away) > 1 {
		if err := mv.reg.BeginBatch(ctx, m.Units); err != nil {
			return false, err
		}
		defer func() { err = errors.Join(err, mv.reg.EndBatch(context.WithoutCancel(ctx), m.Units)) }()
	}
	cause := schedule.Code(m.Cause)
	if m.Cause == record.MoveDrain {
		cause = schedule.CodeDraining
	}
	for _, u := range away {
		if g := u.Stored.SecondRun; err == nil && g != nil && g.Machine == m.Site() && m.Cause == record.MoveRollout && u.Name == m.Units[0] {
			err = mv.reg.SwapFile(ctx, u.Name, u.Hash, g.Hash)
		}
		if ports := m.Ports[u.Name]; err == nil && ports != nil && m.Site() == m.To { // From keeps its ports for the way back
			err = mv.reg.SetPorts(ctx, u.Name, m.To, ports)
		}
		if err == nil {
			start := time.Now()
			if u.Machine == "" {
				err = mv.reg.Schedule(ctx, u.Name, m.Site())
			} else {
				err = mv.reg.Reschedule(ctx, u.Name, u.Machine, m.Site())
			}
			mv.counters.wrote(schedule.Step{Unit: u.Name, From: u.Machine, To: m.Site(), Cause: cause}, time.Since(start), err)
		}
	}
	return len(away) > 0, err
}

// observeMove reports whether all of Move.Keeps have passed their trial on a machine, or why one has failed.
func (mv *mover) observeMove(m record.Move, machine string, w *phaseWatch) (passed bool, problem string) {
	var units []trial.Unit
	for _, u := range mv.unitsOf(record.Move{Units: m.Keeps}) {
		isSecondRun := u.Stored.SecondRun.IsOn(machine) && u.Machine != machine
		if isSecondRun {
			u = mv.asSecondRun(u)
		}
		t := mv.onTrial(u, mv.verdictOn(u.Name, machine))
		t.Options.HealthGrace = trial.GraceIn(&m, u)
		if t.Changed = isSecondRun && m.Cause == record.MoveRollout && u.Name == m.Units[0] && u.Profile.Compose.IsSet(); t.Changed {
			units = slices.Insert(units, 0, t) // its first start may take long
		} else {
			units = append(units, t)
		}
	}
	passed, f := w.trial.Observe(mv.now, units, mv.continueAt)
	if f != nil {
		return false, f.Name + " " + f.Verdict.On(mv.layout.MachineName(machine)) + dataHint(f.Verdict)
	}
	if isReturning := machine != m.To; m.Cause == record.MoveRollout && !isReturning {
		changed, _ := mv.cache.Unit(m.Units[0])
		return mv.observeSites(&w.sites, changed, units, passed)
	}
	return passed, ""
}
