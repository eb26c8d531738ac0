// Package cloudinit implements the program coreos-cloudinit. Its manual is in cmd/coreos-cloudinit.
package cloudinit

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/cloudconfig/boot"
	"github.com/strakeproject/strake/cmd/internal/build"
	"github.com/strakeproject/strake/cmd/internal/completion"
	"github.com/strakeproject/strake/cmd/internal/goflags"
)

// The exit statuses.
const (
	exitOK     = 0
	exitFailed = 1
	exitUsage  = 2
)

// Main runs the program and exits.
func Main() { os.Exit(run(os.Args[1:], os.Stdout, os.Stderr)) }

// run runs the program and returns its exit status.
func run(args []string, stdout, stderr io.Writer) int {
	var c cli
	parser := kong.Must(&c,
		kong.Name("coreos-cloudinit"),
		kong.Description("Configure a machine from its cloud-config."),
		kong.Writers(stdout, stderr),
		kong.Vars{"version": "coreos-cloudinit " + build.Version() + "\n" + build.Line(), "formats": formatNames(), "oems": strings.Join(boot.OEMs(), ", ")},
		kong.ExplicitGroups([]kong.Group{
			{Key: "source", Title: "Sources (the first available one is used):"},
			{Key: "mode", Title: "Modes:"},
			{Key: "drive", Title: "Config drives:", Description: "A template for -render-cluster contains <HOSTNAME>, <IP>, <STRAKE>, <INITIAL_CLUSTER>, <DISCOVERY>, <TOKEN> or <SSH_KEY>."},
		}),
		kong.ConfigureHelp(kong.HelpOptions{WrapUpperBound: 100}),
	)
	if completion.Print(stdout, parser.Model, os.Getenv) {
		return exitOK
	}
	if _, err := parser.Parse(goflags.Normalize(parser.Model.Node, args)); err != nil {
		fmt.Fprintf(stderr, "coreos-cloudinit: %v, see coreos-cloudinit --help\n", err)
		return exitUsage
	}
	cfg, problem := c.config()
	if problem != "" {
		fmt.Fprintln(stdout, problem)
		return exitUsage
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal kills the process
	p := &program{cli: c, stdout: stdout, log: newLogger(stderr)}
	return p.run(ctx, cfg)
}
