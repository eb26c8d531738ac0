// Package flanneld implements the program flanneld. Its manual is in cmd/flanneld.
package flanneld

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/cmd/internal/build"
	"github.com/strakeproject/strake/cmd/internal/completion"
	"github.com/strakeproject/strake/cmd/internal/goflags"
)

// version is the version of flannel that flanneld is compatible with.
const version = "0.11.0"

// cli has the flags and commands of flanneld.
type cli struct {
	globals
	Version bool `help:"Print the version."`

	Run           runCmd           `cmd:"" default:"withargs" help:"Join the network. This is the default command."`
	Status        statusCmd        `cmd:"" help:"Show the state of the daemon on this host."`
	Leases        leasesCmd        `cmd:"" help:"List the subnets of all hosts."`
	Reserve       reserveCmd       `cmd:"" help:"Give a subnet to a host for ever."`
	Cleanup       cleanupCmd       `cmd:"" help:"Remove all devices, routes, rules and subnet files from this host."`
	DockerOpts    dockerOptsCmd    `cmd:"" help:"Write the options for dockerd, as mk-docker-opts.sh does."`
	PodmanNetwork podmanNetworkCmd `cmd:"" help:"Create a Podman network with the subnet of this host."`
}

// Main runs the program and exits. Under the name mk-docker-opts.sh or mk-docker-opts, it runs the
// command docker-opts.
func Main() {
	if name := filepath.Base(os.Args[0]); strings.TrimSuffix(name, ".sh") == "mk-docker-opts" {
		if err := mkDockerOpts(name, os.Args[1:]); err != nil {
			fmt.Fprintf(os.Stderr, "%s: %v\n", name, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	goflags.UnsetEmptyVariables("FLANNELD_")
	os.Exit(run(os.Args[1:], os.Stdout, os.Stderr))
}

// run runs a command line and returns the exit code.
func run(args []string, stdout, stderr io.Writer) int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	var c cli
	parser, err := kong.New(&c, kong.Name("flanneld"), kong.Writers(stdout, stderr),
		kong.Description("Connect the containers of all hosts.\n\nflanneld version "+version))
	if err != nil {
		panic(fmt.Sprintf("flanneld: invalid declaration of flags: %v", err))
	}
	if completion.Print(stdout, parser.Model, os.Getenv) {
		return 0
	}
	command, err := parser.Parse(goflags.NormalizeCommands(parser.Model.Node, args))
	if err != nil {
		fmt.Fprintf(stderr, "flanneld: %v, see flanneld --help\n", err)
		if strings.Contains(err.Error(), "envar FLANNELD_") {
			return 1
		}
		return 2
	}
	if c.Version {
		fmt.Fprintf(stderr, "v%s\n%s\n", version, build.Line()) // flannel prints its version to stderr, too
		return 0
	}
	command.BindTo(ctx, (*context.Context)(nil))
	command.BindTo(stdout, (*io.Writer)(nil))
	if err := command.Run(&c.globals); err != nil && !errors.Is(err, context.Canceled) {
		fmt.Fprintf(stderr, "flanneld: %v\n", err)
		return 1
	}
	return 0
}

// mkDockerOpts runs a command line of flannel's script. Its flags have the style of getopts: -ic means -i -c.
func mkDockerOpts(name string, args []string) error {
	var c struct {
		SubnetFile string `short:"f" default:"/run/flannel/subnet.env" help:"File that flanneld has written."`
		dockerOptsCmd
	}
	parser := kong.Must(&c, kong.Name(name), kong.Description("Write the options for dockerd."))
	if completion.Print(os.Stdout, parser.Model, os.Getenv) {
		return nil
	}
	if _, err := parser.Parse(args); err != nil {
		return fmt.Errorf("%w, see %s --help", err, name)
	}
	return c.Run(&globals{SubnetFile: c.SubnetFile})
}
