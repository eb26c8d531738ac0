//go:build linux

package install_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/cloudconfig/install"
	"github.com/strakeproject/strake/internal/host/oschannel/releasetest"
)

// attach makes Device a new loop device for the disk.
func (f *fixture) attach(flags ...string) {
	if os.Geteuid() != 0 {
		f.t.Skip("needs root")
	}
	out, err := exec.Command("losetup", append(flags, "--find", "--show", f.file)...).Output()
	if err != nil {
		f.t.Skipf("needs loop devices: losetup: %v", err)
	}
	device := strings.TrimSpace(string(out))
	f.Device = device
	f.t.Cleanup(func() {
		_ = exec.Command("partx", "--delete", device).Run() // partitions from BLKPG outlive the file; there may be none
		releasetest.Tool(f.t, "", "losetup", "--detach", device)
	})
}

// partition returns the device file of a partition.
func (f *fixture) partition(number int) string {
	path := fmt.Sprint(f.Device, "p", number)
	if _, err := os.Stat("/sys/class/block/" + filepath.Base(path)); err != nil {
		f.t.Fatalf("the kernel does not know partition %d: %v", number, err)
	}
	if _, err := os.Stat(path); err != nil {
		f.t.Skip("needs devtmpfs on /dev")
	}
	return path
}

func (f *fixture) mountRoot() string {
	dir := f.t.TempDir()
	must(f.t, unix.Mount(f.partition(6), dir, "ext4", unix.MS_RDONLY, ""))
	f.t.Cleanup(func() { must(f.t, unix.Unmount(dir, 0)) })
	return dir
}

func TestRootCanBeMountedAfterTheInstallation(t *testing.T) {
	for _, flags := range []string{"", "--partscan"} {
		t.Run("losetup "+flags, func(t *testing.T) {
			f := newFixture(t)
			f.fillWithOldData()
			releasetest.Tool(t, "label: dos\nsize=20MiB\nsize=1GiB", "sfdisk", "--no-tell-kernel", f.file)
			f.attach(strings.Fields(flags)...)
			releasetest.Tool(t, "", "partx", "--update", f.Device)
			f.install()
			f.wantInstalled()
			if got, err := os.ReadFile(f.mountRoot() + userDataPath); string(got) != userData {
				t.Errorf("got %q and %v, want %q", got, err, userData)
			}
			if got := releasetest.Tool(t, "", "blockdev", "--getsize64", f.partition(1)); got != "2097152\n" {
				t.Errorf("got a first partition of %q bytes, want the new one", got)
			}
		})
	}
}

// Only the refusals run in parallel. A program that another test is starting has a copy of each open file for a
// moment, and so would keep the claim of an installation that has ended.
func TestADeviceInUseIsRefused(t *testing.T) {
	open := func(f *fixture, path string, flags int) *os.File {
		file, err := os.OpenFile(path, flags, 0)
		must(f.t, err)
		f.t.Cleanup(func() { file.Close() })
		return file
	}
	for want, use := range map[string]func(f *fixture){
		"p6 is mounted on":               func(f *fixture) { f.mountRoot() },
		"has claimed it":                 func(f *fixture) { open(f, f.partition(3), os.O_EXCL) },
		"has one of its partitions open": func(f *fixture) { open(f, f.partition(3), os.O_RDONLY) },
		"has locked it":                  func(f *fixture) { must(f.t, unix.Flock(int(open(f, f.Device, os.O_RDONLY).Fd()), unix.LOCK_EX)) },
		"is attached to /dev/loop":       func(f *fixture) { f.Device = f.file },
		"p3 is attached to":              func(f *fixture) { (&fixture{t: f.t, file: f.partition(3)}).attach() },
		"p5 is swap": func(f *fixture) {
			path := f.partition(5)
			releasetest.Tool(f.t, "", "mkswap", path)
			if out, err := exec.Command("swapon", path).CombinedOutput(); err != nil {
				f.t.Skipf("needs swap: %v: %s", err, out)
			}
			f.t.Cleanup(func() { releasetest.Tool(f.t, "", "swapoff", path) })
		},
	} {
		for _, flags := range []string{"", "--partscan"} {
			t.Run(want+" "+flags, func(t *testing.T) {
				f := newFixture(t)
				f.attach(strings.Fields(flags)...)
				f.install()
				use(f)
				t.Parallel()
				if err := f.refuse(want); !errors.Is(err, install.ErrInUse) {
					t.Errorf("got %v, want ErrInUse", err)
				}
			})
		}
	}
}

func TestAnUnfitDeviceIsRefused(t *testing.T) {
	for want, prepare := range map[string]func(f *fixture){
		"logical sectors of 4096 bytes": func(f *fixture) { f.attach("--sector-size", "4096") },
		"is read-only":                  func(f *fixture) { f.attach("--read-only") },
		"is too small":                  func(f *fixture) { f.attach("--sizelimit", "7GiB") },
		"is not empty":                  func(f *fixture) { f.attach(); f.IfEmpty = true; f.install() },
		"p6 is a partition: name a whole disk, such as /dev/loop": func(f *fixture) { f.attach(); f.install(); f.Device = f.partition(6) },
	} {
		t.Run(want, func(t *testing.T) {
			f := newFixture(t)
			prepare(f)
			_ = f.refuse(want)
		})
	}
}

func TestAnotherDiskMustNotHaveTheSameVersion(t *testing.T) {
	f := newFixture(t)
	f.attach()
	addDisk := func(name string, content []byte) {
		write(t, f.Root+"/sys/block/"+name+"/device/model", "")
		write(t, f.Root+"/dev/"+name, string(content))
	}
	addDisk(filepath.Base(f.Device), f.image) // the target itself
	addDisk("sr0", []byte("a small config drive"))
	addDisk("sda", make([]byte, 1<<20))
	f.install()
	if f.log.Len() > 0 {
		t.Errorf("got warnings:\n%s", &f.log)
	}

	addDisk("sdb", releasetest.DiskImage(t, "1", nil))
	must(t, os.Remove(f.Root+"/dev/sda"))
	f.install()
	f.wantLog(`before the next boot" disk=/dev/sdb version=1`)
	f.wantLog(`has this version" disk=/dev/sda`)

	addDisk("sdb", f.image)
	_ = f.refuse("/dev/sdb already has version 2")

	f.Device = filepath.Join(t.TempDir(), "another machine")
	write(t, f.Device, "")
	must(t, os.Truncate(f.Device, diskSize))
	f.install()
}

func TestAFullFileSystemIsNamed(t *testing.T) {
	smallDir := func(size string) string {
		dir := t.TempDir()
		if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size="+size); err != nil {
			t.Skipf("needs the right to mount: %v", err)
		}
		t.Cleanup(func() { must(t, unix.Unmount(dir, 0)) })
		return dir
	}
	f := newFixture(t)
	f.TempDir = smallDir("512k")
	_ = f.refuse(f.TempDir + " is too small")
	f.useLocal(string(f.image))
	f.TempDir = smallDir("64k")
	_ = f.refuse(f.TempDir + " is too small")

	f.TempDir, f.file = t.TempDir(), smallDir("512k")+"/disk"
	f.Device = f.file
	write(t, f.file, "")
	must(t, os.Truncate(f.file, diskSize))
	if _, err := install.Run(t.Context(), f.Config); !errors.Is(err, install.ErrIncomplete) || !errors.Is(err, unix.ENOSPC) || f.signatures() != "" {
		t.Errorf("got %v and the signatures %q, want ErrIncomplete with ENOSPC, and none", err, f.signatures())
	}
}
