// Package strake has the flags and the output of the program strake.
package strake

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/alecthomas/kong"

	"github.com/strakeproject/strake/cmd/internal/build"
	"github.com/strakeproject/strake/cmd/internal/cloudinit"
	"github.com/strakeproject/strake/cmd/internal/completion"
	"github.com/strakeproject/strake/cmd/internal/coreosinstall"
	"github.com/strakeproject/strake/cmd/internal/discovery"
	"github.com/strakeproject/strake/cmd/internal/etcd"
	"github.com/strakeproject/strake/cmd/internal/etcdctl"
	"github.com/strakeproject/strake/cmd/internal/flanneld"
	"github.com/strakeproject/strake/cmd/internal/fleetctl"
	"github.com/strakeproject/strake/cmd/internal/fleetd"
	"github.com/strakeproject/strake/cmd/internal/locksmith"
	"github.com/strakeproject/strake/cmd/internal/terminal"
	"github.com/strakeproject/strake/cmd/internal/updateclient"
	"github.com/strakeproject/strake/internal/text/flagtext"
)

// cli has the commands. The help keeps their order, so the daily ones come first.
type cli struct {
	Status statusCmd `cmd:"" group:"daily" help:"Show what runs, what is wrong, and what to do."`
	Login  loginCmd  `cmd:"" group:"daily" help:"Print a login link for the web page."`

	Up     upCmd     `cmd:"" group:"setup" help:"Start a new cluster on this machine."`
	Join   joinCmd   `cmd:"" group:"setup" help:"Add this machine to a cluster."`
	Token  tokenCmd  `cmd:"" group:"setup" help:"Print the join command for one more machine."`
	HTTPS  httpsCmd  `cmd:"" name:"https" group:"setup" help:"Serve the units with Host= by HTTPS, and order their certificates."`
	Alerts alertsCmd `cmd:"" group:"setup" help:"Set, show or test the receiver of alerts."`
	Grant  grantCmd  `cmd:"" group:"setup" help:"Give a person or a program a role, without SSH."`

	Backup      backupCmd      `cmd:"" group:"backup" help:"Back up the store to a file, or all data to a repository."`
	RecoveryKey recoveryKeyCmd `cmd:"" group:"backup" help:"Print the key that decrypts the backups of this cluster."`
	Restore     restoreCmd     `cmd:"" group:"backup" help:"Start a new cluster from a backup."`
	Recover     recoverCmd     `cmd:"" group:"backup" help:"Go on without a lost majority of the machines."`

	Upgrade upgradeCmd `cmd:"" group:"machines" help:"Install a version of strake on all machines, one by one."`
	Leave   leaveCmd   `cmd:"" group:"machines" help:"Drain this machine and take it out of the cluster."`
	Remove  removeCmd  `cmd:"" group:"machines" help:"Remove a lost machine and revoke its certificate."`
	Timing  timingCmd  `cmd:"" group:"machines" help:"Show or change how long the machines wait for each other."`

	OS      osCmd      `cmd:"" name:"os" group:"os" help:"Show and control the updates of the operating system."`
	Netboot netbootCmd `cmd:"" group:"os" help:"Install empty machines from the network, and let them join."`

	Config    configCmd    `cmd:"" group:"host" help:"Check the configuration file and print the effective settings."`
	TestAlert testAlertCmd `cmd:"" group:"host" help:"Send a test message to alert.url and alert.command."`
	Install   installCmd   `cmd:"" group:"host" help:"Install strake, with links for etcdctl, fleetctl and the others."`
	Daemon    daemonCmd    `cmd:"" group:"host" help:"Run in the foreground, as strake.service does."`

	Enroll     enrollCmd     `cmd:"" hidden:""`
	AwaitReady awaitReadyCmd `cmd:"" hidden:""`
	TryVersion tryVersionCmd `cmd:"" hidden:""`

	Version kong.VersionFlag `help:"Print the version."`
}

// programs returns the main functions of the other programs by name.
func programs() map[string]func() {
	return map[string]func(){
		"etcd": etcd.Main, "etcdctl": etcdctl.Main, "discovery": discovery.Main,
		"fleetd": fleetd.Main, "fleetctl": fleetctl.Main, "flanneld": flanneld.Main, "coreos-cloudinit": cloudinit.Main,
		"mk-docker-opts": flanneld.Main, "mk-docker-opts.sh": flanneld.Main,
		"coreos-install":       coreosinstall.Main,
		"update_engine_client": updateclient.Main,
		"locksmithd":           func() { os.Exit(locksmith.Daemon(os.Args[1:])) },
		"locksmithctl":         func() { os.Exit(locksmith.Control(os.Args[1:])) },
	}
}

// Main runs the program with the name of os.Args[0].
func Main() {
	if program := programs()[filepath.Base(os.Args[0])]; program != nil {
		program()
	}
	os.Exit(run(os.Args[1:]))
}

func run(args []string) int {
	parser := newParser()
	if completion.Print(os.Stdout, parser.Model, os.Getenv) {
		return 0
	}
	if len(args) == 0 {
		args = []string{"help"}
	}
	if args[0] == "help" {
		args = append(args[1:], "--help")
	}
	command, err := parser.Parse(args)
	if err != nil {
		fmt.Fprintf(os.Stderr, "strake: %v, see strake --help\n", err)
		return 2
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	command.BindTo(ctx, (*context.Context)(nil))
	if err = command.BindToProvider(openClient); err == nil {
		err = command.Run()
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "strake: %s\n", terminal.Text(flagtext.Of(err)))
		return 1
	}
	return 0
}

func newParser() *kong.Kong {
	return kong.Must(&cli{},
		kong.Name("strake"),
		kong.Description("Run systemd units and containers on a cluster of machines.\n\nTo deploy an application, see fleetctl --help."),
		kong.Vars{"version": build.Line(), "config": configFile},
		kong.ConfigureHelp(kong.HelpOptions{Compact: true, FlagsLast: true}),
		groupTitles(),
	)
}
