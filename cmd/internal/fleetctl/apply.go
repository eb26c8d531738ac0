package fleetctl

import (
	"context"
	"errors"
	"os"
	"time"

	"github.com/strakeproject/strake/schedule/deploy"
)

type applyCmd struct {
	DryRun  bool          `short:"n" help:"Print the changes, but do not make them."`
	Prune   bool          `help:"Destroy all units of the cluster that the directory does not contain."`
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
	if a.warn(plan.Warnings...); len(plan.Changes) == 0 {
		a.say("Nothing to change")
	}
	report := a.reporter(ctx)
	if !c.DryRun {
		return a.failEach(ctx, "Error applying units", plan.Apply(ctx, a.api, deploy.WaitOptions{Timeout: c.Timeout, Report: report}))
	}
	for _, change := range plan.Changes {
		report(deploy.Event{Change: &change})
	}
	return nil
}
