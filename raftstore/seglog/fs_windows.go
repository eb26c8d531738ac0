package seglog

import (
	"errors"
	"os"
	"syscall"
	"unsafe"
)

var lockFileEx = syscall.NewLazyDLL("kernel32.dll").NewProc("LockFileEx")

func lock(f *os.File) error {
	const exclusive, failImmediately, lockViolation = 2, 1, syscall.Errno(33)
	var o syscall.Overlapped
	ok, _, err := lockFileEx.Call(f.Fd(), exclusive|failImmediately, 0, 1, 0, uintptr(unsafe.Pointer(&o)))
	switch {
	case ok != 0:
		return nil
	case errors.Is(err, lockViolation):
		return errors.New("is in use by another process")
	}
	return err
}

// unlock leaves it to Close: child processes inherit no handles.
func unlock(*os.File) error { return nil }

func syncData(f *os.File) error { return f.Sync() }
