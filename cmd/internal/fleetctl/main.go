// Package fleetctl implements the program fleetctl. Its manual is in cmd/fleetctl.
package fleetctl

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/signal"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/cmd/internal/completion"
	"github.com/strakeproject/strake/cmd/internal/goflags"
)

// version is the version of fleet that fleetctl is compatible with.
const version = "1.0.0"

// cli has the flags and commands of fleetctl. Each global flag can also be set with the
// environment variable FLEETCTL_<NAME>. The help keeps the order of the commands, so the daily ones come first.
type cli struct {
	globals

	Apply       applyCmd       `cmd:"" group:"deploy" help:"Make the cluster run the unit files or the Compose file of a directory."`
	Diff        diffCmd        `cmd:"" group:"deploy" help:"Show the lines that apply would change, and what would restart."`
	Scale       scaleCmd       `cmd:"" group:"deploy" help:"Set the number of instances of templates."`
	Releases    releasesCmd    `cmd:"" group:"deploy" help:"List the releases of an application, with their changes and outcomes."`
	Rollback    rollbackCmd    `cmd:"" group:"deploy" help:"Take an application back to an earlier release."`
	Rollout     rolloutCmd     `cmd:"" group:"deploy" help:"Show or undo the replacement of unit files."`
	Application applicationCmd `cmd:"" group:"deploy" help:"List or destroy the applications that apply has made."`
	Secret      secretCmd      `cmd:"" group:"deploy" help:"Store, list and remove the secrets of units."`
	Image       imageCmd       `cmd:"" group:"deploy" help:"Load, list and remove images that no registry has."`

	Status        statusCmd        `cmd:"" group:"inspect" help:"Show whether applications work, or the state and the last log lines of units."`
	Ps            psCmd            `cmd:"" group:"inspect" help:"List the services of an application, as docker compose ps does."`
	Logs          logsCmd          `cmd:"" group:"inspect" help:"Print the output of services, as docker compose logs does."`
	ListUnits     listUnitsCmd     `cmd:"" group:"inspect" help:"List the systemd state of each unit on each machine."`
	Journal       journalCmd       `cmd:"" group:"inspect" help:"Print the journal of units, with the lines of systemd and the machines."`
	Events        eventsCmd        `cmd:"" group:"inspect" help:"Show what has happened in the cluster, and why."`
	Explain       explainCmd       `cmd:"" group:"inspect" help:"Explain why units are on their machines, or on none."`
	ListUnitFiles listUnitFilesCmd `cmd:"" group:"inspect" help:"List the units with their desired and actual states."`
	Cat           catCmd           `cmd:"" group:"inspect" help:"Print the unit file of a unit."`

	Exec    execCmd `cmd:"" group:"run" help:"Run a command in the container or the service of a unit."`
	RunOnce runCmd  `cmd:"" name:"run" group:"run" help:"Run a command in a new container of a Compose service."`
	SSH     sshCmd  `cmd:"" name:"ssh" group:"run" help:"Run a command or a shell on a machine."`

	Restart restartCmd `cmd:"" group:"units" help:"Stop units and start them again on the same machines."`
	Stop    stopCmd    `cmd:"" group:"units" help:"Stop units. They stay on their machines."`
	Start   startCmd   `cmd:"" group:"units" help:"Schedule units to machines and start them."`
	Destroy destroyCmd `cmd:"" group:"units" help:"Stop units and remove them from the cluster."`
	Submit  submitCmd  `cmd:"" group:"units" help:"Store units in the cluster without starting them."`
	Load    loadCmd    `cmd:"" group:"units" help:"Schedule units to machines without starting them."`
	Unload  unloadCmd  `cmd:"" group:"units" help:"Stop units and remove them from their machines."`

	Volume volumeCmd `cmd:"" group:"data" help:"List, move and restore the data of units."`
	Backup backupCmd `cmd:"" group:"data" help:"Back up the store and the changed volumes now."`

	ListMachines listMachinesCmd `cmd:"" group:"machines" help:"List the machines of the cluster."`
	Drain        drainCmd        `cmd:"" group:"machines" help:"Move all units of machines to other machines."`
	Cordon       cordonCmd       `cmd:"" group:"machines" help:"Schedule no new units to machines."`
	Uncordon     uncordonCmd     `cmd:"" group:"machines" help:"Undo cordon or drain."`
	Rebalance    rebalanceCmd    `cmd:"" group:"machines" help:"Move units for a better use of the machines."`

	FDForward fdForwardCmd `cmd:"" name:"fd-forward" group:"other" help:"Connect stdin and stdout to a Unix socket."`
	Version   versionCmd   `cmd:"" group:"other" help:"Print the version of fleetctl."`
	Help      helpCmd      `cmd:"" group:"other" help:"Show help for a command."`

	Verify verifyCmd `cmd:"" hidden:""`
}

// Main runs the program and exits.
func Main() {
	debug.SetGCPercent(400) // a command is short, and its heap is small
	os.Exit(run(os.Args[1:]))
}

// run runs a command line and returns the exit code.
func run(args []string) int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	goflags.UnsetEmptyVariables("FLEETCTL_")
	var c cli
	parser := newParser(&c)
	if completion.Print(os.Stdout, parser.Model, os.Getenv) {
		return 0
	}
	args, extra, err := normalize(parser.Model.Node, args)
	if err != nil {
		return usageError(err)
	}
	command, err := parser.Parse(args)
	if err != nil {
		if slices.Contains(args, "exec") && strings.HasPrefix(err.Error(), "unknown flag") {
			err = fmt.Errorf("%w\nIf it belongs to the command, write: fleetctl exec UNIT -- COMMAND", err)
		}
		return usageError(err)
	}
	a := &app{globals: c.globals, files: map[string]fs.FS{}, in: os.Stdin, out: os.Stdout, err: os.Stderr}
	defer a.close()
	if len(extra) > 0 {
		a.note("WARNING: ignoring extra arguments: %s", strings.Join(extra, " "))
	}
	command.BindTo(ctx, (*context.Context)(nil))
	switch err := command.Run(a); {
	case err == nil:
		return 0
	case ctx.Err() != nil:
		if a.onInterrupt != "" {
			a.note("%s", a.onInterrupt)
		}
		return 130
	default:
		if a.api != nil && a.api.SawOutage() {
			defer a.note(outageHint)
		}
		if code, ok := errors.AsType[exitCode](err); ok {
			return int(code)
		}
		a.note("%v", err)
		return 1
	}
}

// newParser returns the parser that fills c.
func newParser(c *cli) *kong.Kong {
	return kong.Must(c,
		kong.Name("fleetctl"),
		kong.Description("Start, stop and show the systemd units of a cluster.\n\nfleetctl version "+version),
		kong.Exit(os.Exit),
		kong.Vars{"endpoint": defaultEndpoint, "psFields": psFields},
		kong.ConfigureHelp(kong.HelpOptions{Compact: true, FlagsLast: true}),
		groupTitles(),
	)
}

// usageError reports an invalid command line and returns the exit code.
func usageError(err error) int {
	text := err.Error()
	if flag, ok := strings.CutPrefix(text, "unknown flag "); ok {
		text = "unknown flag: " + flag // as fleet 1.0 writes it
	}
	fmt.Fprintf(os.Stderr, "Error: %s\nRun 'fleetctl --help' for usage.\n", text)
	return 2
}
