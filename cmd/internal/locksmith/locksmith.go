// Package locksmith has the programs locksmithctl and locksmithd, which share their flags.
package locksmith

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/cmd/internal/build"
	"github.com/strakeproject/strake/cmd/internal/completion"
	"github.com/strakeproject/strake/cmd/internal/goflags"
	"github.com/strakeproject/strake/cmd/internal/service"
	"github.com/strakeproject/strake/cmd/internal/storeflags"
	"github.com/strakeproject/strake/internal/host/machineid"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/kv/etcdv3"
	"github.com/strakeproject/strake/reboot"
)

// version is the version of locksmith that the programs are compatible with.
const version = "0.6.2+git"

// globals are the flags of both programs.
type globals struct {
	Debug    bool     `help:"Log debug messages."`
	Endpoint []string `default:"http://127.0.0.1:2379,http://127.0.0.1:4001" help:"URLs of etcd, separated by commas."`
	storeflags.Credentials
	storeflags.API
	Group   string `help:"Group of machines with a semaphore of its own."`
	Version bool   `env:"-" help:"Print the version."`
}

func (g *globals) logger() *slog.Logger {
	return service.Logger(os.Stderr, g.Debug)
}

// store returns the client of etcd. Its connections end with the process.
func (g *globals) store() (*etcdv3.Chooser, error) {
	cfg := etcdv3.Config{Dir: reboot.Dir, API: etcdv3.API(g.EtcdAPI)}
	cfg.Client.Endpoints = strings.Fields(strings.Join(g.Endpoint, " "))
	if err := g.AddTo(&cfg.Client); err != nil {
		return nil, failed("initializing etcd client", err)
	}
	c, err := etcdv3.Choose(cfg)
	return c, failed("initializing etcd client", err)
}

func (g *globals) semaphore(ttl time.Duration, log *slog.Logger) (*reboot.Semaphore, error) {
	store, err := g.store()
	if err != nil {
		return nil, err
	}
	return reboot.NewSemaphore(reboot.SemaphoreConfig{Store: store, Group: g.Group, TTL: ttl, Logger: log})
}

// message is an error with a text of locksmith. The empty message only sets the exit status.
type message string

func (m message) Error() string { return string(m) }

// failed returns "Error DOING: REASON", or nil if err is nil.
func failed(doing string, err error) error {
	if err == nil {
		return nil
	}
	if unavailable, ok := errors.AsType[*client.UnavailableError](err); ok {
		doing, err = "initializing etcd client", unavailable // locksmith connects before each command
	}
	return message(fmt.Sprintf("Error %s: %v", doing, err))
}

// hostPath returns the path of a file of the machine. In a container or a test, LOCKSMITH_ROOT names
// the directory that contains /etc and /run.
func hostPath(path string) string { return os.Getenv("LOCKSMITH_ROOT") + path }

func machineID() (string, error) {
	if id, err := machineid.Read(hostPath("/")); err == nil {
		return id, nil
	}
	return "", message("Cannot read machine-id")
}

// run runs a program and returns its exit status. g is a part of cli.
func run(name, description string, cli any, g *globals, args []string) int {
	goflags.UnsetEmptyVariables(strings.ToUpper(name) + "_")
	parser := kong.Must(cli, kong.Name(name), kong.Description(description), kong.DefaultEnvars(strings.ToUpper(name)),
		kong.Vars{"program": strings.ToUpper(name)},
		kong.Help(func(_ kong.HelpOptions, c *kong.Context) error { return printHelp(c.Model.Node, c.Selected()) }))
	if completion.Print(os.Stdout, parser.Model, os.Getenv) {
		return 0
	}
	command, err := parser.Parse(goflags.NormalizeCommands(parser.Model.Node, args))
	if err != nil {
		if rest, ok := strings.CutPrefix(err.Error(), "unexpected argument "); ok {
			word, _, _ := strings.Cut(rest, ", did you mean")
			fmt.Printf("%s: unknown subcommand: %q\nRun 'locksmithctl help' for usage.\n", name, word)
		} else {
			fmt.Fprintln(os.Stderr, strings.Replace(strings.Replace(err.Error(), "unknown flag --", "unknown flag -", 1), "unknown flag", "flag provided but not defined:", 1))
		}
		return 2
	}
	if g.Version {
		fmt.Println(name, "version", version)
		fmt.Fprintln(os.Stderr, build.Line())
		return 0
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	command.BindTo(ctx, (*context.Context)(nil))
	if err = command.Run(g); err == nil {
		return 0
	}
	if err.Error() != "" {
		fmt.Fprintln(os.Stderr, err)
	}
	return 1
}

// printHelp prints the help of a command in the layout of locksmith. If the command is nil, it prints
// the help of the program.
func printHelp(program, command *kong.Node) error {
	out := tabwriter.NewWriter(os.Stdout, 0, 8, 1, '\t', 0)
	options := func(title string, flags []*kong.Flag) {
		for i, f := range flags {
			if i == 0 {
				fmt.Fprintf(out, "\n%s:\n", title)
			}
			fmt.Fprintf(out, "\t--%s=%s\t%s\n", f.Name, f.Default, f.Help)
		}
	}
	if command != nil && !command.Hidden {
		fmt.Fprintf(out, "NAME:\n\t%s - %s\n\nUSAGE:\n\t%s %s\n\nDESCRIPTION:\n\t%[2]s\n", command.Name, command.Help, program.Name, command.Summary())
		for _, arg := range command.Positional {
			fmt.Fprintf(out, "\t%s: %s\n", arg.Name, arg.Help)
		}
		options("OPTIONS", command.Flags)
		return out.Flush()
	}
	usage := "[global options]"
	if len(program.Children) > 0 {
		usage += " <command> [command options] [arguments...]"
	}
	fmt.Fprintf(out, "NAME:\n\t%s - %s\n\nUSAGE:\n\t%[1]s %[3]s\n\nVERSION:\n\t%s\n", program.Name, program.Help, usage, version)
	for i, c := range program.Leaves(true) {
		if i == 0 {
			fmt.Fprint(out, "\nCOMMANDS:\n")
		}
		fmt.Fprintf(out, "\t%s\t%s\n", c.Name, c.Help)
	}
	options("GLOBAL OPTIONS", program.Flags[1:]) // without --help
	return out.Flush()
}
