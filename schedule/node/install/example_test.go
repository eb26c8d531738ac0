//go:build linux

package install_test

import (
	"context"
	"log"

	"github.com/strakeproject/strake/schedule/node"
	"github.com/strakeproject/strake/schedule/node/install"
	"github.com/strakeproject/strake/unit/systemd"
)

// This makes the host the first machine of a cluster, and starts the running program as strake.service.
func ExampleInstall() {
	ctx := context.Background()
	if err := install.Check(ctx); err != nil {
		log.Fatal(err)
	}
	if err := node.Init(ctx, node.Config{Dir: install.StateDir, Systemd: &systemd.Config{}}); err != nil {
		log.Fatal(err)
	}
	if err := install.Install(ctx, install.Config{}); err != nil {
		log.Fatal(err)
	}
}

// This is the daemon of the service. It takes a new version from node.Client.Upgrade.
func ExampleProgram() {
	ctx := context.Background()
	program, err := install.Open(install.Config{})
	if err != nil {
		log.Fatal(err)
	}
	n, err := node.Open(ctx, node.Config{Dir: install.StateDir, Systemd: &systemd.Config{}, Program: program})
	if err != nil {
		log.Fatal(err)
	}
	go program.Complete(ctx)
	// Send READY=1 to systemd here, see sd_notify(3).
	if err := n.Wait(); err != nil {
		log.Fatal(err)
	}
}
