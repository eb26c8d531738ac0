package fleetctl

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"golang.org/x/term"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/logs"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/bundle"
)

// This file prints the warnings, events and errors of package deploy.

func (a *app) warn(warnings ...deploy.Warning) {
	for _, w := range warnings {
		a.warned = append(a.warned, w.Text)
		a.note("WARNING: %s", a.explain(w.String()))
	}
}

// reporter returns the function that prints events. It also tells what a wait is for: on a terminal, or
// if the wait is long.
func (a *app) reporter(ctx context.Context) func(deploy.Event) {
	begin, last, shown := time.Now(), time.Now(), ""
	return func(e deploy.Event) {
		switch {
		case e.Release != nil:
			a.noteRelease(*e.Release)
		case e.Change != nil:
			a.say("%s", e.Change)
			a.printLeft(ctx, e.Change.Leaves)
			for _, image := range e.Change.Images {
				a.say("  new image %s", image)
			}
			if order := e.Change.Order.String(); order != "" {
				a.say("  %s", order)
			}
		case e.Build != nil:
			a.say("%s", e.Build)
		case e.Secret != nil:
			a.say("%s", e.Secret)
		case e.Finishing != "":
			a.say("%s finishes its run with the previous file; the new file counts from the next run on", e.Finishing)
		case e.BuildOutput != "":
			a.note("  %s", e.BuildOutput)
		case e.Warning != nil:
			a.warn(*e.Warning)
		case e.Parted != nil && !slices.Contains(a.warned, e.Parted.String()):
			a.warn(deploy.Warning{Text: e.Parted.String()})
		case e.Rollout != nil && (e.Rollout.State != record.RolloutPending || e.Rollout.Message != ""):
			a.say("%s", a.describeRollout(ctx, *e.Rollout))
			for _, line := range e.Rollout.Journal {
				a.note("  %s", line)
			}
		case e.Waiting != nil && (isTerminal(a.err) || time.Since(begin) > 2*time.Minute) && time.Since(last) > attemptTime:
			text := "Checking that the units keep working"
			if i := slices.IndexFunc(e.Waiting, func(u *deploy.UnitError) bool { return u.Verdict.Reason != "" }); i >= 0 {
				text = fmt.Sprintf("Waiting (%d left): %s", len(e.Waiting), a.describe(ctx, e.Waiting[i]))
			}
			if last = time.Now(); text != shown {
				shown = text
				a.note("%s", text)
			}
		}
	}
}

// progress shows a step of long work on a terminal.
func (a *app) progress(step string) {
	if isTerminal(a.err) {
		a.note("%s", step)
	}
}

func isTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

// failEach prints one line for each joined error, and the last log lines of failed units.
func (a *app) failEach(ctx context.Context, prefix string, err error) error {
	return a.failWithResult(ctx, prefix, err, nil)
}

// interruptionOf says what a signal leaves of the changes that have ended with err.
func (a *app) interruptionOf(err error) string {
	if _, isBuild := errors.AsType[*deploy.BuildError](err); isBuild {
		return "Interrupted. The build has ended, and nothing was changed."
	}
	if a.release.Number != 0 {
		return fmt.Sprintf("Interrupted. The cluster goes on with %s. %s", a.release, nextStep(a.release))
	}
	return "Interrupted. The cluster goes on with the changes that it has received. For the rest, run the command again."
}

// failWithResult is like failEach, and also prints what runs now. The command for an undo stays the last line, for scripts.
func (a *app) failWithResult(ctx context.Context, prefix string, err error, result []deploy.Progress) error {
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		a.onInterrupt = a.interruptionOf(err)
		return err
	}
	for _, err := range flatten(err) {
		a.note("%s: %s", prefix, a.explain(a.describe(ctx, err)))
		e, ok := errors.AsType[*deploy.UnitError](err)
		switch {
		case !ok:
		case e.Journal != nil:
			for _, line := range e.Journal {
				a.note("  %s", line)
			}
		case code.Of(e.Verdict.Code).IsWrongData:
			a.note("  see: fleetctl volume accept --help")
		case e.Verdict.Kind == record.Unplaced && a.release.Cause != record.ByFailure: // else the unit is gone
			a.note("  see: fleetctl explain %s", e.Unit)
		case e.Verdict.Machine != "" && e.Verdict.Cause != record.CauseRefused && e.Verdict.Kind != record.Unknown:
			reading, cancel := context.WithTimeout(ctx, 5*time.Second)
			journal := a.api.Journal(reading, e.Verdict.Machine, e.Unit, unit.JournalOptions{Lines: logs.SearchedLines})
			lines, _ := logs.LastLines(journal, func(e unit.JournalEntry) string { return e.Message }) // the reason is printed already
			for _, line := range lines {
				a.note("  %s", line)
			}
			cancel()
		}
	}
	if a.release.Number != 0 {
		a.printOutcome(ctx, err, result)
		return exitCode(1)
	}
	if _, ok := errors.AsType[*deploy.RolloutError](err); ok {
		a.note("A unit whose rollout has failed goes back to its previous file. See: fleetctl status")
	}
	a.printResult(ctx, result)
	if slices.ContainsFunc(flatten(err), isSlowStart) {
		a.printWayBack(ctx, result)
	}
	a.printUndo(ctx, err)
	return exitCode(1)
}

func isSlowStart(err error) bool {
	e, ok := errors.AsType[*deploy.UnitError](err)
	return ok && e.Verdict.Code == code.UnitSlowStart
}

func flatten(err error) (all []error) {
	if failure, ok := err.(*deploy.ReleaseError); ok {
		return flatten(failure.Unwrap())
	}
	joined, ok := err.(interface{ Unwrap() []error })
	if !ok {
		return []error{err}
	}
	for _, err := range joined.Unwrap() {
		all = append(all, flatten(err)...)
	}
	return all
}

// describe returns the text of an error, with the name of its machine.
func (a *app) describe(ctx context.Context, err error) string {
	if e, ok := errors.AsType[*deploy.RolloutError](err); ok {
		return a.describeRollout(ctx, e.Rollout)
	}
	e, ok := errors.AsType[*deploy.UnitError](err)
	if !ok || e.Verdict.Machine == "" {
		return flagtext.Of(err)
	}
	shown := *e
	if result := e.Verdict.Result; result != "" {
		shown.Verdict.Reason = "is failed (" + result + ")" // scripts match this text
	}
	text := shown.On(a.machineName(ctx, e.Verdict.Machine, false))
	if dir := a.files[e.Unit]; dir != nil {
		text = bundle.AddLine(dir, text)
	}
	return text
}
