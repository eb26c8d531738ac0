package seglog

import (
	"errors"
	"io"
	"os"
	"syscall"
)

const setLock = 37 // F_OFD_SETLK, which package syscall lacks

// lock locks a file for this descriptor, also against others in the same process.
func lock(f *os.File) error {
	err := syscall.FcntlFlock(f.Fd(), setLock, &syscall.Flock_t{Type: syscall.F_WRLCK, Whence: io.SeekStart})
	if errors.Is(err, syscall.EAGAIN) {
		return errors.New("is in use by another process")
	}
	return err
}

func unlock(f *os.File) error {
	return syscall.FcntlFlock(f.Fd(), setLock, &syscall.Flock_t{Type: syscall.F_UNLCK, Whence: io.SeekStart})
}

// syncData syncs the content and the size of a file, but not its modification time.
func syncData(f *os.File) error { return syscall.Fdatasync(int(f.Fd())) }
