package strake

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"syscall"

	"github.com/strakeproject/strake/cloudconfig"
	"github.com/strakeproject/strake/cmd/internal/service"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/node"
)

// Package cloudconfig writes the unit, which runs enrollCmd.
const (
	enrollUnit = "strake-enroll.service"
	enrollDir  = "/var/lib/strake-enroll"

	joinAdvice = "To join by hand, run \"strake token\" in the cluster, and its output here"
)

// enrollCmd does what the section strake of a cloud-config says.
type enrollCmd struct {
	File string `arg:"" help:"Cloud-config with the section strake."`
}

func (cmd enrollCmd) Run(ctx context.Context) error {
	text, err := os.ReadFile(cmd.File)
	if err != nil {
		return err
	}
	parsed, err := cloudconfig.Parse(text)
	if err != nil {
		return fmt.Errorf("%s: %w", cmd.File, err)
	}
	s := parsed.Strake
	if !s.Up && s.Join == nil {
		return fmt.Errorf("%s has no section strake", cmd.File)
	}
	self := trust.Machine{Name: s.Name, Witness: s.Witness}
	if err := self.Addr.UnmarshalText([]byte(s.Address)); err != nil {
		return fmt.Errorf("%s: address: %w", cmd.File, err)
	}
	var advertise netip.Addr
	if err := advertise.UnmarshalText([]byte(s.AdvertiseAddress)); err != nil {
		return fmt.Errorf("%s: advertise-address: %w", cmd.File, err)
	}
	e := node.Enrollment{Dir: enrollDir, Join: s.Join, Token: s.Token, JoinKey: s.JoinKey, Peers: s.Peers, Start: startEnrolled}
	e.Prepare = func(ctx context.Context, cfg *node.Config) error {
		settings, err := loadConfig(configFile)
		if err != nil {
			return err
		}
		*cfg = settings.node()
		cfg.Self = self
		cfg.Advertise = advertise
		if err := inspect(ctx); err != nil || self.Addr.IsValid() {
			return err
		}
		return command.Execute(ctx, "systemctl", "start", "network-online.target") // the routes choose the address
	}
	cfg := clientConfig()
	cfg.Progress, cfg.Logger = nil, service.Logger(os.Stderr, false)
	err = e.Run(ctx, cfg)
	switch {
	case ctx.Err() != nil: // systemd stops the unit; the next start continues
		return nil
	case errors.Is(err, trust.ErrRefused), errors.Is(err, node.ErrClusterExists):
		return fmt.Errorf("%w\n%s", err, joinAdvice)
	}
	return err
}

func startEnrolled(ctx context.Context) error {
	defer syscall.Sync()
	return installHere(ctx)
}

// settleEnrollment lets a failed enrollUnit record that an operator has put the machine into a cluster.
func settleEnrollment(ctx context.Context) {
	if _, err := os.Lstat(enrollDir); err != nil || command.Execute(ctx, "systemctl", "is-failed", enrollUnit) != nil {
		return
	}
	if err := command.Execute(ctx, "systemctl", "start", enrollUnit); err != nil {
		fmt.Fprintf(os.Stderr, "strake: %v\n", err)
	}
}

// explainNoCluster returns errNoCluster with the next step.
func explainNoCluster() error {
	problem, err := node.Enrollment{Dir: enrollDir}.Problem()
	if err != nil {
		problem = err.Error()
	}
	if problem == "" {
		return fmt.Errorf("%w: run strake up or strake join", errNoCluster)
	}
	return fmt.Errorf("%w, although its cloud-config asks for one: %s\nSee: journalctl -u strake-enroll\n%s", errNoCluster, problem, joinAdvice)
}
