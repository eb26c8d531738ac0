// Package discovery implements the program discovery. Its manual is in cmd/discovery.
package discovery

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"syscall"

	"github.com/alecthomas/kong"
	"github.com/coreos/go-systemd/v22/daemon"

	"github.com/strakeproject/strake/cmd/internal/build"
	"github.com/strakeproject/strake/cmd/internal/completion"
	"github.com/strakeproject/strake/cmd/internal/service"
	"github.com/strakeproject/strake/kv/server"
)

const defaultEtcd = "http://127.0.0.1:2379"

type flags struct {
	Addr    string        `short:"a" default:":8087" env:"DISC_ADDR" help:"Listen address."`
	Host    string        `short:"h" placeholder:"URL" env:"DISC_HOST" help:"Public URL of this service. Default: taken from each request."`
	Etcd    string        `short:"e" env:"DISC_ETCD" xor:"store" help:"Client URL of the etcd cluster that stores the tokens. Default: ${etcd}."`
	DataDir string        `env:"DISC_DATA_DIR" xor:"store" help:"Store the tokens in this directory instead."`
	Help    helpRequested `help:"Print this help."`

	Version kong.VersionFlag `help:"Print the version."`
}

// helpRequested is the flag --help. It has no short form, because -h means --host.
type helpRequested bool

// BeforeReset prints the help and exits. Kong calls it before it validates other flags.
func (helpRequested) BeforeReset(k *kong.Kong, ctx *kong.Context) error {
	if err := ctx.PrintUsage(false); err != nil {
		return err
	}
	k.Exit(0)
	return nil
}

// Main runs the program and exits.
func Main() { os.Exit(run(os.Args[1:], os.Stdout, os.Stderr)) }

// run runs the program and returns its exit status.
func run(args []string, stdout, stderr io.Writer) int {
	var f flags
	parser := kong.Must(&f, kong.Name("discovery"), kong.NoDefaultHelp(), kong.Writers(stdout, stderr),
		kong.Description("Discovery service for new etcd clusters."),
		kong.Vars{"etcd": defaultEtcd, "version": build.Line()})
	if completion.Print(stdout, parser.Model, os.Getenv) {
		return 0
	}
	if _, err := parser.Parse(args); err != nil {
		fmt.Fprintf(stderr, "discovery: %v, see discovery --help\n", err)
		return 2
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	log := service.Logger(stderr, false)
	cfg := server.TokenConfig{
		Addr: f.Addr, URL: f.Host, Endpoint: f.Etcd, DataDir: f.DataDir, Logger: log,
		Ready: func(net.Addr) { service.Notify(log, daemon.SdNotifyReady) },
	}
	if err := server.ServeTokens(ctx, cfg); err != nil {
		fmt.Fprintf(stderr, "discovery: %v\n", err)
		return 1
	}
	return 0
}
