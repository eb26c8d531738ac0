//go:build unix

package alert

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/atomicfile"
	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/registry"
)

// Capability marks the registration of a machine that runs a Watcher.
const Capability = "ALERTS"

const (
	problemsKey = "/_coreos.com/strake/alerts"
	warningsKey = "/_coreos.com/strake/warnings"
	// warningMemory keeps a figure that wavers around its limit from sending its warning again and again.
	warningMemory = 6 * time.Hour

	interval = time.Minute
	// grace lets a node that stops complete a call and save it. Otherwise the next sender would repeat it.
	grace = 2 * time.Second
	// rebootPatience replaces Config.After during a planned reboot.
	rebootPatience = 15 * time.Minute
)

// Config configures a Watcher. All fields are required.
type Config struct {
	Receiver Receiver
	// After is the time for which a problem must last, or be gone.
	After     time.Duration
	MachineID string
	Registry  *registry.Registry
	// Store keeps the state of the alerts, and File the state of the alert about the quorum.
	Store  kv.Store
	File   string
	Look   func(context.Context) (View, error)
	Record func(registry.Event)
	Logger *slog.Logger
}

// View is one look at the cluster.
type View struct {
	// With NoQuorum, Problems has only the lost quorum, or nothing if another machine reports it.
	NoQuorum  bool
	Problems  []Problem
	Warnings  []Problem
	Rebooting bool
	IsHidden  func(fault code.ID) bool // see Check
}

// Report has the fields of node.AlertReport.
type Report struct {
	Err      string
	NoQuorum bool
}

// Watcher runs on each machine that has a receiver. It looks at the cluster after an event, and otherwise
// once a minute:
//
//   - With a quorum, the first registered machine with a receiver looks. It keeps the state of the alerts in
//     the store, so the next one continues it.
//   - Without a quorum, each looks. The first that responds reports the quorum, and keeps that state in a file.
type Watcher struct {
	cfg             Config
	cluster, quorum Tracker
	warnings        Tracker
	sendErr         error         // of this check
	wake            chan struct{} // capacity 1

	report     atomic.Pointer[Report]
	lastReboot atomic.Pointer[registry.Event] // the last event of a reboot or a boot
}

// NewWatcher returns a Watcher. It does no I/O.
func NewWatcher(cfg Config) *Watcher {
	w := &Watcher{cfg: cfg, wake: make(chan struct{}, 1)}
	w.cluster, w.warnings = w.inStore(problemsKey, Tracker{After: cfg.After}), w.inStore(warningsKey, Tracker{After: warningMemory, Warns: true})
	w.quorum = Tracker{
		After: cfg.After, Send: w.send,
		Save: func(_ context.Context, state string) error {
			return atomicfile.Write(cfg.File, strings.NewReader(state), atomicfile.Options{Mode: 0o600, Sync: true})
		},
		Load: func(context.Context) (string, error) {
			state, err := os.ReadFile(cfg.File)
			if errors.Is(err, fs.ErrNotExist) {
				err = nil
			}
			return string(state), err
		},
	}
	w.report.Store(&Report{})
	return w
}

// Report returns the result of the last check.
func (w *Watcher) Report() *Report { return w.report.Load() }

// Notify requests a check.
func (w *Watcher) Notify() { wait.Notify(w.wake) }

// Run sends the alerts until ctx ends.
func (w *Watcher) Run(ctx context.Context) {
	var following sync.WaitGroup
	defer following.Wait()
	following.Go(func() { w.followEvents(ctx) })
	for next := time.Now(); wait.Sleep(ctx, min(w.cfg.After, 10*time.Second)) == nil; next = w.check(ctx) { // many events cause one check
		select {
		case <-ctx.Done():
			return
		case <-w.wake:
		case <-time.After(time.Until(next)):
		}
	}
}

func (w *Watcher) followEvents(ctx context.Context) {
	for e := range w.cfg.Registry.FollowEvents(ctx, time.Now().Add(-rebootPatience)) {
		if last := w.lastReboot.Load(); (e.Kind == registry.EventReboot || e.Kind == registry.EventBoot) && (last == nil || e.Time.After(last.Time)) {
			w.lastReboot.Store(&e)
		}
		w.Notify()
	}
}

// check sends the messages that are due, and returns the time of the next check.
func (w *Watcher) check(ctx context.Context) (next time.Time) {
	next, w.sendErr = time.Now().Add(interval), nil
	update := func(t *Tracker, c Check, isRebooting bool) {
		c.Delay = w.cfg.After
		if isRebooting {
			c.Delay = max(c.Delay, rebootPatience)
		}
		finishing, cancel := context.WithCancel(context.WithoutCancel(ctx))
		defer cancel()
		defer context.AfterFunc(ctx, func() { time.AfterFunc(grace, cancel) })()
		due, err := t.Update(finishing, c)
		if err != nil && ctx.Err() == nil {
			w.cfg.Logger.Warn("alert failed, retrying", "err", err)
			due = time.Now().Add(min(w.cfg.After, interval))
		}
		if !due.IsZero() && due.Before(next) {
			next = due
		}
	}
	var v View
	machines, err := w.cfg.Registry.Machines(ctx)
	first := slices.IndexFunc(machines, func(m registry.Machine) bool { return m.Capabilities[Capability] })
	isSender := first < 0 || machines[first].ID == w.cfg.MachineID // a witness is never registered
	if isSender || err != nil {
		if v, err = w.cfg.Look(ctx); err != nil {
			return next
		}
	}
	if v.NoQuorum {
		e := w.lastReboot.Load()
		isRebooting := e != nil && e.Kind == registry.EventReboot && !e.Problem && time.Since(e.Time) < rebootPatience
		update(&w.quorum, Check{Problems: v.Problems, IsHidden: func(code.ID) bool { return true }}, isRebooting)
	} else {
		update(&w.quorum, Check{}, false)
	}
	if !isSender {
		w.cluster.Reset()
		w.warnings.Reset()
	} else if !v.NoQuorum {
		update(&w.cluster, Check{Problems: v.Problems, IsHidden: v.IsHidden}, v.Rebooting)
		update(&w.warnings, Check{Problems: v.Warnings, IsHidden: v.IsHidden}, v.Rebooting)
	}
	report := Report{NoQuorum: w.quorum.HasSent()}
	if w.sendErr != nil {
		report.Err = strings.ReplaceAll(w.sendErr.Error(), "\n", "; ")
	}
	w.report.Store(&report)
	return next
}

func (w *Watcher) send(ctx context.Context, m Message) error {
	err := w.cfg.Receiver.Send(ctx, m)
	if w.sendErr = cmp.Or(w.sendErr, err); err == nil {
		w.cfg.Record(registry.Event{Kind: registry.EventAlert, Text: w.cfg.Receiver.Machine + " has sent an alert: " + strings.ReplaceAll(m.Text, "\n", "; ")})
	}
	return err
}

// inStore completes a Tracker whose state is a key of the store.
func (w *Watcher) inStore(key string, t Tracker) Tracker {
	t.Send = w.send
	t.Load = func(ctx context.Context) (string, error) {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		ev, err := w.cfg.Store.Get(ctx, key, kv.GetOptions{})
		if errors.Is(err, kv.ErrKeyNotFound) {
			err = nil
		}
		return ev.Node.Value, err
	}
	t.Save = func(ctx context.Context, state string) error {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		_, err := w.cfg.Store.Set(ctx, key, state, kv.SetOptions{})
		return err
	}
	return t
}
