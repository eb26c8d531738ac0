//go:build linux

package node

import (
	"context"
	"time"

	"github.com/strakeproject/strake/reboot/rollout"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/internal/status/alert"
)

// SetCatchUpTime sets how long the Status of c waits for current states. It returns the former limit.
func SetCatchUpTime(c *Client, limit time.Duration) time.Duration {
	former := c.catchUpTime
	c.catchUpTime = limit
	return former
}

// DelayAgent makes a node wait between the first answer of the store and the start of its agent.
func DelayAgent(c *Config, delay time.Duration) { c.beforeAgent = func() { time.Sleep(delay) } }

// RunOSUpdatesWithoutBus is RunOSUpdates for the fake clock, which a connection to D-Bus would stop.
func RunOSUpdatesWithoutBus(ctx context.Context, cfg Config, o OSConfig) error {
	return runOSUpdates(ctx, cfg, o, func(ctx context.Context, agent *rollout.Agent) error {
		agent.Run(ctx)
		return nil
	})
}

// RegistryOf returns the registry that the parts of a machine use.
func RegistryOf(c *Client) *recordstore.Registry { return c.registry }

// ChooseBackup is the choice that RestoreFrom makes.
var ChooseBackup = chooseBackup

// AlertReportOf returns what a machine says about its alerts.
func AlertReportOf(m MachineStatus) *alert.Report { return m.seen.Alerts }
