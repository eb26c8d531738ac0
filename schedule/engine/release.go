package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/internal/layout"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/record"
)

// releases carries out the releases of applications while its engine leads. See record.Release. Its goroutine sleeps
// until the leader finds one that is under way.
//
//	pending ─▶ restoring ─▶ clearing ─▶ sending ─▶ rolling ─▶ starting ─▶ pruning ─▶ succeeded
//	               │                       │          │           │          │
//	               └───────────────────────┴──────────┴───────────┴──────────┴─▶ failed, and a release that goes back
//
// The history has the stage, and each stage is safe to repeat. So a new leader continues a release. Only the
// trial of new units starts again.
type releases struct {
	reg      *recordstore.Registry
	journals journals
	interval time.Duration
	log      *slog.Logger
	history  *history
	wake     chan struct{} // capacity 1; has an element if a release may be under way

	// These fields are owned by the goroutine of follow.
	cache *recordstore.Cache
	runs  map[record.ApplicationName]*releaseRun
}

// releaseRun is what the leader remembers of a release that is under way.
type releaseRun struct {
	number       int
	content      release.Content
	units        []record.Unit          // of the content
	next         map[string]record.Unit // the same by name
	start        trial.Start
	since        time.Time
	firstFailure time.Time // of a new unit

	// These fields are of one iteration.
	release.History
	entry   release.Entry
	cluster []record.Unit
	layout  func() *layout.Layout
}

func newReleases(e *Engine, h *history) *releases {
	return &releases{reg: e.cfg.records(), journals: journals{e.cfg.Journal, e.log}, interval: e.interval(), log: e.log, history: h, wake: make(chan struct{}, 1)}
}

func isUnderWay(h release.History) bool { return h.Present().IsUnderWay() }

// follow advances the releases until all have ended.
func (r *releases) follow(ctx context.Context) error {
	cache, err := r.reg.Follow(ctx, recordstore.Scope{States: true})
	if err != nil {
		return err
	}
	defer cache.Close()
	r.cache = cache
	r.runs = map[record.ApplicationName]*releaseRun{}
	for {
		begin := time.Now()
		cache.TakeChanges()
		var again <-chan time.Time
		for _, h := range cache.Histories() {
			pause, err := r.advance(ctx, h.Application)
			if err != nil && ctx.Err() == nil {
				r.log.Warn("release cannot continue, retrying", "application", h.Application, "err", err)
				pause = r.interval
			}
			if pause > 0 && again == nil {
				again = time.After(pause)
			}
		}
		if !slices.ContainsFunc(cache.Histories(), isUnderWay) {
			return nil
		}
		_ = wait.Sleep(ctx, rolloutDelay+2*min(time.Since(begin), maxRolloutDelay))
		select {
		case <-ctx.Done():
			return nil
		case <-cache.Changed():
		case <-again:
		}
	}
}

// advance takes a release through its stages until it has to wait. It returns the time after which to look again even
// if nothing changes, or 0.
func (r *releases) advance(ctx context.Context, application record.ApplicationName) (pause time.Duration, _ error) {
	for ctx.Err() == nil {
		run, err := r.open(ctx, r.cache.History(application))
		if run == nil {
			return 0, err
		}
		before := run.entry
		failures, err := r.work(ctx, run)
		if invalid, ok := errors.AsType[*stepError](err); ok {
			failures, err = []record.ReleaseFailure{{Unit: invalid.unit, Message: invalid.Error()}}, nil
		}
		switch {
		case err != nil:
		case failures != nil:
			err = r.fail(ctx, run, failures)
		case run.entry.State == record.ReleaseSucceeded:
			err = r.succeed(ctx, run)
		case run.entry.State != before.State || run.entry.Waits != before.Waits:
			err = r.reg.SetHistory(ctx, run.WithPresent(run.entry))
		case run.entry.State == record.ReleaseStarting: // a trial also ends by time
			return min(max(time.Since(run.since)/50, 50*time.Millisecond), 5*time.Second), nil
		default:
			return 0, nil
		}
		if errors.Is(err, record.ErrStaleRelease) { // the cache is about to get the change
			return r.interval, nil
		}
		if err != nil {
			return 0, err
		}
	}
	return 0, nil
}

// open returns nil if no release of the application is under way.
func (r *releases) open(ctx context.Context, h release.History) (*releaseRun, error) {
	e := h.Present()
	if !e.IsUnderWay() {
		delete(r.runs, h.Application)
		return nil, nil
	}
	run := r.runs[h.Application]
	if run == nil || run.number != e.Number {
		run = &releaseRun{number: e.Number, start: trial.Start{IsPatient: true}, since: time.Now()}
		var err error
		if run.content, err = r.reg.Content(ctx, e); err != nil {
			return nil, err
		}
		if run.units, err = r.reg.UnitsOf(ctx, h.Application, run.content); err != nil {
			return nil, err
		}
		run.next = release.ByName(run.units)
		r.runs[h.Application] = run
	}
	run.History = h
	run.entry = e
	run.cluster = r.cache.Units()
	run.layout = sync.OnceValue(func() *layout.Layout { return r.cache.LayoutOf(run.cluster) })
	return run, nil
}

// work does what the stage of a release allows now. At the end of the stage, it sets the next one in run.entry.
func (r *releases) work(ctx context.Context, run *releaseRun) (failures []record.ReleaseFailure, err error) {
	isDone := true
	stage := run.entry.State
	switch stage {
	case record.ReleasePending:
	case record.ReleaseRestoring:
		isDone, failures, err = r.restore(ctx, run)
	case record.ReleaseClearing:
		isDone, err = r.remove(ctx, run, release.In(stage, run.entry.Work.Steps))
	case record.ReleaseSending:
		err = r.send(ctx, run)
	case record.ReleaseRolling:
		if isDone, failures = r.judgeRollouts(run, release.In(record.ReleaseSending, run.entry.Work.Steps)); isDone {
			err = r.sendLate(ctx, run)
		}
	case record.ReleaseStarting:
		if isDone, failures = r.judgeStarts(ctx, run); isDone && failures == nil {
			isDone, failures, err = r.passFrontends(ctx, run)
		}
	case record.ReleasePruning:
		steps := release.In(stage, run.entry.Work.Steps)
		if isDone, failures = r.judgeRollouts(run, steps); isDone {
			isDone, err = r.remove(ctx, run, slices.DeleteFunc(steps, yields))
		}
	}
	if isDone && failures == nil && err == nil {
		run.nextStage()
	}
	return failures, err
}

// nextStage skips the stages that have no work. The steps are from the moment at which the data is ready.
func (run *releaseRun) nextStage() {
	e := &run.entry
	has := func(stage record.ReleaseState) bool { return len(release.In(stage, e.Work.Steps)) > 0 }
	e.Waits = ""
	switch e.State {
	case record.ReleasePending, record.ReleaseRestoring:
		if e.State == record.ReleasePending && e.WithData {
			e.State = record.ReleaseRestoring
			return
		}
		e.Work.Steps = release.Steps(run.cluster, run.units, *e)
		if e.State = record.ReleaseSending; has(record.ReleaseClearing) {
			e.State = record.ReleaseClearing
		}
	case record.ReleaseClearing:
		e.State = record.ReleaseSending
	case record.ReleaseSending:
		e.State = record.ReleaseRolling
	case record.ReleaseRolling:
		e.State = record.ReleaseStarting
	case record.ReleaseStarting:
		if e.State = record.ReleaseSucceeded; has(record.ReleasePruning) {
			e.State = record.ReleasePruning
		}
	case record.ReleasePruning:
		e.State = record.ReleaseSucceeded
	}
}

func (r *releases) succeed(ctx context.Context, run *releaseRun) error {
	if err := r.reg.CompleteRelease(ctx, run.History, run.content, run.units); err != nil {
		return err
	}
	r.log.Info("release has succeeded", "application", run.Application, "number", run.number)
	r.history.add(record.Event{Kind: record.EventRollout, Text: fmt.Sprintf("%s has succeeded", run.entry)})
	if run.entry.Cause.GoesBack() {
		return r.reg.GiveBackHosts(ctx, run.entry)
	}
	return nil
}

func (r *releases) fail(ctx context.Context, run *releaseRun, failures []record.ReleaseFailure) error {
	next, err := r.reg.FailRelease(ctx, run.entry, failures)
	if err != nil {
		return err
	}
	first := failures[0]
	text := fmt.Sprintf("%s has failed: %s: %s", run.entry, cmp.Or(first.Unit, "its data"), first.Message)
	if next.Number != run.number {
		text += fmt.Sprintf("; release %d goes back to %d", next.Number, next.Like)
	}
	r.log.Warn("release has failed", "application", run.Application, "number", run.number, "unit", first.Unit, "reason", first.Message)
	r.history.add(record.Event{Kind: record.EventRollout, Unit: first.Unit, Machine: first.Machine, Problem: true, Text: text})
	if next.Number == run.number { // it has no way back
		return r.reg.GiveBackHosts(ctx, run.entry)
	}
	return nil
}

// awaitsSecrets reports whether a release is about to give the secrets of a unit their earlier values. The previous
// file of the unit must not start before that.
func awaitsSecrets(cache *recordstore.Cache, u record.Unit) bool {
	e := cache.History(u.Application).Present()
	hasOtherValue := slices.ContainsFunc(release.SecretsOf(u), func(name string) bool { return slices.Contains(e.Work.Secrets, name) })
	if e.Cause == record.ByFailure {
		return hasOtherValue && !e.HasReached(record.ReleaseRolling)
	}
	return hasOtherValue && e.Base != 0
}
