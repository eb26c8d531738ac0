//go:build linux

package pool

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// Health returns nil if the pool takes writes, or does not exist. The error of a full pool matches ENOSPC. Each other
// error needs Repair: after one failed write, btrfs is read-only until its next mount.
func (p *Pool) Health(ctx context.Context) error {
	err := p.Mount(ctx, false)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case p.isReadOnly():
		return fmt.Errorf("the pool %s: %w", p.Dir, unix.EROFS)
	case err != nil && !p.isMounted(): // a pool whose cleanup fails still serves its units
		return err
	}
	if _, free := p.space(); free < 2*reserve && p.Room() < 2*reserve+minStep {
		return fmt.Errorf("the pool %s: %w", p.Dir, unix.ENOSPC)
	}
	return nil
}

func (p *Pool) isReadOnly() bool {
	var s unix.Statfs_t
	return p.isMounted() && unix.Statfs(p.Dir, &s) == nil && s.Flags&unix.ST_RDONLY != 0
}

// Repair mounts a read-only image again. That ends all its mounts, and works only when no process has it open any more.
// While the disk below refuses writes, the pool stays readable.
func (p *Pool) Repair(ctx context.Context) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.isReadOnly() {
		if err := p.unmountEverywhere(ctx); err != nil {
			return err
		}
	}
	if err := p.mount(ctx, false); !p.isMounted() {
		return err
	}
	return nil
}

func (p *Pool) unmountEverywhere(ctx context.Context) error {
	if _, ok := p.mountedImage(); !ok {
		return errors.New("it is on a disk of its own, which only a reboot mounts again")
	}
	if err := p.checkOnImage(ctx); err != nil {
		return err
	}
	image, err := os.OpenFile(p.image(), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	if err := errors.Join(image.Sync(), image.Close()); err != nil {
		return err
	}
	device, err := p.device(ctx)
	if err != nil {
		return err
	}
	for _, m := range slices.Backward(Mounts()) {
		if m.Source != device {
			continue
		}
		// An unmount propagates, so an earlier one may have removed this mount already.
		if err := unix.Unmount(m.Point, unix.MNT_DETACH); err != nil && !errors.Is(err, unix.EINVAL) {
			return os.NewSyscallError("unmount "+m.Point, err)
		}
	}
	return nil
}
