// Command strake runs the whole stack in one process: store, scheduler, overlay network, reboot
// coordinator, DNS and web page.
//
//	strake up                     # on the first machine; prints the line for the others
//	strake join ADDRESS TOKEN     # on each other machine
//	fleetctl start web.service
//	strake status
//
// The file /etc/strake.yaml is optional. Called by the name of another program of this module, such as
// etcdctl, strake is that program. The manual begins at docs/start.md.
//
// The exit status is 2 for an invalid command line, and 1 for other errors.
package main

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
)

type cli struct {
	Up          upCmd          `cmd:"" help:"Start a new cluster on this machine."`
	Join        joinCmd        `cmd:"" help:"Add this machine to a cluster."`
	Token       tokenCmd       `cmd:"" help:"Print the join command for one more machine."`
	Status      statusCmd      `cmd:"" help:"Show what runs, what is wrong, and what to do."`
	Login       loginCmd       `cmd:"" help:"Print a login link for the web page."`
	Grant       grantCmd       `cmd:"" help:"Give a person or a program a role, without SSH."`
	HTTPS       httpsCmd       `cmd:"" name:"https" help:"Serve the units with Host= by HTTPS, and order their certificates."`
	Timing      timingCmd      `cmd:"" help:"Show or change how long the machines wait for each other."`
	Leave       leaveCmd       `cmd:"" help:"Drain this machine and take it out of the cluster."`
	Remove      removeCmd      `cmd:"" help:"Remove a lost machine and revoke its certificate."`
	Recover     recoverCmd     `cmd:"" help:"Go on without a lost majority of the machines."`
	Backup      backupCmd      `cmd:"" help:"Back up the store to a file, or all data to a repository."`
	RecoveryKey recoveryKeyCmd `cmd:"" help:"Print the key that decrypts the backups of this cluster."`
	Restore     restoreCmd     `cmd:"" help:"Start a new cluster from a backup."`
	Upgrade     upgradeCmd     `cmd:"" help:"Install a version of strake on all machines, one by one."`
	OS          osCmd          `cmd:"" name:"os" help:"Show and control the updates of the operating system."`
	Netboot     netbootCmd     `cmd:"" help:"Install empty machines from the network, and let them join."`
	Install     installCmd     `cmd:"" help:"Install strake, with links for etcdctl, fleetctl and the others."`
	Config      configCmd      `cmd:"" help:"Check the configuration file and print the effective settings."`
	TestAlert   testAlertCmd   `cmd:"" help:"Send a test message to alert.url and alert.command."`
	Daemon      daemonCmd      `cmd:"" help:"Run in the foreground, as strake.service does."`
	Enroll      enrollCmd      `cmd:"" hidden:""`
	AwaitReady  awaitReadyCmd  `cmd:"" hidden:""`
	TryVersion  tryVersionCmd  `cmd:"" hidden:""`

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

func main() {
	if program := programs()[filepath.Base(os.Args[0])]; program != nil {
		program()
	}
	os.Exit(run(os.Args[1:]))
}

func run(args []string) int {
	parser := kong.Must(&cli{}, kong.Name("strake"), kong.Description("Run systemd units and containers on a cluster of machines."),
		kong.Vars{"version": build.Line(), "config": configFile}, kong.ConfigureHelp(kong.HelpOptions{Compact: true}))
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
		fmt.Fprintf(os.Stderr, "strake: %s\n", terminal.Text(err.Error()))
		return 1
	}
	return 0
}
