//go:build linux

package probe

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/strakeproject/strake/internal/host/command"
)

// RebootRequired succeeds if the package manager asks for a reboot, and the upgrade has finished. Debian and
// Ubuntu create /run/reboot-required, and SUSE /run/reboot-needed. Fedora and RHEL answer
// "dnf needs-restarting -r". It also succeeds if needrestart finds a unit of the cluster with a replaced library.
// root is "/", except in tests and containers.
func RebootRequired(root string) Func {
	d := &dnf{root: root}
	libraries := &needrestart{root: root}
	return All(NoUpgrade(root), func(ctx context.Context) error {
		_, err := os.Stat(filepath.Join(root, "run/reboot-required"))
		if err == nil || exists(root, "run/reboot-needed") {
			return nil
		}
		if d.needsReboot(ctx) || libraries.needsReboot(ctx) {
			return nil
		}
		return err
	})
}

// HasUpdateSource reports whether a known program is installed that asks for a reboot after an update of the
// kernel. apt alone does not ask, nor does dnf without its plugin.
func HasUpdateSource(root string) bool {
	return exists(root,
		"etc/kernel/postinst.d/unattended-upgrades", "usr/share/update-notifier/notify-reboot-required",
		"usr/lib/python3*/*-packages/dnf-plugins/needs_restarting.py", "usr/lib*/dnf5/plugins/needs_restarting*",
		"usr/bin/zypper", "usr/*bin/update_engine", "usr/lib/strake-os")
}

// NoUpgrade succeeds if none of apt, unattended-upgrades, rpm, dnf and zypper is changing the system.
func NoUpgrade(root string) Func {
	return func(context.Context) error {
		for _, lock := range []struct {
			path   string
			isHeld func(string) bool
		}{
			{"var/lib/dpkg/lock-frontend", isLocked},
			{"run/unattended-upgrades.lock", isLocked},
			{"var/lib/rpm/.rpm.lock", isLocked},
			{"usr/lib/sysimage/rpm/.rpm.lock", isLocked},
			{"run/dnf/rpmtransaction.lock", isLocked},    // dnf 5
			{"var/lib/dnf/rpmdb_lock.pid", namesProcess}, // dnf 4
			{"run/zypp.pid", namesProcess},
		} {
			if lock.isHeld(filepath.Join(root, lock.path)) {
				return fmt.Errorf("an upgrade is running: /%s is locked", lock.path)
			}
		}
		return nil
	}
}

// dnf keeps the last answer of dnf until the packages change, because each call takes a second and writes
// to a log file.
type dnf struct {
	root string

	mu       sync.Mutex // guards the fields below
	database string     // version of rpm's database at the last call
	needed   bool
	retry    time.Time // zero unless the last call has failed
}

func (d *dnf) needsReboot(ctx context.Context) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	database := ""
	for _, path := range []string{"usr/lib/sysimage/rpm/rpmdb.sqlite", "var/lib/rpm/rpmdb.sqlite", "var/lib/rpm/Packages"} {
		for _, suffix := range []string{"", "-wal"} { // a reader touches the empty log of SQLite
			if info, err := os.Stat(filepath.Join(d.root, path+suffix)); err == nil && info.Size() > 0 {
				database += fmt.Sprintln(info.ModTime(), info.Size())
			}
		}
	}
	if database == d.database && (d.retry.IsZero() || time.Now().Before(d.retry)) {
		return d.needed
	}
	cmd := command.New(ctx, filepath.Join(d.root, "usr/bin/dnf"), "--cacheonly", "--disablerepo=*", "needs-restarting", "-r")
	cmd.Env, cmd.WaitDelay = append(os.Environ(), "LC_ALL=C", "LANGUAGE=C"), time.Second
	out, err := cmd.Output()
	// Each error also has the exit status 1, and must not reboot the machine again and again.
	d.needed = cmd.ProcessState.ExitCode() == 1 && bytes.Contains(out, []byte("Reboot is required"))
	if d.database, d.retry = database, (time.Time{}); err != nil && !d.needed {
		d.retry = time.Now().Add(time.Hour)
	}
	return d.needed
}

// namesProcess reports whether a file has the ID of a running process.
func namesProcess(path string) bool {
	text, _ := os.ReadFile(path) // a missing file has no ID
	pid, err := strconv.Atoi(string(bytes.TrimSpace(text)))
	return err == nil && pid > 0 && !errors.Is(syscall.Kill(pid, 0), syscall.ESRCH)
}

func exists(root string, patterns ...string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		found, _ := filepath.Glob(filepath.Join(root, pattern)) // the patterns are valid
		return found != nil
	})
}

func isLocked(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	lock := syscall.Flock_t{Type: syscall.F_RDLCK}
	return syscall.FcntlFlock(f.Fd(), syscall.F_GETLK, &lock) == nil && lock.Type != syscall.F_UNLCK
}
