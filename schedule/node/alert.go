//go:build linux

package node

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/level"
	"github.com/strakeproject/strake/internal/settings"
	"github.com/strakeproject/strake/schedule/internal/alert"
	"github.com/strakeproject/strake/schedule/internal/status"
	"github.com/strakeproject/strake/schedule/internal/trial"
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
// encrypted, and machines that join and a restored cluster have it. It needs cluster level 7.
//
// A new URL or Command first gets a test message from this process. If that fails, nothing changes.
func (c *Client) SetAlerts(ctx context.Context, a AlertConfig) error {
	if err := a.Check(); err != nil {
		return err
	}
	if err := c.refresh(ctx); err != nil {
		return err
	}
	if now := c.id.Level(); now < level.SafeDefaults {
		const format = "this setting needs cluster level %d, and the cluster has %d: upgrade all machines, or set alert in %s"
		return fmt.Errorf(format, level.SafeDefaults, now, configFile)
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

// AlertReport is what a node says about its alerts.
type AlertReport struct {
	// Err is the reason why a message waits for a retry, or "".
	Err string `json:",omitempty"`
	// NoQuorum is true if the machine has reported a lost quorum, and not yet its end.
	NoQuorum bool `json:",omitempty"`
}

func (c AlertConfig) isSet() bool { return c.URL != "" || c.Command != "" }

func (n *Node) newAlerter() *alert.Watcher {
	return alert.NewWatcher(alert.Config{
		Own:          alert.Settings(n.cfg.Alert),
		MachineID:    n.id.Self().ID,
		MachineName:  n.id.Self().Name,
		Registry:     n.registry,
		Level:        n.id.Level,
		SettingsFile: filepath.Join(n.cfg.Dir, "alert-receiver"),
		SecretKey:    n.id.Secret(),
		Store:        n.Store(),
		File:         filepath.Join(n.cfg.Dir, "alerts.json"),
		Look:         n.lookForAlerts,
		Record:       n.events.Add,
		Logger:       n.cfg.Logger,
	})
}

// alertWarnings warns if a cluster has something to lose, and its problems would reach no person.
func (s Status) alertWarnings() []record.Finding {
	hasReceiver := slices.ContainsFunc(s.Machines, func(m MachineStatus) bool { return m.Alerts != nil })
	if s.alerts != nil {
		hasReceiver = s.alerts.HasReceiver()
	}
	hasSite := slices.ContainsFunc(s.Services, func(service ServiceStatus) bool { return service.Host != "" })
	hasData := slices.ContainsFunc(s.volumes, func(v record.Volume) bool { return !v.Forgotten })
	canSet := s.Level.Current >= level.SafeDefaults && !s.isDrill()
	needsReceiver := hasSite || hasData
	if hasReceiver || !canSet || !needsReceiver {
		return nil
	}
	return []record.Finding{{
		Code:   code.AlertsOff,
		Text:   "alerts have no receiver, so you get no message when something breaks",
		Advice: "Run: strake alerts --url WEBHOOK, or see strake alerts --help",
	}}
}

func (n *Node) lookForAlerts(ctx context.Context) (alert.View, error) {
	s, err := n.Status(ctx)
	if s.isDrill() || n.cfg.has(drillFile) { // an empty view would resolve the open alerts of the old cluster
		return alert.View{}, errDrillIsSilent
	}
	return s.alertView(), err
}

func (s Status) alertView() alert.View {
	if s.StoreErr != nil {
		return alert.View{NoQuorum: true, Problems: s.quorumAlert()}
	}
	v := alert.View{IsHidden: s.hides, Rebooting: slices.ContainsFunc(s.Machines, func(m MachineStatus) bool { return m.State == "rebooting" })}
	sendsNoAlert := func(n record.Finding) bool { return code.Of(n.Code).SendsNoAlert }
	v.Problems = slices.DeleteFunc(slices.Clone(s.Problems), sendsNoAlert)
	v.Warnings = slices.DeleteFunc(slices.Clone(s.Warnings), sendsNoAlert)
	return v
}

// hides reports whether a fault may go on, although the Status does not list it. Its alert then stays open.
func (s Status) hides(fault code.ID) bool {
	takesItsPlace := func(p record.Finding) bool { return status.IDOf(p).Hides(fault) }
	isItsSilentMachine := func(m MachineStatus) bool { return m.Name == fault.Machine && m.Err != nil }
	isItsUnprovenUnit := func(u record.UnitSummary) bool { return u.Name == fault.Subject && !trial.Works(u.Verdict) }
	switch {
	case s.rootCause() != nil:
		return true
	case slices.ContainsFunc(s.Problems, takesItsPlace), slices.ContainsFunc(s.Warnings, takesItsPlace):
		return true
	case slices.ContainsFunc(s.Machines, isItsSilentMachine):
		return true
	case fault.Code == code.CopyBehind:
		return s.isFilling(fault.Subject)
	}
	return slices.ContainsFunc(s.Fleet.Units, isItsUnprovenUnit)
}

// isFilling reports whether a machine gets a whole new copy of a volume, as it may for a copy that was behind.
func (s Status) isFilling(volume string) bool {
	for _, g := range s.Fleet.Layout.Groups {
		isItsGroup := len(g.Volumes) > 0 && g.Volumes[0].Name == volume
		if isItsGroup && slices.ContainsFunc(g.Holders, func(h record.Holder) bool { return h.Filling }) {
			return true
		}
	}
	return false
}

// quorumAlert describes the lost quorum, unless another machine reports it.
func (s Status) quorumAlert() []record.Finding {
	var silent []string
	isEarlier := true
	for _, m := range s.Machines {
		switch {
		case m.ID == s.self.ID:
			isEarlier = false
		case m.Err != nil:
			silent = append(silent, m.Name)
		case m.Alerts != nil && (isEarlier || m.Alerts.NoQuorum || m.Failures[partStore] == ""):
			return nil
		}
	}
	p := s.Problems[0] // a cause, or the problem of the store
	what := "no quorum on " + s.self.Name + ": " + p.Message()
	if silent != nil {
		what += "; no response from " + strings.Join(silent, ", ")
	}
	return []record.Finding{{Code: code.NoQuorum, Text: what, Advice: p.Advice}}
}
