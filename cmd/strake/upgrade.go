package main

import (
	"cmp"
	"context"
	"fmt"
	"os"

	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/node"
)

type upgradeCmd struct {
	File string   `arg:"" optional:"" help:"New version of strake. Default: this program."`
	Only []string `placeholder:"NAME" help:"Upgrade only these machines."`
}

func (cmd upgradeCmd) Run(ctx context.Context, c *node.Client) error {
	content, err := os.ReadFile(cmp.Or(cmd.File, ownProgram))
	if err != nil {
		return err
	}
	before := c.Identity().Level()
	level, err := c.Upgrade(ctx, content, node.UpgradeOptions{Only: cmd.Only, Done: func(m trust.Machine, before, after node.Report) {
		if before.Program == after.Program {
			fmt.Printf("%s runs %s already.\n", m.Name, version(after))
		} else {
			fmt.Printf("%s now runs %s.\n", m.Name, version(after))
		}
	}})
	if level.Current > before {
		fmt.Printf("The cluster has level %d now. Older versions no longer start.\n", level.Current)
	}
	if len(level.Holds) > 0 {
		printLevel(level)
	}
	return err
}
