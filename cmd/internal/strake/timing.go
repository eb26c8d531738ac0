package strake

import (
	"context"
	"fmt"
	"os"
	"text/tabwriter"
	"time"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/schedule/node"
)

type timingCmd struct {
	Time *time.Duration `arg:"" optional:"" help:"Time after which a silent machine is lost, from 10s to 2m. 30s suits machines far apart."`
}

func (cmd timingCmd) Run(ctx context.Context, c *node.Client) error {
	if cmd.Time != nil {
		if err := c.SetTiming(ctx, *cmd.Time); err != nil {
			return err
		}
	}
	s, err := c.Status(ctx)
	if err != nil {
		return err
	}
	fmt.Printf("Timing: %v\n\n", s.Timing)
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "MACHINE\tTTL\tDEAD-AFTER\tELECTION-TIMEOUT")
	for _, m := range s.Machines {
		switch name, t := terminal.Cell(m.Name), m.Timers; {
		case m.Err != nil:
			fmt.Fprintf(table, "%s\tis unreachable, and follows when it returns\n", name)
		default:
			fmt.Fprintf(table, "%s\t%v\t%v\t%v\n", name, t.TTL, t.DeadAfter, t.ElectionTimeout)
		}
	}
	if err := table.Flush(); err != nil {
		return err
	}
	if s.StoreErr != nil {
		return fmt.Errorf("this is the last known timing: %w", s.StoreErr)
	}
	return nil
}
