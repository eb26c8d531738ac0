package strake

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"text/tabwriter"

	"github.com/strakeproject/strake/cmd/internal/service"
	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/reboot/probe"
	"github.com/strakeproject/strake/reboot/rollout"
	"github.com/strakeproject/strake/schedule/node"
)

type osCmd struct {
	Status   osStatusCmd   `cmd:"" default:"1" help:"Show the version and the update of each machine."`
	Update   osUpdateCmd   `cmd:"" help:"Look for a new version now, and roll it out."`
	Pause    osPauseCmd    `cmd:"" help:"Update no further machine."`
	Resume   osResumeCmd   `cmd:"" help:"End a pause, or try a failed version again."`
	Rollback osRollbackCmd `cmd:"" help:"Leave the newest version, one machine at a time."`
	Daemon   osDaemonCmd   `cmd:"" help:"Run in the foreground, as update-engine.service does."`
}

type (
	osStatusCmd struct{}
	osDaemonCmd struct{}
	osPauseCmd  struct {
		Channel string `arg:"" optional:"" help:"Channel, such as stable. Default: all."`
	}
	osResumeCmd osPauseCmd
	osUpdateCmd struct {
		osPauseCmd
		Wait bool `help:"Wait until all machines are done."`
	}
	osRollbackCmd osUpdateCmd
)

func (osStatusCmd) Run(ctx context.Context, c *node.Client) error {
	s, err := c.Status(ctx)
	if s.StoreErr != nil {
		printProblems("Problem", s.Problems)
	}
	if err = errors.Join(err, s.StoreErr); err != nil {
		return err
	}
	if len(s.Systems()) == 0 {
		return node.ErrNoImage
	}
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "MACHINE\tVERSION\tBUILT\tCHANNEL\tUPDATE")
	for _, m := range s.Systems() {
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", terminal.Cell(m.Machine), terminal.Cell(m.Version), m.Built, terminal.Cell(m.Channel), terminal.Cell(m.State))
	}
	_ = table.Flush()
	printRollouts(s.OS, true)
	problems, warnings := s.OSFindings()
	printProblems("Warning", warnings)
	if printProblems("Problem", problems); len(problems) > 0 {
		return errors.New("the updates need attention")
	}
	return nil
}

func printRollouts(c rollout.Cluster, all bool) {
	for _, channel := range slices.Sorted(maps.Keys(c.Rollouts)) {
		if phase := c.Phase(channel); all || phase != rollout.PhaseIdle {
			fmt.Printf("\nUpdates of the channel %s: %s\n", terminal.Cell(channel), phase)
		}
		if bad := c.Rollouts[channel].Bad; all && len(bad) > 0 {
			fmt.Println(terminal.Cell("  Last bad version: " + bad[len(bad)-1].Version + " (" + bad[len(bad)-1].Reason + ")"))
		}
	}
}

func (cmd osPauseCmd) Run(ctx context.Context, c *node.Client) error {
	return c.OSUpdates(cmd.Channel).Pause(ctx)
}

func (cmd osResumeCmd) Run(ctx context.Context, c *node.Client) error {
	return c.OSUpdates(cmd.Channel).Resume(ctx)
}

func (cmd osUpdateCmd) Run(ctx context.Context, c *node.Client) error {
	return cmd.follow(ctx, c, c.OSUpdates(cmd.Channel).Check(ctx))
}

func (cmd osRollbackCmd) Run(ctx context.Context, c *node.Client) error {
	version, err := c.OSUpdates(cmd.Channel).Rollback(ctx)
	if version == "" {
		return err
	}
	fmt.Printf("Version %s is bad now. Machines leave it in their reboot windows.\n\n", version)
	return osUpdateCmd(cmd).follow(ctx, c, err)
}

func (cmd osUpdateCmd) follow(ctx context.Context, c *node.Client, err error) error {
	if err == nil && cmd.Wait {
		err = c.OSUpdates(cmd.Channel).Wait(ctx)
	}
	_ = osStatusCmd{}.Run(ctx, c) // it also has the problems of other channels
	return err
}

func (osDaemonCmd) Run(ctx context.Context) error {
	health := ""
	cfg := clientConfig()
	cfg.Logger, cfg.Progress = service.Logger(os.Stderr, false), nil
	return node.RunOSUpdates(ctx, cfg, node.OSConfig{
		Healthy: func(ctx context.Context) error { return probe.Command(health)(ctx) },
		Settings: func() (rollout.Settings, error) {
			c, err := loadConfig(configFile)
			if err != nil {
				return rollout.Settings{}, err
			}
			health, c.updates.RebootGroup, c.updates.Manual = c.Reboot.HealthCommand, c.Reboot.Group, !c.Reboot.Enabled
			return c.updates, c.oldErr
		},
	})
}
