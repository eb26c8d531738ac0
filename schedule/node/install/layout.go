//go:build linux

package install

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/config/settings"
	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/host/oschannel"
	"github.com/strakeproject/strake/internal/wait"
)

const (
	// programDirs are in the order of preference: old unit files have paths such as /usr/bin/etcdctl.
	programDirs = "/usr/bin /usr/local/bin " + optDir
	// optDir is for systems such as Flatcar, on which all of /usr is read-only.
	optDir = "/opt/bin"
)

var errImage = errors.New("strake is part of this machine's operating system: use /usr/bin/strake, and for a new version: strake os update")

func programDir() string { return firstWritable(strings.Fields(programDirs)...) }

// programPath returns the place of the program. An installed program keeps its place.
func programPath() string {
	if oschannel.IsImage("/") { // a copy would hide each update
		return "/usr/bin/strake"
	}
	for _, dir := range []string{"/usr/local/bin", "/usr/bin"} { // systemd and the shell search in this order
		if exists(dir+"/strake") && checkWritable(dir) == nil {
			return dir + "/strake"
		}
	}
	return programDir() + "/strake"
}

// serviceFor returns strake.service for the path of the program. systemd does not search optDir.
func serviceFor(path string) []byte {
	if !isSameFile(filepath.Dir(path), optDir) {
		return serviceText
	}
	return bytes.ReplaceAll(serviceText, []byte("=strake "), []byte("="+optDir+"/strake "))
}

// oldNameDir returns a directory that hides the package's units in /usr/lib, which would start a separate
// etcd. Masks and the administrator's units in /etc/systemd/system take precedence over it.
func oldNameDir() string {
	const attached = "/etc/systemd/system.attached"
	if slices.ContainsFunc(oldNames, func(n oldName) bool { return isOwnUnit(filepath.Join(attached, string(n))) }) {
		return attached
	}
	return firstWritable("/usr/local/lib/systemd/system", attached)
}

// Check returns an error if Install would fail, or if the host cannot run the service. It leaves no file behind.
func Check(ctx context.Context) error {
	// The first call may start dbus, and systemd then needs a moment to connect.
	asking, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	askSystemd := func() error { return command.Execute(asking, "busctl", "status", "org.freedesktop.systemd1") }
	if !exists("/run/systemd/system") || wait.Until(asking, askSystemd) != nil {
		return errors.New("this machine must run systemd and dbus")
	}
	if err := checkFiles(ctx); err != nil {
		return fmt.Errorf("cannot install on this machine: %w", err)
	}
	return nil
}

func checkFiles(ctx context.Context) error {
	for _, path := range []string{serviceFile, "/run/systemd/system/strake.service"} {
		if text, err := os.ReadFile(path); err == nil && len(text) == 0 {
			return fmt.Errorf("%s masks strake.service: remove it", path)
		}
	}
	home := filepath.Dir(programPath())
	dirs := []string{filepath.Dir(serviceFile), filepath.Dir(serviceFile) + "/multi-user.target.wants", oldNameDir()}
	if !oschannel.IsImage("/") {
		dirs = slices.Insert(dirs, 0, home)
	} else if !isSameFile(ownProgram, programPath()) {
		return errImage
	}
	if !exists(settings.File) {
		dirs = append(dirs, filepath.Dir(settings.File))
	}
	for _, dir := range dirs {
		if err := checkWritable(dir); err != nil {
			return err
		}
	}
	if isSameFile(ownProgram, programPath()) {
		return nil
	}
	trial := filepath.Join(existingParent(home), fmt.Sprint(".strake-", os.Getpid())) // finds a full disk, and noexec
	defer os.Remove(trial)
	if err := copyOwnProgram(trial); err != nil {
		return err
	}
	return command.Execute(ctx, trial, "--version")
}

// firstWritable returns the first directory that can take files, or else the last one.
func firstWritable(dirs ...string) string {
	for len(dirs) > 1 && checkWritable(dirs[0]) != nil {
		dirs = dirs[1:]
	}
	return dirs[0]
}

// checkWritable returns nil if a directory can take files, or can be created.
func checkWritable(dir string) error {
	if err := unix.Access(existingParent(dir)+"/.", unix.W_OK); err != nil {
		return fmt.Errorf("write to %s: %w", dir, err)
	}
	return nil
}

func existingParent(path string) string {
	for !exists(path) {
		path = filepath.Dir(path)
	}
	return path
}

func isSameFile(a, b string) bool {
	first, errFirst := os.Stat(a)
	second, errSecond := os.Stat(b)
	return errFirst == nil && errSecond == nil && os.SameFile(first, second)
}
