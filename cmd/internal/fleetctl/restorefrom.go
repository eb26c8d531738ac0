package fleetctl

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
)

type applicationRestoreCmd struct {
	From   string `required:"" placeholder:"APPLICATION" help:"Application whose data is read. It runs on, and does not change."`
	At     string `placeholder:"TIME" xor:"data" help:"Use its last backup up to a time, such as 3h, 22:00 or 2026-03-01. Default: its present data."`
	Kept   string `placeholder:"NAME" xor:"data" help:"Use its kept data, or its point from before an update, from volume list."`
	DryRun bool   `short:"n" help:"Print the plan, but change nothing."`
	Yes    bool   `short:"y" help:"Do not ask. A script needs this."`
	Name   string `arg:"" help:"Application whose data is replaced."`
}

// Run shows what is replaced, asks, and waits until the application works on the other data.
func (c *applicationRestoreCmd) Run(ctx context.Context, a *app) error {
	at, err := api.ParseSince(c.At, time.Now())
	if err != nil {
		return exitCode(usageError(err))
	}
	if err := a.connect(ctx); err != nil {
		return err
	}
	plan, err := deploy.NewRestorePlan(ctx, a.api, c.Name, deploy.DataSource{Application: c.From, At: at, Kept: c.Kept})
	if err != nil {
		return withoutStatus(err)
	}
	c.printPlan(ctx, a, plan)
	if c.DryRun {
		return nil
	}
	if err := a.ask(ctx, c.Yes); err != nil {
		return err
	}
	a.onInterrupt = "Interrupted. The cluster goes on with the volumes that it has begun. For the rest, run the command again."
	at, err = plan.Apply(ctx, a.api, func(step string) { a.note("%s", step) })
	if err != nil && !at.IsZero() {
		a.notePasswords(plan)
	}
	if err != nil {
		return withoutStatus(err)
	}
	a.say("%s has the data of %s from %s", plan.Application, plan.From, localTime(at))
	for _, v := range plan.Volumes {
		if !v.IsPooled {
			a.say("The former files of %s stay beside it, in a folder whose name ends with .kept-1 or a later number", v.Volume.Name)
		}
	}
	if slices.ContainsFunc(plan.Volumes, func(v deploy.ReplacedVolume) bool { return v.IsPooled }) {
		a.say("Its former data is now kept data, see: fleetctl volume list")
	}
	return nil
}

func (c *applicationRestoreCmd) printPlan(ctx context.Context, a *app, p *deploy.RestorePlan) {
	describe := func(v record.Volume, hasSize bool) string {
		text := v.Name + " on " + a.where(ctx, v)
		if size := sizeColumn(p.Sizes, v.Files()); size != "" && hasSize {
			text += " (" + size + ")"
		}
		return text
	}
	a.say("This REPLACES the data of %s with that of %s, which is only read.", p.Application, p.From)
	for _, v := range p.Volumes {
		a.say("  replace %s with %s", describe(v.Volume, true), describe(v.From, c.At+c.Kept == ""))
	}
	for _, v := range p.Unpaired {
		a.say("  keep %s: %s has no such data", describe(v, false), p.From)
	}
	for _, v := range p.Unused {
		a.say("  leave out %s: no volume of %s gets it", describe(v, false), p.Application)
	}
	for _, site := range p.Sites {
		a.say("  show that data at %s", site)
	}
	if p.Units != nil {
		a.say("  restart %s", strings.Join(p.Units, ", "))
	}
	if p.Jobs != nil {
		a.say("  run %s again", strings.Join(p.Jobs, ", "))
	}
	for _, k := range p.Surplus {
		a.say("  delete the kept data %s, which a restore has replaced at %s", k.Name, localTime(k.Time))
	}
	if p.IsReversed {
		a.note("WARNING: so far %s has got its data from %s. Are the two names mixed up?", p.From, p.Application)
	}
	a.notePasswords(p)
}

func (a *app) notePasswords(p *deploy.RestorePlan) {
	if names := slices.Concat(p.Secrets, p.Passwords); len(names) > 0 {
		a.note("%s keeps its own values of %s, but a database brings the password of %s in its data.", p.Application, strings.Join(names, ", "), p.From)
		a.note(`To let the database set its password at each start, see "Staging beside production" in docs/compose.md.`)
	}
}
