//go:build linux

package systemd

import (
	"context"
	_ "embed"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/atomicfile"
	"github.com/strakeproject/strake/unit"
)

// This file implements unit.Fencer. The deadline of a unit is in a file, on the clock CLOCK_BOOTTIME: that
// clock never jumps, and goes on in a suspend. The guard is a shell loop, so it needs nothing of this program:
//
//	deadline - 1 s   the guard ends at its last look before the deadline; systemd begins to stop the unit
//	deadline + 2 s   at the latest, the watchdog ends a guard that hangs
//	2 s after that   the guard's ExecStopPost= kills all that is left of the unit

//go:embed guard.service
var guardText string

const guardTemplate = "strake-lease@.service"

var _ unit.Fencer = (*Runner)(nil)

// Guard implements [unit.Fencer].
func (r *Runner) Guard(name string) string { return strings.Replace(guardTemplate, "@", "@"+name, 1) }

func (r *Runner) leaseFile(name string) string { return filepath.Join(r.cfg.Dir, ".leases", name) }

// Permit implements [unit.Fencer]. The calls for one unit must not overlap.
func (r *Runner) Permit(ctx context.Context, name string, d time.Duration, renew func(context.Context) error) error {
	if err := r.awaitGuard(ctx); err != nil {
		return fmt.Errorf("install %s: %w", guardTemplate, err)
	}
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now); err != nil {
		return err
	}
	deadline := (time.Duration(now.Nano()) + d).Milliseconds() / 10
	write := func() error { return writeFile(r.leaseFile(name), fmt.Sprintln(deadline)) }
	text, _ := os.ReadFile(r.leaseFile(name)) // without the file there is no deadline to shorten
	if old, _ := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64); old > deadline {
		if err := write(); err != nil { // renew may replace a longer lease
			return err
		}
	}
	if err := renew(ctx); err != nil {
		return err
	}
	return write()
}

// Forbid implements [unit.Fencer].
func (r *Runner) Forbid(name string) error {
	return atomicfile.Remove(r.leaseFile(name))
}

// WasFenced implements [unit.Fencer].
func (r *Runner) WasFenced(name string) bool { return !isMissing(r.leaseFile(name) + ".fenced") }

// awaitGuard waits for installGuard. A reload of systemd may take longer than a renewal has, so the
// installation goes on for the next call. Each of its requests ends after callTimeout.
func (r *Runner) awaitGuard(ctx context.Context) error {
	select {
	case result := <-r.guard.DoChan("", func() (any, error) { return nil, r.installGuard(context.WithoutCancel(ctx)) }):
		return result.Err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// installGuard makes the template known to systemd. It uses the bus only if the file is new, so that a slow
// systemd does not delay a renewal.
func (r *Runner) installGuard(ctx context.Context) error {
	systemctl := "systemctl"
	if r.cfg.User {
		systemctl += " --user"
	}
	dir, err := filepath.Abs(r.leaseFile(""))
	if err != nil {
		return err
	}
	quoted := strings.NewReplacer("%", "%%", "$", "$$", `\`, `\\`, `"`, `\"`, "\n", `\n`).Replace(dir)
	text := strings.NewReplacer("@DIR@", quoted, "@SYSTEMCTL@", systemctl).Replace(guardText)
	path := filepath.Join(dir, guardTemplate)
	if old, _ := os.ReadFile(path); string(old) == text {
		return nil
	}
	if err = writeFile(path, text); err == nil {
		_, err = r.connection().LinkUnitFilesContext(ctx, []string{path}, true, true)
	}
	if err == nil {
		err = r.connection().ReloadContext(ctx)
	}
	if err != nil {
		_ = os.Remove(path) // the next call tries again
	}
	return err
}
