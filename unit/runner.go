package unit

import (
	"context"
	"errors"
	"iter"
	"net/netip"
	"time"
)

// Runner runs units on one machine: it turns their desired state into processes
// and reports their actual state. Package unit/process implements it with child
// processes.
//
// All methods are safe for concurrent use. If a method fails for one unit, it
// continues with the other units. It returns an error that joins one
// [*RunError] per failed unit. No method waits until a unit has started or
// stopped: use States or Watch for that.
//
// Some Runners keep the units running after the program has ended, for example
// with systemd. When the program starts again, States must return these units
// with the same Hash and Started as before. Otherwise the program would start
// them a second time. A Runner that loses the connection to its init system
// must reconnect by itself.
type Runner interface {
	// Load defines units without starting them. If a unit is already loaded, Load
	// replaces its file, but a running process keeps the old settings until the
	// unit stops. A Runner should reload its init system only once per call.
	Load(ctx context.Context, units ...Unit) error

	// Unload requests the stop of units, and removes each unit when it has
	// stopped. States does not list removed units. Unknown names are ignored.
	Unload(ctx context.Context, names ...string) error

	// Start requests the start of units. It has no effect on a running unit.
	Start(ctx context.Context, names ...string) error

	// Stop requests the stop of units.
	Stop(ctx context.Context, names ...string) error

	// States returns the state of all units that this Runner has loaded, sorted
	// by name. Callers use it after every change, so it should not query the init
	// system for each unit.
	States(ctx context.Context) ([]State, error)

	// Watch yields the state of each loaded unit, and then every change until ctx
	// ends. A slow reader misses intermediate states, but always gets the latest
	// one. The last state of an unloaded unit has Load "not-found".
	Watch(ctx context.Context) iter.Seq[State]

	// Journal yields the log lines of a unit, oldest first.
	Journal(ctx context.Context, name string, opts JournalOptions) iter.Seq2[JournalEntry, error]
}

// ErrNotLoaded is the error for a unit that the Runner has not loaded.
var ErrNotLoaded = errors.New("unit is not loaded")

// ErrInProgress means that the Runner continues a slow operation in the background. Retry to get its result.
var ErrInProgress = errors.New("in progress")

// Unit is a unit file with its name.
type Unit struct {
	Name string
	File *File
}

// State is the actual state of a unit on one machine. The words are systemd's.
type State struct {
	Name string
	Hash Hash // of the loaded file
	// Started is true from Start until Stop or Unload, even if the unit has
	// exited or failed since. So a job that has finished differs from a job that
	// was never started.
	Started bool
	// Load is "loaded", "not-found" or "error".
	Load string
	// Error is the reason if Load is "error" or Result is "dependency". In a pod it
	// names the container that the state is from.
	Error string
	// Active is "active", "reloading", "activating", "deactivating", "inactive"
	// or "failed".
	Active string
	// Sub is the detailed state: "running", "exited", "start-pre",
	// "auto-restart", "dead", "failed" and so on.
	Sub string
	// Result is "success" or the reason of a failure, for example "exit-code",
	// "signal", "timeout" or "start-limit-hit". It is "dependency" if the unit
	// has not run, because its start has failed on another unit.
	Result string
	// MainPID is the process ID of the main process; 0 if none is running.
	MainPID int
	// ExitCode is the exit code of the last main process; 0 while it is running.
	// As in a shell, it is 128+N if signal N killed the process.
	ExitCode int
	// Since is the time of the last change of Active.
	Since time.Time
	// Pending is true while a start waits for its turn. The other fields may
	// still describe the previous run.
	Pending bool
	// LastStart is the last time at which the unit was started or became active.
	// It is zero if the Runner does not know it.
	LastStart time.Time
	// LastRun is the last time at which a Type=oneshot began its command, also if another unit
	// has started it. It is zero if the Runner does not know it.
	LastRun time.Time
	// NextRun is the time at which a timer elapses. It is zero unless the timer waits, so also while its job runs.
	NextRun time.Time
	// Restarts counts the restarts by Restart= since the last Start.
	Restarts int
	// Warning is a message for the operator that does not depend on whether the
	// unit works.
	Warning string
	// WarningCode is the kind of the Warning, as a code of docs/findings.md. Default: "unit-warning".
	WarningCode string
	// Address is the address of a running container or pod on the overlay network, see [Network].
	Address netip.Addr
	// Private is the address at which the machines and containers of the cluster reach a running container or pod,
	// without a published port. It is in the machine's subnet of the overlay, and stays the same on that machine.
	Private netip.Addr
	// KeepsPortsPrivate is true if the machine has a public address, and so has closed [Options.PrivatePorts] there.
	KeepsPortsPrivate bool
}

// IsActive reports whether the unit has completed its start, and has not begun to stop.
func (s State) IsActive() bool { return s.Active == "active" || s.Active == "reloading" }

// IsDown reports whether the unit has no process, and is not about to get one.
func (s State) IsDown() bool { return !s.Pending && (s.Active == "inactive" || s.Active == "failed") }

// DependencyLister is a Runner that knows the dependencies of its units. With it, an agent can start
// a unit again that went down with a unit of the machine, such as a mount.
type DependencyLister interface {
	// Dependencies returns the states of the units whose stop also stops the named unit.
	Dependencies(ctx context.Context, name string) ([]State, error)
}

// Preparer is a Runner that needs more than the file of a unit.
type Preparer interface {
	// Prepare passes the current values of a unit's secrets. Call it before each Load and Start,
	// and once for each unit that an earlier Runner has loaded. It never stops or starts the unit.
	Prepare(ctx context.Context, u Unit, secrets map[string][]byte) error
}

// Simulator is a Runner for tests. An agent leaves the host alone for its units: it writes no secrets, runs no
// health checks, and connects to no ports. It also ignores Once=, AtMostOnce=, Copies= and Failover=.
type Simulator interface {
	// Simulates reports whether the units have no processes and no files.
	Simulates() bool
}

// ErrStarting means that a unit has not yet passed its own health check, and has not failed it either.
var ErrStarting = errors.New("has not passed its health check yet")

// Fencer is a Runner that can end a unit at a deadline, even if this program is dead or frozen by then.
// Each unit has a guard: another unit, which runs only until the deadline. Give the unit BindsTo= and
// After= on it.
type Fencer interface {
	// Guard returns the name of a unit's guard.
	Guard(name string) string
	// Permit calls renew. If that succeeds, the deadline of the unit is d after the begin of the call.
	// In no case is it later. The unit has no process FenceTime after its deadline.
	Permit(ctx context.Context, name string, d time.Duration, renew func(context.Context) error) error
	// Forbid ends the deadline of a unit now.
	Forbid(name string) error
	// WasFenced reports whether the guard has ended the unit since its last start.
	WasFenced(name string) bool
}

// FenceTime is the longest time that a unit lives after its deadline, see [Fencer].
const FenceTime = 4 * time.Second

// FactFinder is a Runner that knows what its machine can run, such as the version of Podman.
type FactFinder interface {
	// Facts returns labels by which units select machines. With an error it returns the last known ones.
	Facts(ctx context.Context) (map[string]string, error)
}

// JournalOptions select log lines.
type JournalOptions struct {
	// Lines is the number of past lines to return first. 0 means 10; a negative
	// number means all.
	Lines int
	// Follow waits for new lines until the context ends.
	Follow bool
	// Since, Until and Grep select among those lines, so use them with a negative Lines. A Runner may ignore them:
	// see Filter. Grep is a regular expression for the message. Without a capital letter it ignores case.
	Since, Until time.Time
	Grep         string
	// Last tells that the caller needs only so many of the selected lines, from the end. It may still get more.
	// Use it with a negative Lines, and without Follow.
	Last int
}

// JournalEntry is one line in the log of a unit.
type JournalEntry struct {
	Time time.Time
	Unit string
	// Identifier and PID are the name and process ID of the program that wrote
	// the line. If package unit/process itself wrote the line, they are "strake"
	// and 0.
	Identifier string
	PID        int
	Message    string // without the newline
}

// RunError is the failure of one operation on one unit.
type RunError struct {
	Op   string // "load", "start", ...
	Unit string
	Err  error
}

// Error names the operation and the unit.
func (e *RunError) Error() string { return e.Op + " " + e.Unit + ": " + e.Err.Error() }

// Unwrap returns the cause.
func (e *RunError) Unwrap() error { return e.Err }
