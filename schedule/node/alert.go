//go:build linux

package node

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/atomicfile"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/alert"
	"github.com/strakeproject/strake/schedule/registry"
)

// AlertConfig names the receiver of a message when a problem begins and when it ends. One of the machines
// that have a receiver sends it, so give all the same one.
type AlertConfig struct {
	// URL gets a POST with JSON. Its field "text" suits the webhooks of chats. Default: none.
	URL string
	// Command is a shell command. It gets the JSON as its input, and the variables STRAKE_ALERT_TEXT,
	// STRAKE_ALERT_STATUS and STRAKE_ALERT_MACHINE. Default: none.
	Command string
	// After is the time for which a problem must last, or be gone. It must be at least 1 s. Default: 2 min.
	After time.Duration
}

// Check returns an error if a field is invalid.
func (c AlertConfig) Check() error {
	if u, err := url.Parse(c.URL); c.URL != "" && (err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "") {
		return errors.New("alert.url must be a URL that begins with http:// or https://")
	}
	if c.After != 0 && c.After < time.Second {
		return errors.New("alert.after must be at least 1s")
	}
	return nil
}

// Test sends a message with the status "test". It needs no cluster.
func (c AlertConfig) Test(ctx context.Context) error {
	if c.URL == "" && c.Command == "" {
		return errors.New("neither alert.url nor alert.command is set")
	}
	name, _ := os.Hostname() // only for the text
	r := alert.Receiver{URL: c.URL, Command: c.Command, Machine: name}
	return r.Send(ctx, alert.NewMessage(alert.StatusTest, alert.Problem{What: "alerts from " + name + " arrive here", Since: time.Now().UTC()}))
}

// AlertReport is what a node says about its alerts.
type AlertReport struct {
	// Err is the reason why a message waits for a retry, or "".
	Err string `json:",omitempty"`
	// NoQuorum is true if the machine has reported a lost quorum, and not yet its end.
	NoQuorum bool `json:",omitempty"`
}

const (
	alertCapability = "ALERTS" // marks the registration of a machine with a receiver
	alertsKey       = "/_coreos.com/strake/alerts"
	alertsFile      = "alerts.json"
	alertFailure    = "alerts on " // begins the problem of a failing receiver

	alertInterval = time.Minute
	// alertGrace lets a node that stops complete a call and save it. Otherwise the next sender would repeat it.
	alertGrace = 2 * time.Second
	// rebootPatience replaces AlertConfig.After during a planned reboot.
	rebootPatience = 15 * time.Minute
)

// alerter runs on each machine that has a receiver. It looks at the cluster after an event, and otherwise
// once in alertInterval:
//
//   - With a quorum, the first registered machine with a receiver reads the Status. It keeps the state of
//     the alerts in the store, so the next one continues it.
//   - Without a quorum, each reads the Status. The first that responds reports the quorum, and keeps that
//     state in a file.
type alerter struct {
	n               *Node
	after           time.Duration
	receiver        alert.Receiver
	cluster, quorum alert.Tracker
	sendErr         error         // of this check
	wake            chan struct{} // capacity 1

	report     atomic.Pointer[AlertReport]
	lastReboot atomic.Pointer[registry.Event] // the last event of a reboot or a boot
}

func (n *Node) newAlerter() *alerter {
	cfg, file := n.cfg.Alert, filepath.Join(n.cfg.Dir, alertsFile)
	if cfg.URL == "" && cfg.Command == "" {
		return nil
	}
	a := &alerter{n: n, after: cmp.Or(cfg.After, 2*time.Minute), wake: make(chan struct{}, 1)}
	a.receiver = alert.Receiver{URL: cfg.URL, Command: cfg.Command, Machine: n.id.Self().Name}
	a.cluster = alert.Tracker{After: a.after, Send: a.send, Load: a.load, Save: a.save}
	a.quorum = alert.Tracker{
		After: a.after, Send: a.send,
		Save: func(_ context.Context, state string) error {
			return atomicfile.Write(file, strings.NewReader(state), atomicfile.Options{Mode: 0o600, Sync: true})
		},
		Load: func(context.Context) (string, error) {
			state, err := os.ReadFile(file)
			if errors.Is(err, fs.ErrNotExist) {
				err = nil
			}
			return string(state), err
		},
	}
	a.report.Store(&AlertReport{})
	return a
}

// notify requests a check. It accepts a nil alerter.
func (a *alerter) notify() {
	if a != nil {
		select {
		case a.wake <- struct{}{}:
		default:
		}
	}
}

func (a *alerter) followEvents(ctx context.Context) {
	for e := range a.n.registry.FollowEvents(ctx, time.Now().Add(-rebootPatience)) {
		if last := a.lastReboot.Load(); (e.Kind == registry.EventReboot || e.Kind == registry.EventBoot) && (last == nil || e.Time.After(last.Time)) {
			a.lastReboot.Store(&e)
		}
		a.notify()
	}
}

func (a *alerter) run(ctx context.Context) {
	for next := time.Now(); ; next = a.check(ctx) {
		select { // many events cause one check
		case <-ctx.Done():
			return
		case <-time.After(min(a.after, 10*time.Second)):
		}
		select {
		case <-ctx.Done():
			return
		case <-a.wake:
		case <-time.After(time.Until(next)):
		}
	}
}

// check sends the messages that are due, and returns the time of the next check.
func (a *alerter) check(ctx context.Context) (next time.Time) {
	next, a.sendErr = time.Now().Add(alertInterval), nil
	update := func(t *alert.Tracker, c alert.Check) {
		finishing, cancel := context.WithCancel(context.WithoutCancel(ctx))
		defer cancel()
		defer context.AfterFunc(ctx, func() { time.AfterFunc(alertGrace, cancel) })()
		due, err := t.Update(finishing, c)
		if err != nil && ctx.Err() == nil {
			a.n.cfg.Logger.Warn("alert failed, retrying", "err", err)
			due = time.Now().Add(min(a.after, alertInterval))
		}
		if !due.IsZero() && due.Before(next) {
			next = due
		}
	}
	var s Status
	machines, err := a.n.registry.Machines(ctx)
	first := slices.IndexFunc(machines, func(m registry.Machine) bool { return m.Capabilities[alertCapability] })
	isSender := first < 0 || machines[first].ID == a.n.id.Self().ID // a witness is never registered
	if isSender || err != nil {
		if s, err = a.n.Status(ctx); err != nil {
			return next
		}
	}
	update(&a.quorum, a.quorumCheck(s))
	if !isSender {
		a.cluster.Reset()
	} else if s.StoreErr == nil {
		update(&a.cluster, a.clusterCheck(s))
	}
	report := AlertReport{NoQuorum: a.quorum.HasSent()}
	if a.sendErr != nil {
		report.Err = strings.ReplaceAll(a.sendErr.Error(), "\n", "; ")
	}
	a.report.Store(&report)
	return next
}

func (a *alerter) clusterCheck(s Status) alert.Check {
	c := alert.Check{Delay: a.after, IsHidden: s.hides}
	if slices.ContainsFunc(s.Machines, func(m MachineStatus) bool { return m.State == "rebooting" }) {
		c.Delay = max(c.Delay, rebootPatience)
	}
	for _, p := range s.Problems {
		if !strings.HasPrefix(p.What, alertFailure) {
			c.Problems = append(c.Problems, alert.Problem{What: p.What, Advice: p.Advice})
		}
	}
	return c
}

// hides reports whether a machine that does not respond keeps a problem out of the Status.
func (s Status) hides(subject string) bool {
	return slices.ContainsFunc(s.Machines, func(m MachineStatus) bool { return m.Err != nil && strings.HasSuffix(subject, " "+m.Name) }) ||
		slices.ContainsFunc(s.Fleet.Units, func(u registry.UnitSummary) bool { return u.Name == subject && !u.Verdict.OK })
}

// quorumCheck has a problem if this machine reaches no quorum, and no other machine reports that.
func (a *alerter) quorumCheck(s Status) alert.Check {
	c := alert.Check{Delay: a.after, IsHidden: func(string) bool { return s.StoreErr != nil }}
	if s.StoreErr == nil {
		return c
	}
	if e := a.lastReboot.Load(); e != nil && e.Kind == registry.EventReboot && !e.Problem && time.Since(e.Time) < rebootPatience {
		c.Delay = max(c.Delay, rebootPatience)
	}
	var silent []string
	isEarlier := true
	for _, m := range s.Machines {
		switch {
		case m.ID == s.self.ID:
			isEarlier = false
		case m.Err != nil:
			silent = append(silent, m.Name)
		case m.Alerts != nil && (isEarlier || m.Alerts.NoQuorum || m.Failures[partStore] == ""):
			return c
		}
	}
	p := s.Problems[0] // a root cause, or the problem of the store
	what := "no quorum on " + s.self.Name + ": " + p.What
	if silent != nil {
		what += "; no response from " + strings.Join(silent, ", ")
	}
	c.Problems = []alert.Problem{{What: what, Advice: p.Advice}}
	return c
}

func (a *alerter) send(ctx context.Context, m alert.Message) error {
	err := a.receiver.Send(ctx, m)
	if a.sendErr = cmp.Or(a.sendErr, err); err == nil {
		a.n.events.Add(registry.Event{Kind: registry.EventAlert, Text: a.receiver.Machine + " has sent an alert: " + strings.ReplaceAll(m.Text, "\n", "; ")})
	}
	return err
}

func (a *alerter) load(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	ev, err := a.n.Store().Get(ctx, alertsKey, kv.GetOptions{})
	if errors.Is(err, kv.ErrKeyNotFound) {
		err = nil
	}
	return ev.Node.Value, err
}

func (a *alerter) save(ctx context.Context, state string) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	_, err := a.n.Store().Set(ctx, alertsKey, state, kv.SetOptions{})
	return err
}
