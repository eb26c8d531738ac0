package fleetctl

import (
	"context"
	"time"

	"github.com/strakeproject/strake/schedule/deploy"
)

type scaleCmd struct {
	emptyFlag
	DryRun  bool          `short:"n" help:"Print the changes, but do not make them."`
	Timeout time.Duration `default:"1m" help:"Time for a new instance to work."`
	Scales  []string      `arg:"" name:"name=number" help:"Stored templates with their numbers of instances, such as web=3."`
}

// Run starts and destroys numbered instances. See deploy.NewScalePlan.
func (c *scaleCmd) Run(ctx context.Context, a *app) error {
	var scales []deploy.Scale
	for _, arg := range c.Scales {
		s, err := deploy.ParseScale(arg)
		if err != nil {
			return exitCode(usageError(err))
		}
		s.StartEmpty = c.StartEmpty
		scales = append(scales, s)
	}
	if err := a.connect(ctx); err != nil {
		return err
	}
	const failed = "Error scaling units"
	plan, err := deploy.NewScalePlan(ctx, a.api, scales...)
	if err != nil {
		return a.failEach(ctx, failed, err)
	}
	if a.showPlan(ctx, plan, c.DryRun); c.DryRun {
		return nil
	}
	return a.failEach(ctx, failed, plan.Apply(ctx, a.api, deploy.WaitOptions{Timeout: c.Timeout, Report: a.reporter(ctx)}))
}
