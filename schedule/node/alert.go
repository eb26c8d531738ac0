//go:build linux

package node

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/config/settings"
	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/schedule/internal/status/alert"
	"github.com/strakeproject/strake/schedule/record"
)

// AlertConfig names the receiver of a message when a problem begins and when it ends, and when a warning begins.
// One of the machines sends it. See [Client.SetAlerts].
type AlertConfig struct {
	// URL gets a POST with JSON. Its field "text" suits the webhooks of chats. Default: none.
	URL string
	// Command is a shell command. It gets the JSON as its input, and the variables STRAKE_ALERT_TEXT,
	// STRAKE_ALERT_STATUS, STRAKE_ALERT_CODES and STRAKE_ALERT_MACHINE. Default: none.
	Command string
	// After is the time for which a problem must last, or be gone. It must be at least 1 s. Default: 2 min.
	After time.Duration
}

// Check returns an error if a field is invalid.
func (c AlertConfig) Check() error { return settings.Alert(c).Check() }

// Test sends a message with the status "test". It needs no cluster.
func (c AlertConfig) Test(ctx context.Context) error {
	if !c.isSet() {
		return errors.New("alerts have no receiver: set one with strake alerts --url URL")
	}
	name, _ := os.Hostname() // only for the text
	r := alert.Receiver{URL: c.URL, Command: c.Command, Machine: name}
	p := record.Finding{Code: code.Test, Text: "alerts from " + name + " arrive here"}
	return r.Send(ctx, alert.NewMessage(alert.StatusTest, p))
}

// Alerts returns the receiver of the cluster, or Config.Alert while the cluster has no such setting.
func (c *Client) Alerts(ctx context.Context) (AlertConfig, error) {
	stored, err := alert.Read(ctx, c.registry)
	switch {
	case err != nil:
		return AlertConfig{}, fmt.Errorf("read the receiver of alerts: %w", err)
	case stored == nil:
		return c.cfg.Alert, nil
	}
	return AlertConfig(stored.Settings), nil
}

// SetAlerts replaces the receiver of the cluster. Without URL and Command, it turns the alerts off. The setting is
// encrypted, and machines that join and a restored cluster have it.
//
// A new URL or Command first gets a test message from this process. If that fails, nothing changes.
func (c *Client) SetAlerts(ctx context.Context, a AlertConfig) error {
	if err := a.Check(); err != nil {
		return err
	}
	if err := c.refresh(ctx); err != nil {
		return err
	}
	if err := level.CheckBase(c.id.Level()); err != nil {
		return err
	}
	old, err := c.Alerts(ctx)
	if err != nil {
		return err
	}
	var untested AlertConfig
	if a.URL != old.URL {
		untested.URL = a.URL
	}
	if a.Command != old.Command {
		untested.Command = a.Command
	}
	if untested.isSet() {
		if err := c.testReceiver(ctx, untested); err != nil {
			return fmt.Errorf("nothing has changed, because the test message has failed: %w", err)
		}
	}
	err = alert.Write(ctx, c.registry, &alert.Stored{Settings: alert.Settings(a)})
	return c.record(ctx, err, "changed the receiver of alerts")
}

// TestAlerts sends a message with the status "test" from this process to the result of [Client.Alerts].
func (c *Client) TestAlerts(ctx context.Context) error {
	a, err := c.Alerts(ctx)
	if err != nil {
		return err
	}
	return c.testReceiver(ctx, a)
}

func (c *Client) testReceiver(ctx context.Context, a AlertConfig) error {
	if c.cfg.has(drillFile) {
		return errDrillIsSilent
	}
	c.cfg.Progress("Sending a test message")
	return a.Test(ctx)
}

var errDrillIsSilent = errors.New("a drill sends no alerts")

func (c AlertConfig) isSet() bool { return c.URL != "" || c.Command != "" }

func (n *Node) newAlerter() *alert.Watcher {
	return alert.NewWatcher(alert.Config{
		Own:          alert.Settings(n.cfg.Alert),
		MachineID:    n.id.Self().ID,
		MachineName:  n.id.Self().Name,
		Registry:     n.registry,
		SettingsFile: filepath.Join(n.cfg.Dir, "alert-receiver"),
		SecretKey:    n.id.Secret(),
		Store:        n.Store(),
		File:         filepath.Join(n.cfg.Dir, "alerts.json"),
		Look:         n.lookForAlerts,
		Record:       n.events.Add,
		Logger:       n.cfg.Logger,
	})
}

func (n *Node) lookForAlerts(ctx context.Context) (alert.View, error) {
	s, err := n.Status(ctx)
	if s.seen.IsDrill() || n.cfg.has(drillFile) { // an empty view would resolve the open alerts of the old cluster
		return alert.View{}, errDrillIsSilent
	}
	return s.seen.AlertView(), err
}
