package strake

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"time"

	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/node"
	"github.com/strakeproject/strake/schedule/node/install"
)

type upgradeCmd struct {
	File string   `arg:"" optional:"" help:"New version of strake. Default: this program."`
	Only []string `placeholder:"NAME" help:"Upgrade only these machines."`
}

func (cmd upgradeCmd) Run(ctx context.Context, c *node.Client) error {
	content, err := os.ReadFile(cmp.Or(cmd.File, "/proc/self/exe"))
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

// awaitReadyCmd waits until the daemon of this machine is ready.
type awaitReadyCmd struct{}

func (awaitReadyCmd) Run(ctx context.Context, c *node.Client) error { return awaitReady(ctx, c) }

func awaitReady(ctx context.Context, c *node.Client) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	return c.Ready(ctx)
}

// tryVersionCmd is the step of an upgrade that judges the new daemon.
type tryVersionCmd struct {
	Repair bool `help:"Start the units that the rejected version has left down."`
}

func (cmd tryVersionCmd) Run(ctx context.Context, c *node.Client) error {
	if cmd.Repair {
		return install.Repair(ctx, c)
	}
	return install.Judge(ctx, c)
}
