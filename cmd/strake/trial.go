package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/strakeproject/strake/schedule/node"
)

// awaitReadyCmd waits until the daemon of this machine is ready.
type awaitReadyCmd struct{}

func (awaitReadyCmd) Run(ctx context.Context, c *node.Client) error { return awaitReady(ctx, c) }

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
