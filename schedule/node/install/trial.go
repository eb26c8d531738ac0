//go:build linux

package install

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/strakeproject/strake/schedule/node"
)

// readyTime is the time in which a restarted daemon must become ready.
const readyTime = 2 * time.Minute

// Judge compares the daemon of this machine and the units with their state before the switch. An error makes the
// switch go back, and becomes the [node.Report.RolledBack] of the machine.
func Judge(ctx context.Context, c *node.Client) error {
	before, err := awaitDaemon(ctx, c)
	if err == nil {
		err = c.Trial(ctx, before)
	}
	if err != nil {
		return errors.Join(err, os.WriteFile(failureFile, fmt.Appendf(nil, "failed its trial (%v)", err), 0o600))
	}
	return nil
}

// Repair starts the units that a rejected version has left down.
func Repair(ctx context.Context, c *node.Client) error {
	before, err := awaitDaemon(ctx, c)
	return errors.Join(err, c.Repair(ctx, before))
}

// awaitDaemon waits until the daemon is ready. It returns what worked before the switch, also after a timeout.
func awaitDaemon(ctx context.Context, c *node.Client) (node.Baseline, error) {
	before, err := readBaseline(baselineFile)
	if err != nil {
		return before, err
	}
	ctx, cancel := context.WithTimeout(ctx, readyTime)
	defer cancel()
	return before, c.Ready(ctx)
}

func readBaseline(path string) (b node.Baseline, err error) {
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &b)
	}
	return b, err
}
