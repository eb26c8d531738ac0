package strake

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/node"
	"github.com/strakeproject/strake/schedule/node/install"
)

type leaveCmd struct {
	Force       bool          `help:"Leave without a drain, also if the store fails."`
	FewerCopies bool          `help:"Leave also if the other machines cannot hold all copies."`
	Timeout     time.Duration `default:"10m" help:"Time limit for moving the units."`
}

func (cmd leaveCmd) Run(ctx context.Context) error {
	var removal node.Removal
	cfg := clientConfig()
	cfg.Progress = printStep // also in a script: the copies can take hours
	c, err := connect(cfg)
	switch {
	case errors.Is(err, errNoCluster), errors.Is(err, errNotRoot):
		return err
	case err != nil: // the identity is damaged, or belongs to another machine
	case cmd.Force:
		removal, err = c.Withdraw(ctx)
	default:
		removal, err = c.HandOver(ctx, node.HandOverOptions{FewerCopies: cmd.FewerCopies, MoveTimeout: cmd.Timeout})
	}
	if errors.Is(err, cluster.ErrRemoved) { // by another machine, or by a leave that was interrupted
		err = nil
	}
	switch {
	case err == nil || cmd.Force:
	case errors.Is(err, cluster.ErrNoQuorum): // --force could take the last copy of the store away
		return err
	case ctx.Err() != nil:
		return fmt.Errorf("interrupted: %w\nTo go on, run strake leave again", err)
	case errors.Is(err, node.ErrFewerCopies):
		return fmt.Errorf("%w\nJoin or repair another machine first. To accept fewer copies, run: strake leave --fewer-copies", err)
	case errors.Is(err, cluster.ErrWouldLoseQuorum):
		return fmt.Errorf("%w\nRepair the other machines first, or remove them, see: strake status", err)
	default:
		return fmt.Errorf("%w\nTo leave anyway, run: strake leave --force", err)
	}
	removed, isCopy := err == nil, errors.Is(err, node.ErrOtherMachine)
	printData(removal)
	if !cmd.Force {
		remindOfDNS(c.Identity().Self(), removal.Sites)
	}

	printStep("Stopping the units of this machine")
	if err := install.Uninstall(ctx); err != nil {
		return err
	}
	unclean := node.Cleanup(ctx, clientConfig())
	if unclean != nil {
		unclean = fmt.Errorf("the cleanup has failed, and a reboot completes it: %w", unclean)
	}
	kept := stateDir + time.Now().Format(".left-20060102-150405")
	if err := os.Rename(stateDir, kept); err != nil {
		return errors.Join(unclean, err)
	}
	fmt.Println("This machine has left the cluster.")
	if removed {
		return errors.Join(unclean, os.RemoveAll(kept))
	}
	if isCopy {
		fmt.Println("It had the files of another machine, which stays in the cluster.")
	} else {
		fmt.Println("If the cluster still lists it, run \"strake remove\" on another machine.")
	}
	fmt.Printf("Delete its keys and data in %s when you no longer need them.\n", kept)
	return unclean
}

type removeCmd struct {
	Machine string `arg:"" help:"Name or address of the machine."`
}

func (cmd removeCmd) Run(ctx context.Context, c *node.Client) error {
	if self := c.Identity().Self(); cmd.Machine == self.Name || cmd.Machine == self.Addr.String() {
		return errors.New("to remove this machine, run strake leave")
	}
	r, err := c.Remove(ctx, cmd.Machine)
	if err != nil {
		return err
	}
	fmt.Printf("%s is removed. Its certificate and all unused tokens are revoked.\n", r.Machine.Name)
	printData(r)
	remindOfDNS(r.Machine, r.Sites)
	fmt.Println("If it still runs, it keeps its units and their secrets until you run there: strake leave --force")
	fmt.Println("If it was stolen, change all secrets. Its disk also decrypts future backups, until: strake restore --new-key")
	printProblems("Problem", r.Unconfirmed)
	return nil
}

func remindOfDNS(m trust.Machine, sites []string) {
	switch {
	case sites != nil:
		fmt.Printf("Remove the addresses of %s (%s) from your balancer, or from the DNS records of: %s\n", m.Name, m.Addr, terminal.Cell(strings.Join(sites, ", ")))
	case !m.Witness:
		fmt.Printf("If a DNS record or a balancer has an address of %s (%s), remove it there.\n", m.Name, m.Addr)
	}
}

func printData(r node.Removal) {
	name := func(string) string { return r.Machine.Name }
	for _, p := range r.Points {
		fmt.Println(terminal.Cell(fmt.Sprintf("The recovery point %s of volume %s stays behind: %s", p.Name, p.Volume, p.Describe(name))))
	}
	for _, v := range r.Data {
		fmt.Println(terminal.Cell(fmt.Sprintf("Data stays on %s: %s", r.Machine.Name, v.Name)))
	}
	if len(r.Data) > 0 {
		fmt.Println("Units with Failover= start from their copy. Others wait until the machine joins again; for a copy or a backup, strake status names the command.")
		fmt.Println("Only if there is neither, start them with empty volumes: fleetctl volume forget NAME")
	}
}
