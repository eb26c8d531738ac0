//go:build linux

// Package sysupdate is the [rollout.Image] of the operating system that examples/os builds.
// systemd-sysupdate downloads, verifies and writes a version, and systemd-boot counts its tries. It needs root.
//
// All state is in the names of the kernels in EFI/Linux. The boot loader takes the highest version that
// has no counter or a try left:
//
//	strake_7.efi       good
//	strake_7+1-0.efi   armed
//	strake_7+0-1.efi   on trial if it runs, and else failed
//	strake_7+0-0.efi   rejected
//
// So each change is one rename or removal. The package does not ask systemd-sysupdate for the state: after a
// fallback, it calls the failed version "current".
package sysupdate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/host/command"
	"github.com/strakeproject/strake/internal/host/oschannel"
	"github.com/strakeproject/strake/reboot/rollout"
)

// Image is the disk from which this machine has booted. It keeps no state.
type Image struct {
	// Root is the directory that contains the machine's /usr and /run. It does not change which disk the
	// programs of systemd use. Default: "/".
	Root string
	// Keyring has the keys that Available trusts. Default: the keyring of systemd-sysupdate.
	Keyring string
}

var _ rollout.Image = Image{}

func (im Image) path(name string) string { return filepath.Join(cmp.Or(im.Root, "/"), name) }

// IsInstalled reports whether the machine runs the image from a disk, and not from an ISO or the network.
func (im Image) IsInstalled() bool {
	if !oschannel.IsImage(im.path("")) {
		return false
	}
	line, _ := os.ReadFile(im.path("proc/cmdline")) // without it, Versions finds out
	return !regexp.MustCompile(`(^|\s)strake\.live(\s|=|$)`).Match(line)
}

// kernel is a file in EFI/Linux.
type kernel struct{ path, version, counter string }

const (
	good     = ""
	rejected = "+0-0"
)

var kernelName = regexp.MustCompile(`^strake_([0-9.]+)(\+\d+(?:-\d+)?)?\.efi$`)

func (k kernel) hasTry() bool { return k.counter != good && !strings.HasPrefix(k.counter, "+0") }

// disk is the state of EFI/Linux.
type disk struct {
	rollout.Versions
	dir     string
	running kernel
	others  []kernel
}

func (im Image) read(ctx context.Context) (d disk, err error) {
	if d.Running, d.Built, err = oschannel.Running(im.path("")); err != nil {
		return d, err
	}
	boot, err := bootctl(ctx, "--print-boot-path")
	if err != nil {
		return d, err
	}
	d.dir = filepath.Join(boot, "EFI/Linux")
	entries, err := os.ReadDir(d.dir)
	if err != nil {
		return d, err
	}
	for _, e := range entries { // a power cut in a rename can leave both names; the one without a counter sorts last
		if m := kernelName.FindStringSubmatch(e.Name()); m != nil {
			if k := (kernel{filepath.Join(d.dir, e.Name()), m[1], m[2]}); k.version == d.Running {
				d.running = k
			} else {
				d.others = append(d.others, k)
			}
		}
	}
	if d.running.path == "" {
		return d, fmt.Errorf("%s has no kernel of the running version %s", d.dir, d.Running)
	}
	for _, k := range d.others {
		switch isNewer := oschannel.Compare(k.version, d.Running) > 0; {
		case isNewer && k.hasTry():
			d.Next = k.version
		case isNewer: // if it is good, the firmware or a person at the boot menu has passed it over
			d.Failed = k.version
		case k.counter == good && oschannel.Compare(k.version, d.Previous) > 0:
			d.Previous = k.version
		}
	}
	if d.Trial = d.running.counter != good && d.running.counter != rejected; d.running.counter == rejected {
		d.Next = d.Previous
	}
	return d, nil
}

// Versions implements [rollout.Image].
func (im Image) Versions(ctx context.Context) (rollout.Versions, error) {
	d, err := im.read(ctx)
	return d.Versions, err
}

// CheckBlessed returns [rollout.ErrTrial] while the machine may still fall back. On other systems it returns nil.
func (im Image) CheckBlessed(ctx context.Context) error {
	if !im.IsInstalled() {
		return nil
	}
	d, err := im.read(ctx)
	if d.Trial {
		return rollout.ErrTrial
	}
	return err
}

// Bless implements [rollout.Image].
func (im Image) Bless(ctx context.Context) error {
	d, err := im.read(ctx)
	if err != nil {
		return err
	}
	return d.setCounter(good)
}

// Reject implements [rollout.Image].
func (im Image) Reject(ctx context.Context) error {
	d, err := im.read(ctx)
	if err != nil {
		return err
	}
	if d.Previous == "" {
		return errors.New("the disk has no earlier version")
	}
	return d.setCounter(rejected)
}

// Disarm implements [rollout.Image]. It keeps the partitions of an armed version, so that the next Stage
// downloads only the kernel. It frees the partitions of a failed version, which may be damaged.
func (im Image) Disarm(ctx context.Context) error {
	d, err := im.read(ctx)
	if err == nil && d.running.counter == rejected {
		err = d.setCounter(good)
	}
	if err == nil {
		err = d.removeAbove(d.Running)
	}
	if err == nil && d.Failed != "" {
		err = freePartitions(ctx, d.Failed)
	}
	return err
}

func (d disk) setCounter(counter string) error {
	if err := os.Rename(d.running.path, filepath.Join(d.dir, "strake_"+d.Running+counter+".efi")); err != nil {
		return err
	}
	return d.sync()
}

// removeAbove removes the kernels of all higher versions, except the running one.
func (d disk) removeAbove(version string) error {
	for _, k := range d.others {
		if oschannel.Compare(k.version, version) > 0 {
			if err := os.Remove(k.path); err != nil {
				return err
			}
		}
	}
	return d.sync()
}

// sync writes the whole file system: on FAT, a directory entry is completed when its file is written.
func (d disk) sync() error {
	dir, err := os.Open(d.dir)
	if err != nil {
		return err
	}
	return errors.Join(unix.Syncfs(int(dir.Fd())), dir.Sync(), dir.Close())
}

func bootctl(ctx context.Context, option string) (string, error) {
	out, err := command.Output(ctx, time.Minute, "bootctl", option)
	if err != nil {
		return "", fmt.Errorf("bootctl %s: %w", option, err)
	}
	return strings.TrimSpace(string(out)), nil
}
