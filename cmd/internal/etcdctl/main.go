// Package etcdctl implements the program etcdctl. Its manual is in cmd/etcdctl.
package etcdctl

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/cmd/internal/build"
	"github.com/strakeproject/strake/cmd/internal/completion"
)

// cli defines the commands and flags.
type cli struct {
	globals

	Mk            mkCmd            `cmd:"" help:"create a key"`
	Mkdir         mkdirCmd         `cmd:"" help:"create a directory"`
	Rm            rmCmd            `cmd:"" help:"remove a key or a directory"`
	Rmdir         rmdirCmd         `cmd:"" help:"remove a key or an empty directory"`
	Get           getCmd           `cmd:"" help:"print the value of a key"`
	Ls            lsCmd            `cmd:"" help:"list a directory"`
	Set           setCmd           `cmd:"" help:"set the value of a key"`
	Setdir        setdirCmd        `cmd:"" help:"create a directory, or replace a key by one"`
	Update        updateCmd        `cmd:"" help:"update an existing key"`
	Updatedir     updatedirCmd     `cmd:"" help:"update the TTL of an existing directory"`
	Watch         watchCmd         `cmd:"" help:"wait for changes of a key"`
	ExecWatch     execWatchCmd     `cmd:"" help:"run a command on every change of a key"`
	ClusterHealth clusterHealthCmd `cmd:"" help:"check the health of the cluster"`
	Member        memberCmd        `cmd:"" help:"list, add, remove and update members"`
	User          userCmd          `cmd:"" help:"manage users"`
	Role          roleCmd          `cmd:"" help:"manage roles and their permissions"`
	Auth          authCmd          `cmd:"" help:"enable or disable authentication"`
	Backup        backupCmd        `cmd:"" help:"back up the data of a running or stopped member"`
	Restore       restoreCmd       `cmd:"" help:"restore a backup as a new one-member cluster"`
	Import        importCmd        `cmd:"" help:"copy keys from another cluster"`
}

// globals are the flags of all commands. --endpoints overrides --endpoint, which overrides --peers.
type globals struct {
	Endpoints string `env:"ETCDCTL_ENDPOINTS" help:"comma-separated client URLs of members; default http://127.0.0.1:2379,http://127.0.0.1:4001"`
	Endpoint  string `env:"ETCDCTL_ENDPOINT" help:"deprecated, use --endpoints"`
	Peers     string `env:"ETCDCTL_PEERS" short:"C" help:"deprecated, use --endpoints"`

	Output            string `short:"o" default:"simple" help:"output format: simple, extended or json"`
	DiscoverySRV      string `name:"discovery-srv" short:"D" env:"ETCDCTL_DISCOVERY_SRV" help:"domain with SRV records that list the endpoints"`
	DiscoverySRVName  string `name:"discovery-srv-name" env:"ETCDCTL_DISCOVERY_SRV_NAME" help:"service name suffix of the SRV records"`
	InsecureDiscovery bool   `env:"ETCDCTL_INSECURE_DISCOVERY" help:"accept SRV records of endpoints without TLS"`
	InsecureTransport bool   `env:"ETCDCTL_INSECURE_TRANSPORT" default:"true" help:"allow endpoints without TLS"`

	NoSync       bool          `help:"use only the given endpoints, do not ask them for other members"`
	Timeout      time.Duration `default:"2s" help:"timeout of a request to one endpoint"`
	TotalTimeout time.Duration `default:"5s" help:"timeout of the whole command, except watches"`
	Debug        bool          `help:"print each request as a curl command"`

	Username string `env:"ETCDCTL_USERNAME" short:"u" help:"username[:password]; prompts for a missing password"`
	CertFile string `env:"ETCDCTL_CERT_FILE" help:"client certificate file (PEM)"`
	KeyFile  string `env:"ETCDCTL_KEY_FILE" help:"client key file (PEM)"`
	CAFile   string `name:"ca-file" env:"ETCDCTL_CA_FILE" help:"CA certificates that verify the servers (PEM)"`

	Version kong.VersionFlag `short:"v" help:"print the version"`
}

// Main runs the program and exits.
func Main() { os.Exit(run(os.Args[1:])) }

// run runs a command line and returns the exit status.
func run(args []string) int {
	a := &app{stdin: bufio.NewReader(os.Stdin), terminal: os.Stdin, stdout: os.Stdout, stderr: os.Stderr}
	if os.Getenv("ETCDCTL_API") == "3" {
		return runV3(a, args)
	}
	var c cli
	parser, err := kong.New(&c,
		kong.Name("etcdctl"),
		kong.Description("a command line client for the etcd v2 API"),
		kong.Help(printHelp),
		kong.Vars{"version": "etcdctl version: 3.4.0\nAPI version: 2\n" + build.Line()},
	)
	if err != nil {
		fmt.Fprintln(a.stderr, err)
		return exitUsage
	}
	parser.Model.HelpFlag.Help = "print the help of the program or of a command"
	if completion.Print(a.stdout, parser.Model, os.Getenv) {
		return exitOK
	}
	args, err = normalise(parser.Model.Node, args)
	if err != nil {
		fmt.Fprintln(a.stderr, err)
		return exitUnknownCommand
	}
	parsed, err := parser.Parse(args)
	if err != nil {
		return usage(a, err)
	}
	switch c.Output {
	case "simple", "extended", "json":
	default:
		fmt.Fprintf(a.stderr, "Unsupported output format: %s\n", c.Output)
		return exitOK
	}
	a.globals = c.globals
	return a.report(parsed.Run(a))
}

// usage prints the help of the failed command to stdout and the error to stderr.
func usage(a *app, err error) int {
	if e, ok := errors.AsType[*kong.ParseError](err); ok {
		_ = e.Context.PrintUsage(false)
	}
	fmt.Fprintln(a.stderr, err)
	return exitUsage
}
