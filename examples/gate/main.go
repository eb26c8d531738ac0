//go:build linux

// Command gate reboots this machine after an update, but only one machine at a time, and only while your own check
// passes. Start it as root at each boot, on each machine:
//
//	gate http://10.0.0.1:2379 http://localhost:8080/replicas-in-sync
package main

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/kv/client"
	"github.com/strakeproject/strake/reboot"
	"github.com/strakeproject/strake/reboot/login1"
	"github.com/strakeproject/strake/reboot/probe"
)

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: gate STORE-URL CHECK-URL")
	}
	store, err := client.New(client.Config{Endpoints: []string{os.Args[1]}})
	if err != nil {
		log.Fatal(err)
	}
	name, err := os.Hostname()
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, store, name, probe.HTTP(os.Args[2]), probe.RebootRequired("/"), login1.Machine{}); ctx.Err() == nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, store kv.Store, name string, check, needsReboot probe.Func, machine reboot.Rebooter) error {
	semaphore, err := reboot.NewSemaphore(reboot.SemaphoreConfig{Store: store, Group: "db"})
	if err != nil {
		return err
	}
	coordinator, err := reboot.NewCoordinator(reboot.CoordinatorConfig{
		Semaphore: semaphore,
		Holder:    name,
		Source:    probe.Poll{Checks: []probe.Func{needsReboot}},
		Admit:     check, // before the reboot
		Ready:     check, // after it, before the next machine may go
		Rebooter:  machine,
		Notify:    func(p reboot.Phase) { fmt.Println(p) },
		Logger:    slog.Default(),
	})
	if err != nil {
		return err
	}
	return coordinator.Run(ctx)
}
