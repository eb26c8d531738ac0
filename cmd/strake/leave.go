package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/schedule/node"
)

type leaveCmd struct {
	Force   bool          `help:"Leave without a drain, also if the store fails."`
	Timeout time.Duration `default:"10m" help:"Time limit for moving the units."`
}

func (cmd leaveCmd) Run(ctx context.Context) error {
	var removal node.Removal
	c, err := openClient()
	switch {
	case errors.Is(err, errNoCluster), errors.Is(err, errNotRoot):
		return err
	case err != nil: // the identity is damaged, or belongs to another machine
	case cmd.Force:
		removal, err = c.Withdraw(ctx)
	default:
		moving, cancel := context.WithTimeout(ctx, cmd.Timeout)
		defer cancel()
		removal, err = c.HandOver(moving)
	}
	if errors.Is(err, cluster.ErrRemoved) { // by another machine, or by a leave that was interrupted
		err = nil
	}
	switch {
	case err == nil || cmd.Force:
	case errors.Is(err, cluster.ErrNoQuorum): // --force could take the last copy of the store away
		return err
	case errors.Is(err, cluster.ErrWouldLoseQuorum):
		return fmt.Errorf("%w\nRepair the other machines first, or remove them, see: strake status", err)
	default:
		return fmt.Errorf("%w\nTo leave anyway, run: strake leave --force", err)
	}
	removed, isCopy := err == nil, errors.Is(err, node.ErrOtherMachine)
	printData(removal)

	progress("Stopping the units of this machine")
	if err := uninstallService(ctx); err != nil {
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
	printData(r)
	fmt.Printf("%s is removed. Its certificate and all unused tokens are revoked.\n", r.Machine.Name)
	fmt.Println("If it still runs, it keeps its units and their secrets until you run there: strake leave --force")
	fmt.Println("If it was stolen, change all secrets. Its disk also decrypts future backups, until: strake restore --new-key")
	printProblems("Problem", r.Unconfirmed)
	return nil
}

func printData(r node.Removal) {
	for _, v := range r.Data {
		fmt.Println(terminal.Cell(fmt.Sprintf("Data stays on %s: %s", r.Machine.Name, v.Name)))
	}
	if len(r.Data) > 0 {
		fmt.Println("Units with Failover= start from their copy. Others wait until the machine joins again; for a copy or a backup, strake status names the command.")
		fmt.Println("Only if there is neither, start them with empty volumes: fleetctl volume forget NAME")
	}
}
