package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/schedule/node"
)

// awaitReadyCmd waits until the daemon of this machine is ready.
type awaitReadyCmd struct {
	Parts []node.Part `arg:"" optional:"" help:"Parts that must work."`
}

func (cmd awaitReadyCmd) Run(ctx context.Context, c *node.Client) error {
	if err := awaitReady(ctx, c); err != nil || cmd.Parts == nil {
		return err
	}
	return c.Trial(ctx, node.Baseline{Parts: cmd.Parts})
}

func awaitReady(ctx context.Context, c *node.Client) error {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	return c.Ready(ctx)
}

// tryVersionCmd compares the daemon of this machine and the units with baselineFile.
type tryVersionCmd struct {
	Repair bool `help:"Start the units that the rejected version has left down."`
}

func (cmd tryVersionCmd) Run(ctx context.Context, c *node.Client) error {
	before, err := readBaseline(baselineFile)
	if err == nil {
		err = awaitReady(ctx, c)
	}
	if cmd.Repair {
		return errors.Join(err, c.Repair(ctx, before))
	}
	if err == nil {
		err = c.Trial(ctx, before)
	}
	if err != nil {
		return errors.Join(err, os.WriteFile(failureFile, fmt.Appendf(nil, "failed its trial (%v)", err), 0o600))
	}
	return nil
}

func readBaseline(path string) (b node.Baseline, err error) {
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &b)
	}
	return b, err
}

// selfTrial starts the trial for an upgrade from version 0.1.0, whose script looks at no unit. That script
// rolls back if the agent fails, so the agent counts as failed until the units have passed. Call selfTrial
// before the agent replaces the states of the old version.
func (d *daemon) selfTrial(ctx context.Context, c *node.Client) {
	if !isSwitching() || exists(judgeFile) {
		return
	}
	_ = os.Remove(failureFile) // version 0.1.0 leaves an old one
	d.failures.Store(node.PartAgent, errors.New("no verdict yet; a reboot or a power cut ends the trial"))
	if err := writeGuard(ctx); err != nil {
		d.failures.Store(node.PartAgent, err)
		return
	}
	const path = switchDir + "/baseline.json" // carries the baseline over a crash of this daemon
	before, err := readBaseline(path)
	if err != nil && wait.Until(ctx, func() (err error) { before, err = c.Baseline(ctx); return err }) == nil {
		before.Parts = nil // the script checks them
		text, _ := json.Marshal(before)
		_ = os.WriteFile(path, text, 0o600) // the script may have ended
	}
	go func() {
		for ctx.Err() == nil {
			err := c.Trial(ctx, before)
			if err == nil {
				err = errors.Join(os.RemoveAll(guardFile), execute(ctx, "sync", filepath.Dir(guardFile)), systemctl(ctx, "daemon-reload"))
			}
			if err == nil || !isSwitching() {
				d.failures.Delete(node.PartAgent)
				return
			}
			d.failures.Store(node.PartAgent, err)
			d.log.Error("the new version failed its trial", "err", err)
		}
	}()
}
