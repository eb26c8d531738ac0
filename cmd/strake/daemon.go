package main

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"runtime/debug"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/cmd/internal/build"
	"github.com/strakeproject/strake/cmd/internal/poweroff"
	"github.com/strakeproject/strake/cmd/internal/service"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/node"
)

// daemon is the node.Program of strake.service.
type daemon struct {
	log     *slog.Logger
	program program

	upgrading sync.RWMutex // held while a new program arrives
	failures  sync.Map     // the error of each node.Part that this program adds
}

type daemonCmd struct{}

func (daemonCmd) Run(ctx context.Context, _ *node.Client) error { // without a client, Open would start a new cluster
	settings, err := loadConfig(configFile)
	if err != nil {
		return err
	}
	d := &daemon{log: service.Logger(os.Stderr, settings.Debug)}
	if d.program, err = runningProgram(); err != nil {
		return err
	}
	if err := settings.hideReceiver(configFile); err != nil {
		d.log.Warn("failed to hide the receiver of alerts from local users", "err", err)
	}
	cfg := settings.node()
	cfg.Program, cfg.Logger = d, d.log
	cfg.Gateway.Users, err = settings.userIDs()
	d.failures.Store(node.PartGateway, err) // a deleted user must not stop the machine
	d.failures.Store(partOldSettings, settings.oldErr)
	n, err := node.Open(ctx, cfg)
	if err != nil {
		return err
	}
	go d.completeUpgrade(ctx)
	go returnMemory(ctx)
	self := n.Identity().Self()
	d.log.Info("strake started", "version", build.Version(), "machine", self.Name, "address", self.Addr)
	service.Notify(d.log, "READY=1") // without a quorum, too: the other machines may boot much later
	context.AfterFunc(ctx, func() {
		poweroff.Before(d.log, n.PreparePowerOff)
		_ = n.Close(context.Background()) // Wait returns the error
	})
	go func() { _ = service.WatchdogFor(context.WithoutCancel(ctx), d.log, time.Minute, n.Stalled) }()
	return n.Wait()
}

// returnMemory gives the garbage of a busy minute back to the units. An idle process would keep it for long.
func returnMemory(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-wait.Beat(time.Minute):
			debug.FreeOSMemory()
		}
	}
}

// Describe implements node.Program.
func (d *daemon) Describe(r *node.Report) {
	r.Version, r.Program, r.Switching = build.Version(), d.program.hash, isSwitching()
	for part, err := range d.failures.Range {
		if err != nil {
			r.Failures[part.(node.Part)] = fmt.Sprint(err)
		}
	}
	if reason, err := os.ReadFile(failureFile); err == nil {
		r.RolledBack = strings.TrimSpace(string(reason))
	}
	if !d.upgrading.TryRLock() { // the script may be about to start
		r.Switching = true
		return
	}
	defer d.upgrading.RUnlock()
	if !isSwitching() && exists(guardFile) {
		r.Failures[node.PartUpgrade] = errInterrupted.Error()
	}
}
