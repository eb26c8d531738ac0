package strake

import (
	"context"
	"fmt"
	"os"
	"slices"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/node"
)

type recoverCmd struct {
	Yes bool `help:"Do not ask for confirmation."`
}

const recoverWarning = `
Warning: this locks the lost machines out for ever. Writes that only they have are gone.
If they still run behind a broken link, their units will run twice: turn them off first.`

const damageWarning = `
Warning: writes that only the unreadable data has are gone.`

const salvageWarning = `
Warning: all data is damaged. This saves the keys that are still readable; others are outdated or missing.
A recent backup may have more. The damaged data stays in store.before-recovery.`

func (cmd recoverCmd) Run(ctx context.Context, c *node.Client) error {
	plan, err := c.PlanRecovery(ctx)
	if err != nil {
		return err
	}
	printMachines("Survivors:", plan.Survivors...)
	printMachines("Latest data:", plan.Source)
	printMachines("Unreadable data:", plan.Damaged...)
	printMachines("Lost:", plan.Lost...)
	if plan.Salvages() {
		fmt.Println(salvageWarning)
	} else if len(plan.Damaged) > 0 {
		fmt.Println(damageWarning)
	}
	if len(plan.Lost) > 0 || len(plan.Damaged) == 0 {
		fmt.Println(recoverWarning)
	}
	if !cmd.Yes {
		if err := terminal.Confirm(ctx, os.Stdin, os.Stdout); err != nil {
			return err
		}
	}
	lost, err := c.Recover(ctx, plan)
	if err != nil {
		return fmt.Errorf("%w\nA retry is safe. See: strake status", err)
	}
	for _, r := range lost {
		printData(r)
	}
	fmt.Println("\nThe store has a quorum again.")
	if len(lost) > 0 {
		fmt.Println(`A lost machine must run "strake leave --force" before it joins.`)
	}
	if plan.Salvages() {
		return printLosses(ctx, c, plan.Source)
	}
	return nil
}

// printLosses prints what the source of a recovery says about its damaged data.
func printLosses(ctx context.Context, c *node.Client, source trust.Machine) error {
	s, err := c.Status(ctx)
	for _, w := range slices.Concat(s.Problems, s.Warnings) {
		if code.Of(w.Code).IsStoreLoss && w.Machine == source.Name {
			fmt.Printf("Warning: %s\n  %s\n", terminal.Cell(w.Message()), terminal.Cell(w.Advice))
		}
	}
	return err
}

func printMachines(label string, all ...trust.Machine) {
	for _, m := range all {
		label += " " + terminal.Cell(m.Name)
	}
	if len(all) > 0 {
		fmt.Println(label)
	}
}
