//go:build linux

package systemd

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/wait"
	"github.com/strakeproject/strake/unit"
)

// This file implements unit.Fencer. The deadline of a unit is in a file, on the clock of /proc/uptime: that
// clock never jumps, and goes on in a suspend. Both sides read the file, because in an LXC guest it differs from
// CLOCK_BOOTTIME. Two shell loops keep the deadline, so it needs nothing of this program, and either one is enough.
// The guard of the unit sleeps until the deadline. One check for all guards looks each second, because a sleep
// misses a suspend and an earlier deadline.
//
//	deadline - 1 s   the guard ends, or the check kills it; systemd begins to stop the unit
//	2 s after that   the guard's ExecStopPost= kills all that is left of the unit
//	deadline + 2 s   from now on, ExecStopPost= kills at once

var (
	//go:embed guard.service
	guardText string
	//go:embed guards.service
	checkText string
)

const (
	guardTemplate = "strake-lease@.service"
	checkService  = "strake-leases.service"
	// leftFunction sets $left to the hundredths of a second until the deadline in a file. It fails in the last second.
	leftFunction = `left() { read end <"$$1" && read now idle </proc/uptime && left=$$((end - $${now%%.*}$${now#*.})) && [ $$left -gt 100 ]; }`
)

var _ unit.Fencer = (*Runner)(nil)

// Guard implements [unit.Fencer].
func (r *Runner) Guard(name string) string { return strings.Replace(guardTemplate, "@", "@"+name, 1) }

func (r *Runner) leaseFile(name string) string { return filepath.Join(r.cfg.Dir, ".leases", name) }

// Permit implements [unit.Fencer]. The calls for one unit must not overlap.
func (r *Runner) Permit(ctx context.Context, name string, d time.Duration, renew func(context.Context) error) error {
	if err := r.awaitGuard(ctx); err != nil {
		return fmt.Errorf("install %s: %w", guardTemplate, err)
	}
	now, err := uptime()
	if err != nil {
		return fmt.Errorf("read the clock of the guard: %w", err)
	}
	deadline := (now + d).Milliseconds() / 10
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

func uptime() (time.Duration, error) {
	text, err := os.ReadFile("/proc/uptime")
	if err != nil {
		return 0, err
	}
	seconds, _, _ := strings.Cut(string(text), " ")
	return time.ParseDuration(seconds + "s")
}

// Forbid implements [unit.Fencer].
func (r *Runner) Forbid(name string) error {
	return atomicfile.Remove(r.leaseFile(name))
}

// WasFenced implements [unit.Fencer].
func (r *Runner) WasFenced(name string) bool { return !isMissing(r.leaseFile(name) + ".fenced") }

const escapeWarning = "AtMostOnce= cannot stop a process that has left the unit's control group, so it may run twice: " +
	"use User= or setpriv instead of su, runuser -l or PAMName="

// findEscapes looks for guarded services with a process that the guard cannot kill. systemd reports no move
// of a process. A result holds until the main process ends, so a short-lived child gives a steady warning.
func (r *Runner) findEscapes() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for name, u := range r.units {
		if !u.guarded {
			continue
		}
		if pid := r.states.Get(name).MainPID; pid != 0 && pid != u.escaped && hasEscaped(name, strconv.Itoa(pid)) {
			u.escaped, r.dirty[name] = pid, true
			wait.Notify(r.wake)
		}
	}
}

// isGuarded reports whether a unit is bound to its own guard. The service of a container is not.
func (r *Runner) isGuarded(name, text string) bool { return strings.Contains(text, r.Guard(name)) }

// hasEscaped reports whether a process or one of its descendants is in a control group outside of a unit.
func hasEscaped(name, pid string) bool {
	inside, outside := false, false
	groups, _ := os.ReadFile("/proc/" + pid + "/cgroup") // the process may have ended
	for line := range strings.FieldsSeq(string(groups)) {
		// systemd uses one of these two hierarchies. In cgroup v1, a zombie has the path "/".
		if strings.HasPrefix(line, "0::") || strings.Contains(line, ":name=systemd:") {
			inside, outside = inside || strings.Contains(line+"/", name+"/"), outside || !strings.HasSuffix(line, ":/")
		}
	}
	lists, _ := filepath.Glob("/proc/" + pid + "/task/*/children") // the pattern is valid
	return outside && !inside || slices.ContainsFunc(lists, func(list string) bool {
		children, _ := os.ReadFile(list)
		return slices.ContainsFunc(strings.Fields(string(children)), func(child string) bool { return hasEscaped(name, child) })
	})
}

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
	fill := strings.NewReplacer("@DIR@", quoted, "@SYSTEMCTL@", systemctl, "@LEFT@", leftFunction).Replace
	guard, check := filepath.Join(dir, guardTemplate), filepath.Join(dir, checkService)
	if old, _ := os.ReadFile(guard); string(old) == fill(guardText) {
		return nil
	}
	if err = errors.Join(writeFile(check, fill(checkText)), writeFile(guard, fill(guardText))); err == nil {
		_, err = r.connection().LinkUnitFilesContext(ctx, []string{check, guard}, true, true)
	}
	if err == nil {
		err = r.connection().ReloadContext(ctx)
	}
	if err != nil {
		_ = os.Remove(guard) // the next call tries again
	}
	return err
}
