package strake

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"syscall"
	"time"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/internal/host/distro"
	"github.com/strakeproject/strake/internal/host/oschannel"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/node"
	"github.com/strakeproject/strake/schedule/node/install"
)

type upCmd struct{ machineFlags }

func (cmd upCmd) Run(ctx context.Context) error {
	c, err := cmd.enter(ctx, node.Init)
	if err != nil {
		return err
	}
	return invite(ctx, c)
}

// invite prints the join commands for the next two machines.
func invite(ctx context.Context, c *node.Client) error {
	fmt.Print("\nRun one of these lines on each further machine. Each works once, for an hour.\n\"strake token\" prints more.\n\n")
	token := tokenCmd{TTL: time.Hour}
	return errors.Join(token.Run(ctx, c), token.Run(ctx, c))
}

type tokenCmd struct {
	TTL time.Duration `default:"1h" help:"Time after which the token expires."`
}

func (cmd tokenCmd) Run(ctx context.Context, c *node.Client) error {
	i, err := c.Invite(ctx, cmd.TTL)
	if err == nil {
		fmt.Println("strake join", i.Address, i.Token)
	}
	return err
}

type joinCmd struct {
	machineFlags
	Server  string `arg:"" name:"address" help:"Address of the machine that has printed the token."`
	Token   string `arg:"" env:"STRAKE_TOKEN" help:"Token from strake up or strake token."`
	Witness bool   `help:"Only vote in the store, and run no units."`
}

func (cmd joinCmd) Run(ctx context.Context) error {
	if _, err := trust.ParseToken(cmd.Token); err != nil {
		return err
	}
	_, err := cmd.enter(ctx, func(ctx context.Context, cfg node.Config) error {
		cfg.Join = node.Invite{Address: cmd.Server, Token: cmd.Token}
		cfg.Self.Witness = cmd.Witness
		err := node.Init(ctx, cfg)
		if err != nil && !errors.Is(err, node.ErrTokenUnused) {
			err = fmt.Errorf("%w\nIn the cluster, \"strake token\" prints a new line, and \"strake remove\" removes a machine whose join was interrupted", err)
		}
		return err
	})
	return err
}

// machineFlags describe a machine that enters a cluster. They cannot change later.
type machineFlags struct {
	Name             string     `placeholder:"NAME" help:"Name of this machine. Default: the hostname."`
	Address          netip.Addr `placeholder:"IP" help:"Fixed address of this machine. Default: taken from the routes."`
	AdvertiseAddress netip.Addr `placeholder:"IP" help:"Outer address of this machine, if it is behind 1:1 NAT."`
}

// enter has the steps that up, join and restore share. The callback creates stateDir. If it fails, the
// machine is unchanged.
func (f machineFlags) enter(ctx context.Context, fill func(context.Context, node.Config) error) (*node.Client, error) {
	cfg, err := loadConfig(configFile)
	if err != nil {
		return nil, err
	}
	if err := inspect(ctx); err != nil {
		return nil, err
	}
	machine := cfg.node()
	machine.Self = trust.Machine{Name: f.Name, Addr: f.Address}
	machine.Advertise = f.AdvertiseAddress
	machine.Notify = func(sentence string) { fmt.Println(terminal.Cell(sentence)) }
	if err := fill(ctx, machine); errors.Is(err, node.ErrNoAddress) {
		return nil, fmt.Errorf("%w: set --address", node.ErrNoAddress)
	} else if err != nil {
		return nil, err
	}
	if err := installHere(ctx); err != nil {
		return nil, fmt.Errorf("%w\nFix this, and continue with: strake install", err)
	}
	syscall.Sync()
	defer settleEnrollment(ctx)

	c, err := openClient()
	if err != nil {
		return nil, err
	}
	progress("Waiting for the cluster")
	if err := awaitReady(ctx, c); err != nil {
		return nil, fmt.Errorf("this machine is in the cluster, but not ready: %w\nSee strake status", err)
	}
	self := c.Identity().Self()
	fmt.Printf("%s (%s) is up. \"strake login\" prints a link to the web page.\n", self.Name, self.Addr)
	if cfg.Reboot.Enabled {
		fmt.Printf("It reboots by itself if an update needs that (window: %s). To change this, see %s.\n", cmp.Or(cfg.Reboot.Windows, "any time"), configFile)
	}
	if !self.Witness && !oschannel.IsImage("/") {
		fmt.Print(distro.Advice(os.DirFS("/")))
	}
	s, err := c.Status(ctx)
	for _, m := range s.Machines {
		if m.Machine == self {
			printProblems("Problem", m.Problems())
			if m.NoUpdateSource {
				fmt.Println("No known program on this machine asks for a reboot after an update. See: strake status")
			}
		}
	}
	return c, err
}

// inspect checks that this machine can enter a cluster.
func inspect(ctx context.Context) error {
	if os.Geteuid() != 0 {
		return errNotRoot
	}
	if _, err := os.Stat(stateDir); err == nil {
		return fmt.Errorf("this machine is in a cluster already (%s exists): run strake install to start it, or strake leave", stateDir)
	}
	return install.Check(ctx)
}
