package strake

import (
	"context"
	"os"
	"runtime/debug"
	"time"

	"github.com/strakeproject/strake/cmd/internal/build"
	"github.com/strakeproject/strake/cmd/internal/poweroff"
	"github.com/strakeproject/strake/cmd/internal/service"
	"github.com/strakeproject/strake/internal/text/flagtext"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/node"
	"github.com/strakeproject/strake/schedule/node/install"
)

// daemon is the node.Program of strake.service.
type daemon struct {
	*install.Program
	failures map[node.Part]error // the mistakes in the settings; immutable once the node runs
}

type daemonCmd struct{}

func (daemonCmd) Run(ctx context.Context, _ *node.Client) error { // without a client, Open would start a new cluster
	settings, err := loadConfig(configFile)
	if err != nil {
		return err
	}
	log := service.Logger(os.Stderr, settings.Debug)
	program, err := install.Open(installConfig(func(message string) { log.Info(message) }))
	if err != nil {
		return err
	}
	if err := settings.hideReceiver(configFile); err != nil {
		log.Warn("failed to hide the receiver of alerts from local users", "err", err)
	}
	d := daemon{Program: program, failures: map[node.Part]error{partOldSettings: settings.oldErr}}
	cfg := settings.node()
	cfg.Program, cfg.Logger = d, log
	cfg.Gateway.Users, err = settings.userIDs()
	d.failures[node.PartGateway] = err // a deleted user must not stop the machine
	n, err := node.Open(ctx, cfg)
	if err != nil {
		return err
	}
	go program.Complete(ctx)
	go returnMemory(ctx)
	self := n.Identity().Self()
	log.Info("strake started", "version", build.Version(), "machine", self.Name, "address", self.Addr)
	service.Notify(log, "READY=1") // without a quorum, too: the other machines may boot much later
	context.AfterFunc(ctx, func() {
		poweroff.Before(log, n.PreparePowerOff)
		_ = n.Close(context.Background()) // Wait returns the error
	})
	go func() { _ = service.WatchdogFor(context.WithoutCancel(ctx), log, time.Minute, n.Stalled) }()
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
func (d daemon) Describe(r *node.Report) {
	d.Program.Describe(r)
	r.Version = build.Version()
	for part, err := range d.failures {
		if err != nil {
			r.Failures[part] = flagtext.Of(err)
		}
	}
}
