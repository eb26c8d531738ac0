package fleetctl

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
)

type applyCmd struct {
	DryRun bool `short:"n" help:"Print the changes, but do not make them."`
	Print  bool `help:"Print the Quadlet files for the Compose file, and change nothing."`
	folderFlags
	Yes     bool          `short:"y" help:"Do not ask on a terminal before --prune destroys units."`
	Timeout time.Duration `default:"1m" help:"Time for a new unit to work. A Compose project has its own limits by default."`
}

// Run makes the cluster run the units of a directory. See package deploy.
func (c *applyCmd) Run(ctx context.Context, a *app, line *kong.Context) error {
	if c.Print {
		return c.print(ctx, a)
	}
	plan, err := c.plan(ctx, a, "Error applying units")
	if err != nil {
		return err
	}
	if a.showPlan(ctx, plan, c.DryRun); c.DryRun {
		if slices.ContainsFunc(plan.Changes, func(c deploy.Change) bool { return c.Verb == record.Replace }) {
			a.note("To see the changed lines, run fleetctl diff with the same arguments.")
		}
		return nil
	}
	if c.Prune && !c.Yes && !a.confirm(ctx, "These units are not in "+cmp.Or(c.Dir, "the project"), plan.Changes) {
		return a.fail("Nothing was changed")
	}
	if a.project != nil && !isGiven(line, "timeout") {
		c.Timeout = 0 // a migration or a start period may take longer
	}
	result, err := a.carryOut(ctx, plan, c.Timeout)
	if errors.Is(err, record.ErrStaleRelease) {
		return a.fail("Error applying units: %v\nCheck that your folder has that change, too. Then apply again.", err)
	}
	if err != nil {
		return a.failWithResult(ctx, "Error applying units", err, result)
	}
	if len(plan.Builds) > 0 && len(plan.Changes) == 0 {
		a.say("Nothing to change: the build has given the same image")
	}
	a.printSites(plan)
	return nil
}

func (a *app) printSites(plan *deploy.Plan) {
	for _, url := range plan.Sites() {
		a.say("Site: %s", url)
	}
}

// carryOut applies a plan, and prints its progress. It returns what runs in the end, or nil if it cannot tell.
func (a *app) carryOut(ctx context.Context, plan *deploy.Plan, timeout time.Duration) (result []deploy.Progress, err error) {
	report := a.reporter(ctx)
	live := a.newLiveLines()
	if live != nil {
		report = a.liveReporter(ctx, live)
	}
	err = plan.Apply(ctx, a.api, deploy.WaitOptions{Timeout: timeout, Report: func(e deploy.Event) {
		if e.Result != nil {
			result = e.Result
		}
		report(e)
	}})
	switch {
	case live == nil:
	case isOvertaken(err): // the lines are about files that no longer run
		live.show(nil)
	case err != nil && result != nil: // printResult has the same lines, in full length
		live.show(nil)
	}
	return result, err
}

// printResult tells what runs after a failure.
func (a *app) printResult(ctx context.Context, result []deploy.Progress) {
	if result == nil {
		return
	}
	a.note("This runs now:")
	for _, line := range a.progressLines(ctx, result) {
		a.note("  %s", line)
	}
}

// print needs no cluster.
func (c *applyCmd) print(ctx context.Context, a *app) error {
	c.Compose = new(true)
	if _, err := c.read(ctx, a); err != nil {
		return err
	}
	return a.printFile(a.project.Quadlets())
}

// showPlan prints the warnings of a plan, and in a dry run its changes.
func (a *app) showPlan(ctx context.Context, plan *deploy.Plan, isDryRun bool) {
	if a.warn(plan.Warnings...); len(plan.Changes)+len(plan.Secrets) == 0 {
		a.say("Nothing to change")
	}
	if !isDryRun {
		return
	}
	a.showPreparations(plan)
	for _, change := range plan.Changes {
		a.reporter(ctx)(deploy.Event{Change: &change})
	}
}

// showPreparations prints what a plan does before it changes units.
func (a *app) showPreparations(plan *deploy.Plan) {
	for _, build := range plan.Builds {
		a.say("%s", build)
	}
	for _, secret := range plan.Secrets {
		a.say("%s", secret)
	}
}

// confirm asks before units are destroyed, if a person can see the question. Their data stays, so a script goes on.
func (a *app) confirm(ctx context.Context, heading string, changes []deploy.Change) bool {
	var names []string
	for _, change := range changes {
		if change.Verb == record.Destroy {
			names = append(names, change.Unit)
		}
	}
	if names == nil || !isTerminal(a.in) || !isTerminal(a.err) {
		return true
	}
	a.note("%s, and will be destroyed:\n  %s", heading, strings.Join(names, "\n  "))
	return a.ask(ctx, false) == nil
}
