// Package process runs systemd service units as child processes. It needs no
// systemd and no root, only Linux.
//
//	r, err := process.Open(ctx, process.Config{})
//	defer r.Close(ctx)
//	err = r.Load(ctx, unit.Unit{Name: name, File: f})
//	err = r.Start(ctx, name)
//	for e, err := range r.Journal(ctx, name, unit.JournalOptions{}) { // set Follow to wait for more lines
//		fmt.Printf("%s: %s\n", e.Identifier, e.Message)
//	}
//
// A [Runner] implements [unit.Runner]. Use it in tests, and on machines without
// systemd. The package compiles on every system; on other systems than Linux,
// [Open] returns an error.
//
// # Supported units
//
// The Runner supports .service files of Type=simple, exec, idle and oneshot. It
// follows systemd's rules for states, timeouts, restarts, the start limit,
// command lines, variables, environment files and specifiers.
//
// Load rejects a file that would behave differently than under systemd, for
// example Type=notify or a timer. The Runner ignores resource limits,
// sandboxing and dependencies between units. It lists ignored settings of
// [Service] and ignored conditions in the unit's journal.
//
// # Processes
//
// [Runner.Close] stops all units. [Runner.Kill] kills all processes at once, as
// in a power failure. No process survives either call. If the program itself
// crashes, the kernel kills the processes that the Runner has started. The next
// Open with the same Dir kills their descendants.
//
// The Runner finds the processes of a unit by their process group, and by the
// variables INVOCATION_ID and STRAKE_RUNNER in their environment. A process that
// leaves its group and also clears its environment is not found.
package process

import (
	"errors"
	"log/slog"
)

// Config configures a Runner. The zero Config is valid.
type Config struct {
	// Dir is the directory for the journals. It also stores an ID, which the next
	// Runner uses to find processes that survived a crash. Open creates Dir if
	// necessary. Only one Runner at a time can use it. If Dir is empty, the
	// Runner stores nothing.
	Dir string
	// MachineID and Hostname are the values of the specifiers %m and %H. Default:
	// the ID and hostname of this machine.
	MachineID, Hostname string
	// Env is the environment of all processes, as "NAME=value". Settings in the
	// unit file override it. Default: systemd's PATH.
	Env []string
	// JournalBytes is the size limit of each unit's journal in memory. The file
	// on disk can be twice as large. Default: 256 KiB.
	JournalBytes int64
	// Logger logs rejected unit files, ignored settings and journal errors.
	// Default: no logging.
	Logger *slog.Logger
}

// ErrClosed is the error of methods that are called after Close or Kill.
var ErrClosed = errors.New("runner is closed")
