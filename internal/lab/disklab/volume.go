//go:build linux

package disklab

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"
)

// Volume is a file system in memory with a fixed size. It is not mounted: processes reach it
// through an open file. The kernel removes it when the last process closes that file or
// ends. All methods are safe for concurrent use.
type Volume struct {
	root *os.File

	mu      sync.Mutex
	ballast *os.File // file that uses up the free space; nil unless Fill was called
}

// NewVolume creates an empty volume. It needs root.
func NewVolume(bytes int64) (*Volume, error) {
	fd, err := mountDetached(bytes)
	if err != nil {
		return nil, fmt.Errorf("disklab: create a volume: %w", err)
	}
	return &Volume{root: os.NewFile(uintptr(fd), "volume")}, nil
}

func mountDetached(bytes int64) (int, error) {
	fs, err := unix.Fsopen("tmpfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return 0, err
	}
	defer unix.Close(fs)
	if err := unix.FsconfigSetString(fs, "size", fmt.Sprint(bytes)); err != nil {
		return 0, err
	}
	if err := unix.FsconfigCreate(fs); err != nil {
		return 0, err
	}
	return unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, 0)
}

// File returns the root directory of the volume. Pass it to a process, for example in
// exec.Cmd.ExtraFiles. There its path is /proc/self/fd/N, where N is the file descriptor.
func (v *Volume) File() *os.File { return v.root }

// Path returns the path of the root directory in this process.
func (v *Volume) Path() string { return fmt.Sprintf("/proc/self/fd/%d", v.root.Fd()) }

// Fill uses up the free space except for the given number of bytes.
func (v *Volume) Fill(leave int64) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.ballast == nil {
		f, err := os.Create(filepath.Join(v.Path(), ".ballast"))
		if err != nil {
			return err
		}
		v.ballast = f
	}
	// The file may exist from an earlier call. Extend it.
	end, err := v.ballast.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	n, err := io.CopyN(v.ballast, zeros{}, math.MaxInt64)
	if !errors.Is(err, unix.ENOSPC) {
		return err
	}
	return v.ballast.Truncate(max(0, end+n-leave))
}

// Free releases the space that Fill has used.
func (v *Volume) Free() error {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.ballast == nil {
		return nil
	}
	err := errors.Join(v.ballast.Close(), os.Remove(filepath.Join(v.Path(), ".ballast")))
	v.ballast = nil
	return err
}

// Close closes the volume in this process.
func (v *Volume) Close() {
	_ = v.Free() // the volume is closed even if this fails
	v.root.Close()
}

// zeros is an endless reader of zero bytes.
type zeros struct{}

func (zeros) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}
