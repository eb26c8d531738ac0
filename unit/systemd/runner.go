//go:build linux

// Package systemd runs units with the systemd of this machine, over D-Bus:
//
//	r, err := systemd.Open(ctx, systemd.Config{})
//	defer r.Close()
//	err = r.Load(ctx, unit.Unit{Name: "hello.service", File: f})
//	err = r.Start(ctx, "hello.service")
//
// The units keep running when the program ends. The next Runner with the same Config.Dir
// continues with them. If another program deletes a unit file in Config.Dir, the Runner writes it
// again within two seconds, and the unit keeps running.
package systemd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/coreos/go-systemd/v22/dbus"
	"golang.org/x/sync/singleflight"

	"github.com/strakeproject/strake/internal/code"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/states"
)

// DefaultDir is the default of Config.Dir.
const DefaultDir = "/run/fleet/units"

// Config configures a Runner. The zero Config is valid.
type Config struct {
	// Dir contains the files of the loaded units. Only one Runner may use it. It should be below
	// /run, because systemd forgets the units at a reboot. Default: DefaultDir.
	Dir string
	// User selects the systemd instance of the current user instead of the system's.
	User bool
	// Logger logs lost connections to systemd. Default: no logging.
	Logger *slog.Logger
	// Deploys says which Load is a deploy. Only then does Load refuse a timer with an unreadable time. Default: each
	// Load is one.
	Deploys unit.Deploys
}

// Runner runs units with systemd. It implements [unit.Runner].
//
//	Load ─────────── file, link, daemon-reload ─┐
//	Start, Stop ──── job ───────────────────────┤▶ systemd
//	Unload ───────── job                        │     │ changed properties
//	                                            │     ▼
//	                 remove stopped units ◀─────┴── run ──▶ States, Watch
//
// Runner.run reads the state of a unit only after systemd has reported a change, so idle
// units cost no requests.
type Runner struct {
	cfg    Config
	log    *slog.Logger
	states *states.Table
	cancel context.CancelFunc // ends run
	done   chan struct{}      // closed when run has returned
	wake   chan struct{}      // capacity 1; has an element if dirty has grown

	// reading is held while states are read or a start is queued, so that an old state cannot pass
	// for the result of a new start. It is locked after files and before mu.
	reading sync.Mutex

	files sync.Mutex // held while unit files change; locked before mu
	// linksChanged is the time of the last change of a link, or zero after reloadAtRest; guarded by files
	linksChanged time.Time

	guard singleflight.Group // runs installGuard

	mu     sync.Mutex
	bus    *bus               // the latest connection
	busErr error              // set while attempts to connect fail
	units  map[string]*loaded // by name
	dirty  map[string]bool    // units whose state has to be read
	slice  string             // see SetSlice
}

// loaded is a unit with a file in Dir.
type loaded struct {
	hash      unit.Hash
	text      string // of the file
	start     *start // nil unless unit.State.Started is true
	unloading bool   // run removes the unit when it has stopped
	guarded   bool   // see isGuarded
	escaped   int    // the main process for which findEscapes has found an escape, or 0

	precondition string // the one that systemd has read, see SetPrecondition
}

var _ unit.Runner = (*Runner)(nil)

// Open connects to systemd. It finds the units of an earlier Runner with the same Dir. The
// context applies to Open only.
func Open(ctx context.Context, cfg Config) (*Runner, error) {
	cfg.Dir = cmp.Or(cfg.Dir, DefaultDir)
	r := &Runner{
		cfg:   cfg,
		log:   cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)),
		done:  make(chan struct{}),
		wake:  make(chan struct{}, 1),
		units: map[string]*loaded{},
		dirty: map[string]bool{},
	}
	r.states = states.New(r.done)
	if err := r.findUnits(); err != nil {
		return nil, fmt.Errorf("systemd runner: %w", err)
	}
	var err error
	if r.bus, err = connect(ctx, cfg.User); err != nil {
		return nil, fmt.Errorf("systemd runner: %w", err)
	}
	r.readStates(ctx)
	r.findEscapes()
	r.readStates(ctx) // a restart of the program must not interrupt a warning
	running, cancel := context.WithCancel(context.Background())
	r.cancel = cancel
	go r.run(running)
	return r, nil
}

// findUnits reads the unit files in Dir.
func (r *Runner) findUnits() error {
	if err := os.MkdirAll(r.startedFile(""), 0o755); err != nil {
		return err
	}
	entries, err := os.ReadDir(r.cfg.Dir)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		name := entry.Name()
		if entry.IsDir() || unit.CheckName(name) != nil {
			continue
		}
		text, err := os.ReadFile(r.path(name))
		if err != nil {
			return err
		}
		u := &loaded{text: string(text), guarded: r.isGuarded(name, string(text))}
		u.precondition = preconditionIn(u.text)
		own := addedSlice.ReplaceAllString(withPrecondition(u.text, ""), "")
		if f, err := unit.Parse([]byte(own)); err == nil {
			u.hash = f.Hash() // after an error the hash is zero, so the file will be replaced
		}
		u.start = r.readStart(name)
		r.units[name] = u
		r.dirty[name] = true
	}
	return nil
}

// path returns the path of a unit file.
func (r *Runner) path(name string) string { return filepath.Join(r.cfg.Dir, name) }

// Close ends the Runner and closes the connection. The units keep running.
func (r *Runner) Close() error {
	r.cancel()
	<-r.done
	return nil
}

// run reads the states of changed units, removes stopped units and restores deleted files, until ctx
// ends. It connects again if the connection is lost.
func (r *Runner) run(ctx context.Context) {
	defer close(r.done)
	defer func() { r.connection().Close() }()
	var remove <-chan time.Time // set while stopped units wait for their removal
	restore, ping := wait.Beat(restoreInterval), wait.Beat(pingInterval)
	var changed dirTimes
	for {
		b := r.connection()
		select {
		case <-ctx.Done():
			return
		case <-b.lost:
			r.reconnect(ctx)
		case err := <-b.overflow:
			r.log.Debug("missed changes of units", "err", err)
			r.markDirty(r.names()...)
		case update := <-b.updates:
			r.markDirty(update.UnitName)
		case <-r.wake:
			r.readStates(ctx)
			switch stopped, areAll := r.stoppedUnits(); {
			case len(stopped) == 0:
			case areAll:
				remove = time.After(0)
			case remove == nil:
				remove = time.After(removeDelay)
			}
		case <-remove:
			remove = nil
			r.restoreFiles(ctx) // systemd needs the file to disable a unit
			r.removeStopped(ctx)
		case <-ping:
			ping = wait.Beat(pingInterval)
			_, _ = b.SystemStateContext(ctx) // a timeout closes b.lost
			r.findEscapes()
		case <-restore:
			if restore = wait.Beat(restoreInterval); changed.check(r.cfg.Dir, r.startedFile("")) {
				r.restoreFiles(ctx)
			}
			r.reloadAtRest(ctx)
		}
	}
}

func (r *Runner) connection() *bus {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.bus
}

// reconnect replaces a lost connection. Until then, all methods that need systemd return errors.
func (r *Runner) reconnect(ctx context.Context) {
	r.connection().Close()
	r.log.Warn("connection to systemd lost, reconnecting")
	for delay := 100 * time.Millisecond; ; delay = min(2*delay, 5*time.Second) {
		if wait.Sleep(ctx, delay) != nil {
			return
		}
		b, err := connect(ctx, r.cfg.User)
		r.mu.Lock()
		r.bus, r.busErr = cmp.Or(b, r.bus), err
		r.mu.Unlock()
		if err != nil {
			continue
		}
		r.markDirty(r.names()...)
		r.log.Info("connected to systemd again")
		return
	}
}

func (r *Runner) names() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Keys(r.units))
}

// markDirty asks the background goroutine to reread the state of the named units. It ignores units
// that this Runner has not loaded.
func (r *Runner) markDirty(names ...string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, name := range names {
		if r.units[name] != nil {
			r.dirty[name] = true
		}
	}
	if len(r.dirty) > 0 {
		wait.Notify(r.wake)
	}
}

// readStates reads the state of all dirty units.
func (r *Runner) readStates(ctx context.Context) {
	r.reading.Lock()
	defer r.reading.Unlock()
	r.mu.Lock()
	names := slices.Sorted(maps.Keys(r.dirty))
	clear(r.dirty)
	r.mu.Unlock()
	b := r.connection()
	ignore := func(string, error) {} // after a lost connection, reconnect marks all units as dirty
	batch(names, ignore, func(names []string) error {
		listed, err := b.ListUnitsByNamesContext(ctx, names)
		for i, status := range listed { // in the order of names
			r.readState(ctx, b, names[i], status)
		}
		return err
	})
}

// readState completes the listed status of a unit and records it.
func (r *Runner) readState(ctx context.Context, b *bus, name string, status dbus.UnitStatus) {
	r.mu.Lock()
	u := r.units[name]
	neverRan := u != nil && u.start == nil && status.LoadState == "loaded" && status.ActiveState == "inactive" &&
		!strings.Contains(u.text, "oneshot") // a timer may have run it
	r.mu.Unlock()
	var properties map[string]any
	if !neverRan {
		var err error
		if properties, err = b.readProperties(ctx, name, status); err != nil {
			return
		}
	}
	state := stateOf(status, properties, r.states.Get(name))
	r.mu.Lock()
	defer r.mu.Unlock()
	switch u := r.units[name]; {
	case u == nil:
	case status.LoadState == "not-found" && !u.unloading && isMissing(r.path(name)):
		// Keep the last state until restoreFiles has run. A forgotten job would run a second time.
	case status.LoadState == "not-found" && !u.unloading:
		// Another program has removed systemd's link to the unit file. Forget the unit, so that the
		// next Load creates the link again.
		delete(r.units, name)
		r.states.Remove(name)
	default:
		state.Name, state.Hash = name, u.hash
		if u.start != nil {
			r.addStart(&state, u.start)
		}
		if u.guarded && u.escaped != 0 && u.escaped == state.MainPID {
			state.WarningCode = code.UnitEscapes
			state.Warning = escapeWarning
		}
		r.states.Set(state)
	}
}

// States implements [unit.Runner]. It fails while the Runner cannot connect to systemd.
func (r *Runner) States(context.Context) ([]unit.State, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.busErr != nil {
		return nil, r.busErr
	}
	return r.states.List(), nil
}

// Watch implements [unit.Runner]. It also ends when the Runner is closed.
func (r *Runner) Watch(ctx context.Context) iter.Seq[unit.State] { return r.states.Watch(ctx) }

// Stop implements [unit.Runner].
func (r *Runner) Stop(ctx context.Context, names ...string) error {
	return r.forEach("stop", names, func(name string, u *loaded) error { return r.stop(ctx, name, u) })
}

func (r *Runner) stop(ctx context.Context, name string, u *loaded) error {
	_, err := r.connection().StopUnitContext(ctx, name, "replace", nil)
	if err != nil && !isNoSuchUnit(err) { // systemd does not know a unit with an invalid file
		return err
	}
	return r.setStart(name, u, nil)
}

// forEach runs the callback for each named unit that is loaded, and joins the errors.
func (r *Runner) forEach(op string, names []string, do func(name string, u *loaded) error) error {
	var errs []error
	for _, name := range names {
		r.mu.Lock()
		u := r.units[name]
		isLoaded := u != nil && !u.unloading
		r.mu.Unlock()
		err := unit.ErrNotLoaded
		if isLoaded {
			err = do(name, u)
		}
		if err != nil {
			errs = append(errs, &unit.RunError{Op: op, Unit: name, Err: err})
		}
	}
	return errors.Join(errs...)
}
