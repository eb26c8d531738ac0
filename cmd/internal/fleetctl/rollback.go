package fleetctl

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
)

type rollbackCmd struct {
	DryRun      bool     `short:"n" help:"Print the plan with the changed lines, but do not carry it out."`
	Data        bool     `help:"Also bring back all data from the end of that release."`
	Keep        []string `placeholder:"NAME" help:"Let the service of this unit stay as it is. With --data, name a volume that has no recovery point."`
	Yes         bool     `short:"y" help:"Do not ask. You accept a downgrade or lost writes, and confirm that a lost machine is off."`
	Application string   `arg:"" help:"Name from application list."`
	Number      string   `arg:"" optional:"" help:"Number from releases. Default: the release before the present one."`
}

// Run gives an application the content of an earlier release. See deploy.NewRollbackPlan.
func (c *rollbackCmd) Run(ctx context.Context, a *app) error {
	to, err := strconv.Atoi(cmp.Or(c.Number, "0"))
	if c.Number != "" && (err != nil || to < 1) {
		return exitCode(usageError(fmt.Errorf("%q is not the number of a release", c.Number)))
	}
	all, err := a.releases(ctx, c.Application)
	if err != nil {
		return err
	}
	const failed = "Error rolling back"
	options := deploy.RollbackOptions{To: to, Keep: c.Keep}
	if c.Data {
		options = deploy.RollbackOptions{To: to, Data: true, KeepData: c.Keep}
	}
	plan, err := deploy.NewRollbackPlan(ctx, a.api, c.Application, options)
	if err != nil {
		return a.failEach(ctx, failed, err)
	}
	a.warn(plan.Warnings...)
	if plan.Rollback.Release.Number == 0 {
		a.say("Nothing to change")
		return nil
	}
	target := all.Numbered(plan.Rollback.Release.Like)
	a.say("%s", describeTarget(target))
	if c.DryRun {
		a.showDiffs(ctx, plan)
		a.printLosses(ctx, plan.Rollback)
		return nil
	}
	if err := c.confirm(ctx, a, plan.Rollback); err != nil {
		return err
	}
	plan.Rollback.AcceptDowngrades = plan.Rollback.NeedsDowngrade()
	result, err := a.carryOut(ctx, plan, 0)
	if err != nil {
		return a.failWithResult(ctx, failed, err, result)
	}
	if c.Keep == nil {
		a.say("%s has gone back to release %d", c.Application, target.Number)
	} else {
		a.say("%s has gone back to release %d, except for %s", c.Application, target.Number, strings.Join(c.Keep, ", "))
	}
	for _, m := range plan.Rollback.Restores {
		a.say("Volume %s has the data from %s. For its later writes, see: fleetctl volume list", volumeOf(m).Name, localTime(m.Group.Time))
	}
	a.printSites(plan)
	a.note("The next apply of the unchanged folder brings the change back. Correct the folder first.")
	return nil
}

// describeTarget returns a line such as "The target is release 4 of shop, from 2026-03-01 22:00:00 UTC, by ann on m1".
func describeTarget(r record.Release) string {
	text := fmt.Sprintf("The target is %s, from %s", r, localTime(r.Time))
	if r.Author != "" {
		text += ", by " + r.Author
	}
	if r.Commit != "" {
		text += ", commit " + r.Commit
	}
	return terminal.Cell(text)
}

// confirm prints what a rollback loses, and asks if it puts data at stake.
func (c *rollbackCmd) confirm(ctx context.Context, a *app, plan *deploy.Rollback) error {
	a.printLosses(ctx, plan)
	if !plan.NeedsDowngrade() && plan.Restores == nil {
		return nil
	}
	return a.ask(ctx, c.Yes)
}

func (a *app) printLosses(ctx context.Context, plan *deploy.Rollback) {
	for _, m := range plan.Restores {
		for _, risk := range m.Risks {
			a.printRisk(ctx, deploy.VolumeRecovery{Volume: volumeOf(m), Move: m}, risk)
		}
	}
	for _, name := range plan.Downgrades {
		a.noteDowngrade(name)
		if plan.Restores == nil {
			a.note("  To let it stay, add --keep %s. To bring back its data, too, add --data", shellWord(name))
		}
	}
}

// volumeOf returns the volume that stands for the group of a restore.
func volumeOf(m record.Move) record.Volume {
	v := record.Volume{Machine: m.From}
	if len(m.Volumes) > 0 {
		v.Name = m.Volumes[0].Name
	}
	return v
}
