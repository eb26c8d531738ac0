package fleetctl

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"

	"github.com/strakeproject/strake/schedule/api"
	"github.com/strakeproject/strake/schedule/registry"
	"github.com/strakeproject/strake/unit"
)

// rolloutCmd has the subcommands of "fleetctl rollout". A rollout of a new file begins with
// "fleetctl start --replace" or "fleetctl apply".
type rolloutCmd struct {
	Status rolloutStatusCmd `cmd:"" help:"Show which units have their new file, which wait, and which have failed."`
	Undo   rolloutUndoCmd   `cmd:"" help:"Roll out the previous file of units."`
}

type rolloutStatusCmd struct {
	tableFlags
	Fields string   `default:"unit,state,hash,message" help:"Columns: hash, machine, message, previous, state, unit."`
	Units  []string `arg:"" optional:"" name:"unit" help:"Units, or patterns such as 'web@*'. Default: all."`
}

// Run lists the last rollout of each unit. Below the table it prints the journals of failed units.
func (c *rolloutStatusCmd) Run(ctx context.Context, a *app) error {
	columns := map[string]column[api.Rollout]{
		"unit":     func(_ context.Context, r api.Rollout) string { return r.Unit },
		"state":    func(_ context.Context, r api.Rollout) string { return string(r.State) },
		"hash":     func(_ context.Context, r api.Rollout) string { return formatHash(r.Hash, c.Full) },
		"previous": func(_ context.Context, r api.Rollout) string { return formatHash(r.PreviousHash, c.Full) },
		"message":  func(_ context.Context, r api.Rollout) string { return r.Message },
		"machine": func(ctx context.Context, r api.Rollout) string {
			if r.MachineID == "" {
				return ""
			}
			return a.machineName(ctx, r.MachineID, c.Full)
		},
	}
	fields, err := parseFields(a, c.Fields, columns)
	if err != nil {
		return err
	}
	rollouts, err := findRollouts(ctx, a, c.Units)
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

// findRollouts returns the rollouts of the units named by args, or all if there are no args.
func findRollouts(ctx context.Context, a *app, args []string) ([]api.Rollout, error) {
	if err := a.connect(ctx); err != nil {
		return nil, err
	}
	rollouts, err := a.api.Rollouts(ctx)
	if err != nil {
		return nil, a.fail("Error retrieving list of rollouts: %v", err)
	}
	if len(args) == 0 {
		return rollouts, nil
	}
	var found []api.Rollout
	for _, arg := range args {
		pattern, n := unit.Mangle(arg), len(found)
		for _, r := range rollouts {
			if ok, _ := path.Match(pattern, r.Unit); ok || r.Unit == pattern { // a malformed pattern matches nothing
				found = append(found, r)
			}
		}
		if len(found) == n {
			return nil, a.fail("No rollout of %s.", arg)
		}
	}
	return found, nil
}

type rolloutUndoCmd struct {
	NoBlock bool     `help:"Do not wait until the rollout has ended."`
	Units   []string `arg:"" name:"unit" help:"Units, or patterns such as 'web@*'."`
}

// Run rolls out the previous files of units, except those whose last rollout has failed.
func (c *rolloutUndoCmd) Run(ctx context.Context, a *app) error {
	rollouts, err := findRollouts(ctx, a, c.Units)
	if err != nil {
		return err
	}
	var names []string
	for _, r := range rollouts {
		if r.State == registry.RolloutFailed {
			a.note("Unit %s has its previous file, because its rollout has failed", r.Unit)
			continue
		}
		if err := a.api.UndoRollout(ctx, r.Unit); err != nil {
			return a.fail("Error undoing rollout of unit %s: %v", r.Unit, err)
		}
		names = append(names, r.Unit)
	}
	if c.NoBlock {
		printTriggered(a, names, "rollout")
		return nil
	}
	w := &waiter{app: a}
	if err := w.rolledOut(ctx, names); err != nil {
		return a.fail("Error waiting for rollouts: %v", err)
	}
	return nil
}

// rolledOut waits until the rollouts of units have ended. It prints each step. If a unit has failed,
// it prints the journal and returns the reason.
func (w *waiter) rolledOut(ctx context.Context, names []string) error {
	remaining, printed := slices.Clone(names), map[string]string{}
	var failed error
	err := w.poll(ctx, func() (bool, error) {
		var err error
		remaining = slices.DeleteFunc(remaining, func(name string) bool {
			r, e := w.api.Rollout(ctx, name)
			if errors.Is(e, registry.ErrUnitNotFound) {
				return true // the unit was destroyed, or its file was replaced without a rollout
			}
			if e != nil {
				err = errors.Join(err, ignoreTemporary(e))
				return false
			}
			text := w.describeRollout(ctx, r)
			// One failed unit fails the rollouts of its whole group. Report the unit that
			// caused this: only its rollout has a MachineID.
			if r.State == registry.RolloutFailed && (failed == nil || r.MachineID != "") {
				failed = errors.New(text)
			}
			if printed[name] != text && (r.State != registry.RolloutPending || r.Message != "") {
				printed[name] = text
				w.say("%s", text)
				for _, line := range r.Journal {
					w.note("  %s", line)
				}
			}
			return !r.Unfinished()
		})
		return len(remaining) == 0, err
	}, nil)
	if errors.Is(err, errTimeout) {
		return fmt.Errorf("timed out waiting for the rollout of unit %s", remaining[0])
	}
	return errors.Join(err, failed)
}

// describeRollout returns a line such as "rollout of web@1.service failed: unit has failed (exit-code)".
func (w *waiter) describeRollout(ctx context.Context, r api.Rollout) string {
	text := fmt.Sprintf("rollout of %s %s", r.Unit, r.State)
	if len(r.Machines) > 0 && r.State == registry.RolloutUpdating {
		text += fmt.Sprintf(": new file on %d machines", len(r.Machines))
	}
	if r.Message != "" {
		text += ": " + r.Message
	}
	if r.MachineID != "" {
		text += " on " + w.machineName(ctx, r.MachineID, false)
	}
	return text
}
