package locksmith

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"strconv"
	"text/tabwriter"
	"time"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/reboot/fleetlock"
	"github.com/strakeproject/strake/reboot/updateengine"
	"github.com/strakeproject/strake/schedule/record"
	"github.com/strakeproject/strake/schedule/registry"
)

// Control runs locksmithctl and returns its exit status.
func Control(args []string) int {
	var cli struct {
		globals
		Usage          usageCmd      `cmd:"" default:"1" hidden:""`
		Help           helpCmd       `cmd:"" help:"Show the help of a command."`
		Halt           haltCmd       `cmd:"" help:"Stop the reboots of all groups until resume."`
		Lock           lockCmd       `cmd:"" help:"Take a slot of the reboot semaphore."`
		Reboot         rebootCmd     `cmd:"" help:"Take a slot and reboot this machine now."`
		Resume         resumeCmd     `cmd:"" help:"End a halt, and release the slot of the failed machine."`
		SendNeedReboot needRebootCmd `cmd:"" help:"Tell locksmithd that this machine needs a reboot."`
		ServeFleetlock fleetlockCmd  `cmd:"" help:"Serve the semaphore to Fedora CoreOS with the FleetLock protocol."`
		SetMax         setMaxCmd     `cmd:"" help:"Set how many machines may reboot at the same time."`
		Status         statusCmd     `cmd:"" help:"Show the free slots and the holders."`
		Unlock         unlockCmd     `cmd:"" help:"Release a slot."`
	}
	return run("locksmithctl", "Show and change the reboot semaphore of a cluster.", &cli, &cli.globals, args)
}

type usageCmd struct{}

func (usageCmd) Run(k *kong.Context) error { return printHelp(k.Model.Node, nil) }

type helpCmd struct {
	Command []string `arg:"" optional:"" help:"Name of the command. Default: list all commands."`
}

func (c *helpCmd) Run(k *kong.Context) error {
	if len(c.Command) == 0 {
		return printHelp(k.Model.Node, nil)
	}
	for _, command := range k.Model.Children {
		if command.Name == c.Command[0] {
			return printHelp(k.Model.Node, command)
		}
	}
	fmt.Println("Unrecognized command:", c.Command[0])
	return message("")
}

// holderArg is a list, because locksmith ignores further arguments.
type holderArg struct {
	ID []string `arg:"" optional:"" sep:"none" help:"Holder of the slot; unlock also takes its host name. Default: the machine id of this machine."`
}

func (a holderArg) open(g *globals, ttl time.Duration) (*reboot.Semaphore, string, error) {
	sem, err := g.semaphore(ttl, nil)
	if len(a.ID) > 0 {
		return sem, a.ID[0], err
	}
	id, unknown := machineID()
	return sem, id, cmp.Or(err, unknown)
}

// names returns the names of fleet's machines by holder. The cluster may run no fleet, or deny access to its keys.
func (g *globals) names(ctx context.Context) record.Names {
	store, err := g.store()
	if err != nil {
		return nil
	}
	names, _ := registry.New(store, registry.Config{}).Names(ctx)
	for id, m := range maps.Clone(names) {
		names[fleetlock.ZincatiID(id)] = m
	}
	return names
}

// holderName does not shorten a holder without a name, because it may be any text.
func holderName(names record.Names, holder string) string {
	if names[holder].Name == "" {
		return holder
	}
	return names.Of(holder)
}

type lockCmd struct {
	holderArg
	Wait bool          `help:"Wait for a free slot."`
	TTL  time.Duration `help:"Time after which the slot expires. Default: never."`
}

func (c *lockCmd) Run(ctx context.Context, g *globals) error {
	sem, id, err := c.open(g, c.TTL)
	if err != nil {
		return err
	}
	return failed("locking", lock(ctx, sem, id, c.Wait))
}

func lock(ctx context.Context, sem *reboot.Semaphore, id string, wait bool) error {
	if wait {
		return sem.LockWait(ctx, id)
	}
	return sem.Lock(ctx, id)
}

type unlockCmd struct {
	holderArg
	Reason string `help:"Reason for releasing the slot of another machine; status --all shows it."`
	Fence  uint64 `help:"Release the slot only if it still has this number of status --all."`
}

func (c *unlockCmd) Run(ctx context.Context, g *globals) error {
	sem, id, err := c.open(g, 0)
	if err != nil {
		return err
	}
	if len(c.ID) > 0 {
		st, err := sem.Status(ctx)
		if err == nil {
			id, err = findHolder(g.names(ctx), st.Holders, id)
		}
		if err != nil {
			return failed("unlocking", err)
		}
	}
	if c.Reason == "" && c.Fence == 0 {
		return failed("unlocking", sem.Unlock(ctx, id))
	}
	return failed("unlocking", sem.Evict(ctx, reboot.Slot{Holder: id, Fence: c.Fence}, cmp.Or(c.Reason, "no reason given")))
}

type rebootCmd struct {
	Wait bool          `help:"Wait for a free slot."`
	TTL  time.Duration `default:"1h" help:"Time after which the slot expires; 0 means never."`
}

func (c *rebootCmd) Run(ctx context.Context, g *globals) error {
	if os.Geteuid() != 0 {
		return message("Must be root to initiate reboot.")
	}
	sem, id, err := holderArg{}.open(g, c.TTL)
	if err != nil {
		return err
	}
	err = sem.Renew(ctx, id)
	isNew := errors.Is(err, reboot.ErrHolderMissing)
	if isNew {
		err = lock(ctx, sem, id, c.Wait)
	}
	if err != nil {
		return failed("locking", err)
	}
	if err = rebootNow(ctx); err != nil && isNew {
		return errors.Join(err, failed("unlocking", sem.Unlock(ctx, id)))
	}
	return err
}

type needRebootCmd struct{}

func (needRebootCmd) Run(ctx context.Context) error { return updateengine.SendNeedReboot(ctx) }

type setMaxCmd struct {
	Max []string `arg:"" optional:"" help:"Number of slots. With 0, no machine reboots."`
}

func (c *setMaxCmd) Run(ctx context.Context, g *globals) error {
	if len(c.Max) != 1 {
		return message("New maximum value must be set.")
	}
	slots, err := strconv.Atoi(c.Max[0])
	if err != nil {
		return message("Invalid maximum value: " + c.Max[0])
	}
	sem, err := g.semaphore(0, nil)
	if err != nil {
		return err
	}
	old, err := sem.SetMax(ctx, slots)
	if err == nil {
		fmt.Printf("Old-Max: %d\nMax: %d\n", old, slots)
	}
	return failed("setting value", err)
}

type statusCmd struct {
	All     bool     `help:"Show all groups, with the age of each slot."`
	Ignored []string `arg:"" optional:"" help:"Arguments have no effect."`
}

func (c *statusCmd) Run(ctx context.Context, g *globals) error {
	if err := c.printGroups(ctx, g); err != nil {
		return err
	}
	return printHalt(ctx, g)
}

func (c *statusCmd) printGroups(ctx context.Context, g *globals) error {
	if !c.All {
		return c.printGroup(ctx, g)
	}
	store, err := g.store()
	if err != nil {
		return err
	}
	groups, err := reboot.Groups(ctx, store)
	err = failed("listing groups", err)
	for i, group := range groups {
		if i > 0 {
			fmt.Println()
		}
		fmt.Println("Group:", cmp.Or(group, "(default)"))
		g.Group = group
		err = errors.Join(err, c.printGroup(ctx, g))
	}
	return err
}

func (c *statusCmd) printGroup(ctx context.Context, g *globals) error {
	sem, err := g.semaphore(0, nil)
	if err != nil {
		return err
	}
	st, err := sem.Status(ctx)
	if err != nil {
		return failed("setting value", err) // the text of locksmith
	}
	fmt.Printf("Available: %d\nMax: %d\n", st.Free, st.Max)
	if c.All {
		return failed("reading slots", printSlots(ctx, sem, g.names(ctx)))
	}
	if len(st.Holders) > 0 {
		fmt.Println("\nMACHINE ID")
	}
	for _, holder := range st.Holders {
		fmt.Println(holder)
	}
	return nil
}

func printSlots(ctx context.Context, sem *reboot.Semaphore, names record.Names) error {
	e, err := sem.LastEviction(ctx)
	if err != nil {
		return err
	}
	if e.Holder != "" {
		fmt.Printf("Last eviction: %s at %s: %s\n", holderName(names, e.Holder), e.Time.Format(time.RFC3339), e.Reason)
	}
	slots, err := sem.Slots(ctx)
	if len(slots) == 0 {
		return err
	}
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "\nMACHINE ID\tAGE\tFENCE\tEXPIRES\tHOST")
	for _, s := range slots {
		age, fence, expires := "-", "-", "never"
		if s.Fence != 0 {
			age, fence = time.Since(s.Since).Round(time.Second).String(), fmt.Sprint(s.Fence)
		}
		if s.Expired {
			expires = "expired"
		} else if !s.Expiration.IsZero() {
			expires = fmt.Sprint("in ", time.Until(s.Expiration).Round(time.Second))
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n", s.Holder, age, fence, expires, cmp.Or(terminal.Cell(names[s.Holder].Name), "-"))
	}
	return table.Flush()
}
