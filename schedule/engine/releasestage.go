package engine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/releases/depends"
	"github.com/strakeproject/strake/schedule/internal/releases/release"
	"github.com/strakeproject/strake/schedule/internal/releases/trial"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
)

// This file has the work in each stage of a release.

// stepError is a step that the registry has refused. A retry does not help, so the release fails.
type stepError struct {
	unit string
	error
}

// refusal turns an invalid request into a stepError.
func refusal(name string, err error) error {
	if invalid, ok := errors.AsType[*record.InvalidError](err); ok {
		return &stepError{name, invalid}
	}
	return err
}

// restore requests the moves that bring back the data, and waits for them. They give the units beside the data their
// earlier files, so the secrets come first.
func (r *releases) restore(ctx context.Context, run *releaseRun) (isDone bool, failures []record.ReleaseFailure, _ error) {
	isDone = true
	for i, q := range run.entry.Work.Restores {
		batch := fmt.Sprintf("%s-%d-%d", run.entry.Content, run.entry.Time.UnixMilli(), i)
		moves := r.cache.Moves()
		at := slices.IndexFunc(moves, func(m record.Move) bool { return m.Batch == batch })
		switch {
		case at < 0:
			if err := r.reg.WriteSecrets(ctx, run.entry, run.content, run.cluster); err != nil {
				return false, nil, refusal("", err)
			}
			_, err := r.reg.RequestRecoveryAs(ctx, q, batch)
			if _, isRefused := errors.AsType[*record.InvalidError](err); isRefused {
				failures = append(failures, record.ReleaseFailure{Message: err.Error()})
				continue
			}
			if err != nil {
				return false, nil, err
			}
			isDone = false
		case !moves[at].Finished():
			isDone = false
		case moves[at].Phase != record.MoveComplete:
			failures = append(failures, record.ReleaseFailure{Message: moves[at].Message, Machine: moves[at].To})
		}
	}
	if !isDone { // the way back must not begin while another restore changes files
		return false, nil, nil
	}
	if failures == nil { // units may have given up on the damaged data
		for _, u := range run.cluster {
			isDown := release.IsMember(u, run.Application) && release.IsDown(run.layout().Judge(u.Name, r.cache.States(u.Name)))
			if isDown {
				run.entry.Work.StartAgain = append(slices.Clip(run.entry.Work.StartAgain), u.Name)
			}
		}
	}
	return true, failures, nil
}

// remove destroys units, and reports whether they have stopped. It first lets the jobs finish that it would cut short.
func (r *releases) remove(ctx context.Context, run *releaseRun, steps []release.Step) (isDone bool, _ error) {
	var doomed []record.Unit
	for _, s := range steps {
		if u, exists := r.cache.Unit(s.Unit); exists && u.Application == run.Application {
			doomed = append(doomed, u)
		}
	}
	if doomed != nil && run.entry.Cause != record.ByDestroy && !run.entry.Cause.GoesBack() {
		verdicts := func(name string) []record.Verdict { return run.layout().Judge(name, r.cache.States(name)) }
		if job, machine := release.JobInTheWay(doomed, run.cluster, verdicts); job.Name != "" {
			run.entry.Waits = depends.DescribeWait(job, r.cache.MachineName(machine))
			return false, r.stopTimers(ctx, doomed)
		}
	}
	run.entry.Waits = ""
	for _, u := range doomed {
		if err := r.reg.DestroyUnit(ctx, u.Name); err != nil && !errors.Is(err, recordstore.ErrUnitNotFound) {
			return false, err
		}
	}
	return !slices.ContainsFunc(steps, func(s release.Step) bool {
		_, isOfOthers := r.cache.Unit(s.Unit)
		return !isOfOthers && len(r.cache.States(s.Unit)) > 0
	}), nil
}

func (r *releases) stopTimers(ctx context.Context, units []record.Unit) (err error) {
	for _, u := range units {
		if unit.Name(u.Name).Suffix() == ".timer" && u.DesiredState == record.Launched {
			err = errors.Join(err, r.reg.SetDesiredState(ctx, u.Name, record.Loaded))
		}
	}
	return err
}

// send writes the secrets and the units. A hold lets the changes take effect together, and stays after an error.
func (r *releases) send(ctx context.Context, run *releaseRun) error {
	steps := release.In(record.ReleaseSending, run.entry.Work.Steps)
	var names []string
	for _, s := range steps {
		names = append(names, s.Unit)
	}
	for _, u := range run.cluster { // a held unit without a machine has no ties, so the others must not be placed meanwhile
		isWaiting := u.Machine == "" && u.DesiredState != record.Inactive && !u.Global()
		if _, isOwn := run.next[u.Name]; steps != nil && isOwn && isWaiting && !slices.Contains(names, u.Name) {
			names = append(names, u.Name)
		}
	}
	var held time.Time
	hold := func() error {
		if names == nil || time.Since(held) < 10*time.Second {
			return nil
		}
		held = time.Now()
		return r.reg.BeginBatch(ctx, names)
	}
	err := hold()
	if err == nil {
		err = refusal("", r.reg.WriteSecrets(ctx, run.entry, run.content, run.cluster))
	}
	for _, s := range steps {
		if err == nil {
			err = hold()
		}
		if err == nil {
			err = r.take(ctx, run, s)
		}
	}
	if err == nil {
		err = r.reg.AdjustRuns(ctx, run.History, run.units)
	}
	if err != nil || names == nil {
		return err
	}
	return r.reg.EndBatch(ctx, names)
}

func (r *releases) take(ctx context.Context, run *releaseRun, s release.Step) error {
	return refusal(s.Unit, r.reg.TakeStep(ctx, s, run.next[s.Unit], run.entry.Cause.GoesBack()))
}

// judgeRollouts reports whether the rollouts of a release have ended well, or why not.
func (r *releases) judgeRollouts(run *releaseRun, steps []release.Step) (isDone bool, failures []record.ReleaseFailure) {
	isDone = true
	var followers []record.ReleaseFailure
	failedAt := map[string]time.Time{}
	for _, s := range steps {
		u, _ := r.cache.Unit(s.Unit)
		if s.Verb != record.Replace || u.Rollout == nil {
			continue
		}
		if u.Rollout.State != record.RolloutFailed || u.Rollout.New != run.next[s.Unit].Hash {
			isDone = isDone && !u.RollingOut()
			continue
		}
		f := record.ReleaseFailure{
			Unit:         u.Name,
			Machine:      u.Rollout.Machine,
			Journal:      u.Rollout.Journal,
			Message:      u.Rollout.Message,
			Hash:         u.Rollout.New.String(),
			PreviousHash: u.Rollout.Old.String(),
		}
		if u.Rollout.Failed.IsZero() { // it has only followed another one, whose failure is written last
			followers = append(followers, f)
		} else {
			failures = append(failures, f)
			failedAt[u.Name] = u.Rollout.Failed
		}
	}
	slices.SortStableFunc(failures, func(a, b record.ReleaseFailure) int { return failedAt[a.Unit].Compare(failedAt[b.Unit]) })
	if failures == nil && isDone {
		failures = followers
	}
	return isDone && failures == nil, failures
}

// sendLate takes the steps that have waited for the rollouts.
func (r *releases) sendLate(ctx context.Context, run *releaseRun) (err error) {
	var restarts []string
	for _, s := range release.In(record.ReleaseStarting, run.entry.Work.Steps) {
		u, _ := r.cache.Unit(s.Unit)
		switch {
		case s.Verb != record.Restart:
			err = errors.Join(err, r.take(ctx, run, s))
		case u.DesiredState == record.Launched && u.Move == nil: // a move starts it anyway
			restarts = append(restarts, s.Unit)
		}
	}
	if err != nil || restarts == nil {
		return err
	}
	run.entry.Work.Restarts, err = r.reg.RequestRestart(ctx, restarts)
	return err
}

// judgeStarts reports whether the units work that have got a new file without a rollout, or why not. A unit that the
// release has only started again was down before, and so does not count.
func (r *releases) judgeStarts(ctx context.Context, run *releaseRun) (isDone bool, failures []record.ReleaseFailure) {
	isDone = true
	now := time.Now()
	for _, s := range run.entry.Work.Steps {
		u, exists := r.cache.Unit(s.Unit)
		next := run.next[s.Unit]
		hasHadTrial := u.Rollout != nil && u.Rollout.New == next.Hash
		isOnTrial := s.IsNewFile && next.DesiredState != record.Inactive && !hasHadTrial
		if !exists || !isOnTrial || s.Verb == record.Destroy || u.Hash != next.Hash || u.DesiredState != next.DesiredState {
			continue
		}
		if run.entry.Cause.GoesBack() && run.layout().IsHomeDown(u.Name) { // that is no fault of a file that has worked
			continue
		}
		verdicts := slices.DeleteFunc(run.layout().Judge(u.Name, r.cache.States(u.Name)), func(v record.Verdict) bool {
			return u.DesiredState == record.Loaded && v.Cause == record.CauseExit // that was an earlier run
		})
		if run.start.Observe(now, u, cmp.Or(run.entry.Work.Grace, trial.Grace(u)), verdicts) != nil {
			isDone = false
		}
	}
	failed := run.start.Failures()
	if failed != nil {
		run.firstFailure = cmp.Or(run.firstFailure, now)
		if !isDone && now.Sub(run.firstFailure) <= trial.PlaceWait+time.Second { // the user learns all mistakes at once
			return false, nil
		}
	}
	for _, f := range failed {
		failure := record.ReleaseFailure{Unit: f.Unit, Machine: f.Verdict.Machine, Message: "unit " + f.Verdict.String(), Verdict: f.Verdict, After: f.After}
		if failures == nil {
			failure.Journal = r.journals.lastLines(ctx, r.cache, failure.Machine, f.Unit)
		}
		failures = append(failures, failure)
	}
	for _, m := range r.cache.Moves() {
		switch {
		case m.Batch != run.entry.Work.Restarts:
		case !m.Finished():
			isDone = false
		case m.Phase == record.MoveFailed:
			failures = append(failures, record.ReleaseFailure{Unit: m.Units[0], Machine: m.To, Message: m.Message})
		}
	}
	return isDone, failures
}
