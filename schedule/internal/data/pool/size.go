//go:build linux

package pool

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// This file decides how large an image is. The room is the free space inside the image plus that of its disk, without
// hostReserve. The image has half of the room free, so neither a volume nor Podman sees a nearly full disk, and each can
// use all of the room. A thin image would need no rule, but btrfs turns read-only when the disk below it is full.

const (
	// hostReserve stays outside an image, for the store and Podman.
	hostReserve = 1 << 30
	// lastRoom is the free space that an image has as long as there is that much room.
	lastRoom = 2 << 30
	// reserve is the space that only live data may take.
	reserve = 256 << 20
	minStep = 64 << 20
	// fastestWriter is the rate that the looks at the free space keep up with, in bytes a second.
	fastestWriter = 4 << 30
	// minSpare is the least room that default copies leave.
	minSpare = 2 * lastRoom
)

// shareOf returns the part of some room that belongs inside an image.
func shareOf(room int64) int64 { return max(room/2, min(room, lastRoom)) }

// usage describes the file system of an image, in bytes.
type usage struct {
	size, free  int64
	outside     int64 // the room on the disk of the image; never negative
	unallocated int64 // the part of free that belongs to no chunk
}

// aim returns the free space that the image has after it grows or shrinks.
func (u usage) aim() int64 { return shareOf(u.free + u.outside) }

// growth returns by how much the image must grow, so that it has its share after it has taken more bytes.
func (u usage) growth(more int64) int64 {
	rest := u.free + u.outside - more
	share := shareOf(rest)
	step := more + share - u.free
	if rest < 0 || step < max(share/10, minStep) {
		return 0
	}
	return step
}

// space returns zeros if the file system does not answer.
func space(dir string) (size, free int64) {
	var s unix.Statfs_t
	_ = unix.Statfs(dir, &s)
	return int64(s.Blocks * uint64(s.Bsize)), int64(s.Bavail * uint64(s.Bsize))
}

// The request BTRFS_IOC_FS_INFO, and the offset of its result fsid.
const getSystem, systemID = 0x8400941f, 16

// space returns the size of the pool, and the bytes that a writer can still get. statfs alone counts the writes of
// up to the last half minute as free.
func (p *Pool) space() (size, free int64) {
	size, free = space(p.Dir)
	var info [4096]byte
	if p.askAbout(".", getSystem, &info) != nil {
		return size, free
	}
	id := info[systemID:]
	dir := fmt.Sprintf("/sys/fs/btrfs/%x-%x-%x-%x-%x/allocation/data/", id[:4], id[4:6], id[6:8], id[8:10], id[10:16])
	for _, name := range []string{"bytes_may_use", "bytes_reserved"} {
		text, _ := os.ReadFile(dir + name) // a container may hide the file
		taken, _ := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
		free -= taken
	}
	return size, max(0, free)
}

// FreeAt returns the free bytes on the disk on which a path is, or would be created.
func FreeAt(path string) int64 {
	size, free := space(path)
	if size == 0 && path != filepath.Dir(path) {
		return FreeAt(filepath.Dir(path))
	}
	return free
}

// hostRoom returns the room on the disk of the image. The holes of the image are not a part of it.
func (p *Pool) hostRoom() int64 {
	_, free := space(filepath.Dir(p.Dir))
	var image unix.Stat_t
	_ = unix.Stat(p.image(), &image) // without an image, there are no holes
	return max(0, free-hostReserve-holesOf(image))
}

func holesOf(image unix.Stat_t) int64 { return max(0, image.Size-image.Blocks*512) }

// mountedImage reports false if the pool is not mounted, or is on the user's own btrfs.
func (p *Pool) mountedImage() (image unix.Stat_t, ok bool) {
	size, _ := space(p.Dir)
	err := unix.Stat(p.image(), &image)
	return image, err == nil && p.isMounted() && image.Size >= size
}

// FreeOn returns the free space inside the image if that is a file on a device, and otherwise 0.
func (p *Pool) FreeOn(device uint64) int64 {
	if image, ok := p.mountedImage(); !ok || image.Dev != device {
		return 0
	}
	_, free := p.space()
	return free
}

// Room returns the bytes that the pool could still take. It creates no pool.
func (p *Pool) Room() int64 {
	if !p.isMounted() {
		return p.hostRoom()
	}
	_, free := p.space()
	if _, ok := p.mountedImage(); ok {
		return free + p.hostRoom()
	}
	return free
}

// Spare returns the bytes that default copies may still take. They leave a fifth of the disk. If the result is negative,
// they must make way.
func (p *Pool) Spare() int64 {
	if p.CheckSpace() != nil {
		return -1
	}
	disk, _ := space(filepath.Dir(p.Dir))
	if _, ok := p.mountedImage(); !ok && p.isMounted() {
		disk, _ = space(p.Dir)
	}
	return p.Room() - max(disk/5, minSpare)
}

// zfsMagic is the type that ZFS reports.
const zfsMagic = 0x2fc12fc1

// CheckSpace fails if the pool needs an image, and its disk cannot reserve space for one.
func (p *Pool) CheckSpace() error {
	var host unix.Statfs_t
	isOnZFS := unix.Statfs(filepath.Dir(p.Dir), &host) == nil && uint32(host.Type) == zfsMagic
	if isOnZFS && (exists(p.image()) || !p.isMounted()) {
		return errors.New("ZFS reserves no space for the image of a pool")
	}
	return nil
}

// NextLook returns the time after which Grow must be called again, up to a limit.
func (p *Pool) NextLook(limit time.Duration) time.Duration {
	if _, ok := p.mountedImage(); !ok || p.hostRoom() < minStep {
		return limit
	}
	_, free := p.space()
	seconds := max(float64(free)/fastestWriter, 0.1)
	return min(time.Duration(seconds*float64(time.Second)), limit)
}

// Grow gives a mounted image its share of the room, and fills the holes that fstrim has made. It fails unless the pool then has
// room for more bytes, beside the reserve of live data. If more exceeds that reserve, Shrink leaves the room for a while.
func (p *Pool) Grow(ctx context.Context, more int64) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.isMounted() {
		return nil
	}
	isForNewData := more > reserve
	if p.shrinker.interrupt != nil {
		// A relocation itself takes up to one chunk.
		if _, free := p.space(); free >= max(shareOf(p.Room()), lastRoom)/2 && !isForNewData {
			return nil
		}
		if err := p.interruptStep(ctx, errNeedsRoom); err != nil {
			return err
		}
	}
	err := p.growImage(ctx, more)
	if _, free := p.space(); free < more+reserve {
		return fmt.Errorf("the pool %s has no room for %d MiB more, and cannot grow: %w", p.Dir, (more+reserve)>>20, unix.ENOSPC)
	}
	if isForNewData {
		p.shrinker.pause(time.Now())
	}
	return err
}

func (p *Pool) growImage(ctx context.Context, more int64) error {
	image, ok := p.mountedImage()
	if !ok {
		return nil
	}
	size, free := p.space()
	unused := image.Size - size // after an interrupted resize
	next := max(image.Size, size+usage{free: free, outside: p.hostRoom() + unused}.growth(more))
	from := image.Size
	if holesOf(image) > 0 && p.CheckSpace() == nil {
		from = 0
	}
	if from < next {
		if err := allocate(p.image(), from, next); err != nil {
			return err
		}
	}
	if next-size < minStep {
		return nil
	}
	if err := p.setUpLoop(ctx, "--set-capacity"); err != nil { // after a shrink, the device may be larger than the image
		return err
	}
	resize := []string{"btrfs", "filesystem", "resize", "max", p.Dir}
	err := run(ctx, resize...)
	// A balance excludes a resize, and the kernel resumes the balance of a shrink after a power cut.
	if err != nil && run(ctx, "btrfs", "balance", "cancel", p.Dir) == nil {
		return run(ctx, resize...)
	}
	return err
}

// allocate gives a range of a file all its blocks. With holes, the pool would turn read-only when its host is full.
// It asks for small pieces, because XFS first reserves room for the whole request, also where the blocks exist.
func allocate(path string, from, to int64) error {
	const piece = hostReserve / 4
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	to &^= 1<<20 - 1
	for ; from < to && err == nil; from += piece {
		err = unix.Fallocate(int(f.Fd()), 0, from, min(piece, to-from))
	}
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return fmt.Errorf("allocate %s: %w", path, err)
	}
	return nil
}

// Guard runs work that fills the pool, and ends it before it takes the reserve of live data. Now and then it
// reports by how many bytes the pool has filled.
func (p *Pool) Guard(ctx context.Context, report func(bytes int64), work func(context.Context) error) error {
	p.count(&p.shrinker.guards, 1)
	defer p.count(&p.shrinker.guards, -1)
	if err := p.Grow(ctx, 0); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	used := func() int64 { size, free := p.space(); return size - free }
	ended, before := make(chan error), used()
	go func() { ended <- work(ctx) }()
	for tick := time.Tick(100 * time.Millisecond); ; {
		select {
		case err := <-ended:
			if err != nil && ctx.Err() != nil {
				return context.Cause(ctx)
			}
			return err
		case <-tick:
			if err := p.Grow(ctx, 0); err != nil {
				cancel(err)
			}
			report(max(0, used()-before))
		}
	}
}
