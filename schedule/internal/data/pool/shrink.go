//go:build linux

package pool

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/strakeproject/strake/internal/host/command"
)

const (
	// surplusDelay is the time for which an image must be too large before it shrinks.
	surplusDelay = 30 * time.Second
	// shrinkPause is the time without a shrink after a failed one, and after Grow has made room for new data.
	shrinkPause = 10 * time.Minute
	// chunkSize is what btrfs relocates as a whole. A step of a shrink takes one chunk, or an eighth of the free space.
	chunkSize = 1 << 30
	// metadataRoom stays outside all chunks. Without it, btrfs can run out of metadata although it has free space.
	metadataRoom = 512 << 20
	// interruptLimit is the time in which the kernel ends an interrupted relocation.
	interruptLimit = 15 * time.Second
)

var (
	errNeedsRoom = errors.New("new data needs the room")
	errSending   = errors.New("a snapshot must be sent")
)

// shrinker is the state of Shrink. A step does this:
//
//  1. If the free space lies in sparse chunks, a balance packs them. Nothing else happens in that step.
//  2. btrfs moves all chunks away from the end of the device, and commits its new size.
//  3. The step reads that size from the superblock in the image, and truncates the image to it.
//
// Only part 3 holds Pool.mu. After a crash before part 3, the image is larger than its file system, and Grow uses the rest again.
type shrinker struct {
	surplusSince time.Time // zero unless the image is too large
	hasBegun     bool      // the shrink goes on until the image has its aim
	pausedUntil  time.Time
	guards       int // running calls of Guard
	sends        int // running calls of Send that exclude a relocation

	interrupt context.CancelCauseFunc // nil unless a step runs
	ended     chan struct{}           // closed at the end of that step
}

// step is one step of a shrink. The zero value does nothing.
type step struct {
	pack bool
	size int64 // the new size of the image
}

// next returns the state after a look at the pool, and the step that is due. It does no I/O.
func (s shrinker) next(u usage, now time.Time) (shrinker, step) {
	surplus := u.free - u.aim()
	isTooLarge := surplus > max(u.aim()/5, minStep)
	if s.hasBegun {
		isTooLarge = surplus >= minStep
	}
	if !isTooLarge {
		s.surplusSince = time.Time{}
		s.hasBegun = false
		return s, step{}
	}
	if s.surplusSince.IsZero() {
		s.surplusSince = now
	}
	switch {
	case now.Sub(s.surplusSince) < surplusDelay:
		return s, step{}
	case now.Before(s.pausedUntil):
		return s, step{}
	case s.guards > 0 || s.sends > 0: // they do not restart the delay: a holder receives a copy every 30 s
		return s, step{}
	}
	s.hasBegun = true
	cut := min(surplus, max(chunkSize, u.free/8), u.unallocated-metadataRoom)
	if cut < minStep {
		return s, step{pack: true}
	}
	return s, step{size: (u.size - cut) &^ (1<<20 - 1)}
}

// pause delays the next shrink, which then needs a full surplus again.
func (s *shrinker) pause(now time.Time) {
	s.pausedUntil = now.Add(shrinkPause)
	s.hasBegun = false
}

// Shrink gives the space of an image back to its disk if the image has been too large for a while. It may take long,
// and the pool works meanwhile. One goroutine must call it every few seconds, with the current time.
func (p *Pool) Shrink(ctx context.Context, now time.Time) error {
	begin := time.Now()
	for ctx.Err() == nil {
		isDone, err := p.shrinkOnce(ctx, now.Add(time.Since(begin)))
		switch {
		case errors.Is(err, errNeedsRoom) || errors.Is(err, errSending):
			return nil
		case err != nil:
			return fmt.Errorf("shrink the pool %s: %w", p.Dir, err)
		case isDone:
			return nil
		}
	}
	return ctx.Err()
}

// shrinkOnce runs one step if one is due.
func (p *Pool) shrinkOnce(ctx context.Context, now time.Time) (isDone bool, err error) {
	begin := time.Now()
	stepCtx, interrupt := context.WithCancelCause(ctx)
	defer interrupt(nil)
	next := p.beginStep(now, interrupt)
	if next == (step{}) {
		return true, nil
	}
	// Grow waits for the step if it interrupts it, so the step cannot call Grow itself.
	ended := make(chan error)
	go func() {
		err := p.runStep(stepCtx, next)
		if err != nil && stepCtx.Err() != nil {
			err = context.Cause(stepCtx)
		}
		p.endStep(now.Add(time.Since(begin)), err)
		ended <- err
	}()
	for tick := time.Tick(100 * time.Millisecond); ; {
		select {
		case err := <-ended:
			if errors.Is(err, errNotOnImage) {
				return true, nil
			}
			return false, err
		case <-tick:
			_ = p.Grow(ctx, 0) // the regular calls of Grow report a full pool
		}
	}
}

func (p *Pool) beginStep(now time.Time, interrupt context.CancelCauseFunc) step {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !exists(p.image()) || !p.isMounted() {
		return step{}
	}
	u, err := p.usage()
	if err != nil { // the user has replaced the device, or the pool is broken, which Version reports
		return step{}
	}
	var next step
	p.shrinker, next = p.shrinker.next(u, now)
	if next != (step{}) {
		p.shrinker.interrupt = interrupt
		p.shrinker.ended = make(chan struct{})
	}
	return next
}

func (p *Pool) endStep(now time.Time, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil && !errors.Is(err, errSending) {
		p.shrinker.pause(now)
	}
	p.shrinker.interrupt = nil
	close(p.shrinker.ended)
}

// interruptStep ends a running step, and waits for it. The caller holds mu, which is released during the wait.
func (p *Pool) interruptStep(ctx context.Context, reason error) error {
	for p.shrinker.interrupt != nil && ctx.Err() == nil {
		p.shrinker.interrupt(reason)
		ended := p.shrinker.ended
		p.mu.Unlock()
		select {
		case <-ended:
		case <-ctx.Done():
		}
		p.mu.Lock()
	}
	return ctx.Err()
}

// count changes a counter of the shrinker.
func (p *Pool) count(counter *int, change int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	*counter += change
}

// excludeRelocation interrupts a step, and lets none begin until release is called. The caller must call release also
// after an error.
func (p *Pool) excludeRelocation(ctx context.Context) (release func(), _ error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.shrinker.sends++
	return func() { p.count(&p.shrinker.sends, -1) }, p.interruptStep(ctx, errSending)
}

// sendsDuringRelocation reports whether a kernel can do both at once. Before Linux 5.16, the later one fails with EAGAIN.
func sendsDuringRelocation(kernelRelease string) bool {
	var major, minor int
	_, _ = fmt.Sscanf(kernelRelease, "%d.%d", &major, &minor) // an unknown kernel counts as old
	if major == 5 {
		return minor >= 16
	}
	return major > 5
}

func (p *Pool) runStep(ctx context.Context, s step) error {
	if err := p.checkOnImage(ctx); err != nil {
		return err
	}
	if s.pack {
		return p.pack(ctx, metadataRoom+minStep)
	}
	resize := []string{"btrfs", "filesystem", "resize", strconv.FormatInt(s.size, 10), p.Dir}
	if err := relocate(ctx, resize...); err != nil {
		// The usual cause is ENOSPC: no gap is large enough for the chunks at the end. The program has no exit code for it.
		_ = p.pack(ctx, metadataRoom+2*chunkSize) // less room may be enough, and the second resize tells
		if err := relocate(ctx, resize...); err != nil {
			return err
		}
	}
	return p.truncateImage(context.WithoutCancel(ctx))
}

// pack moves the data of sparse chunks together until enough bytes are unallocated. It begins with the emptiest chunks.
func (p *Pool) pack(ctx context.Context, unallocated int64) error {
	for _, percent := range []int{0, 10, 25, 50, 75, 90} {
		if err := relocate(ctx, "btrfs", "balance", "start", fmt.Sprint("-dusage=", percent), p.Dir); err != nil {
			return err
		}
		u, err := p.usage()
		if err != nil || u.unallocated >= unallocated {
			return err
		}
	}
	return errors.New("its free space is too fragmented")
}

// relocate runs a command that moves chunks. A signal cancels the relocation, and relocate waits until it has ended.
func relocate(ctx context.Context, argv ...string) error {
	if err := (command.Stream{Grace: interruptLimit}).Run(ctx, limit, argv...); err != nil {
		return fmt.Errorf("%s %s: %w", argv[0], argv[1], err)
	}
	return nil
}

// truncateImage removes the end of the image that the file system uses neither now nor after a power cut.
func (p *Pool) truncateImage(ctx context.Context) error {
	image, err := os.OpenFile(p.image(), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer image.Close()
	committed, err := committedSize(image)
	if err != nil {
		return err
	}
	if err := image.Sync(); err != nil { // the superblock must reach the disk before the new length
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	current, err := p.usage()
	if err != nil {
		return err
	}
	if err := image.Truncate(max(committed, current.size)); err != nil {
		return err
	}
	return p.setUpLoop(ctx, "--set-capacity")
}

// The place of the first superblock, and the offsets of magic and dev_item.total_bytes in btrfs_super_block.
const (
	superblock      = 64 << 10
	superMagic      = 0x40
	superDeviceSize = 0xd1
)

// committedSize returns the size that the next mount expects of an image.
func committedSize(image *os.File) (int64, error) {
	var block [4096]byte
	if _, err := image.ReadAt(block[:], superblock); err != nil {
		return 0, err
	}
	if string(block[superMagic:][:8]) != "_BHRfS_M" {
		return 0, fmt.Errorf("%s has no superblock of btrfs", image.Name())
	}
	return int64(binary.LittleEndian.Uint64(block[superDeviceSize:])), nil
}

// The request BTRFS_IOC_DEV_INFO, whose argument begins with the number of a device, and the offsets of its results
// bytes_used and total_bytes.
const (
	getDevice       = 0xd000941e
	deviceAllocated = 24
	deviceSize      = 32
)

// usage fails unless the pool consists of its first device.
func (p *Pool) usage() (usage, error) {
	var info [4096]byte
	binary.NativeEndian.PutUint64(info[:], 1)
	if err := p.askAbout(".", getDevice, &info); err != nil {
		return usage{}, fmt.Errorf("read the size of the device: %w", err)
	}
	total := int64(binary.NativeEndian.Uint64(info[deviceSize:]))
	allocated := int64(binary.NativeEndian.Uint64(info[deviceAllocated:]))
	size, free := p.space()
	if size != total {
		return usage{}, fmt.Errorf("the file system has %d bytes, but its first device has %d", size, total)
	}
	return usage{size: size, free: free, outside: p.hostRoom(), unallocated: total - allocated}, nil
}

// kernelRelease returns the output of uname -r.
func kernelRelease() string {
	var name unix.Utsname
	_ = unix.Uname(&name) // it fails only for a bad pointer
	return unix.ByteSliceToString(name.Release[:])
}
