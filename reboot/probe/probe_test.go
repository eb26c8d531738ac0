//go:build linux

package probe_test

import (
	"context"
	"errors"
	"os"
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
