//go:build linux

package pool_test

import (
	"errors"
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/schedule/internal/data/pool"
)

// The test replaces /dev in the mount namespace of all tests, so it must not be parallel.
func TestOnlyANewImageNeedsALoopDevice(t *testing.T) {
	fresh := newMachine(t, onExt4)
	unmounted := newSource(t, onExt4)
	ok(t, unix.Unmount(unmounted.Dir, 0))
	others := map[string]machine{
		"a mounted image":   newSource(t, onExt4),
		"an own disk":       newMachine(t, onOwnDisk),
		"a folder on btrfs": newMachine(t, onBtrfs),
	}
	ok(t, fresh.Check(), unmounted.Check())
	emptyDev(t)
	check := func(situation string) {
		const want = pool.MissingError("loop devices")
		for _, err := range []error{fresh.Check(), unmounted.Check(), fresh.Create(t.Context(), "g/live")} {
			if !errors.Is(err, want) {
				t.Errorf("%s: got %v, want %v", situation, err, want)
			}
		}
		for name, m := range others {
			if err := m.Check(); err != nil {
				t.Errorf("%s, with %s: got %v, want no error", situation, name, err)
			}
		}
	}
	check("an empty /dev")
	ok(t, unix.Mknod("/dev/loop-control", unix.S_IFCHR|0o600, int(unix.Mkdev(10, 237))))
	check("only loop-control")
}

// emptyDev hides all devices until the test ends. /dev/shm stays, because it may have the temporary folders.
func emptyDev(t *testing.T) {
	shm, err := os.Open("/dev/shm")
	ok(t, err)
	defer shm.Close()
	ok(t, unix.Mount("none", "/dev", "tmpfs", 0, ""))
	t.Cleanup(func() { ok(t, unix.Unmount("/dev", unix.MNT_DETACH)) })
	ok(t, os.Mkdir("/dev/shm", 0o755))
	ok(t, unix.Mount(fmt.Sprint("/proc/self/fd/", shm.Fd()), "/dev/shm", "", unix.MS_BIND|unix.MS_REC, ""))
}
