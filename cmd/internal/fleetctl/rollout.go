package fleetctl

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/deploy"
	"github.com/strakeproject/strake/schedule/record"
)

// rolloutCmd has the subcommands of "fleetctl rollout". A rollout of a new file begins with
// "fleetctl start --replace" or "fleetctl apply".
type rolloutCmd struct {
	Status rolloutStatusCmd `cmd:"" help:"Show which units have their new file, which wait, and which have failed."`
	Undo   rolloutUndoCmd   `cmd:"" help:"Take back the last change of units, with the rest of their application."`
}

type rolloutStatusCmd struct {
	nameFlags
	tableFlags
	Fields string   `default:"unit,state,hash,message" help:"Columns: hash, host, machine, message, previous, state, unit."`
	Units  []string `arg:"" optional:"" name:"name" help:"Applications, services, units or patterns. Default: all."`
}

// Run lists the last rollout of each unit. Below the table it prints the journals of failed units.
func (c *rolloutStatusCmd) Run(ctx context.Context, a *app) error {
	columns := map[string]column[api.Rollout]{
		"unit":     func(_ context.Context, r api.Rollout) string { return r.Unit },
		"state":    func(_ context.Context, r api.Rollout) string { return string(r.State) },
		"hash":     func(_ context.Context, r api.Rollout) string { return formatHash(r.Hash, c.Full) },
		"previous": func(_ context.Context, r api.Rollout) string { return formatHash(r.PreviousHash, c.Full) },
		"message":  func(_ context.Context, r api.Rollout) string { return r.Message },
		"host":     func(ctx context.Context, r api.Rollout) string { return a.nameColumn(ctx, r.MachineID) },
		"machine": func(ctx context.Context, r api.Rollout) string {
			if r.MachineID == "" {
				return ""
			}
			return a.machineColumn(ctx, r.MachineID, c.Full)
		},
	}
	fields, err := parseFields(a, c.Fields, columns)
	if err != nil {
		return err
	}
	rollouts, _, err := c.findRollouts(ctx, a, c.Units, false)
	if err != nil {
		return err
	}
	printTable(ctx, a.out, c.tableFlags, fields, columns, rollouts)
	for _, r := range rollouts {
		if len(r.Journal) > 0 && c.Output == "table" {
			a.say("\n%s on %s:", r.Unit, a.machineName(ctx, r.MachineID, c.Full))
			for _, line := range r.Journal {
				a.say("  %s", line)
			}
		}
	}
	return nil
}

// findRollouts returns the rollouts of the named units, or all if there are no names. For an undo, it also returns the
// other units that may change, and a unit of an application needs no rollout.
func (f nameFlags) findRollouts(ctx context.Context, a *app, names []string, isUndo bool) (found []api.Rollout, without []string, _ error) {
	if err := a.connect(ctx); err != nil {
		return nil, nil, err
	}
	rollouts, err := a.api.Rollouts(ctx)
	if err != nil {
		return nil, nil, a.fail("Error retrieving list of rollouts: %v", err)
	}
	if len(names) == 0 && f.Application == "" {
		return rollouts, nil, nil
	}
	all, err := f.resolve(ctx, a, names)
	if err != nil {
		return nil, nil, err
	}
	for _, s := range all {
		if isUndo && s.Kind == deploy.KindApplication { // without releases, each unit would go back to another time
			if _, err := a.releases(ctx, s.Name); err != nil {
				return nil, nil, err
			}
		}
		before := len(found)
		for _, u := range s.Units {
			i := slices.IndexFunc(rollouts, func(r api.Rollout) bool { return r.Unit == u.Name })
			if i >= 0 {
				found = append(found, rollouts[i])
			} else if u.DesiredState == record.Launched || u.Application != "" {
				without = append(without, u.Name)
			}
		}
		mayLack := isUndo && slices.ContainsFunc(s.Units, func(u api.Unit) bool { return u.Application != "" })
		if len(found) == before && !mayLack {
			return nil, nil, a.fail("No rollout of %s.", s.Name)
		}
	}
	return found, without, nil
}

type rolloutUndoCmd struct {
	nameFlags
	NoBlock bool     `help:"Do not wait until the rollout has ended."`
	Yes     bool     `short:"y" help:"Do not ask. You accept a downgrade."`
	Units   []string `arg:"" name:"name" help:"Applications, services, units or patterns."`
}

// Run takes back the last rollouts of units, except those that have failed. See deploy.NewUndo.
func (c *rolloutUndoCmd) Run(ctx context.Context, a *app) error {
	rollouts, asked, err := c.findRollouts(ctx, a, c.Units, true)
	if err != nil {
		return err
	}
	for _, r := range rollouts {
		asked = append(asked, r.Unit)
	}
	undo, err := deploy.NewUndo(ctx, a.api, asked)
	if err != nil {
		return a.fail("Error undoing %v", err)
	}
	if len(rollouts)+len(undo.Plans) == 0 {
		return a.fail("No rollout of %s.", strings.Join(c.Units, ", "))
	}
	for _, plan := range undo.Plans {
		if err := c.confirm(ctx, a, plan, asked); err != nil {
			return err
		}
	}
	for ; !c.NoBlock && len(undo.Plans) > 0; undo.Plans = undo.Plans[1:] {
		if result, err := a.carryOut(ctx, undo.Plans[0], 0); err != nil {
			return a.failWithResult(ctx, "Error waiting for rollouts", err, result)
		}
	}
	a.release = record.Release{} // a later error is not about it
	names, skipped, err := undo.Begin(ctx, a.api)
	for _, reason := range skipped {
		if failed, ok := errors.AsType[*deploy.RolloutError](reason); ok {
			a.note("Unit %s has its previous file, because its rollout has failed", failed.Rollout.Unit)
		} else {
			a.note("Nothing to undo: %v", withoutStatus(reason))
		}
	}
	if err != nil {
		return a.fail("Error undoing %v", err)
	}
	if c.NoBlock {
		printTriggered(a, names, "rollout")
		return nil
	}
	w := &waiter{app: a}
	return w.rolledOut(ctx, names)
}

// confirm says what goes back beside the asked units, and asks before a downgrade.
func (c *rolloutUndoCmd) confirm(ctx context.Context, a *app, plan *deploy.Plan, asked []string) error {
	var others []string
	for _, change := range plan.Changes {
		if !slices.Contains(asked, change.Unit) {
			others = append(others, change.String())
		}
	}
	for _, name := range plan.Rollback.Secrets {
		others = append(others, "secret "+name)
	}
	if r := plan.Rollback.Release; others != nil {
		a.note("%s goes back to release %d as a whole. This also changes:\n  %s", r.Application, r.Like, strings.Join(others, "\n  "))
	}
	a.warn(plan.Warnings...)
	if !plan.Rollback.NeedsDowngrade() {
		return nil
	}
	for _, name := range plan.Rollback.Downgrades {
		a.noteDowngrade(name)
	}
	if err := a.ask(ctx, c.Yes); err != nil {
		return fmt.Errorf("%w. For other ways back, see: fleetctl rollback --help", err)
	}
	plan.Rollback.AcceptDowngrades = true
	return nil
}

func (a *app) noteDowngrade(name string) {
	a.note("%s would get an older image on data that the newer one has worked on. If the update has changed the format of its volumes, it may fail, or damage them.", name)
}

// printWayBack prints the command that takes back the unfinished rollouts of a result, if there are any.
// It includes the pending ones, which would otherwise begin next.
func (a *app) printWayBack(ctx context.Context, result []deploy.Progress) {
	rollouts, err := a.api.Rollouts(ctx)
	if err != nil {
		a.note("Cannot tell whether the update goes on: %v", err)
	}
	var names []string
	for _, r := range rollouts {
		isOwn := slices.ContainsFunc(result, func(p deploy.Progress) bool { return p.Unit == r.Unit })
		if isOwn && r.Unfinished() {
			names = append(names, r.Unit)
		}
	}
	if names == nil {
		return
	}
	a.note("The update does not go back by itself, because it may be migrating data. If it hangs, bring back the old version with the present data:")
	a.note("  fleetctl rollout undo %s", strings.Join(names, " "))
}

// rolledOut waits until the rollouts of units have ended. It prints each step, and the errors.
func (w *waiter) rolledOut(ctx context.Context, names []string) error {
	limited, cancel := w.limit(ctx, fmt.Errorf("timed out waiting for the rollout of unit %s", strings.Join(names, ", ")))
	defer cancel()
	return w.failEach(ctx, "Error waiting for rollouts", deploy.WaitForRollouts(limited, w.api, names, deploy.WaitOptions{Report: w.reporter(ctx)}))
}

// describeRollout returns a line such as "rollout of web@1.service failed: unit has failed (exit-code)".
func (a *app) describeRollout(ctx context.Context, r api.Rollout) string {
	text := fmt.Sprintf("rollout of %s %s", r.Unit, r.State)
	if len(r.Machines) > 0 && r.State == record.RolloutUpdating {
		text += fmt.Sprintf(": new file on %d machines", len(r.Machines))
	}
	if r.Message != "" {
		text += ": " + r.Message
	}
	if r.MachineID != "" {
		if where := " on " + a.machineName(ctx, r.MachineID, false); !strings.Contains(text+":", where+":") {
			text += where
		}
	}
	return text
}
