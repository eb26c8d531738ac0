// Package memory is a [unit.Runner] in memory, for tests:
//
//	runner := memory.New()
//	cfg.Runner = runner // of package node, fleet or agent; one Runner for each machine
//
// It takes plain units and Quadlet files, and so also Compose projects. It starts no process, pulls no
// image and creates no volume. Each start and stop completes at once: a job succeeds, and any other unit
// is active and healthy until its stop. It works in a bubble of testing/synctest.
//
// The Runner does not simulate systemd: no timer elapses, and Requires= and Restart= have no effect.
// An agent accepts all options of [X-Fleet] for it, but makes no copies and holds no leases, see [unit.Simulator].
package memory

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/strakeproject/strake/unit"
)

// Runner keeps the states of units in memory. Its methods are safe for concurrent use. To add a fault
// of your own, embed the Runner and replace a method.
type Runner struct {
	mu       sync.Mutex // guards all fields
	units    map[string]*loadedUnit
	journals map[string][]unit.JournalEntry // by unit; a journal outlives its unit
	// missingSecrets has the names in Secret= for which Prepare got no value, by unit.
	missingSecrets map[string][]string
	fails          func(unit.Unit) bool // see FailIf; may be nil
	changed        chan struct{}        // closed and replaced at each change
}

var _ interface {
	unit.Runner
	unit.FactFinder
	unit.Preparer
	unit.Simulator
} = (*Runner)(nil)

type loadedUnit struct {
	unit.Unit
	state unit.State
}

// New returns a Runner without units. It needs no Close.
func New() *Runner {
	return &Runner{
		units:          map[string]*loadedUnit{},
		journals:       map[string][]unit.JournalEntry{},
		missingSecrets: map[string][]string{},
		changed:        make(chan struct{}),
	}
}

// Running returns the names of the active units, sorted.
func (r *Runner) Running() []string {
	var names []string
	states, _ := r.snapshot()
	for _, s := range states {
		if s.IsActive() {
			names = append(names, s.Name)
		}
	}
	return names
}

// FailIf makes each unit fail for which the function returns true: now if the unit is active, and at each
// later start. The function replaces that of an earlier call, and must not call the Runner. With nil,
// later starts succeed.
func (r *Runner) FailIf(fails func(unit.Unit) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	defer r.notify()
	r.fails = fails
	for _, u := range r.units {
		if u.state.IsActive() && r.mustFail(u) {
			r.fail(u)
		}
	}
}

// SetStates replaces the states of loaded units in one step, as if systemd had changed them. Use it for
// a hung start, a crash loop or the run of a timer. Begin with a result of States.
func (r *Runner) SetStates(states ...unit.State) (err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	defer r.notify()
	for _, s := range states {
		if u := r.units[s.Name]; u != nil {
			u.state = s
		} else {
			err = errors.Join(err, &unit.RunError{Op: "set", Unit: s.Name, Err: unit.ErrNotLoaded})
		}
	}
	return err
}

// Facts implements [unit.FactFinder]. It reports a version of Podman that knows all Quadlet files.
func (r *Runner) Facts(context.Context) (map[string]string, error) {
	return map[string]string{"podman": "5.7.0"}, nil
}

// Simulates implements [unit.Simulator].
func (r *Runner) Simulates() bool { return true }

// Prepare implements [unit.Preparer]. If a name in Secret= has no value, the container fails at its start.
func (r *Runner) Prepare(_ context.Context, u unit.Unit, secrets map[string][]byte) error {
	var missing []string
	for _, name := range unit.ProfileOf(u.Name, u.File).Secrets {
		if _, ok := secrets[name]; !ok {
			missing = append(missing, name)
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.missingSecrets[u.Name] = missing
	return nil
}

// Load implements [unit.Runner].
func (r *Runner) Load(_ context.Context, units ...unit.Unit) (err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	defer r.notify()
	for _, u := range units {
		if invalid := unit.CheckName(u.Name); invalid != nil {
			err = errors.Join(err, &unit.RunError{Op: "load", Unit: u.Name, Err: invalid})
			continue
		}
		loaded := r.units[u.Name]
		if loaded == nil {
			loaded = &loadedUnit{state: unit.State{Name: u.Name, Load: "loaded"}}
			loaded.enter("inactive", "dead")
			r.units[u.Name] = loaded
		}
		loaded.Unit = u
		loaded.state.Hash = u.File.Hash()
	}
	return err
}

// Unload implements [unit.Runner].
func (r *Runner) Unload(_ context.Context, names ...string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	defer r.notify()
	for _, name := range names {
		if u := r.units[name]; u != nil {
			r.stop(u)
		}
		delete(r.units, name)
		delete(r.missingSecrets, name)
	}
	return nil
}

// Start implements [unit.Runner].
func (r *Runner) Start(_ context.Context, names ...string) error {
	return r.each("start", names, r.start)
}

// Stop implements [unit.Runner].
func (r *Runner) Stop(_ context.Context, names ...string) error {
	return r.each("stop", names, r.stop)
}

// States implements [unit.Runner].
func (r *Runner) States(context.Context) ([]unit.State, error) {
	states, _ := r.snapshot()
	return states, nil
}

// Watch implements [unit.Runner].
func (r *Runner) Watch(ctx context.Context) iter.Seq[unit.State] {
	return func(yield func(unit.State) bool) {
		var last map[string]unit.State
		for {
			states, changed := r.snapshot()
			current := make(map[string]unit.State, len(states))
			for _, s := range states {
				if s != last[s.Name] && !yield(s) {
					return
				}
				current[s.Name] = s
				delete(last, s.Name)
			}
			for _, name := range slices.Sorted(maps.Keys(last)) {
				if !yield(unit.State{Name: name, Load: "not-found", Active: "inactive", Sub: "dead"}) {
					return
				}
			}
			last = current
			if !await(ctx, changed) {
				return
			}
		}
	}
}

// Journal implements [unit.Runner]. The log has a line for each start, stop and failure.
func (r *Runner) Journal(ctx context.Context, name string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	return opts.Filter(func(yield func(unit.JournalEntry, error) bool) {
		entries, changed := r.journal(name)
		next := 0
		if opts.Lines >= 0 {
			next = max(0, len(entries)-cmp.Or(opts.Lines, 10))
		}
		for {
			for ; next < len(entries); next++ {
				if !yield(entries[next], nil) {
					return
				}
			}
			if !opts.Follow || !await(ctx, changed) {
				return
			}
			entries, changed = r.journal(name)
		}
	})
}

// snapshot returns the sorted states, and a channel that is closed at the next change.
func (r *Runner) snapshot() ([]unit.State, <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	states := make([]unit.State, 0, len(r.units))
	for _, name := range slices.Sorted(maps.Keys(r.units)) {
		states = append(states, r.units[name].state)
	}
	return states, r.changed
}

// journal is like snapshot, for the log of a unit.
func (r *Runner) journal(name string) ([]unit.JournalEntry, <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.journals[name], r.changed
}

// each changes the named units. It holds mu, which all methods below need.
func (r *Runner) each(op string, names []string, change func(*loadedUnit)) (err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	defer r.notify()
	for _, name := range names {
		if u := r.units[name]; u != nil {
			change(u)
		} else {
			err = errors.Join(err, &unit.RunError{Op: op, Unit: name, Err: unit.ErrNotLoaded})
		}
	}
	return err
}

func (r *Runner) start(u *loadedUnit) {
	u.state.Started = true
	if u.state.IsActive() {
		return
	}
	profile := unit.ProfileOf(u.Name, u.File)
	u.state.Restarts = 0
	u.state.LastStart = time.Now()
	if profile.Oneshot {
		u.state.LastRun = u.state.LastStart
	}
	r.log(u, "Started "+u.Name+".")
	switch missing := r.missingSecrets[u.Name]; {
	case len(missing) > 0:
		r.log(u, "The secret "+missing[0]+" does not exist.")
		r.fail(u)
	case r.mustFail(u):
		r.fail(u)
	case profile.Job, profile.Oneshot && profile.Compose.MayEnd:
		u.enter("inactive", "dead")
	case profile.Oneshot:
		u.enter("active", "exited")
	default:
		u.enter("active", activeSub(u.Name))
	}
}

// stop leaves a failed unit failed, as systemd does.
func (r *Runner) stop(u *loadedUnit) {
	u.state.Started = false
	if !u.state.IsDown() {
		u.enter("inactive", "dead")
		r.log(u, "Stopped "+u.Name+".")
	}
}

func (r *Runner) mustFail(u *loadedUnit) bool { return r.fails != nil && r.fails(u.Unit) }

func (r *Runner) fail(u *loadedUnit) {
	u.enter("failed", "failed")
	u.state.Result = "exit-code"
	u.state.ExitCode = 1
	r.log(u, u.Name+" has failed with exit code 1.")
}

func (r *Runner) log(u *loadedUnit, message string) {
	entry := unit.JournalEntry{Time: time.Now(), Unit: u.Name, Identifier: "strake", Message: message}
	r.journals[u.Name] = append(r.journals[u.Name], entry)
}

func (r *Runner) notify() {
	close(r.changed)
	r.changed = make(chan struct{})
}

// enter sets a state without a failure.
func (u *loadedUnit) enter(active, sub string) {
	u.state.Active = active
	u.state.Sub = sub
	u.state.Result = "success"
	u.state.Error = ""
	u.state.ExitCode = 0
	u.state.Pending = false
	u.state.Since = time.Now()
}

// activeSub returns systemd's State.Sub for an active unit.
func activeSub(name string) string {
	switch unit.Name(name).Suffix() {
	case ".timer", ".path", ".automount":
		return "waiting"
	case ".socket":
		return "listening"
	case ".mount":
		return "mounted"
	case ".target", ".slice", ".swap":
		return "active"
	}
	return "running"
}

// await waits for a change. It reports false if ctx ends first.
func await(ctx context.Context, changed <-chan struct{}) bool {
	select {
	case <-ctx.Done():
		return false
	case <-changed:
		return true
	}
}
