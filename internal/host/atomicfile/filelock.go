//go:build linux

package atomicfile

import (
	"errors"
	"fmt"
	"os"
	"syscall"
)

// This file opens files and directories that only one holder can have at a time.

// ErrLocked means that the file has another holder.
const ErrLocked = syscall.EWOULDBLOCK

// LockedFile is an open file with an exclusive lock of flock(2).
type LockedFile struct{ *os.File }

// Lock is os.OpenFile, but also locks the file until Close. It does not wait.
func Lock(path string, flag int, perm os.FileMode) (*LockedFile, error) {
	f, err := os.OpenFile(path, flag, perm)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB); err != nil {
		_ = f.Close() // nothing is written
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	return &LockedFile{f}, nil
}

// Close unlocks the file explicitly. A child between fork and exec has a copy of the
// descriptor, which would keep the lock.
func (f *LockedFile) Close() error {
	return errors.Join(syscall.Flock(int(f.Fd()), syscall.LOCK_UN), f.File.Close())
}
