package fleetctl

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/deploy"
)

type applyCmd struct {
	DryRun  bool          `short:"n" help:"Print the changes, but do not make them."`
	Prune   bool          `help:"Destroy all units of the cluster that the directory does not contain."`
	Yes     bool          `short:"y" help:"Do not ask on a terminal before --prune destroys units."`
	Timeout time.Duration `default:"1m" help:"Time for a new unit to work."`
	Dir     string        `arg:"" type:"existingdir" help:"Directory with unit files."`
}

// Run makes the cluster run the units of a directory. See package deploy.
func (c *applyCmd) Run(ctx context.Context, a *app) error {
	folder, err := deploy.Read(os.DirFS(c.Dir))
	if a.warn(folder.Warnings...); errors.Is(err, deploy.ErrNoUnits) {
		return a.fail("Error reading units: %s contains no unit files", c.Dir)
	}
	if err != nil {
		return a.failEach(ctx, "Error reading units", err)
	}
	if err := a.connect(ctx); err != nil {
		return err
	}
	plan, err := deploy.NewPlan(ctx, a.api, folder, deploy.PlanOptions{Prune: c.Prune})
	if err != nil {
		return a.failEach(ctx, "Error applying units", err)
	}
	if a.showPlan(ctx, plan, c.DryRun); c.DryRun {
		return nil
	}
	if !c.confirm(ctx, a, plan.Changes) {
		return a.fail("Nothing was changed")
	}
	return a.failEach(ctx, "Error applying units", plan.Apply(ctx, a.api, deploy.WaitOptions{Timeout: c.Timeout, Report: a.reporter(ctx)}))
}

// showPlan prints the warnings of a plan, and in a dry run its changes.
func (a *app) showPlan(ctx context.Context, plan *deploy.Plan, isDryRun bool) {
	if a.warn(plan.Warnings...); len(plan.Changes) == 0 {
		a.say("Nothing to change")
	}
	for _, change := range plan.Changes {
		if isDryRun {
			a.reporter(ctx)(deploy.Event{Change: &change})
		}
	}
}

// confirm asks before units are destroyed, if a person can see the question and answer it.
func (c *applyCmd) confirm(ctx context.Context, a *app, changes []deploy.Change) bool {
	var names []string
	for _, change := range changes {
		if change.Verb == deploy.Destroy {
			names = append(names, change.Unit)
		}
	}
	if names == nil || c.Yes || !isTerminal(a.in) || !isTerminal(a.err) {
		return true
	}
	a.note("These units are not in %s:\n  %s", c.Dir, strings.Join(names, "\n  "))
	fmt.Fprint(a.err, "Destroy them? [y/N] ")
	answer := make(chan string, 1)
	go func() {
		line, _ := bufio.NewReader(a.in).ReadString('\n') // the end of the input means no
		answer <- strings.ToLower(strings.TrimSpace(line))
	}()
	select {
	case <-ctx.Done():
		return false
	case word := <-answer:
		return word == "y" || word == "yes"
	}
}
