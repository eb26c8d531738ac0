package agent

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/container/twin"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/releases/planned"
	"github.com/strakeproject/strake/schedule/internal/sites/sitecheck"
	"github.com/strakeproject/strake/schedule/record"
)

const (
	// A failed unit starts again after minHeal. The delay doubles with each restart, up to maxHeal.
	minHeal = 5 * time.Second
	maxHeal = 5 * time.Minute
	// minUnhealthy is like minHeal, for a unit that was healthy and now fails its checks.
	minUnhealthy = 15 * time.Second
	// A unit that has failed for moveAfter asks for another machine. This time grows fourfold whenever no
	// machine is left, up to maxMoveAfter.
	moveAfter    = 30 * time.Second
	maxMoveAfter = time.Hour
)

// illness is a series of failures of one unit on this machine.
type illness struct {
	since   time.Time     // of the first failure, or of the last request for a move; zero while the unit is well
	failing time.Time     // begin of the present failure; zero if there is none
	cure    time.Duration // for which the unit must work to end the series, see shortRun
	heals   int           // restarts by heal
	recycle bool          // the unit must be unloaded, and then starts again
}

// doubled returns d·2ⁿ, but at most limit or d.
func doubled(d time.Duration, n int, limit time.Duration) time.Duration {
	return max(d, min(min(d, limit)<<min(n, 16), limit))
}

// heal restarts a unit that fails or stays unhealthy, and asks for another machine if that does not help.
// It returns Run.Heals. Rollouts and moves judge their units themselves.
func (r *reconciler) heal(ctx context.Context, u desiredUnit, rec unitReport) int {
	h, now := r.history(u.Name), time.Now()
	isBlocked := u.paused || u.barrier != "" || rec.run.Data.Volume != ""
	isFirstRun := u.Profile.Oneshot && !hasSucceeded(u)
	isExempt := u.Options.NoHeal || u.Profile.Job || isFirstRun
	if !r.heals || isExempt || u.DesiredState != record.Launched || isBlocked {
		h.illness = illness{}
		return 0
	}
	v := r.judge(u, rec, "")
	r.noteWork(u, rec, v)
	if v.OK && h.well.IsZero() {
		h.well = now
	}
	if rec.health == record.Healthy {
		h.healthyRun, h.warmUp = rec.state.Since, cmp.Or(h.warmUp, min(max(now.Sub(rec.state.Since), 1), u.StartLimit()))
	}
	if v.OK && !h.since.IsZero() && r.isPast(h.well.Add(h.cure)) {
		h.illness = illness{}
	}
	// Without a HealthTimeout, a start may take as long as systemd allows.
	mayTakeLong := v.Cause == record.CauseHung && u.Options.HealthTimeout == 0
	mustStayDown := v.Cause == record.CauseExit && !r.jobs.hasWorked(u) && !hasSucceeded(u)
	isWell := v.Kind != record.Failing && v.Kind != record.Unhealthy
	if isWell || mayTakeLong || mustStayDown || r.delayed[u.Name].IsSet() || h.recycle {
		h.failing = time.Time{}
		return h.heals
	}
	if h.failing.IsZero() {
		h.failing, h.since = now, cmp.Or(h.since, now)
		if ran := now.Sub(h.well); ran < shortRun {
			h.cure = 2 * ran
		} else if ran > 2*maxHeal && !h.well.IsZero() {
			h.outlived = u.LastMove(record.MoveHeal).Batch
		}
		h.cure, h.well = max(h.cure, minCalm), time.Time{}
	}
	isSecondCopy := u.Machine != r.machine.ID || twin.IsStandIn(u.Name)
	if !planned.Any(u.Unit, func(w planned.Work) bool { return w.SuspendsHealing(isSecondCopy) }) {
		r.treat(ctx, u, rec, v)
	}
	return h.heals
}

// judge returns the verdict on a record as if the agent had not healed the unit.
func (r *reconciler) judge(u desiredUnit, rec unitReport, trigger string) record.Verdict {
	rec.run.Heals = 0
	return record.Judge(u.original(), r.publisher.unitState(u.Name, rec), trigger)
}

// failsWithTheProxy reports whether a unit is unhealthy because its check asks whether this machine can serve.
// Such a unit leads clients here, and a restart cannot help it.
func (r *reconciler) failsWithTheProxy(u desiredUnit, v record.Verdict) bool {
	asksProxy := strings.HasSuffix(u.Options.HealthCheck, sitecheck.ReadinessPath)
	return asksProxy && v.Kind == record.Unhealthy && r.machine.Conditions[record.CannotServe] != ""
}

// treat takes the next step for a unit that does not work, if it is due.
func (r *reconciler) treat(ctx context.Context, u desiredUnit, rec unitReport, v record.Verdict) {
	h := r.history(u.Name)
	var delay time.Duration // stays 0 if systemd or the reconciler retries the unit anyway
	switch {
	case v.Cause == record.CauseExit || v.Cause == record.CauseHung:
		delay = minHeal
	case v.Kind == record.Unhealthy && rec.isSlow: // a restart would drop all requests in its queue
		delay = lateAnswerLimit
	case v.Kind == record.Unhealthy && h.healthyRun.Equal(v.Since):
		delay = minUnhealthy
	case v.Kind == record.Unhealthy:
		delay = u.StartLimit()
	}
	isDue := r.isPast(h.failing.Add(doubled(delay, h.heals, maxHeal)))
	isHopeless := delay == 0 || h.heals > 0
	if isHopeless && v.Kind == record.Unhealthy && !isDue { // it may be warming up, as it did the first time
		isHopeless = h.warmUp > 0 && r.isPast(h.failing.Add(cmp.Or(u.Options.HealthTimeout, max(moveAfter, 3*h.warmUp))))
	}
	last := u.LastMove(record.MoveHeal)
	if last.Hash != u.stored.String() || last.Batch == h.outlived {
		last = record.Move{}
	}
	patience := doubled(moveAfter, 2*last.Rounds, maxMoveAfter)
	isMachineAtFault := r.machine.Conditions.BreaksUnits() || r.failsWithTheProxy(u, v)
	if isMachineAtFault && last.Rounds == 0 {
		isHopeless, patience = true, minHeal
	}
	if isHopeless && !r.alone && !u.Global() && u.Move == nil && r.isPast(h.since.Add(patience)) {
		h.since = time.Now()
		r.isPast(h.since.Add(moveAfter))
		m := record.Move{Units: []string{u.Name}, Cause: record.MoveHeal, From: r.machine.ID, Rounds: last.Rounds, Hash: u.stored.String()}
		m.Tried = slices.Compact(append(slices.Clip(last.Tried), m.From))
		r.chores.running.Go(func() {
			r.log.Warn("unit keeps failing, asking for another machine", "unit", u.Name, "reason", v, "err", r.registry.AddMove(ctx, m))
		})
	}
	if isDue && delay > 0 {
		h.heals, h.failing = h.heals+1, time.Time{}
		if v.Cause == record.CauseExit {
			h.again = "it " + v.String()
		} else {
			h.recycle = !r.prepare(ctx, load, u, rec.state).holds() // without the store, it might not load again
		}
		wait.Notify(r.changed)
	}
}
