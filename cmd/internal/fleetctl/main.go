// Package fleetctl implements the program fleetctl. Its manual is in cmd/fleetctl.
package fleetctl

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/signal"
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
// environment variable FLEETCTL_<NAME>.
type cli struct {
	globals

	ListMachines  listMachinesCmd  `cmd:"" help:"List the machines of the cluster."`
	ListUnits     listUnitsCmd     `cmd:"" help:"List the systemd state of each unit on each machine."`
	ListUnitFiles listUnitFilesCmd `cmd:"" help:"List the units with their desired and actual states."`
	Submit        submitCmd        `cmd:"" help:"Store units in the cluster without starting them."`
	Load          loadCmd          `cmd:"" help:"Schedule units to machines without starting them."`
	Start         startCmd         `cmd:"" help:"Schedule units to machines and start them."`
	Stop          stopCmd          `cmd:"" help:"Stop units. They stay on their machines."`
	Restart       restartCmd       `cmd:"" help:"Stop units and start them again on the same machines."`
	Unload        unloadCmd        `cmd:"" help:"Stop units and remove them from their machines."`
	Destroy       destroyCmd       `cmd:"" help:"Stop units and remove them from the cluster."`
	Apply         applyCmd         `cmd:"" help:"Make the cluster run the unit files or the Compose file of a directory."`
	Diff          diffCmd          `cmd:"" help:"Show the lines that apply would change, and what would restart."`
	Application   applicationCmd   `cmd:"" help:"List or destroy the applications that apply has made."`
	Scale         scaleCmd         `cmd:"" help:"Set the number of instances of templates."`
	Rollout       rolloutCmd       `cmd:"" help:"Show or undo the replacement of unit files."`
	Image         imageCmd         `cmd:"" help:"Load, list and remove images that no registry has."`
	Secret        secretCmd        `cmd:"" help:"Store, list and remove the secrets of units."`
	Volume        volumeCmd        `cmd:"" help:"Show and forget which machine has which data."`
	Backup        backupCmd        `cmd:"" help:"Back up the store and the volumes now, and test the restore."`
	Cat           catCmd           `cmd:"" help:"Print the unit file of a unit."`
	Status        statusCmd        `cmd:"" help:"Show the state and the last log lines of units."`
	Journal       journalCmd       `cmd:"" help:"Print the log of units or of an application."`
	Exec          execCmd          `cmd:"" help:"Run a command in the container or the service of a unit."`
	RunOnce       runCmd           `cmd:"" name:"run" help:"Run a command in a new container of a Compose service."`
	Events        eventsCmd        `cmd:"" help:"Show what has happened in the cluster, and why."`
	Explain       explainCmd       `cmd:"" help:"Explain why units are on their machines, or on none."`
	Cordon        cordonCmd        `cmd:"" help:"Schedule no new units to machines."`
	Uncordon      uncordonCmd      `cmd:"" help:"Undo cordon or drain."`
	Drain         drainCmd         `cmd:"" help:"Move all units of machines to other machines."`
	Rebalance     rebalanceCmd     `cmd:"" help:"Move units for a better use of the machines."`
	SSH           sshCmd           `cmd:"" name:"ssh" help:"Run a command or a shell on a machine."`
	FDForward     fdForwardCmd     `cmd:"" name:"fd-forward" help:"Connect stdin and stdout to a Unix socket."`
	Verify        verifyCmd        `cmd:"" hidden:""`
	Version       versionCmd       `cmd:"" help:"Print the version of fleetctl."`
	Help          helpCmd          `cmd:"" help:"Show help for a command."`
}

// Main runs the program and exits.
func Main() { os.Exit(run(os.Args[1:])) }

// run runs a command line and returns the exit code.
func run(args []string) int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	goflags.UnsetEmptyVariables("FLEETCTL_")
	var c cli
	parser, err := kong.New(&c,
		kong.Name("fleetctl"),
		kong.Description("Start, stop and show the systemd units of a cluster.\n\nfleetctl version "+version),
		kong.Exit(os.Exit),
		kong.Vars{"endpoint": defaultEndpoint},
	)
	if err != nil {
		panic(fmt.Sprintf("fleetctl: invalid declaration of flags: %v", err))
	}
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
		return 130
	default:
		if a.api != nil && a.api.SawOutage() {
			defer a.note(noQuorum)
		}
		if code, ok := errors.AsType[exitCode](err); ok {
			return int(code)
		}
		a.note("%v", err)
		return 1
	}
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
