package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/strakeproject/strake/cmd/internal/fleetd"
	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/overlay/dataplane"
	"github.com/strakeproject/strake/schedule/dns/resolved"
	"github.com/strakeproject/strake/schedule/registry"
)

type leaveCmd struct {
	Force   bool          `help:"Leave without a drain, also if the store fails."`
	Timeout time.Duration `default:"10m" help:"Time limit for moving the units."`
}

func (cmd leaveCmd) Run(ctx context.Context) error {
	c, err := openClient()
	switch {
	case errors.Is(err, errNoCluster), errors.Is(err, errNotRoot):
		return err
	case err != nil: // the identity is damaged, or belongs to another machine
	case cmd.Force: // a member that leaves unannounced counts against the quorum
		trying, cancel := context.WithTimeout(ctx, 15*time.Second)
		defer cancel()
		if err = c.id.Refresh(trying, c.node.Store()); err == nil {
			err = c.remove(trying, c.id.Self())
		}
	default:
		err = c.handOver(ctx, cmd.Timeout)
	}
	switch {
	case err == nil || cmd.Force:
	case errors.Is(err, cluster.ErrWouldLoseQuorum):
		return fmt.Errorf("%w\nRepair or remove the other members first, see: strake status", err)
	default:
		return fmt.Errorf("%w\nTo leave anyway, run: strake leave --force", err)
	}
	removed := err == nil

	progress("Stopping the units of this machine")
	if err := uninstallService(ctx); err != nil {
		return err
	}
	if err := errors.Join(fleetd.StopUnits(ctx), dataplane.RemoveAll(), resolved.Remove(), os.RemoveAll(subnetFile)); err != nil {
		fmt.Fprintf(os.Stderr, "strake: cleanup failed, a reboot completes it: %v\n", err)
	}
	kept := stateDir + time.Now().Format(".left-20060102-150405")
	if err := os.Rename(stateDir, kept); err != nil {
		return err
	}
	fmt.Println("This machine has left the cluster.")
	if removed {
		return os.RemoveAll(kept)
	}
	fmt.Printf("If the cluster still lists it, run \"strake remove\" on another machine.\nDelete its keys and data in %s when you no longer need them.\n", kept)
	return nil
}

// handOver moves the units away, and removes this machine from the cluster. After an error, the machine
// takes units again.
func (c *client) handOver(ctx context.Context, timeout time.Duration) (err error) {
	if err := c.id.Refresh(ctx, c.node.Store()); err != nil {
		return err
	}
	if len(c.id.Machines()) == 1 {
		return errors.New("this is the last machine of the cluster")
	}
	fleet, self := localFleet(), c.id.Self()
	defer func() {
		if err != nil {
			err = errors.Join(err, fleet.Undrain(context.WithoutCancel(ctx), self.ID))
		}
	}()
	progress("Moving the units to other machines")
	draining, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := fleet.Drain(draining, self.ID); err != nil {
		return err
	}
	status, err := fleet.MachineStatus(ctx, self.ID)
	if err != nil {
		return err
	}
	if len(status.Blocked) > 0 {
		return fmt.Errorf("%s cannot move to another machine, see: fleetctl explain %[1]s", status.Blocked[0].Unit)
	}
	return c.remove(ctx, self)
}

type removeCmd struct {
	Machine string `arg:"" help:"Name or address of the machine."`
}

func (cmd removeCmd) Run(ctx context.Context, c *client) error {
	if err := c.id.Refresh(ctx, c.node.Store()); err != nil {
		return err
	}
	all := c.id.Machines()
	i := slices.IndexFunc(all, func(m trust.Machine) bool { return m.Name == cmd.Machine || m.Addr.String() == cmd.Machine })
	switch {
	case i < 0:
		return fmt.Errorf("the cluster has no machine %s, see strake status", cmd.Machine)
	case all[i] == c.id.Self():
		return errors.New("to remove this machine, run strake leave")
	}
	if err := c.remove(ctx, all[i]); err != nil {
		return err
	}
	fmt.Printf("%s is removed. Its certificate and all unused tokens are revoked.\n", all[i].Name)
	fmt.Println("If it was stolen, change all secrets. Its disk also decrypts future backups, until: strake restore --new-key")
	printProblems(c.confirmRemoval(ctx, all[i]))
	return nil
}

// confirmRemoval returns a problem for each machine that may still trust a removed one.
func (c *client) confirmRemoval(ctx context.Context, removed trust.Machine) (unconfirmed []problem) {
	waiting, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	for _, m := range c.id.Machines() {
		err := poll(waiting, func() error {
			r, err := c.report(ctx, m)
			if slices.Contains(r.Trusts, removed) {
				return errors.New("it has the old list of machines")
			}
			return err
		})
		if err != nil {
			unconfirmed = append(unconfirmed, problem{
				fmt.Sprintf("%s trusts %s until it reaches the store: %v", m.Name, removed.Name, err),
				"If a thief can reach it first, also run: strake remove " + m.Name,
			})
		}
	}
	return unconfirmed
}

func (c *client) remove(ctx context.Context, m trust.Machine) error {
	progress("Removing %s", m.Name)
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	volumes, err := registry.New(c.node.Store(), registry.Config{}).Volumes(ctx)
	if err == nil {
		err = c.node.Remove(ctx, m)
	}
	if err != nil {
		return fmt.Errorf("remove %s: %w", m.Name, err)
	}
	volumes = slices.DeleteFunc(volumes, func(v registry.Volume) bool { return v.Machine != m.ID || v.Forgotten })
	for _, v := range volumes {
		fmt.Println(terminal.Cell(fmt.Sprintf("Data stays on %s: %s", m.Name, v.Name)))
	}
	if len(volumes) > 0 {
		fmt.Println("Units with this data wait until the machine joins again. To start them without it: fleetctl volume forget NAME")
	}
	return nil
}
