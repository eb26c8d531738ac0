//go:build linux

package process

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/unit"
	"github.com/strakeproject/strake/unit/internal/states"
)

// Runner runs units as child processes of this program. It implements
// [unit.Runner].
//
// Each loaded unit has a supervisor with its own goroutine:
//
//	Load, Start, Stop, Unload ── requests ──▶ supervisor ── setState ──▶ States, Watch
//	                                           │     ▲
//	                                         start  exit
//	                                           ▼     │
//	                                          children
//
// mu guards the state that supervisors and callers share. A goroutine must not
// hold mu while it waits for a process.
type Runner struct {
	host     host
	env      map[string]string // environment of all processes; immutable
	id       string            // value of runnerVariable
	dir      string
	maxBytes int64
	log      *slog.Logger
	lock     *atomicfile.LockedFile // holds the lock on dir; nil without dir
	children *children

	supervisors sync.WaitGroup
	killOnce    sync.Once
	killed      chan struct{} // closed by Kill
	closeOnce   sync.Once
	closed      chan struct{} // closed when all processes and goroutines have ended

	mu       sync.Mutex
	closing  bool // Load, Start and Stop return ErrClosed
	units    map[string]*supervisor
	states   *states.Table       // actual state of each unit
	journals map[string]*journal // open journals, by unit
}

// runnerVariable is in the environment of all processes of a Runner.
const runnerVariable = "STRAKE_RUNNER"

var _ unit.Runner = (*Runner)(nil)

// Open returns a Runner without units. If an earlier Runner with the same Dir
// has crashed, Open first kills its remaining processes.
func Open(ctx context.Context, cfg Config) (*Runner, error) {
	r := &Runner{
		host:     newHost(cfg.MachineID, cfg.Hostname),
		env:      map[string]string{},
		id:       newID(),
		dir:      cfg.Dir,
		maxBytes: cmp.Or(cfg.JournalBytes, 256<<10),
		log:      cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)),
		killed:   make(chan struct{}),
		closed:   make(chan struct{}),
		units:    map[string]*supervisor{},
		journals: map[string]*journal{},
	}
	r.states = states.New(r.closed)
	if cfg.Env == nil {
		cfg.Env = []string{defaultPath}
	}
	if bad := assign(r.env, cfg.Env); len(bad) > 0 {
		return nil, fmt.Errorf("process runner: Env entry %q is not NAME=value", bad[0])
	}
	if fd, err := openPID(os.Getpid()); err != nil {
		return nil, fmt.Errorf("process runner: needs Linux 5.3: %w", err)
	} else if err := fd.Close(); err != nil {
		return nil, err
	}
	if r.dir != "" {
		if err := r.openDir(ctx); err != nil {
			return nil, fmt.Errorf("process runner: %w", err)
		}
	}
	r.children = newChildren()
	return r, nil
}

func newID() string {
	id := make([]byte, 16)
	_, _ = rand.Read(id) // never fails
	return hex.EncodeToString(id)
}

// openDir locks the directory. If the directory contains the ID of an earlier
// Runner, openDir uses this ID again and kills the remaining processes of that
// Runner. Otherwise it writes a new ID.
func (r *Runner) openDir(ctx context.Context) (err error) {
	if err := os.MkdirAll(filepath.Join(r.dir, "journal"), 0o700); err != nil {
		return err
	}
	lock, err := atomicfile.Lock(filepath.Join(r.dir, "lock"), os.O_RDWR|os.O_CREATE, 0o600)
	if errors.Is(err, atomicfile.ErrLocked) {
		return fmt.Errorf("%s belongs to a running process runner: %w", r.dir, err)
	} else if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, lock.Close())
		}
	}()
	r.lock = lock
	file := filepath.Join(r.dir, "id")
	last, err := os.ReadFile(file)
	switch {
	case err == nil && len(last) > 0:
		r.id = strings.TrimSpace(string(last))
		return killAll(ctx, hasVariable(runnerVariable+"="+r.id))
	case err == nil || errors.Is(err, fs.ErrNotExist):
		return os.WriteFile(file, []byte(r.id+"\n"), 0o600)
	}
	return err
}

// Close stops all units as Stop does, and closes the Runner. If ctx ends first,
// Close kills the remaining processes and returns the error of ctx. Close also
// ends all calls of Watch and Journal.
func (r *Runner) Close(ctx context.Context) error {
	r.mu.Lock()
	r.closing = true
	for _, s := range r.units {
		s.requests.stop()
		s.requests.unload = true
		wait.Notify(s.wake)
	}
	r.mu.Unlock()
	stopped := make(chan struct{})
	go func() {
		r.supervisors.Wait()
		close(stopped)
	}()
	var err error
	select {
	case <-stopped:
	case <-ctx.Done():
		err = ctx.Err()
	}
	r.Kill()
	<-stopped
	return err
}

// Kill kills all processes at once and closes the Runner. It simulates a power
// failure: units are not restarted, and ExecStop does not run.
func (r *Runner) Kill() {
	r.mu.Lock()
	r.closing = true
	r.mu.Unlock()
	r.killOnce.Do(func() { close(r.killed) })
	r.children.kill()
	_ = killAll(context.Background(), hasVariable(runnerVariable+"="+r.id)) // fails only if the context ends
	r.supervisors.Wait()
	r.closeOnce.Do(func() {
		r.children.close()
		r.mu.Lock()
		defer r.mu.Unlock()
		for _, j := range r.journals {
			j.close()
		}
		if r.lock != nil {
			_ = r.lock.Close()
		}
		close(r.closed)
	})
}

func (r *Runner) isKilled() bool { return isClosed(r.killed) }

// isClosed reports whether c is closed. c must be a channel on which nothing is
// sent. For a nil channel isClosed returns false.
func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// Load implements [unit.Runner]. A unit with an invalid file is listed in States
// with Load "error". If it is running, it keeps running with its old file.
func (r *Runner) Load(_ context.Context, units ...unit.Unit) error {
	return forEach("load", units, func(u unit.Unit) (string, error) { return u.Name, r.load(u) })
}

// forEach runs the callback for each item and joins the errors.
func forEach[T any](op string, items []T, do func(T) (name string, err error)) error {
	var errs []error
	for _, item := range items {
		if name, err := do(item); err != nil {
			errs = append(errs, &unit.RunError{Op: op, Unit: name, Err: err})
		}
	}
	return errors.Join(errs...)
}

func (r *Runner) load(u unit.Unit) error {
	if err := unit.CheckName(u.Name); err != nil {
		return err // the name is also a file name in Dir
	}
	svc, invalid := parseService(u.Name, u.File, r.host)
	s, err := r.define(u, svc, invalid)
	switch {
	case err != nil:
		return err
	case invalid != nil:
		r.log.Error("unit file rejected", "unit", u.Name, "err", invalid)
		s.logf("Unit file rejected: %v.", invalid)
	case len(svc.ignored) > 0:
		r.log.Warn("settings without effect", "unit", u.Name, "settings", svc.ignored)
		s.logf("Settings without effect here: %s.", strings.Join(svc.ignored, ", "))
	}
	return invalid
}

// define stores the settings for the next start of a unit, or the error if its file is invalid. It
// creates the supervisor of a new unit.
func (r *Runner) define(u unit.Unit, svc *service, invalid error) (*supervisor, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closing {
		return nil, ErrClosed
	}
	s, state := r.units[u.Name], r.states.Get(u.Name)
	if s == nil {
		log, err := r.acquireJournal(u.Name)
		if err != nil {
			return nil, err
		}
		s = &supervisor{r: r, name: u.Name, log: log, wake: make(chan struct{}, 1)}
		r.units[u.Name] = s
		state = unit.State{Name: u.Name, Active: "inactive", Sub: "dead", Result: resultSuccess, Since: time.Now()}
		r.supervisors.Go(s.loop)
	}
	s.service, s.invalid = svc, invalid
	if s.requests.unload {
		s.requests.unload, s.requests.reset = false, true
		wait.Notify(s.wake)
	}
	state.Load, state.Error, state.Hash = "loaded", "", u.File.Hash()
	if invalid != nil {
		state.Load, state.Error = "error", invalid.Error()
	}
	r.states.Set(state)
	return s, nil
}

// Unload implements [unit.Runner]. It returns before the units have stopped. A
// unit can be loaded again before it has stopped.
func (r *Runner) Unload(_ context.Context, names ...string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, name := range names {
		if s := r.units[name]; s != nil {
			s.requests.stop()
			s.requests.unload = true
			r.setStarted(name, false)
			wait.Notify(s.wake)
		}
	}
	return nil
}

// Start implements [unit.Runner].
func (r *Runner) Start(_ context.Context, names ...string) error {
	return forEach("start", names, func(name string) (string, error) {
		return name, r.request(name, func(s *supervisor) error {
			if s.invalid == nil {
				s.requests.start()
				r.setStarted(name, true)
			}
			return s.invalid
		})
	})
}

// Stop implements [unit.Runner].
func (r *Runner) Stop(_ context.Context, names ...string) error {
	return forEach("stop", names, func(name string) (string, error) {
		return name, r.request(name, func(s *supervisor) error {
			s.requests.stop()
			r.setStarted(name, false)
			return nil
		})
	})
}

// request passes a request to the supervisor of a loaded unit: it runs the callback with mu held,
// and wakes the supervisor.
func (r *Runner) request(name string, change func(*supervisor) error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.units[name]
	switch {
	case r.closing:
		return ErrClosed
	case s == nil || s.requests.unload:
		return unit.ErrNotLoaded
	}
	defer wait.Notify(s.wake)
	return change(s)
}

// setStarted sets State.Started of a unit. The caller holds mu.
func (r *Runner) setStarted(name string, started bool) {
	state := r.states.Get(name)
	state.Started, state.Pending = started, started && !state.IsActive() && state.Active != "activating"
	r.states.Set(state)
}

// States implements [unit.Runner].
func (r *Runner) States(context.Context) ([]unit.State, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if isClosed(r.closed) {
		return nil, ErrClosed
	}
	return r.states.List(), nil
}

// remove deletes a stopped unit if Unload was called. It returns false if the
// unit stays, for example because it was loaded again.
func (r *Runner) remove(s *supervisor) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !s.requests.unload {
		return false
	}
	delete(r.units, s.name)
	r.states.Remove(s.name)
	r.releaseJournal(s.log)
	return true
}

// Watch implements [unit.Runner]. It also ends when the Runner is closed.
func (r *Runner) Watch(ctx context.Context) iter.Seq[unit.State] { return r.states.Watch(ctx) }

// Journal implements [unit.Runner]. If Dir is set, it also works for a unit
// that is no longer loaded. If there is no journal, the error is
// [unit.ErrNotLoaded].
func (r *Runner) Journal(ctx context.Context, name string, opts unit.JournalOptions) iter.Seq2[unit.JournalEntry, error] {
	return func(yield func(unit.JournalEntry, error) bool) {
		j, err := r.readJournal(name)
		if err != nil {
			yield(unit.JournalEntry{}, &unit.RunError{Op: "read the journal of", Unit: name, Err: err})
			return
		}
		defer func() {
			r.mu.Lock()
			defer r.mu.Unlock()
			r.releaseJournal(j)
		}()
		lines := cmp.Or(opts.Lines, 10)
		for from := j.tail(lines); ; {
			entries, next, more := j.since(from)
			for _, e := range entries {
				if ctx.Err() != nil || !yield(e, nil) {
					return
				}
			}
			if from = next; len(entries) > 0 {
				continue
			}
			if !opts.Follow || isClosed(r.closed) {
				return
			}
			select {
			case <-ctx.Done():
				return
			case <-r.closed: // yield the last lines, then return
			case <-more:
			}
		}
	}
}

// readJournal acquires the journal of a unit that is loaded now or was loaded
// earlier.
func (r *Runner) readJournal(name string) (*journal, error) {
	if err := unit.CheckName(name); err != nil {
		return nil, err // the name is also a file name in Dir
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if isClosed(r.closed) {
		return nil, ErrClosed
	}
	j, err := r.acquireJournal(name)
	if err == nil && r.units[name] == nil && j.tail(0) == 0 {
		r.releaseJournal(j)
		return nil, unit.ErrNotLoaded
	}
	return j, err
}

// acquireJournal adds a reference to a unit's journal and opens it if necessary.
// The caller holds mu and must call releaseJournal later.
func (r *Runner) acquireJournal(name string) (*journal, error) {
	j := r.journals[name]
	if j == nil {
		path := ""
		if r.dir != "" {
			path = filepath.Join(r.dir, "journal", name)
		}
		var err error
		if j, err = openJournal(name, path, r.maxBytes, r.log); err != nil {
			return nil, err
		}
		r.journals[name] = j
	}
	j.refs++
	return j, nil
}

// releaseJournal removes a reference to a journal, and closes the journal after
// the last one. The caller holds mu.
func (r *Runner) releaseJournal(j *journal) {
	if j.refs--; j.refs == 0 {
		j.close()
		delete(r.journals, j.unit)
	}
}
