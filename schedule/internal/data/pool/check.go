//go:build linux

package pool

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// MissingError names the thing that a machine lacks for a pool.
type MissingError string

func (e MissingError) Error() string { return "this machine lacks " + string(e) }

// Check returns a MissingError if this machine can have no pool. A mounted pool always passes.
func (p *Pool) Check() error {
	if p.isMounted() {
		return nil
	}
	if _, err := exec.LookPath("mkfs.btrfs"); err != nil {
		return MissingError("btrfs-progs")
	}
	known, _ := os.ReadFile("/proc/filesystems")                         // without the file, the module decides
	modules, _ := filepath.Glob("/lib/modules/*/kernel/fs/btrfs/btrfs*") // the pattern is valid
	if modules == nil && !strings.Contains(string(known), "btrfs") {
		return MissingError("btrfs in the kernel")
	}
	needsImage := exists(p.image()) || !wouldBeOnBtrfs(p.Dir)
	if needsImage && !hasLoopDevice() {
		return MissingError("loop devices")
	}
	return nil
}

// wouldBeOnBtrfs reports whether a folder is on btrfs, or will be when it is made.
func wouldBeOnBtrfs(dir string) bool {
	var s unix.Statfs_t
	err := unix.Statfs(dir, &s)
	if errors.Is(err, fs.ErrNotExist) && dir != filepath.Dir(dir) {
		return wouldBeOnBtrfs(filepath.Dir(dir))
	}
	return err == nil && uint32(s.Type) == unix.BTRFS_SUPER_MAGIC
}

// hasLoopDevice looks for a free loop device as the program mount does. It attaches nothing.
func hasLoopDevice() bool {
	number, err := freeLoopNumber()
	if err != nil {
		nodes, _ := filepath.Glob("/dev/loop[0-9]*") // the pattern is valid
		return slices.ContainsFunc(nodes, isFreeLoopDevice)
	}
	// A container may have no node for the device that the kernel offers, or no right to open it.
	device, err := os.Open(fmt.Sprint("/dev/loop", number))
	if err != nil {
		return errors.Is(err, unix.ENXIO) // another program has just used the device
	}
	device.Close()
	return true
}

// freeLoopNumber asks the kernel, which loads its module and adds a device if it must.
func freeLoopNumber() (int, error) {
	control, err := os.OpenFile("/dev/loop-control", os.O_RDWR, 0)
	if err != nil {
		return 0, err
	}
	defer control.Close()
	return unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
}

func isFreeLoopDevice(node string) bool {
	device, err := os.Open(node)
	if err != nil {
		return false
	}
	defer device.Close()
	_, err = unix.IoctlLoopGetStatus64(int(device.Fd()))
	return errors.Is(err, unix.ENXIO)
}
