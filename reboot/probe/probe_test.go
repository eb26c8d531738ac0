//go:build linux

package probe_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/reboot/probe"
)

func TestDebianNeedsARebootAfterTheUpgradeHasFinished(t *testing.T) {
	root := t.TempDir()
	check := probe.RebootRequired(root)
	if check(t.Context()) == nil {
		t.Error("a reboot is required without the file")
	}
	err := os.CopyFS(root, fstest.MapFS{"run/reboot-required": {}, "var/lib/dpkg/lock-frontend": {}})
	lock, _ := os.Create(root + "/var/lib/dpkg/lock-frontend")
	if err = errors.Join(err, unix.FcntlFlock(lock.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK})); err != nil {
		t.Fatal(err)
	}
	if check(t.Context()) == nil {
		t.Error("a reboot is required while dpkg runs")
	}
	lock.Close()
	if err := check(t.Context()); err != nil {
		t.Error(err)
	}
}

func TestACommandEndsWithItsContext(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := probe.Command("sleep 1000 & wait")(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v, want a timeout", err)
	}
}

func TestDnfAndZypperAskForAReboot(t *testing.T) {
	root := t.TempDir()
	check := probe.RebootRequired(root)
	const dnf, database, script = "usr/bin/dnf", "var/lib/rpm/rpmdb.sqlite", "#!/bin/sh\necho %s; exit %d"
	for i, c := range []struct {
		file, text     string
		needed, source bool
	}{
		{dnf, fmt.Sprintf(script, "No such command", 1), false, false},
		{database, "1", false, false},
		{"usr/lib64/dnf5/plugins/needs_restarting_cmd_plugin.so", "", false, true},
		{dnf, fmt.Sprintf(script, "Reboot is required", 1), false, true}, // no package has changed
		{database, "12", true, true},
		{"var/lib/dnf/rpmdb_lock.pid", fmt.Sprint(os.Getpid()), false, true},
		{"var/lib/dnf/rpmdb_lock.pid", "99999999", true, true},
		{dnf, fmt.Sprintf(script, "Reboot should not be necessary", 0), true, true},
		{database, "123", false, true},
		{"run/reboot-needed", "", true, true},
		{"run/zypp.pid", fmt.Sprintln(os.Getpid()), false, true},
		{"run/zypp.pid", "", true, true},
	} {
		path := filepath.Join(root, c.file)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(c.text), 0o755)); err != nil {
			t.Fatal(err)
		}
		if err, source := check(t.Context()), probe.HasUpdateSource(root); (err == nil) != c.needed || source != c.source {
			t.Errorf("step %d, %+v: got %v, source %v", i, c, err, source)
		}
	}
}
