//go:build linux

package node

import (
	"context"
	"time"

	"github.com/strakeproject/strake/reboot/rollout"
)

// WithCatchUpTime returns a copy of c whose Status waits only that long for current states.
func WithCatchUpTime(c *Client, limit time.Duration) *Client {
	changed := *c
	changed.catchUpTime = limit
	return &changed
}

// RunOSUpdatesWithoutBus is RunOSUpdates for the fake clock, which a connection to D-Bus would stop.
func RunOSUpdatesWithoutBus(ctx context.Context, cfg Config, o OSConfig) error {
	return runOSUpdates(ctx, cfg, o, func(ctx context.Context, agent *rollout.Agent) error {
		agent.Run(ctx)
		return nil
	})
}
