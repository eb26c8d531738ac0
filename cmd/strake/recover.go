package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/node"
)

type recoverCmd struct {
	Yes bool `help:"Do not ask for confirmation."`
}

const recoverWarning = `
Warning: this locks the lost machines out for ever. Writes that only they have are gone.
If they still run behind a broken link, their units will run twice: turn them off first.`

func (cmd recoverCmd) Run(ctx context.Context, c *node.Client) error {
	plan, err := c.PlanRecovery(ctx)
	if err != nil {
		return err
	}
	printMachines("Survivors:", plan.Survivors...)
	printMachines("Latest data:", plan.Source)
	printMachines("Unreadable data:", plan.Damaged...)
	printMachines("Lost:", plan.Lost...)
	if fmt.Println(recoverWarning); !cmd.Yes && !terminal.Confirm(ctx, os.Stdin, os.Stdout) {
		return errors.New("nothing has changed. To go on, run: strake recover --yes")
	}
	lost, err := c.Recover(ctx, plan)
	if err != nil {
		return fmt.Errorf("%w\nA retry is safe. See: strake status", err)
	}
	for _, r := range lost {
		printData(r)
	}
	fmt.Println("\nThe store has a quorum again. A lost machine must run \"strake leave --force\" before it joins.")
	return nil
}

func printMachines(label string, all ...trust.Machine) {
	for _, m := range all {
		label += " " + terminal.Cell(m.Name)
	}
	if len(all) > 0 {
		fmt.Println(label)
	}
}
