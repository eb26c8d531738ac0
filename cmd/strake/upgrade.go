package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"time"

	"github.com/strakeproject/strake/kv/cluster"
	"github.com/strakeproject/strake/kv/trust"
	"github.com/strakeproject/strake/schedule/registry"
)

// upgradeCmd takes these steps for each machine that runs another version:
//
//  1. Check that all other members of the store are healthy, so that a restart keeps the quorum.
//  2. Send the program. The daemon checks that it runs there, accepts the configuration, and
//     supports the level of the cluster.
//  3. The daemon starts switchScript, which restarts the service. The units keep running.
//  4. Wait for the end of the trial, see runTrial. After a rollback, leave the other machines as they are.
type upgradeCmd struct {
	File string   `arg:"" optional:"" help:"New version of strake. Default: this program."`
	Only []string `placeholder:"NAME" help:"Upgrade only these machines."`
}

func (cmd upgradeCmd) Run(ctx context.Context, c *client) error {
	content, err := os.ReadFile(cmp.Or(cmd.File, ownProgram))
	if err != nil {
		return err
	}
	if err := c.id.Refresh(ctx, c.node.Store()); err != nil {
		return err
	}
	machines := slices.DeleteFunc(slices.Clone(c.id.Machines()), func(m trust.Machine) bool {
		return len(cmd.Only) > 0 && !slices.Contains(cmd.Only, m.Name)
	})
	if len(machines) < len(cmd.Only) {
		return errors.New("--only names a machine that is not in the cluster, see strake status")
	}
	for _, m := range slices.Backward(machines) { // the latest machines are usually spares
		if err := c.upgrade(ctx, m, content); err != nil {
			return fmt.Errorf("upgrade stopped at %s: %w", m.Name, err)
		}
	}
	return c.awaitLevel(ctx)
}

// awaitLevel gives the cluster a moment to raise its level, and prints what holds the level back.
func (c *client) awaitLevel(ctx context.Context) error {
	var level cluster.Level
	waiting, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	errHeld := errors.New("held")
	err := poll(waiting, func() (err error) {
		if level, err = c.node.Level(ctx); err == nil && level.Next > level.Current {
			return errHeld
		}
		return err
	})
	if errors.Is(err, errHeld) {
		printLevel(level)
		return nil
	}
	return err
}

func (c *client) upgrade(ctx context.Context, m trust.Machine, content []byte) error {
	hash := fmt.Sprintf("%x", sha256.Sum256(content))
	old, err := c.report(ctx, m)
	if err != nil {
		return err
	}
	if old.Switching || old.Failures[partUpgrade] != "" {
		return errors.New(cmp.Or(old.Failures[partUpgrade], "another upgrade is running"))
	}
	if old.Program == hash {
		fmt.Printf("%s runs %s already.\n", m.Name, old.version())
		return nil
	}
	if err := checkMembers(ctx, c.node, m); err != nil {
		return err
	}
	o, err := registry.New(c.node.Store(), registry.Config{}).Overview(ctx)
	if err != nil {
		return err
	}
	progress("Upgrading %s", m.Name)
	// The restart may close the connection before the response.
	if err := c.call(ctx, m, http.MethodPut, programPath, content, nil); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	now, err := c.awaitSwitch(ctx, m, old)
	if err == nil && now.Program != hash {
		err = fmt.Errorf("the new version %s, and the old one runs again", cmp.Or(now.RolledBack, "failed to start"))
		waiting, cancel := context.WithTimeout(ctx, 30*time.Second)
		defer cancel()
		before := baseline{Units: o.Baseline()}
		if down := poll(waiting, func() error { return before.check(waiting, now, c.node.Store()) }); down != nil {
			err = fmt.Errorf("%w\nThese units worked before, and need attention: %w", err, down)
		}
	}
	if err != nil {
		return fmt.Errorf("%w\nOn %s, see: journalctl -u strake", err, m.Name)
	}
	fmt.Printf("%s now runs %s.\n", m.Name, now.version())
	return nil
}

// awaitSwitch waits until a machine has restarted its daemon, and has accepted or rejected the version.
func (c *client) awaitSwitch(ctx context.Context, m trust.Machine, old report) (now report, err error) {
	ctx, cancel := context.WithTimeout(ctx, 7*time.Minute)
	defer cancel()
	var onTrial report // the last report of the new version
	err = poll(ctx, func() (err error) {
		now, err = c.checkReady(ctx, m)
		if now.Switching && now.Program != old.Program {
			if onTrial.Program == "" {
				progress("Checking that the parts and the units still work")
			}
			onTrial = now
		}
		if err == nil && (now.PID == old.PID && onTrial.Program == "" || now.Switching) {
			err = errors.New("the restart is not complete")
		}
		return err
	})
	if err == nil && now.Failures[partUpgrade] != "" {
		err = errors.New(now.Failures[partUpgrade])
	}
	for _, p := range append(old.workingParts(), partStore, partUnits) { // version 0.1.0 gives no reason
		if reason := onTrial.Failures[p]; reason != "" && now.RolledBack == "" {
			now.RolledBack = fmt.Sprintf("failed its trial (%s: %s)", p, reason)
		}
	}
	return now, err
}

// awaitReadyCmd waits until the daemon of this machine is ready.
type awaitReadyCmd struct {
	Parts []part `arg:"" optional:"" help:"Parts that must work."`
}

func (cmd awaitReadyCmd) Run(ctx context.Context, c *client) error {
	_, err := c.awaitReady(ctx, cmd.Parts...)
	return err
}
