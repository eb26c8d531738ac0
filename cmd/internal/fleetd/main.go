// Package fleetd implements the program fleetd. Its manual is in cmd/fleetd.
package fleetd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"syscall"

	"github.com/strakeproject/strake/cmd/internal/build"
	"github.com/strakeproject/strake/cmd/internal/completion"
	"github.com/strakeproject/strake/cmd/internal/goflags"
	"github.com/strakeproject/strake/schedule/fleet"
)

// version is the version of fleet that fleetd is compatible with.
const version = fleet.Version

// Main runs the program and exits.
func Main() { os.Exit(run(os.Args[1:], os.Stdout, os.Stderr)) }

// run runs the program and returns its exit status.
func run(args []string, stdout, stderr io.Writer) int {
	fail := func(status int, err error) int {
		fmt.Fprintf(stderr, "fleetd: %v\n", err)
		return status
	}
	goflags.UnsetEmptyVariables("FLEET_")
	var s settings
	parser := newParser(&s, nil, stdout, stderr)
	if completion.Print(stdout, parser.Model, os.Getenv) {
		return 0
	}
	args = goflags.Normalize(parser.Model.Node, args)
	if i := slices.IndexFunc(args, func(arg string) bool { return !goflags.IsFlag(arg) }); i >= 0 {
		if args[i] != "version" {
			return fail(1, errors.New("takes no arguments. Did you mean to invoke fleetctl instead?"))
		}
		args[i] = "--version"
	}
	if _, err := parser.Parse(args); err != nil {
		return fail(2, fmt.Errorf("%w, see fleetd --help", err))
	}
	if s.Version {
		fmt.Fprintf(stdout, "fleetd version %s\n%s\n", version, build.Line())
		return 0
	}

	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	p := &process{args: args, stdout: stdout, stderr: stderr, signals: make(chan os.Signal, 1)}
	signal.Notify(p.signals, syscall.SIGHUP, syscall.SIGUSR1)
	next, err := p.load()
	if err == nil {
		p.sockets, err = openSockets()
	}
	for err == nil && next != nil {
		next, err = next.serve(ctx, p)
	}
	if err != nil {
		return fail(1, err)
	}
	return 0
}
