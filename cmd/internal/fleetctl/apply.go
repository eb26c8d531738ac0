package fleetctl

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/deploy"
)

type applyCmd struct {
	DryRun   bool          `short:"n" help:"Print the changes, but do not make them."`
	Prune    bool          `help:"Destroy the units that the directory lacks, except those of other applications."`
	Pull     bool          `help:"Roll out the latest images of the registries."`
	Name     string        `help:"Name of the application. Default: the name of the directory."`
	TakeOver bool          `help:"Replace units of other applications, and use their data."`
	Owner    string        `placeholder:"USER[:HOME]" help:"Run Quadlet files as the rootless Podman of this user would."`
	Yes      bool          `short:"y" help:"Do not ask on a terminal before --prune destroys units."`
	Timeout  time.Duration `default:"1m" help:"Time for a new unit to work."`
	Dir      string        `arg:"" type:"existingdir" help:"Directory with unit files."`
}

// Run makes the cluster run the units of a directory. See package deploy.
func (c *applyCmd) Run(ctx context.Context, a *app) error {
	folder, err := deploy.ReadDir(c.Dir)
	if a.warn(folder.Warnings...); errors.Is(err, deploy.ErrNoUnits) {
		return a.fail("Error reading units: %s contains no unit files", c.Dir)
	}
	if err != nil {
		return a.failEach(ctx, "Error reading units", err)
	}
	if err := a.connect(ctx); err != nil {
		return err
	}
	if c.Pull {
		a.progress("Pulling the latest images")
	}
	plan, err := deploy.NewPlan(ctx, a.api, folder, deploy.PlanOptions{
		Prune: c.Prune, Pull: c.Pull, Application: c.Name, TakeOver: c.TakeOver, Owner: c.Owner,
	})
	if err != nil {
		return a.failEach(ctx, "Error applying units", err)
	}
	if a.showPlan(ctx, plan, c.DryRun); c.DryRun {
		return nil
	}
	if !c.Yes && !a.confirm(ctx, "These units are not in "+c.Dir, plan.Changes) {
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
func (a *app) confirm(ctx context.Context, heading string, changes []deploy.Change) bool {
	var names []string
	for _, change := range changes {
		if change.Verb == deploy.Destroy {
			names = append(names, change.Unit)
		}
	}
	if names == nil || !isTerminal(a.in) || !isTerminal(a.err) {
		return true
	}
	a.note("%s:\n  %s", heading, strings.Join(names, "\n  "))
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
