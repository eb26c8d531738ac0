//go:build unix

package alert

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/kv"
	"github.com/strakeproject/strake/schedule/internal/recordstore"
	"github.com/strakeproject/strake/schedule/record"
)

// Capability marks the registration of a machine that has a receiver in Config.Own.
const Capability = "ALERTS"

const (
	problemsKey = "/_coreos.com/strake/alerts"
	warningsKey = "/_coreos.com/strake/warnings"
	// warningMemory keeps a figure that wavers around its limit from sending its warning again and again.
	warningMemory = 6 * time.Hour

	interval = time.Minute
	// grace lets a node that stops complete a call and save it. Otherwise the next sender would repeat it.
	grace = 2 * time.Second
	// storeTimeout limits a read or a write of the state.
	storeTimeout = 5 * time.Second
	// handoverTime is the time in which the last sender completes a call and saves it.
	handoverTime = callTimeout + storeTimeout
	// rebootPatience replaces Settings.After during a planned reboot.
	rebootPatience = 15 * time.Minute
)

// Config configures a Watcher. All fields are required.
type Config struct {
	// Own is the configuration of this machine. It may be empty.
	Own                    Settings
	MachineID, MachineName string
	Registry               *recordstore.Registry
	// SettingsFile keeps the setting of the cluster, encrypted with SecretKey.
	SettingsFile, SecretKey string
	// Store keeps the state of the alerts, and File the state of the alert about the quorum.
	Store  kv.Store
	File   string
	Look   func(context.Context) (View, error)
	Record func(record.Event)
	Logger *slog.Logger
}

// View is one look at the cluster.
type View struct {
	// With NoQuorum, Problems has only the lost quorum, or nothing if another machine reports it.
	NoQuorum  bool
	Problems  []record.Finding
	Warnings  []record.Finding
	Rebooting bool
	IsHidden  func(fault code.ID) bool // see Check
}

// Report is what a node says about its alerts.
type Report struct {
	// Err is the reason why a message waits for a retry, or "".
	Err string `json:",omitempty"`
	// NoQuorum is true if the machine has reported a lost quorum, and not yet its end.
	NoQuorum bool `json:",omitempty"`
}

// Watcher runs on each machine. While there is a receiver, it looks at the cluster after an event, and otherwise
// once a minute:
//
//   - With a quorum, one machine looks, see isSender. It keeps the state of the alerts in the store, so the next one
//     continues it.
//   - Without a quorum, each looks. The first that responds reports the quorum, and keeps that state in a file.
type Watcher struct {
	cfg             Config
	follower        follower
	cluster, quorum Tracker
	warnings        Tracker
	wake            chan struct{}       // capacity 1
	receivers       map[string]Receiver // of this check
	registered      time.Time           // the first of the checks in a row that have found this machine registered

	mu       sync.Mutex
	sendErrs map[string]error // of this check, by receiver; guarded by mu

	report     atomic.Pointer[Report]
	lastReboot atomic.Pointer[record.Event] // the last event of a reboot or a boot
}

// NewWatcher returns a Watcher. It does no I/O.
func NewWatcher(cfg Config) *Watcher {
	w := &Watcher{cfg: cfg, wake: make(chan struct{}, 1)}
	w.follower.cfg = cfg
	w.keepInStore(&w.cluster, problemsKey)
	w.warnings = Tracker{After: warningMemory, Warns: true}
	w.keepInStore(&w.warnings, warningsKey)
	w.quorum = Tracker{
		Send: w.send,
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

// Report returns the result of the last check, or nil if there is no receiver.
func (w *Watcher) Report() *Report {
	if s, _ := w.follower.settings(); !s.HasReceiver() {
		return nil
	}
	return w.report.Load()
}

// Notify requests a check.
func (w *Watcher) Notify() { wait.Notify(w.wake) }

// Run sends the alerts until ctx ends.
func (w *Watcher) Run(ctx context.Context) {
	var following sync.WaitGroup
	defer following.Wait()
	following.Go(func() { w.follower.run(ctx, w.Notify) })
	followEvents := sync.OnceFunc(func() { following.Go(func() { w.followEvents(ctx) }) })
	var due <-chan time.Time
	for s, _ := w.follower.settings(); wait.Sleep(ctx, min(s.After, 10*time.Second)) == nil; { // many events cause one check
		select {
		case <-ctx.Done():
			return
		case <-w.wake:
		case <-due:
		}
		s, _ = w.follower.settings()
		if s.HasReceiver() {
			followEvents()
			due = time.After(time.Until(w.check(ctx, s)))
		}
	}
}

func (w *Watcher) followEvents(ctx context.Context) {
	for e := range w.cfg.Registry.FollowEvents(ctx, time.Now().Add(-rebootPatience)) {
		if e.Kind == record.EventReboot || e.Kind == record.EventBoot {
			w.lastReboot.Store(&e)
		}
		w.Notify()
	}
}

// check sends the messages that are due, and returns the time of the next check.
func (w *Watcher) check(ctx context.Context, s Settings) (next time.Time) {
	next = time.Now().Add(interval)
	w.receivers = Receiver{URL: s.URL, Command: s.Command, Machine: w.cfg.MachineName}.split()
	w.sendErrs = map[string]error{}
	w.cluster.After = s.After
	w.quorum.After = s.After
	update := func(t *Tracker, c Check, isRebooting bool) {
		c.Receivers = slices.Sorted(maps.Keys(w.receivers))
		c.Delay = s.After
		if isRebooting {
			c.Delay = max(c.Delay, rebootPatience)
		}
		finishing, cancel := context.WithCancel(context.WithoutCancel(ctx))
		defer cancel()
		defer context.AfterFunc(ctx, func() { time.AfterFunc(grace, cancel) })()
		due, err := t.Update(finishing, c)
		if err != nil && ctx.Err() == nil {
			w.cfg.Logger.Warn("alert failed, retrying", "err", err)
			due = time.Now().Add(min(s.After, interval))
		}
		if !due.IsZero() && due.Before(next) {
			next = due
		}
	}
	var v View
	machines, storeErr := w.cfg.Registry.Machines(ctx)
	_, isShared := w.follower.settings()
	sends := storeErr == nil && isSender(machines, w.cfg.MachineID, isShared)
	turn := w.earliestTurn(machines)
	if sends || storeErr != nil {
		var err error
		if v, err = w.cfg.Look(ctx); err != nil {
			return next
		}
	}
	if v.NoQuorum {
		e := w.lastReboot.Load()
		isRebooting := e != nil && e.Kind == record.EventReboot && !e.Problem && time.Since(e.Time).Abs() < rebootPatience
		update(&w.quorum, Check{Problems: v.Problems, IsHidden: func(code.ID) bool { return true }}, isRebooting)
	} else {
		update(&w.quorum, Check{}, false)
	}
	switch {
	case v.NoQuorum:
	case storeErr != nil: // the store is back
		next = time.Now()
	case !sends:
		w.cluster.Reset()
		w.warnings.Reset()
	case time.Now().Before(turn):
		next = turn
	default:
		update(&w.cluster, Check{Problems: v.Problems, IsHidden: v.IsHidden}, v.Rebooting)
		update(&w.warnings, Check{Problems: v.Warnings, IsHidden: v.IsHidden}, v.Rebooting)
	}
	var failures []string
	for _, to := range slices.Sorted(maps.Keys(w.sendErrs)) {
		failures = append(failures, w.sendErrs[to].Error())
	}
	w.report.Store(&Report{NoQuorum: w.quorum.HasSent(), Err: strings.Join(failures, "; ")})
	return next
}

// isSender reports whether a machine sends the alerts. That is the first one with a receiver of its own, because
// a command may work only there. If there is none, it is the first machine that knows the receiver.
func isSender(machines []record.Machine, id string, isShared bool) bool {
	if i := slices.IndexFunc(machines, func(m record.Machine) bool { return m.Capabilities[Capability] }); i >= 0 {
		return machines[i].ID == id
	}
	if isShared && len(machines) > 0 {
		return machines[0].ID == id
	}
	return true // a witness is never registered
}

// earliestTurn returns the time from which this machine may send. Its registration ends the turn of another
// machine, which may be in the middle of a call.
func (w *Watcher) earliestTurn(machines []record.Machine) time.Time {
	if !slices.ContainsFunc(machines, func(m record.Machine) bool { return m.ID == w.cfg.MachineID }) {
		w.registered = time.Time{}
	} else if w.registered.IsZero() {
		w.registered = time.Now()
	}
	if len(machines) == 1 {
		return time.Time{}
	}
	return w.registered.Add(handoverTime)
}

func (w *Watcher) send(ctx context.Context, m Message) error {
	if err := w.receivers[m.To].Send(ctx, m); err != nil {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.sendErrs[m.To] = err
		return err
	}
	text := w.cfg.MachineName + " has sent an alert"
	if len(w.receivers) > 1 && w.receivers[m.To].Command != "" {
		text += " to the command"
	}
	w.cfg.Record(record.Event{Kind: record.EventAlert, Text: text + ": " + strings.ReplaceAll(m.Text, "\n", "; ")})
	return nil
}

// sendInTurn is like send, unless another machine has become the sender since the check began.
func (w *Watcher) sendInTurn(ctx context.Context, m Message) error {
	machines, err := w.cfg.Registry.Machines(ctx)
	if err != nil {
		return err
	}
	if _, isShared := w.follower.settings(); !isSender(machines, w.cfg.MachineID, isShared) {
		return errors.New("another machine sends the alerts now")
	}
	return w.send(ctx, m)
}

// keepInStore completes a Tracker whose state is a key of the store.
func (w *Watcher) keepInStore(t *Tracker, key string) {
	t.Send = w.sendInTurn
	t.Load = func(ctx context.Context) (string, error) {
		ctx, cancel := context.WithTimeout(ctx, storeTimeout)
		defer cancel()
		ev, err := w.cfg.Store.Get(ctx, key, kv.GetOptions{})
		if errors.Is(err, kv.ErrKeyNotFound) {
			err = nil
		}
		return ev.Node.Value, err
	}
	t.Save = func(ctx context.Context, state string) error {
		ctx, cancel := context.WithTimeout(ctx, storeTimeout)
		defer cancel()
		_, err := w.cfg.Store.Set(ctx, key, state, kv.SetOptions{})
		return err
	}
}
