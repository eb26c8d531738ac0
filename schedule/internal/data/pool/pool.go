//go:build linux

// Package pool keeps subvolumes on btrfs, and sends their snapshots. If its folder is on another file system,
// it mounts an image there, and lets it grow and shrink. The name of a subvolume is FOLDER/NAME.
package pool

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/host/atomicfile"
	"github.com/strakeproject/strake/internal/host/command"
)

const (
	// limit is the time for one command, which may have to flush much.
	limit = 10 * time.Minute
	// idleDelay is the time for which an empty pool stays after a caller has asked for it.
	idleDelay = 2 * time.Minute
	// mountOptions omit discard, which would make holes in the image.
	mountOptions = "loop,noatime,nodiscard"
)

// Pool is the pool of one machine. It is safe for concurrent use, but the calls that change one FOLDER must not overlap.
type Pool struct {
	Dir string

	kernel string // replaces the release of the running kernel in tests

	mu       sync.Mutex // held while the mount or the length of the image changes
	isTidy   bool       // no unfinished copy of an earlier process is left; guarded by mu
	shrinker shrinker   // guarded by mu
	wanted   time.Time  // when a caller last asked for a pool; guarded by mu
}

func (p *Pool) image() string { return p.Dir + ".img" }

// Path returns the folder of a subvolume.
func (p *Pool) Path(name string) string { return filepath.Join(p.Dir, name) }

func run(ctx context.Context, argv ...string) error {
	if _, err := command.Output(ctx, limit, argv...); err != nil {
		return fmt.Errorf("%s %s: %w", argv[0], argv[1], err)
	}
	return nil
}

func exists(path string) bool { _, err := os.Lstat(path); return err == nil }

// IsMountPoint reports whether something is mounted at a path.
func IsMountPoint(path string) bool {
	var s unix.Statx_t
	return unix.Statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW, 0, &s) == nil && s.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
}

func (p *Pool) isMounted() bool {
	var s unix.Statfs_t
	return unix.Statfs(p.Dir, &s) == nil && uint32(s.Type) == unix.BTRFS_SUPER_MAGIC && (IsMountPoint(p.Dir) || !exists(p.image()))
}

// Mount makes the pool usable. If there is none, it creates one, or else fails with fs.ErrNotExist.
func (p *Pool) Mount(ctx context.Context, create bool) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mount(ctx, create)
}

// mount is Mount for a caller that holds mu.
func (p *Pool) mount(ctx context.Context, create bool) error {
	if create {
		p.wanted = time.Now()
	}
	if create || exists(p.image()) {
		if err := os.MkdirAll(p.Dir, 0o700); err != nil {
			return err
		}
	}
	if !p.isMounted() {
		if err := p.mountImage(ctx, create); err != nil {
			return err
		}
		p.isTidy = false
	}
	if !p.isTidy {
		if exists(p.image()) {
			_ = p.setUpLoop(ctx, "--direct-io=on") // it only saves a second cache, and some file systems refuse it
		}
		if err := p.removeUnfinished(ctx); err != nil {
			return err
		}
		p.isTidy = true
	}
	return nil
}

func (p *Pool) mountImage(ctx context.Context, create bool) error {
	if !exists(p.image()) {
		if !create {
			return fmt.Errorf("the pool %s: %w", p.Dir, fs.ErrNotExist)
		}
		if err := p.createImage(ctx); err != nil {
			return fmt.Errorf("create the pool %s: %w", p.Dir, err)
		}
	}
	return run(ctx, p.MountCommand()...)
}

// MountCommand returns the command that mounts the image. Without its last option, mount would accept a read-only result.
func (p *Pool) MountCommand() []string {
	return []string{"mount", p.image(), p.Dir, "-t", "btrfs", "-o", mountOptions, "--read-write"}
}

func (p *Pool) createImage(ctx context.Context) error {
	if err := p.Check(); err != nil {
		return err
	}
	fstab, _ := os.ReadFile("/etc/fstab") // a machine may have none
	if IsMountPoint(p.Dir) || regexp.MustCompile(`(?m)^[^#\s]+\s+`+regexp.QuoteMeta(p.Dir)+`/?\s`).Match(fstab) {
		return errors.New("its disk is not mounted, or is no btrfs")
	}
	next := p.image() + ".new"
	if err := os.RemoveAll(next); err != nil {
		return err
	}
	defer os.Remove(next)
	size := shareOf(p.hostRoom())
	if size < 2*reserve {
		return fmt.Errorf("it needs %d MiB of free space", (2*reserve+hostReserve)>>20)
	}
	if err := allocate(next, 0, size); err != nil {
		return err
	}
	// Small nodes and a single copy of the metadata more than halve the bytes of a commit.
	if err := run(ctx, "mkfs.btrfs", "-q", "-K", "-m", "single", "-n", fmt.Sprint(os.Getpagesize()), next); err != nil {
		return err
	}
	return errors.Join(os.Rename(next, p.image()), atomicfile.SyncDir(filepath.Dir(p.Dir)))
}

// device returns the device of the uppermost mount at the folder of the pool.
func (p *Pool) device(ctx context.Context) (string, error) {
	out, err := command.Output(ctx, limit, "findmnt", "--noheadings", "--first-only", "--direction=backward", "--nofsroot", "--output=SOURCE", "--mountpoint="+p.Dir)
	if err != nil {
		return "", fmt.Errorf("find the device of %s: %w", p.Dir, err)
	}
	return strings.TrimSpace(string(out)), nil
}

var errNotOnImage = errors.New("a disk of the user hides the image")

// checkOnImage fails unless the file system at the folder of the pool comes from the image.
func (p *Pool) checkOnImage(ctx context.Context) error {
	device, err := p.device(ctx)
	if err != nil {
		return err
	}
	out, err := command.Output(ctx, limit, "losetup", "--associated", p.image())
	if err != nil {
		return err
	}
	if !strings.HasPrefix(string(out), device+":") {
		return errNotOnImage
	}
	return nil
}

// setUpLoop passes an option to the loop device of the pool.
func (p *Pool) setUpLoop(ctx context.Context, option string) error {
	device, err := p.device(ctx)
	if err != nil {
		return err
	}
	return run(ctx, "losetup", option, device)
}

// RemoveIfEmpty deletes an image without any file. No other call may overlap with it.
func (p *Pool) RemoveIfEmpty(ctx context.Context) error {
	if !exists(p.image()) {
		return nil
	}
	if err := p.Mount(ctx, false); err != nil {
		return err
	}
	return p.removeEmptyImage(ctx)
}

// RemoveIfIdle is RemoveIfEmpty for a pool in use. It spares one that a caller has lately asked for, or has open. It must not
// overlap with Shrink.
func (p *Pool) RemoveIfIdle(ctx context.Context, now time.Time) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now.Sub(p.wanted) < idleDelay || p.shrinker.guards > 0 || !exists(p.image()) || !p.isMounted() {
		return nil
	}
	if err := p.removeEmptyImage(ctx); !errors.Is(err, unix.EBUSY) {
		return err
	}
	return nil
}

func (p *Pool) removeEmptyImage(ctx context.Context) error {
	if entries, err := os.ReadDir(p.Dir); err != nil || len(entries) > 0 {
		return err
	}
	switch err := p.checkOnImage(ctx); {
	case errors.Is(err, errNotOnImage):
		return nil
	case err != nil:
		return err
	}
	if err := unix.Unmount(p.Dir, 0); err != nil {
		return fmt.Errorf("unmount %s: %w", p.Dir, err)
	}
	return errors.Join(os.Remove(p.image()), os.Remove(p.Dir))
}
